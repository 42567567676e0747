//! `backups setup`: tries a repository on every member, stores it, restarts for archiving, and follows the first backup.
//!
//! The command keeps no state. Each step is skipped if its result exists, so a second run continues an interrupted one.

use std::collections::BTreeMap;
use std::time::Duration;

use hyper::Method;
use serde_json::{Value, json};
use tamada_config::backup_repository::{set_up, set_up_verification, url};
use tamada_config::secrets::{Entry, Keys, Name, Sealed};
use tamada_model::{CatalogDepth, Document, Member, MemberName, RepositoryUrl};
use tamada_net::clock::Deadline;
use tamada_wire::backup_tasks::{BackupTasks, Reason, Task};
use tamada_wire::backup_trial::{BACKUP_TRIAL_PATH, TrialRequest, TrialResponse};

use super::{backups, hba, reload, restart};
use crate::cli::{Args, CLUSTER, FORCE, REPO, ROLLING, S3_KEY};
use crate::context::{Context, Request};
use crate::failure::Failure;
use crate::members::NamedCluster;
use crate::{secrets, selection};

/// A member gives pgBackRest up to a minute.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(70);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often the write is repeated after another edit of `/config` came first.
const ATTEMPTS: usize = 10;
const REPEAT: &str = "run the command again; it continues where it stopped";

struct Passed {
    marks: Vec<u64>,
    config_file: Option<String>,
    needs_restart: bool,
    repository_host: Option<String>,
}

type Trials = BTreeMap<MemberName, Passed>;

pub async fn run(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let given = args.text(REPO).map(str::parse::<RepositoryUrl>).transpose();
    let given = given.map_err(|error| Failure::Command(format!("--repo {error}")))?;
    let scope =
        if args.flag(S3_KEY) { secrets::scope(ctx, args.text(CLUSTER))? } else { ctx.scope(args.text(CLUSTER))? };
    let named = ctx.read(&scope, ctx.group_or_own(args)).await?;
    let before = url(&named.config_in_force());
    let repository = given.or(before.clone());
    let is_new = repository != before;
    check_cluster(&named, is_new)?;
    let keys = s3_keys(ctx, args, repository.as_ref()).await?;
    let trials = try_on_members(ctx, &named, repository.as_ref(), keys.as_ref()).await?;
    let needs_restart = trials.values().any(|trial| trial.needs_restart);
    if let Some(before) = before.filter(|_| is_new) {
        let question = format!("The backups in {before} stay there, but will no longer be used. Continue?");
        selection::confirm(ctx, args, &question, "Aborted; nothing was changed").await?;
    }
    if needs_restart {
        let question = "Archiving needs a restart of each member, with one switchover. Continue?";
        selection::confirm(ctx, args, question, "Aborted; nothing was changed").await?;
    }
    if let Some(keys) = keys {
        secrets::change(ctx, &named, Name::S3, &keys.user, &keys.value).await?;
    }
    ctx.if_interrupted = Some(Failure::command("Interrupted").with_hints([REPEAT.to_owned()]));
    let earlier = BackupTasks::of(&ctx.read_again(&named).await?.cluster)[Task::Full].last_success.take();
    if let Some(host) = trials.values().find_map(|trial| trial.repository_host.as_deref()) {
        store(ctx, &named, set_up_verification).await?;
        ctx.console.print(format_args!(
            "The agents can verify backups, but not take them: pgBackRest does that only on the repository host {host}.\n\
             Keep or add the cron jobs there, and leave full, diff and incr out of backup.schedule.\n\
             To try a restore: {} backups verify {scope}",
            ctx.prog
        ));
        return Ok(());
    }
    store(ctx, &named, |before| set_up(before, &named.scope, named.group, repository.as_ref())).await?;
    if needs_restart {
        await_pending_restarts(ctx, &named, &trials).await?;
        restart::run(ctx, &args.clone().with_group(named.group).with_flag(ROLLING).with_flag(FORCE)).await?;
    }
    let named = ctx.read_again(&named).await?;
    // Old backups count only after the leader has checked that their WAL reaches the present.
    let full = &BackupTasks::of(&named.cluster)[Task::Full];
    let is_pending = full.request.as_ref().is_some_and(|request| request.reason == Reason::First);
    if is_pending || is_new && full.last_success == earlier || !has_backup(ctx, &named).await {
        super::backup::request(ctx, &named, Task::Full, None).await?;
    }
    ctx.console.print(format_args!("Backups are set up. To try a restore: {} backups verify {scope}", ctx.prog));
    for (name, file) in trials.iter().filter_map(|(name, trial)| Some((name, trial.config_file.as_ref()?))) {
        ctx.console.print(format_args!("By hand on {name}: sudo -u postgres pgbackrest --config={file} info"));
    }
    Ok(())
}

fn refusal(cause: impl std::fmt::Display) -> Failure {
    Failure::Command(format!("Nothing was changed, because {cause}"))
}

fn check_cluster(named: &NamedCluster, is_new_repository: bool) -> Result<(), Failure> {
    if named.mode().standby_cluster {
        return Err(refusal("a standby cluster cannot take backups; set them up on its source"));
    }
    if named.mode().pause {
        return Err(refusal("the cluster is paused"));
    }
    if named.cluster.active_pitr().is_some() {
        return Err(refusal("a point-in-time recovery is in progress"));
    }
    if named.cluster.exclusive_upgrade().is_some() {
        return Err(refusal("a major upgrade is in progress"));
    }
    if let Some(name) = named.cluster.upgrade_reserve() {
        return Err(refusal(format!("the upgrade's reserve {name} is stopped, and cannot try the repository"))
            .with_hints([format!("first run: tamadactl upgrade {} --finalize", named.scope)]));
    }
    if named.cluster.leader_member().is_none() {
        return Err(refusal("the cluster has no leader"));
    }
    match named.cluster.lost_members().next().filter(|_| is_new_repository) {
        Some((name, _)) => Err(refusal(format!("{name} is down, and cannot try the repository"))
            .with_hints([format!("start it, or run: tamadactl member remove {name}")])),
        None => Ok(()),
    }
}

