//! Expires old backups. pgBackRest counts every backup for its retention, so the agent raises that for each run.

use tamada_backup::backups_to_keep;
use tamada_model::{ManagedRepository, Wait, Wall};
use tamada_process::child;

use super::{PgBackRest, TIMEOUT, command, config_file, info, one_line};
use crate::watch::tool_run::run_in_background;
use crate::{CancelToken, PgError, Postgres};

/// pgBackRest's types of backups. A retention of one type counts the earlier types too.
const TYPES: [&str; 3] = ["full", "diff", "incr"];

impl PgBackRest {
    /// `false` if the operator has set `expire-auto=n`. Only pgBackRest knows all the places where that can be.
    pub async fn expires_automatically(&self) -> Result<bool, PgError> {
        let repository = self.repository()?;
        if repository.config.managed.as_deref().is_some_and(config_file::leaves_expiry_to_agents) {
            return Ok(true);
        }
        let help = repository.run(&["help", "backup", "expire-auto"]).await?;
        Ok(help.lines().filter_map(|line| line.strip_prefix("current: ")).all(|value| ["true", "y"].contains(&value)))
    }

    /// `useless` full backups do not count for the retention. `next_due` gives the first time after a time at which a
    /// type of backup is scheduled.
    pub async fn expire_backups(
        &self,
        useless: usize,
        next_due: impl Fn(&str, Wall) -> Option<Wall>,
        member: &Postgres,
        cancel: &CancelToken,
    ) -> Result<(), PgError> {
        let tool = self.tool()?;
        let mut expire = command(&tool, "expire", &self.connector).await;
        let counts_backups = |managed: &&ManagedRepository| {
            tool.repo.is_none_or(|repo| repo == 1)
                && config_file::option(managed, "repo1-retention-full-type").as_deref() != Some("time")
        };
        if let Some(managed) = tool.managed.as_deref().filter(counts_backups) {
            let listing = cancel.unless_cancelled(self.repository()?.json(&["info"])).await?;
            // `info` succeeds for a repository that it cannot read, and would then show no backups to keep.
            info::parse(&listing, &tool.stanza, tool.group)?;
            let option = |name: &str| config_file::option(managed, &format!("repo1-retention-{name}"));
            let archive_type = option("archive-type").unwrap_or_else(|| "full".to_owned());
            for (name, kind) in [("full", "full"), ("diff", "diff"), ("archive", archive_type.as_str())] {
                let Some(count) = option(name).and_then(|count| count.parse::<usize>().ok()) else { continue };
                let types = &TYPES[..=TYPES.iter().position(|it| *it == kind).unwrap_or(0)];
                let due = |at| types.iter().filter_map(|kind| next_due(kind, at)).min();
                let kept = backups_to_keep(count + useless, &info::starts(&listing, types), due);
                expire.arg(format!("--repo1-retention-{name}={}", kept.min(config_file::KEEP_ALL)));
            }
        } else if useless > 0 {
            let retention = cancel.unless_cancelled(self.full_retention()).await?;
            expire.args(retention.map(|(option, count)| format!("{option}={}", count + useless)));
        }
        expire.args(cancel.unless_cancelled(self.accept_damage()).await?).arg("--log-level-console=detail");
        let cancel = cancel.watched_by(&member.0.waits, Wait::Backup);
        run_in_background("expiring backups", expire, tool.group, &cancel, &Default::default()).await.map(drop)
    }

    /// The option and its value, which begin the log of a dry run. `help` shows only the first repository's in older
    /// versions.
    async fn full_retention(&self) -> Result<Option<(String, usize)>, PgError> {
        let mut repository = self.repository()?;
        let option = format!("--repo{}-retention-full", self.read_stanza(&mut repository).await?.catalog.repo);
        let mut dry_run = command(&repository.config, "expire", &self.connector).await;
        dry_run.args(["--dry-run", "--log-level-console=info"]).args(self.accept_damage().await?);
        let log = child::output(dry_run, TIMEOUT).await?.stdout;
        let begin = log.lines().find(|line| line.contains("expire command begin"));
        let quote = || one_line(&log, repository.config.group);
        let begin = begin.ok_or_else(|| PgError::Misconfigured(format!("cannot read {option}: {}", quote())))?;
        let count = begin.split(' ').find_map(|word| word.strip_prefix(&option)?.strip_prefix('=')?.parse().ok());
        Ok(count.map(|count| (option, count)))
    }
}
