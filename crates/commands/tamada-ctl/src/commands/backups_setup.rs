//! `backups setup`: tries a repository on every member, stores it, restarts for archiving, and follows the first backup.
//!
//! The command keeps no state. Each step is skipped if its result exists, so a second run continues an interrupted one.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};
use tamada_api::client::RouteError;
use tamada_api::routes;
use tamada_config::backup_repository::{set_up, set_up_verification, url};
use tamada_config::secrets::{Entry, Keys, Name, Sealed};
use tamada_dcs::Change;
use tamada_model::{Action, Document, Member, MemberName, RepositoryUrl, shell_word};
use tamada_wire::backup_tasks::{BackupTasks, Task};
use tamada_wire::backup_trial::{Encryption, TrialRequest, TrialResponse, TrialStep};

use super::backups_encryption::Choice;
use super::{backup, config_key, reload, restart};
use crate::cli::{Args, CLUSTER, ENCRYPT, FORCE, NO_ENCRYPT, REPO, ROLLING, S3_KEY, S3_TOKEN};
use crate::context::Context;
use crate::failure::Failure;
use crate::follower::{Follower, LastLine, Poll};
use crate::members::NamedCluster;
use crate::{claim, secrets, selection};

const REPEAT: &str = "run the command again; it continues where it stopped";
pub(super) const OLDER: &str = "it runs Patroni or an older Tamada\nHint: upgrade it first";

pub(super) struct Passed {
    marks: Vec<u64>,
    config_file: Option<String>,
    needs_restart: bool,
    repository_host: Option<String>,
    pub encryption: Option<Encryption>,
}

pub(super) type Trials = BTreeMap<MemberName, Passed>;

pub async fn run(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let given = args.text(REPO).map(str::parse::<RepositoryUrl>).transpose();
    let given = given.map_err(|error| Failure::Command(format!("--repo {error}")))?;
    let has_secret = args.flag(S3_KEY) || args.flag(ENCRYPT);
    let scope = if has_secret { secrets::scope(ctx, args.text(CLUSTER))? } else { ctx.scope(args.text(CLUSTER))? };
    let named = ctx.read(&scope, ctx.group_or_own(args)).await?;
    let verify = ctx.ctl(&named).command("backups verify");
    if given.is_none() && args.flag(S3_KEY) && has_only_keys_to_change(&named) {
        return renew_keys(ctx, args, &named).await;
    }
    if ctx.is_strict()
        && !has_secret
        && !args.flag(NO_ENCRYPT)
        && check_mode(&named).is_err()
        && is_complete(&named, given.as_ref())
    {
        return Err(Failure::Already("Backups are set up; the repository was not tried again".to_owned()));
    }
    let action = Action::BackupsSetup;
    claim::check(ctx, &named, action.command())?;
    let named = settled(ctx, &named).await?;
    let before = url(&named.config_in_force());
    let repository = given.or(before.clone());
    let is_new = repository != before;
    check_cluster(&named, is_new)?;
    let keys = s3_keys(ctx, args, repository.as_ref()).await?;
    let mut encryption = Choice::of(ctx, args, &named, is_new).await?;
    let given = [(Name::S3, &keys), (Name::Passphrase, &encryption.passphrase)];
    let given = Vec::from_iter(given.into_iter().filter_map(|(name, entry)| Some((name, entry.as_ref()?))));
    let proposed = Some(encryption.applied_to(named.config_in_force()));
    let trials = try_on_members(ctx, &members(&named), repository.as_ref(), &given, proposed).await?;
    let encryption_note = encryption.settle(&trials, repository.as_ref())?;
    let needs_restart = trials.values().any(|trial| trial.needs_restart);
    if needs_restart && named.cluster.failover.is_some() {
        return Err(refusal("archiving needs a restart, and a switchover is scheduled")
            .with_hints([format!("wait for it, or run: {} switchover", ctx.ctl(&named).command("flush"))]));
    }
    if let Some(before) = before.filter(|_| is_new) {
        let question = format!("The backups in {before} stay there, but will no longer be used. Continue?");
        selection::confirm(ctx, args, &question, "Aborted; nothing was changed").await?;
    }
    if needs_restart {
        let question = "Archiving needs a restart of each member, with one switchover. Continue?";
        selection::confirm(ctx, args, question, "Aborted; nothing was changed").await?;
    }
    claim::take(ctx, &named, action, action.command(), None).await?;
    if let Some(keys) = keys {
        secrets::change_to(ctx, &named, Name::S3, keys).await?;
    }
    encryption.store_passphrase(ctx, &named).await.map_err(|failure| failure.with_hints([REPEAT.to_owned()]))?;
    ctx.if_interrupted = Some(Failure::command("Interrupted").with_hints([REPEAT.to_owned()]));
    let mut earlier = BackupTasks::of(&ctx.read_again(&named).await?.cluster)[Task::Full].last_success.take();
    if let Some(host) = trials.values().find_map(|trial| trial.repository_host.as_deref()) {
        store_and_show(ctx, &named, set_up_verification).await?;
        ctx.console.print(format_args!(
            "The agents can verify backups, but not take them: pgBackRest does that only on the repository host {host}.\n\
             Keep or add the cron jobs there, and leave full, diff and incr out of backup.schedule.\n\
             To try a restore: {verify}"
        ));
        return Ok(());
    }
    let edit =
        |before: &Document| encryption.applied_to(set_up(before, &named.scope, named.group, repository.as_ref()));
    store_and_show(ctx, &named, edit).await?;
    if await_settings(ctx, &named, repository.as_ref(), &trials).await? {
        restart::run(ctx, &args.clone().with_group(named.group).with_flag(ROLLING).with_flag(FORCE)).await?;
    }
    // The leader may have taken the first backup meanwhile. One that began earlier may be in the former repository, and
    // the leader then asks for another.
    for _ in 0..2 {
        let named = ctx.read_again(&named).await?;
        let full = &BackupTasks::of(&named.cluster)[Task::Full];
        if full.is_requested() || full.last_success == earlier {
            backup::request_first(ctx, &named).await?;
            earlier = None;
        }
    }
    if let Some(note) = encryption_note {
        ctx.console.print(note);
    }
    ctx.console.print(format_args!("Backups are set up. To try a restore: {verify}"));
    for (name, file) in trials.iter().filter_map(|(name, trial)| Some((name, shell_word(trial.config_file.as_ref()?))))
    {
        ctx.console.print(format_args!("By hand on {name}: sudo -u postgres pgbackrest --config={file} info"));
    }
    Ok(())
}