/// The entry is newer than any stored one, so that the trial uses it.
async fn s3_keys(ctx: &mut Context, args: &Args, repository: Option<&RepositoryUrl>) -> Result<Option<Entry>, Failure> {
    let Some(key) = args.text(S3_KEY) else { return Ok(None) };
    if repository.is_none_or(|url| url.s3.is_none()) {
        return Err(Failure::command("--s3-key needs a repository in S3"));
    }
    let secret = ctx.console.prompt_password("Secret of the S3 key").await?;
    match [key, secret.trim()].iter().any(|text| text.is_empty() || text.contains(char::is_control)) {
        true => Err(Failure::command("The S3 key and its secret must each be one line that is not empty")),
        false => Ok(Some(Entry::new(Name::S3, u64::MAX, key, secret.trim()))),
    }
}

/// The members take turns, and each must find the mark of the first.
async fn try_on_members(
    ctx: &mut Context,
    named: &NamedCluster,
    repository: Option<&RepositoryUrl>,
    keys: Option<&Entry>,
) -> Result<Trials, Failure> {
    let mut request =
        TrialRequest { repository: repository.map(ToString::to_string), secrets: None, mark: None, is_stored: false };
    if let Some(entry) = keys {
        let mut sealed = Sealed::parse("");
        sealed.add(Name::S3, entry, &Keys::of(ctx.local_config().document())).map_err(|error| {
            refusal(format!("the S3 keys cannot be encrypted: {error}")).with_hints([secrets::KEY_HINT.to_owned()])
        })?;
        request.secrets = Some(sealed.text());
    }
    let first_mark = tamada_clock::now().wall.micros().unsigned_abs();
    let (mut trials, mut failure) = (Trials::new(), None);
    for (mark, (name, member)) in (first_mark..).zip(&named.cluster.members) {
        ctx.console.print(format_args!("Trying the repository on {name}"));
        ctx.console.flush();
        match ask(ctx, member, &TrialRequest { mark: Some(mark), ..request.clone() }).await {
            Ok(passed) => drop(trials.insert(name.clone(), passed)),
            Err(reason) => {
                failure = Some(refusal(format!("the trial failed on {name}: {reason}")));
                break;
            }
        }
    }
    let Some(repository) = repository else { return failure.map_or(Ok(trials), Err) };
    for (name, member) in named.cluster.members.iter().filter(|(name, _)| trials.contains_key(*name)) {
        if let Err(reason) = ask(ctx, member, &request).await {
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

/// The error is a message that does not name the member.
async fn ask(ctx: &Context, member: &Member, request: &TrialRequest) -> Result<Passed, String> {
    let body = json!(request);
    let request =
        Request { method: Method::POST, path: BACKUP_TRIAL_PATH, body: Some(&body), timeout: REQUEST_TIMEOUT };
    let response = ctx.call(member, request).await.map_err(|error| format!("it does not respond: {error}"))?;
    match serde_json::from_slice(&response.body) {
        Ok(TrialResponse::Passed { marks, config_file, needs_restart, repository_host }) => {
            Ok(Passed { marks, config_file, needs_restart, repository_host })
        }
        Ok(TrialResponse::Failed { reason }) => Err(reason),
        Err(_) if response.status == 501 => {
            Err("it runs Patroni or an older Tamada\nHint: upgrade it first".to_owned())
        }
        Err(_) => Err(format!("it responded with status {}: {}", response.status, response.text())),
    }
}

async fn store(ctx: &mut Context, named: &NamedCluster, edit: impl Fn(&Document) -> Document) -> Result<(), Failure> {
    for _ in 0..ATTEMPTS {
        let named = ctx.read_again(named).await?;
        let before = named.config_in_force();
        let after = edit(&before);
        let section: Value = json!({"backup": after.get("backup")});
        if after == before || hba::write(ctx, &named, &section).await? {
            ctx.console
                .print(format_args!("The settings, with times in UTC; `{} edit-config` changes them:", ctx.prog));
            ctx.console.print(tamada_config::yaml::dump(&section).trim_end());
            return Ok(());
        }
    }
    Err(Failure::command("The configuration keeps being edited").with_hints([REPEAT.to_owned()]))
}

/// The rolling restart leaves out a member that has not noticed the change yet.
async fn await_pending_restarts(ctx: &mut Context, named: &NamedCluster, trials: &Trials) -> Result<(), Failure> {
    ctx.console.flush();
    let deadline = Deadline::after(Duration::from_secs(3 * reload::loop_wait(named) + 30));
    loop {
        let cluster = ctx.read_again(named).await?.cluster;
        let is_pending = |name| cluster.member(name).is_some_and(|member| member.pending_restart);
        match trials.iter().find(|(name, trial)| trial.needs_restart && !is_pending(*name)) {
            None => return Ok(()),
            Some((name, _)) if deadline.has_passed() => {
                return Err(Failure::Command(format!(
                    "The settings are stored, but {name} reports no pending restart"
                ))
                .with_hints([format!("{} why", ctx.prog), REPEAT.to_owned()]));
            }
            Some(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

async fn has_backup(ctx: &Context, named: &NamedCluster) -> bool {
    let Some(leader) = named.cluster.leader_member() else { return false };
    backups::fetch(ctx, leader, CatalogDepth::BackupsOnly).await.is_ok_and(|catalog| !catalog.backups.is_empty())
}
