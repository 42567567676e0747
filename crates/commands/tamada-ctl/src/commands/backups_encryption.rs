//! The repository's passphrase: `backups passphrase`, and what `backups setup` decides about encryption.
//!
//! No command prints the passphrase or makes one up, so a stored passphrase has always come from the operator.

use tamada_config::backup_repository::{may_encrypt, url, with_encryption};
use tamada_config::secrets::{Entry, Keys, Name, Sealed, passphrase};
use tamada_model::document::scalar_text;
use tamada_model::{Document, RepositoryUrl};
use tamada_wire::backup_trial::Encryption;

use super::backups_setup::{OLDER, Trials, refusal, stanzas, store};
use crate::cli::{Args, CLUSTER, ENCRYPT, NO_ENCRYPT};
use crate::context::Context;
use crate::failure::Failure;
use crate::members::NamedCluster;
use crate::secrets;

const ONLY_EMPTY: &str = "only an empty repository can be encrypted, or get another passphrase";

pub async fn confirm(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let scope = secrets::scope(ctx, args.text(CLUSTER))?;
    let named = ctx.read(&scope, ctx.group_or_own(args)).await?;
    let known = in_force(ctx, &named).ok_or_else(|| {
        Failure::command("This host has no passphrase for the backups")
            .with_hints([format!("run this on a database host; to begin to encrypt, see {} doctor", ctx.prog)])
    })?;
    let given = read(ctx).await?;
    if given.value != known {
        return Err(Failure::command("That is not the passphrase of the backups").with_hints([
            format!(
                "use the file that `tamada init` wrote: {} <{scope}/ca/backup-passphrase",
                ctx.ctl(&named).bare("backups passphrase")
            ),
            "only if that file is lost, `sudo tamada init recover` writes the passphrase again, with a new CA"
                .to_owned(),
        ]));
    }
    secrets::change_to(ctx, &named, Name::Passphrase, given).await?;
    ctx.console.print("The passphrase is correct. Keep your copy off the hosts: no restore works without it.");
    Ok(())
}

fn in_force(ctx: &Context, named: &NamedCluster) -> Option<String> {
    let local = ctx.setup.local();
    passphrase(&local.with_secrets(Sealed::of(&named.cluster).open(&Keys::of(local.document()))))
}

/// The entry is newer than any stored one, so that a trial uses it.
async fn read(ctx: &mut Context) -> Result<Entry, Failure> {
    let text = ctx.console.prompt_password("Passphrase of the backups").await?;
    match text.trim() {
        text if text.is_empty() || text.contains(char::is_control) => {
            Err(Failure::command("The passphrase must be one line that is not empty"))
        }
        text => Ok(Entry::new(Name::Passphrase, u64::MAX, "", text)),
    }
}

/// Whether the leader finds the cluster's stanza in the present repository.
async fn has_stanza(ctx: &Context, named: &NamedCluster) -> bool {
    let Some((name, leader)) = named.cluster.leader_name().zip(named.cluster.leader_member()) else { return false };
    let config = named.config_in_force();
    let own = tamada_config::value_at(&config, "backup.pgbackrest.stanza").map(scalar_text);
    stanzas(ctx, name, leader).await.is_ok_and(|found| own.is_some_and(|own| found.contains(&own)))
}

/// For `edit-config`, which tries no repository.
pub(super) fn require_kept(ctx: &Context, named: &NamedCluster, after: &Document) -> Result<(), Failure> {
    let before = named.config_in_force();
    let is_changed = url(&before).is_some() && url(&before) == url(after) && may_encrypt(&before) != may_encrypt(after);
    // A witness has no passphrase, and cannot tell whether the database hosts have one.
    let may_have_passphrase = in_force(ctx, named).is_some()
        || Sealed::of(&named.cluster).key_id(Name::Passphrase).is_some()
        || !ctx.setup.local().document().contains_key("postgresql");
    match is_changed && may_have_passphrase {
        true => {
            Err(refusal("with another backup.encrypted, the members could neither read the repository nor archive"))
        }
        false => Ok(()),
    }
}

/// What a set-up does about encryption.
pub(super) struct Choice {
    /// From `--encrypt`.
    pub passphrase: Option<Entry>,
    /// `None` leaves `backup.encrypted` as it is.
    is_wanted: Option<bool>,
}

impl Choice {
    /// What was decided for a former repository does not hold for a new one.
    pub async fn of(ctx: &mut Context, args: &Args, named: &NamedCluster, is_new: bool) -> Result<Self, Failure> {
        let passphrase = if args.flag(ENCRYPT) { Some(read(ctx).await?) } else { None };
        // The trial tries it on the present stanza, which is the way back from an interrupted move. It would not notice
        // the backups of a volume that is not mounted.
        let is_other = passphrase.as_ref().is_some_and(|given| Some(&given.value) != in_force(ctx, named).as_ref());
        if is_other && !is_new && !has_stanza(ctx, named).await {
            return Err(refusal(ONLY_EMPTY));
        }
        let is_moving = is_new && url(&named.config_in_force()).is_some();
        let is_wanted =
            if args.flag(NO_ENCRYPT) { Some(false) } else { (args.flag(ENCRYPT) || is_moving).then_some(true) };
        Ok(Self { passphrase, is_wanted })
    }

    pub fn applied_to(&self, config: Document) -> Document {
        self.is_wanted.into_iter().fold(config, with_encryption)
    }

    /// A stanza that is not encrypted stays so. Returns a line for the report.
    pub fn settle(&mut self, trials: &Trials, repository: Option<&RepositoryUrl>) -> Result<Option<String>, Failure> {
        let with = |state| trials.iter().find(|(_, trial)| trial.encryption == state).map(|(name, _)| name);
        let [on, off, plain] =
            [Encryption::On, Encryption::Off, Encryption::PlainStanza].map(|state| with(Some(state)));
        if let Some(older) = with(None).filter(|_| self.passphrase.is_some()) {
            return Err(refusal(format!("{older} cannot encrypt: {OLDER}")));
        }
        if let Some((on, off)) = on.zip(off) {
            return Err(refusal(format!("{on} has a passphrase for the backups, and {off} has none"))
                .with_hints(["give it with --encrypt".to_owned()]));
        }
        if plain.is_some() && self.passphrase.is_some() {
            return Err(refusal(ONLY_EMPTY));
        }
        self.is_wanted = plain.map(|_| false).or(self.is_wanted);
        let state = match (on, off.or(plain)) {
            (Some(_), _) => "is encrypted, and no restore works without your copy of the passphrase",
            (None, Some(_)) => "is not encrypted",
            (None, None) => return Ok(None),
        };
        Ok(repository.map(|repository| format!("{repository} {state}.")))
    }

    /// Comes before the new repository is stored, and must not make a plain former one unreadable meanwhile.
    pub async fn store_passphrase(&self, ctx: &mut Context, named: &NamedCluster) -> Result<(), Failure> {
        let Some(entry) = &self.passphrase else { return Ok(()) };
        if in_force(ctx, named).is_none() && url(&named.config_in_force()).is_some() {
            store(ctx, named, |before| with_encryption(before.clone(), false)).await?;
        }
        secrets::change_to(ctx, named, Name::Passphrase, entry.clone()).await
    }
}

/// For `apply`, which stores only what its file says.
pub(super) fn require_fit(trials: &Trials) -> Result<(), Failure> {
    match trials.values().any(|trial| trial.encryption == Some(Encryption::PlainStanza)) {
        true => Err(refusal(ONLY_EMPTY).with_hints(["set backup.encrypted to false in the file".to_owned()])),
        false => Ok(()),
    }
}