pub(super) fn refusal(cause: impl std::fmt::Display) -> Failure {
    Failure::Command(format!("Nothing was changed, because {cause}"))
}

/// The names of the stanzas in the cluster's repository. The error is a message that does not name the member.
pub(super) async fn stanzas(ctx: &Context, name: &MemberName, member: &Member) -> Result<Vec<String>, String> {
    match call(ctx, name, member, &TrialRequest { step: TrialStep::ListStanzas, ..TrialRequest::default() }).await? {
        TrialResponse::Stanzas { names } => Ok(names),
        TrialResponse::Passed { .. } | TrialResponse::Applied { .. } | TrialResponse::Failed { .. } => {
            Err(OLDER.into())
        }
    }
}

pub(super) fn members(named: &NamedCluster) -> Vec<(&MemberName, &Member)> {
    named.cluster.members.iter().map(|(name, member)| (name, &**member)).collect()
}

/// Whether the keys show a finished set-up. They must do while a pause or an operation forbids the trial.
fn is_complete(named: &NamedCluster, repository: Option<&RepositoryUrl>) -> bool {
    let (config, tasks) = (named.config_in_force(), BackupTasks::of(&named.cluster));
    let full = &tasks[Task::Full];
    set_up(&config, &named.scope, named.group, repository.or(url(&config).as_ref())) == config
        && full.last_success.is_some()
        && full.failure().is_none()
        && !full.is_requested()
        && !named.mode().standby_cluster
}

fn has_only_keys_to_change(named: &NamedCluster) -> bool {
    let has_backup = BackupTasks::of(&named.cluster)[Task::Full].last_success.is_some();
    url(&named.config_in_force()).is_some() && (has_backup || check_cluster(named, false).is_err())
}

