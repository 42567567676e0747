//! `backups`: lists the pgBackRest backups and the ranges that can be restored, as a member sees them.

use tamada_api::client::RouteError;
use tamada_api::routes;
use tamada_backup::{Backup, BackupFiles, Catalog, FormerBackup, Restorability, RestorableRange, Uncovered};
use tamada_config::yaml;
use tamada_model::{Cluster, Member, MemberName, Timeline};
use tamada_wire::backup_tasks::{BackupTasks, Task};
use tamada_wire::backups::catalog_json;
use tamada_wire::json;

use crate::cli::{Args, CLUSTER, MEMBER};
use crate::context::Context;
use crate::failure::Failure;
use crate::format::{EmptyCells, Format, Sheet, sentence};
use crate::selection;

const FOREIGN: &str = "another cluster's";

pub async fn run(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let scope = ctx.scope(args.text(CLUSTER))?;
    let group = ctx.group_or_own(args);
    let cluster = match ctx.read(&scope, group).await {
        Ok(named) => named.cluster,
        // A script would take the missing tasks for tasks that have not failed.
        Err(failure) if ctx.needs_every_check() || !Format::from_args(args).is_table() => return Err(failure),
        // The operator needs the list most when the choice is between a restore and `store recover`.
        Err(failure) => ctx.members_without_dcs(&scope, group).await.ok_or(failure)?,
    };
    let catalog = Catalog { group, ..fetch_from_any(ctx, &cluster, args.text(MEMBER)).await? };
    let tasks = BackupTasks::of(&cluster);
    let mut document = catalog_json(&catalog);
    document["tasks"] = Task::ALL.into_iter().map(|task| (task.name(), serde_json::json!(tasks[task]))).collect();
    document["check"] = serde_json::json!(tasks.check);
    if let Err(error) = catalog.check_system(cluster.system_id()) {
        ctx.console.warn(error);
    }
    match Format::from_args(args) {
        Format::Json => ctx.console.print(json::spaced(&document)),
        Format::Yaml => ctx.console.print(yaml::dump(&document)),
        Format::Tsv => backups(&catalog, Format::Tsv).print(&mut ctx.console, Format::Tsv),
        format @ (Format::Pretty | Format::Topology) => {
            let others = catalog.others.iter().filter_map(|(_, other)| other.as_ref().ok());
            for one in [&catalog].into_iter().chain(others) {
                let none = Uncovered::NoBackup { stanza: one.stanza.clone(), group };
                match one.backups.is_empty() {
                    true if catalog.others.is_empty() => ctx.console.print(none),
                    true => ctx.console.print(format_args!("repo{}: {none}", one.repo)),
                    false => [backups(one, format), ranges(one)]
                        .into_iter()
                        .for_each(|it| it.print(&mut ctx.console, format)),
                }
                let read = one.backups.iter().filter(|backup| backup.files != BackupFiles::NotRead);
                for problem in read.filter_map(|backup| one.restorability(backup).problem()) {
                    ctx.console.print(sentence(&problem));
                }
            }
        }
    }
    if matches!(Format::from_args(args), Format::Pretty | Format::Topology) {
        if let Some(FormerBackup { label, version, .. }) = catalog.former_backups.last() {
            ctx.console.print(format_args!(
                "Backups from before an upgrade or rollback: {}; the last is {label} of PostgreSQL {version}. See {}",
                catalog.former_backups.len(),
                FormerBackup::RECIPE
            ));
        }
        super::backup::summary(&tasks).into_iter().for_each(|line| ctx.console.print(line));
    }
    let unread = catalog.others.iter().filter_map(|(repo, other)| Some((repo, other.as_ref().err()?)));
    let failures = Vec::from_iter(unread.map(|(repo, why)| format!("Cannot read repo{repo}: {why}")));
    if failures.is_empty() { Ok(()) } else { Err(Failure::Command(failures.join("\n"))) }
}

/// Asks the named member, or else the leader or the local member first. The failure has each distinct reason once.
async fn fetch_from_any(ctx: &mut Context, cluster: &Cluster, named: Option<&str>) -> Result<Catalog, Failure> {
    let mut members: Vec<_> = cluster.members.iter().collect();
    if let Some(name) = named.map(MemberName::new) {
        members.retain(|(other, _)| **other == name);
        if members.is_empty() {
            return Err(Failure::Command(format!("The cluster has no member {name}")));
        }
    }
    let local = ctx.local_member();
    members.sort_by_key(|(name, _)| cluster.leader_name().or(local.as_ref()) != Some(name));
    let mut failures: Vec<(Vec<MemberName>, String)> = Vec::new();
    for (name, member) in members {
        match fetch(ctx, name, member).await {
            Ok(catalog) => return Ok(catalog),
            Err(reason) => match failures.iter_mut().find(|(_, known)| *known == reason) {
                Some((names, _)) => names.push(name.clone()),
                None => failures.push((vec![name.clone()], reason)),
            },
        }
    }
    if failures.is_empty() {
        return Err(Failure::command("The cluster has no member that could read the repository. Start an agent"));
    }
    let lines = failures.iter().map(|(names, reason)| format!("{}: {reason}", selection::join_names(names)));
    Err(Failure::Command(lines.collect::<Vec<_>>().join("\n")))
}

