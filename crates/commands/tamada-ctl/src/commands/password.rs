//! `password rotate` and `password show`.

use tamada_config::secrets::{Keys, Name, Sealed, login, random_password};
use tamada_diagnose::secrets::{in_dcs, on_this_host};
use tamada_model::Action;

use crate::cli::{Args, CLUSTER, NAME, STDIN};
use crate::context::Context;
use crate::failure::Failure;
use crate::formation;
use crate::secrets::{self, scope};

/// Former passwords are part of every read of the cluster.
const MAX_LENGTH: usize = 200;

pub async fn rotate(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let (name, scope) = (name(args)?, scope(ctx, args.text(CLUSTER))?);
    formation::refuse(ctx, args, "the groups of a Citus formation share their passwords; change them by hand")?;
    let user = user(ctx, name)?;
    let password = match args.flag(STDIN) {
        true => given_password(ctx).await?,
        false => random_password().map_err(|error| Failure::Command(error.to_string()))?,
    };
    let named = ctx.read(&scope, ctx.group_or_own(args)).await?;
    if name.is_role() {
        super::require_permitted(&named, Action::RotatePassword)?;
    }
    if name.is_role() && named.mode().standby_cluster && !args.flag(STDIN) {
        let hint = format!("change it there, and pipe it into `{} password rotate {} --stdin`", ctx.prog, name.text());
        let message = format!("{scope} is a standby cluster, so the password of {user} comes from its source");
        return Err(Failure::Command(message).with_hints([hint]));
    }
    secrets::change(ctx, &named, name, &user, &password).await?;
    let is_changed = |other: &Name| {
        *other == name
            || name.is_role() && other.is_role() && login(ctx.setup.local(), *other).0.as_ref() == Some(&user)
    };
    let purposes: Vec<_> = Name::ALL.into_iter().filter(is_changed).map(Name::text).collect();
    ctx.console.print(format!("Changed the password of {user} ({}).", purposes.join(", ")));
    ctx.console.print(format!("For other clients that log in as {user}: {} password show {}", ctx.prog, name.text()));
    Ok(())
}

pub async fn show(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let (name, scope) = (name(args)?, scope(ctx, args.text(CLUSTER))?);
    let user = user(ctx, name)?;
    let mut local = ctx.setup.local().with_secrets(on_this_host(ctx.setup.local()).await);
    ctx.setup.dcs_config()?;
    match ctx.read(&scope, ctx.group_or_own(args)).await {
        Ok(named) if Sealed::of(&named.cluster).has_other_key(name, &Keys::of(local.document())) => {
            let message = format!("The password was rotated, and this host lacks the cluster's {}", name.key_setting());
            return Err(Failure::Command(message).with_hints(["run this on another database host".to_owned()]));
        }
        Ok(named) => local = local.with_secrets(in_dcs(&local, &named.cluster)),
        Err(failure) if ctx.needs_every_check() => return Err(failure),
        Err(_) => ctx.console.warn("The DCS cannot be read; this is the last password that this host knows"),
    }
    let password = login(&local, name).1.ok_or_else(|| Failure::Command(format!("No password is set for {user}")))?;
    ctx.console.print_result(password.expose(), [("user", user.into()), ("password", password.expose().into())]);
    Ok(())
}

fn name(args: &Args) -> Result<Name, Failure> {
    let name = Name::ALL.into_iter().find(|name| Some(name.text()) == args.text(NAME));
    name.ok_or_else(|| Failure::command("No password was named"))
}

fn user(ctx: &Context, name: Name) -> Result<String, Failure> {
    login(ctx.setup.local(), name).0.ok_or_else(|| {
        let section = match name.is_role() {
            true => format!("postgresql.authentication.{}", name.text()),
            false => "restapi.authentication".to_owned(),
        };
        let hint = match name {
            _ if !ctx.setup.local().document().contains_key("postgresql") => "run this on a database host",
            Name::Rewind => "without it, pg_rewind logs in with the superuser's password",
            Name::Replication
            | Name::Superuser
            | Name::RestApi
            | Name::Webhook
            | Name::S3
            | Name::Passphrase
            | Name::Roles => "set it on all members, and reload",
        };
        Failure::Command(format!("This host's configuration has no {section}.username")).with_hints([hint.to_owned()])
    })
}

async fn given_password(ctx: &mut Context) -> Result<String, Failure> {
    let text = ctx.console.read_all().await;
    let text = text.map_err(|error| Failure::Command(format!("Cannot read standard input: {error}")))?;
    let password = text.trim_end_matches(['\r', '\n']);
    if password.is_empty() || password.len() > MAX_LENGTH || password.contains(char::is_control) {
        return Err(Failure::Command(format!(
            "The password must be one line of 1 to {MAX_LENGTH} bytes, without control characters"
        )));
    }
    Ok(password.to_owned())
}