/// Temporary keys expire also during a recovery, or while a replica is stopped. So every member only reads with the new
/// keys, and a running primary writes too.
async fn renew_keys(ctx: &mut Context, args: &Args, named: &NamedCluster) -> Result<(), Failure> {
    let repository = url(&named.config_in_force());
    let Some(keys) = s3_keys(ctx, args, repository.as_ref()).await? else { return Ok(()) };
    let request =
        TrialRequest { step: TrialStep::ListStanzas, ..trial_request(ctx, repository.as_ref(), &[(Name::S3, &keys)])? };
    for (name, member) in members(named) {
        call(ctx, name, member, &request)
            .await
            .map_err(|reason| refusal(format!("the trial failed on {name}: {reason}")))?;
    }
    if check_cluster(named, false).is_ok() {
        let mut primary = members(named);
        primary.retain(|(name, member)| Some(*name) == named.cluster.leader_name() && member.is_running());
        try_on_members(ctx, &primary, repository.as_ref(), &[(Name::S3, &keys)], None).await?;
    }
    secrets::change_to(ctx, named, Name::S3, keys).await?;
    ctx.console.print("The S3 keys are changed");
    Ok(())
}

/// Waits for a cluster that is starting, failing over or restarting. If that does not end, the later steps say why.
async fn settled(ctx: &mut Context, named: &NamedCluster) -> Result<NamedCluster, Failure> {
    let mut line = LastLine::default();
    let check = async |ctx: &mut Context, now| {
        let Some(cause) = transition(&now).filter(|_| check_mode(&now).is_ok()) else { return Ok(Poll::Done(now)) };
        line.show(ctx, format!("Waiting, because {cause}"));
        Ok(Poll::Incomplete(now))
    };
    Follower::new(reload::ttl(named) + Duration::from_secs(30)).until(ctx, named, check).await
}

fn transition(named: &NamedCluster) -> Option<String> {
    let cluster = &named.cluster;
    if cluster.leader_member().is_none() || cluster.config.is_none() {
        return Some("the cluster has no leader".to_owned());
    }
    if cluster.failover.as_ref().is_some_and(|key| key.value.scheduled_at.is_none()) {
        return Some("a switchover is in progress".to_owned());
    }
    let stopped = cluster.members.iter().find(|(name, member)| !member.is_running() && !cluster.stays_stopped(name));
    stopped.map(|(name, _)| format!("PostgreSQL does not run on {name}"))
}

/// The states that do not end by themselves within seconds.
fn check_mode(named: &NamedCluster) -> Result<(), Failure> {
    if named.mode().standby_cluster {
        return Err(refusal("a standby cluster cannot take backups; set them up on its source"));
    }
    if named.mode().pause {
        return Err(refusal("the cluster is paused"));
    }
    super::require_permitted(named, Action::BackupsSetup)
}

pub(super) fn check_cluster(named: &NamedCluster, is_new_repository: bool) -> Result<(), Failure> {
    check_mode(named)?;
    if named.cluster.leader_member().is_none() {
        return Err(refusal("the cluster has no leader"));
    }
    if let Some(name) = named.cluster.members.keys().find(|name| named.cluster.stays_stopped(name)) {
        return Err(refusal(super::operation::left_behind("tamadactl", named, name)));
    }
    match named.cluster.lost_members().next().filter(|_| is_new_repository) {
        Some((name, _)) => Err(refusal(format!("{name} is down, and cannot try the repository"))
            .with_hints([format!("for the next step, run: tamadactl why {}", shell_word(&named.scope))])),
        None => Ok(()),
    }
}