/// Reads the repository through a member. The error is a message that does not name the member.
async fn fetch(ctx: &Context, name: &MemberName, member: &Member) -> Result<Catalog, String> {
    ctx.ask(name, member, routes::AllRepositories::request()).await.map_err(|error| match error {
        RouteError::NoResponse(error) => error.to_string(),
        RouteError::Unsupported => format!("{error}, which cannot list backups"),
        RouteError::Denied(response) => {
            format!("{}: the listing needs the same access as a write", response.text.trim())
        }
        RouteError::Failed(response) | RouteError::Malformed(response, _) => {
            response.error().unwrap_or_else(|| format!("unexpected response with status {}", response.status))
        }
    })
}

fn backups(catalog: &Catalog, format: Format) -> Sheet {
    let foreign = catalog.foreign_backups();
    let note = |backup: &Backup| {
        let answer = match catalog.restorability(backup) {
            Restorability::No(_) => Some("not restorable"),
            Restorability::Unknown(_) if backup.files != BackupFiles::NotRead => Some("unknown"),
            Restorability::Yes | Restorability::Unknown(_) => None,
        };
        let notes =
            [foreign.contains(&backup).then_some(FOREIGN), backup.is_damaged.then_some("damaged pages"), answer];
        notes.into_iter().flatten().collect::<Vec<_>>().join("\n")
    };
    // Programs read the columns of `tsv` by their position.
    let has_notes = format != Format::Tsv && catalog.backups.iter().any(|backup| !note(backup).is_empty());
    let row = |backup: &Backup| {
        let mut cells = vec![
            backup.label.as_str().into(),
            backup.kind.as_str().into(),
            backup.stop.utc().into(),
            backup.timeline.number().into(),
            backup.stop_lsn.to_string().into(),
            crate::store::size(backup.size, format),
        ];
        cells.extend(has_notes.then(|| note(backup).into()));
        cells
    };
    Sheet {
        title: Some(format!(" Backups: stanza {}, repo{} ", catalog.stanza, catalog.repo)),
        columns: ["Backup", "Type", "Finished", "TL", "LSN", "Size"]
            .into_iter()
            .chain(has_notes.then_some("Note"))
            .collect(),
        rows: catalog.backups.iter().map(row).collect(),
        empty: EmptyCells::Kept,
    }
}

/// Why a restore does not follow this timeline unless it is told to.
fn history_note(catalog: &Catalog, timeline: Timeline) -> Option<&'static str> {
    match catalog.default_timeline() {
        Ok(own) if own == timeline => None,
        Err(Uncovered::SeveralHistories(ends)) if ends.iter().any(|end| end.timeline == timeline) => {
            Some("one of several histories")
        }
        _ if catalog.foreign_timelines().contains(&timeline) => Some(FOREIGN),
        _ if catalog.branches.iter().any(|it| it.is_restore && it.timeline > timeline) => {
            Some("abandoned by a restore")
        }
        _ => Some("abandoned by a failover"),
    }
}

fn ranges(catalog: &Catalog) -> Sheet {
    let row = |RestorableRange { timeline, first_backup, end }: RestorableRange| {
        let (from, last_commit) = (first_backup.earliest_target(), end.tail.last_commit.map(|(_, at)| at));
        let gap = end.gap.as_ref().map(|segment| format!("{segment} is missing"));
        let notes = [
            gap,
            history_note(catalog, timeline).map(str::to_owned),
            last_commit.is_none().then(|| "last commit unknown".to_owned()),
            last_commit.is_some_and(|at| at <= from).then(|| "no commit since the backup is archived".to_owned()),
        ];
        vec![
            timeline.number().into(),
            from.utc().into(),
            last_commit.unwrap_or(end.archived_at).max(from).utc().into(),
            first_backup.stop_lsn.to_string().into(),
            end.last_lsn().to_string().into(),
            notes.into_iter().flatten().collect::<Vec<_>>().join("\n").into(),
        ]
    };
    Sheet {
        title: Some(" Restorable ".to_owned()),
        columns: vec!["TL", "From", "Until", "From LSN", "To LSN", "Note"],
        rows: catalog.ranges().into_iter().map(row).collect(),
        empty: EmptyCells::Kept,
    }
}