/// The entry is newer than any stored one, so that the trial uses it. An empty one stands for no stored keys.
async fn s3_keys(ctx: &mut Context, args: &Args, repository: Option<&RepositoryUrl>) -> Result<Option<Entry>, Failure> {
    let Some(key) = args.text(S3_KEY) else { return Ok(None) };
    if repository.is_none_or(|url| url.s3.is_none()) {
        return Err(Failure::command("--s3-key needs a repository in S3"));
    }
    if key.is_empty() {
        return Ok(Some(Entry::new(Name::S3, u64::MAX, "", "")));
    }
    let secret = ctx.console.prompt_password("Secret of the S3 key").await?.trim().to_owned();
    let token = match args.flag(S3_TOKEN) {
        true => Some(ctx.console.prompt_password("Session token").await?.trim().to_owned()),
        false => None,
    };
    let is_invalid = |text: &str| text.is_empty() || text.contains(char::is_control);
    if is_invalid(key) || is_invalid(&secret) || token.as_deref().is_some_and(is_invalid) {
        return Err(Failure::command("The S3 key, its secret and its token must each be one line that is not empty"));
    }
    Ok(Some(Entry { token, ..Entry::new(Name::S3, u64::MAX, key, &secret) }))
}

fn trial_request(
    ctx: &Context,
    repository: Option<&RepositoryUrl>,
    secrets: &[(Name, &Entry)],
) -> Result<TrialRequest, Failure> {
    let mut request = TrialRequest { repository: repository.map(ToString::to_string), ..TrialRequest::default() };
    let mut sealed = Sealed::parse("");
    for (name, entry) in secrets {
        sealed.add(*name, entry, &Keys::of(ctx.setup.local().document())).map_err(|error| {
            refusal(format!("the secret {} cannot be encrypted: {error}", name.text()))
                .with_hints([secrets::KEY_HINT.to_owned()])
        })?;
        request.secrets = Some(sealed.text());
    }
    Ok(request)
}

/// The members take turns, and each must find the mark of the first.
pub(super) async fn try_on_members(
    ctx: &mut Context,
    members: &[(&MemberName, &Member)],
    repository: Option<&RepositoryUrl>,
    secrets: &[(Name, &Entry)],
    configuration: Option<Document>,
) -> Result<Trials, Failure> {
    let request = TrialRequest { configuration, ..trial_request(ctx, repository, secrets)? };
    let first_mark = tamada_os::clock::now().wall.micros().unsigned_abs();
    let (mut trials, mut failure) = (Trials::new(), None);
    for (mark, &(name, member)) in (first_mark..).zip(members) {
        ctx.console.print_now(format_args!("Trying the repository on {name}"));
        match ask(ctx, name, member, &TrialRequest { mark: Some(mark), ..request.clone() }).await {
            Ok(passed) => drop(trials.insert(name.clone(), passed)),
            Err(reason) => {
                failure = Some(refusal(format!("the trial failed on {name}: {reason}")));
                break;
            }
        }
    }
    let Some(repository) = repository else { return failure.map_or(Ok(trials), Err) };
    for (name, member) in members.iter().filter(|(name, _)| trials.contains_key(*name)) {
        if let Err(reason) = ask(ctx, name, member, &request).await {
            ctx.console.print_error(&format!("Warning: {name} cannot remove the files of the trial: {reason}"));
        }
    }
    let apart = trials.iter().find(|(_, trial)| !trial.marks.contains(&first_mark));
    let not_shared = apart.zip(trials.keys().next()).map(|((name, _), first)| {
        refusal(format!("{repository} is not shared: {name} does not see what {first} has written there"))
            .with_hints(["mount the same storage on every host, or use S3".to_owned()])
    });
    failure.or(not_shared).map_or(Ok(trials), Err)
}

async fn ask(ctx: &Context, name: &MemberName, member: &Member, request: &TrialRequest) -> Result<Passed, String> {
    match call(ctx, name, member, request).await? {
        TrialResponse::Passed { marks, config_file, needs_restart, repository_host, encryption } => {
            Ok(Passed { marks, config_file, needs_restart, repository_host, encryption })
        }
        TrialResponse::Stanzas { .. } | TrialResponse::Applied { .. } | TrialResponse::Failed { .. } => {
            Err("it responded to another request".to_owned())
        }
    }
}

/// A failed trial is an error too. The error is a message that does not name the member.
async fn call(
    ctx: &Context,
    name: &MemberName,
    member: &Member,
    request: &TrialRequest,
) -> Result<TrialResponse, String> {
    match ctx.ask(name, member, routes::BackupTrial::request(request)).await {
        Ok(TrialResponse::Failed { reason }) => Err(reason),
        Ok(response) => Ok(response),
        Err(RouteError::NoResponse(error)) => Err(format!("it does not respond: {error}")),
        Err(RouteError::Unsupported) => Err(OLDER.to_owned()),
        Err(RouteError::Denied(response) | RouteError::Failed(response) | RouteError::Malformed(response, _)) => {
            Err(format!("it responded with status {}: {}", response.status, response.text))
        }
    }
}

/// Returns the configuration that is stored.
pub(super) async fn store(
    ctx: &mut Context,
    named: &NamedCluster,
    edit: impl Fn(&Document) -> Document,
) -> Result<Document, Failure> {
    let contended = Failure::command("The configuration keeps being edited").with_hints([REPEAT.to_owned()]);
    let stored = config_key::patch(ctx, named, contended, async |_, now| {
        let before = now.config_in_force();
        let after = edit(&before);
        Ok(if after == before { Change::Keep(after) } else { Change::Write(difference(&before, &after), after) })
    });
    stored.await
}

async fn store_and_show(
    ctx: &mut Context,
    named: &NamedCluster,
    edit: impl Fn(&Document) -> Document,
) -> Result<(), Failure> {
    let section = json!({"backup": store(ctx, named, edit).await?.get("backup")});
    let edit = ctx.ctl(named).bare("edit-config");
    ctx.console.print(format_args!("The settings, with times in UTC; `{edit}` changes them:"));
    ctx.console.print(tamada_config::yaml::dump(&section).trim_end());
    Ok(())
}

/// The patch that turns `before` into `after`.
pub(super) fn difference(before: &Document, after: &Document) -> Value {
    let removed = before.keys().filter(|key| !after.contains_key(*key)).map(|key| (key.clone(), Value::Null));
    let changed = after.iter().filter(|(key, value)| before.get(*key) != Some(value));
    let changed = changed.map(|(key, value)| match (before.get(key), value) {
        (Some(Value::Object(old)), Value::Object(new)) => (key.clone(), difference(old, new)),
        _ => (key.clone(), value.clone()),
    });
    Value::Object(removed.chain(changed).collect())
}

/// Waits until the members use the stored settings, and their keys show that. Returns whether a restart is needed.
async fn await_settings(
    ctx: &mut Context,
    named: &NamedCluster,
    repository: Option<&RepositoryUrl>,
    trials: &Trials,
) -> Result<bool, Failure> {
    let request = TrialRequest { step: TrialStep::Apply, ..trial_request(ctx, repository, &[])? };
    let (mut follower, mut needs_restart) =
        (Follower::new(Duration::from_secs(3 * reload::loop_wait(named) + 30)), false);
    for (name, trial) in trials {
        let check = async |ctx: &mut Context, now: NamedCluster| {
            let applied = match now.cluster.member(name) {
                Some(member) => has_applied(ctx, name, member, &request, trial).await,
                None => Err("it is down".to_owned()),
            };
            let waiting = |reason| {
                let message = format!("The settings are stored, but {name} does not use them: {reason}");
                Poll::Waiting(Failure::Command(message).with_hints([format!("{} why", ctx.prog), REPEAT.to_owned()]))
            };
            Ok(applied.map_or_else(waiting, Poll::Done))
        };
        needs_restart |= follower.until(ctx, named, check).await?;
    }
    Ok(needs_restart)
}

/// Returns whether the member needs a restart. The rolling restart would leave out one that does not report that yet.
async fn has_applied(
    ctx: &Context,
    name: &MemberName,
    member: &Member,
    request: &TrialRequest,
    trial: &Passed,
) -> Result<bool, String> {
    if !member.supports_pitr {
        return Err("it has not read the new configuration".to_owned());
    }
    let needs_restart = match call(ctx, name, member, request).await? {
        TrialResponse::Applied { needs_restart } => needs_restart,
        TrialResponse::Passed { .. } | TrialResponse::Stanzas { .. } | TrialResponse::Failed { .. } => {
            trial.needs_restart
        }
    };
    match (needs_restart, member.pending_restart_reason.contains_key("archive_mode")) {
        (true, false) => Err("it reports no pending restart".to_owned()),
        _ => Ok(needs_restart),
    }
}
