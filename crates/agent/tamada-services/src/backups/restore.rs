//! Plans the bootstrap from a backup repository: which stanza, which history and which backup, and with which
//! settings. See `docs/operate/disaster-recovery.md`.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::FutureExt as _;
use tamada_backup::{Catalog, CatalogDepth, Uncovered, WalEnd};
use tamada_config::restored::{self, Former, Restored, Source};
use tamada_config::{Layers, VipConfig, backup_repository, format_errors};
use tamada_model::{Document, RecoveryTarget, RestorePlan, RestoreRequest, StoppedRecovery, Timeline};
use tamada_os::clock;
use tamada_pg_client::hba::subnets;
use tamada_postgres::{BackedUpSettings, PgBackRest, PgError, PlannedRestore, Postgres, RecordReader};
use tamada_wire::events::one_line;
use tamada_wire::stanza::ClusterRecord;
use tokio::net::{TcpStream, lookup_host};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const DNS_TIMEOUT: Duration = Duration::from_secs(10);

/// The first configuration, for the agent's main loop, which answers whether that is in force.
pub type Handover = (Restored, oneshot::Sender<bool>);

struct Planner {
    postgres: Postgres,
    layers: watch::Receiver<Arc<Layers>>,
    handovers: mpsc::Sender<Handover>,
    /// A virtual IP on which a server has answered. It is not tried again: the silence during that cluster's next
    /// failover would let this one take the address.
    taken_address: OnceLock<SocketAddr>,
}

/// One attempt at a plan.
struct Attempt<'a> {
    postgres: &'a Postgres,
    layers: Arc<Layers>,
    /// The name of the method's section.
    method: String,
    source: Source,
}

pub fn start(postgres: &Postgres, layers: watch::Receiver<Arc<Layers>>) -> mpsc::Receiver<Handover> {
    let (handovers, inbox) = mpsc::channel(1);
    let planner = Arc::new(Planner { postgres: postgres.clone(), layers, handovers, taken_address: OnceLock::new() });
    postgres.set_restore_planner(Box::new(move || {
        let planner = planner.clone();
        async move { planner.plan().await }.boxed()
    }));
    inbox
}

fn stopped(cause: impl std::fmt::Display, hint: impl Into<String>) -> StoppedRecovery {
    StoppedRecovery { cause: one_line(&format!("the restore has not begun: {cause}")), hint: hint.into() }
}

/// The hint for a change of the method's section.
fn edit(method: &str, what: &str) -> String {
    format!("{what} under bootstrap.{method} in this host's tamada.yml, and run: systemctl reload tamada")
}

impl Planner {
    async fn plan(&self) -> Result<PlannedRestore, StoppedRecovery> {
        let layers = self.layers.borrow().clone();
        let (method, section) = layers.checked.postgres.bootstrap.method.clone().unwrap_or_default();
        let source = Source::parse(&section)
            .map_err(|error| stopped(format!("bootstrap.{method} {error}"), edit(&method, "correct that")))?;
        self.check_addresses(&layers).await?;
        let attempt = Attempt { postgres: &self.postgres, layers, method, source };
        let stanza = attempt.choose_stanza().await?;
        // This comes first, because all readers share one configuration file.
        let stays_plain = attempt.has_plain_own_stanza(&stanza).await?;
        let reader = attempt.reader(&stanza).await?;
        let catalog = reader.catalog(CatalogDepth::WithArchive).await.map_err(|why| attempt.unreadable(why))?;
        let records = records(&reader).await.map_err(|error| attempt.unreadable(error.with_causes()))?;
        let owner = ClusterRecord::owner(&records).cloned();
        let of_records = records.iter().filter_map(|record| Some(record.lineage()?.timeline()));
        let highest_timeline = of_records.fold(catalog.newest_timeline(), Ord::max);
        let mixed = owner.iter().flat_map(|owner| &owner.history).flat_map(|history| &history.mixed);
        let mixed: Vec<Timeline> = mixed.copied().filter_map(Timeline::new).collect();
        let catalog = match owner.as_ref().and_then(ClusterRecord::lineage) {
            Some(history) if attempt.source.timeline.is_none() => Catalog { mixed, ..catalog }.following(&history),
            Some(_) | None => {
                let (named, mixed): (Vec<_>, _) =
                    mixed.into_iter().partition(|it| Some(*it) == attempt.source.timeline);
                for timeline in named {
                    tracing::warn!("timeline ID {timeline} was used twice; its archived WAL is not all the cluster's");
                }
                Catalog { mixed, ..catalog }
            }
        };
        let catalog = catalog.assuming_present();
        let (plan, end) = attempt.choose_backup(&catalog)?;
        let (Attempt { layers, source, .. }, handovers) = (attempt, self.handovers.clone());
        let has_target = source.target_time.is_some();
        let must_pass = catalog.passed_by_whole_replay(&end);
        let until = match &end.gap {
            _ if has_target => plan.target.to_string(),
            Some(segment) => {
                // The operator may still have the segment, and it is of no use once clients have written here.
                let cause = format!(
                    "WAL segment {segment} is missing from the archive, so only the commits that were archived until \
                     {} can come back, although the archive has later WAL",
                    end.archived_at.utc()
                );
                self.postgres.require_accepted_gap(segment).await.map_err(|hint| stopped(cause, hint))?;
                format!("the missing WAL segment {segment}")
            }
            None => "the end of the archive".to_owned(),
        };
        tracing::info!(
            "restoring backup {} of the stanza {stanza} in {}, and timeline {} up to {until}",
            plan.backup,
            source.url,
            plan.timeline
        );
        let configure = move |backed_up: BackedUpSettings| {
            let (recorded, roles) = owner.map(|owner| (owner.configuration, owner.roles)).unzip();
            let configuration = recorded.or(backed_up.configuration);
            let subnets = subnets::written_in(&backed_up.pg_hba.join("\n")).iter().map(ToString::to_string).collect();
            let former = Former { configuration, pg_hba: backed_up.pg_hba, subnets, roles: roles.unwrap_or_default() };
            let mut restored =
                restored::restore(layers.local.document(), &layers.checked.bootstrap_dcs, &source, &stanza, former);
            if stays_plain {
                restored.configuration = backup_repository::with_encryption(restored.configuration, false);
            }
            async move {
                let (answer, is_in_force) = oneshot::channel();
                let _ = handovers.send((restored, answer)).await;
                match is_in_force.await {
                    Ok(true) => Ok(()),
                    Ok(false) | Err(_) => Err("the former cluster's configuration cannot be used".to_owned()),
                }
            }
            .boxed()
        };
        Ok(PlannedRestore {
            source: reader,
            plan,
            has_target,
            must_pass,
            highest_timeline,
            configure: Box::new(configure),
        })
    }

    /// This cluster has no leader yet, so a server on its virtual IP is another cluster's.
    async fn check_addresses(&self, layers: &Layers) -> Result<(), StoppedRecovery> {
        if self.taken_address.get().is_none()
            && let Some(address) = answering(&layers.checked.vip, layers.checked.postgres.port).await
        {
            self.taken_address.get_or_init(|| address);
        }
        self.taken_address.get().map_or(Ok(()), |address| {
            Err(stopped(
                format!("a server answers on the virtual IP {address}, and this cluster would take its clients"),
                "for a drill, use tamada init --restore-from, without that address. To replace that cluster, stop it, \
                 and then run here: systemctl restart tamada",
            ))
        })
    }
}

/// The first address of the section that accepts a connection.
async fn answering(vip: &VipConfig, port: u16) -> Option<SocketAddr> {
    let mut addresses: Vec<_> = vip.addresses.iter().map(|address| SocketAddr::new(address.vip.ip(), port)).collect();
    if let Some(programs) = &vip.programs
        && let Ok(Ok(resolved)) = timeout(DNS_TIMEOUT, lookup_host((programs.address.as_str(), port))).await
    {
        addresses.extend(resolved);
    }
    for address in addresses {
        if let Ok(Ok(_)) = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
            return Some(address);
        }
    }
    None
}

async fn records(reader: &PgBackRest) -> Result<Vec<ClusterRecord>, PgError> {
    let texts = reader.read_records(&mut RecordReader::default(), None).await?;
    Ok(super::stanza::parse(&texts))
}

impl Attempt<'_> {
    fn unreadable(&self, why: impl std::fmt::Display) -> StoppedRecovery {
        let hint =
            format!("check that postgres can read {}, with the right keys; the agent keeps trying", self.source.url);
        stopped(why, hint)
    }

    /// Reads a stanza of the source as it is, with or without this host's passphrase.
    async fn reader(&self, stanza: &str) -> Result<PgBackRest, StoppedRecovery> {
        let dynamic = self.source.reading(stanza);
        let is_plain = self.has_plain_stanza(&dynamic).await?;
        self.reader_of(&backup_repository::with_encryption(dynamic, !is_plain))
    }

    /// Whether the new cluster's own stanza exists without encryption. A successor continues the `restored` one.
    async fn has_plain_own_stanza(&self, restored: &str) -> Result<bool, StoppedRecovery> {
        let initial = &self.layers.checked.bootstrap_dcs;
        match backup_repository::url(initial) {
            None => Ok(false),
            Some(_) if self.source.is_copy => self.has_plain_stanza(initial).await,
            Some(url) => self.has_plain_stanza(&Source { url, ..self.source.clone() }.reading(restored)).await,
        }
    }

    async fn has_plain_stanza(&self, dynamic: &Document) -> Result<bool, StoppedRecovery> {
        self.reader_of(dynamic)?.has_plain_stanza().await.map_err(|error| self.unreadable(error.with_causes()))
    }

    fn reader_of(&self, dynamic: &Document) -> Result<PgBackRest, StoppedRecovery> {
        let checked = tamada_config::check_running(&self.layers.local, dynamic, &self.layers.checked.start_values);
        let checked = checked.map_err(|errors| stopped(format_errors(&errors), edit(&self.method, "correct that")))?;
        Ok(self.postgres.pgbackrest().for_source(checked.postgres))
    }

    /// The cluster may have moved to a stanza that cannot be read just now, so the restore does not go on without it.
    async fn records_of(&self, stanza: &str) -> Result<Vec<ClusterRecord>, StoppedRecovery> {
        let reader = self.reader(stanza).await?;
        match records(&reader).await {
            Ok(records) => Ok(records),
            Err(_) if reader.has_nothing_to_restore().await => Ok(Vec::new()),
            Err(error) => {
                let otherwise = edit(&self.method, "set stanza: NAME");
                let hint = format!("the agent keeps trying. If that stanza is not the one to restore, {otherwise}");
                Err(stopped(format!("cannot read the stanza {stanza}: {}", error.with_causes()), hint))
            }
        }
    }

    /// A successor continues the stanza of its name, or the one to which a cluster of its name has moved. A copy takes
    /// the only one.
    async fn choose_stanza(&self) -> Result<String, StoppedRecovery> {
        let (Source { url, is_copy, .. }, initial) = (&self.source, &self.layers.checked.bootstrap_dcs);
        let own = initial.get("backup").and_then(|backup| backup["pgbackrest"]["stanza"].as_str());
        let own = own.filter(|_| backup_repository::url(initial).as_ref() == Some(url));
        let listed = self.reader(own.unwrap_or("any")).await?.stanzas().await;
        let all = listed.map_err(|error| self.unreadable(error.with_causes()))?;
        if let Some(named) = self.source.stanza.as_ref().filter(|named| all.contains(named)) {
            return Ok(named.clone());
        }
        let mut found: Vec<(&String, Option<ClusterRecord>)> = Vec::new();
        for stanza in all.iter().filter(|_| self.source.stanza.is_none()) {
            let records = self.records_of(stanza).await?;
            let (owner, is_own) = (ClusterRecord::owner(&records), own == Some(stanza.as_str()));
            let has_same_name = owner.is_some_and(|owner| {
                owner.cluster == self.layers.checked.postgres.scope && !restored::is_isolated(&owner.configuration)
            });
            let is_candidate = if *is_copy { !is_own } else { is_own || has_same_name };
            if is_candidate {
                found.push((stanza, owner.cloned()));
            }
        }
        let has_moved = |old: &ClusterRecord| {
            let mut owners = found.iter().filter_map(|(_, owner)| owner.as_ref());
            owners.any(|new| new.id == old.id && new.written_at > old.written_at)
        };
        let current: Vec<_> = found.iter().filter(|(_, owner)| !owner.as_ref().is_some_and(has_moved)).collect();
        let choose = edit(&self.method, "set stanza: NAME");
        match current[..] {
            [(stanza, _)] => Ok((*stanza).clone()),
            [] if all.is_empty() => Err(self.unreadable(format!("{url} has no backups"))),
            [] => {
                let wanted = self.source.stanza.as_deref().or(own).unwrap_or_default();
                Err(stopped(format!("{url} has no stanza {wanted} to restore; it has {}", all.join(", ")), choose))
            }
            _ => {
                let describe = |(stanza, owner): &&(&String, Option<ClusterRecord>)| match owner {
                    Some(it) => {
                        format!("{stanza} (cluster {}, led by {} at {})", it.cluster, it.leader, it.written_at.utc())
                    }
                    None => (*stanza).clone(),
                };
                let list = current.iter().map(describe).collect::<Vec<_>>().join("; ");
                Err(stopped(format!("{url} has several stanzas that could be meant: {list}"), choose))
            }
        }
    }

    fn choose_backup(&self, catalog: &Catalog) -> Result<(RestorePlan, WalEnd), StoppedRecovery> {
        let default = || catalog.default_timeline().map_err(|why| stopped(why, edit(&self.method, "set timeline: ID")));
        let (timeline, now) = (self.source.timeline, clock::now().wall);
        let newest = timeline.map_or_else(default, Ok)?;
        let covered = if let Some(text) = &self.source.target_time {
            let time = tamada_wire::time::instant(text).ok_or_else(|| {
                stopped(
                    format!("the target {text} is not a time with a zone"),
                    edit(&self.method, "correct target_time"),
                )
            })?;
            catalog.cover(&RestoreRequest { target: RecoveryTarget::Time(time), set: None, timeline }, None, now)
        } else {
            catalog.cover_newest_range(newest, now)
        };
        covered.and_then(|coverage| catalog.end_of_replay(&coverage).map(|end| (coverage.plan, end))).map_err(|why| {
            let mut ends = catalog.ranges().into_iter().map(|range| range.end);
            let end =
                ends.find(|end| matches!(&why, Uncovered::Gap { segment, .. } if end.gap.as_ref() == Some(segment)));
            let earlier = end.map(|end| format!("set target_time to before {}", end.archived_at.utc()));
            stopped(why, edit(&self.method, earlier.as_deref().unwrap_or("change target_time, timeline or stanza")))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use tamada_config::VipPrograms;

    use super::*;

    #[tokio::test]
    async fn a_server_on_the_address_of_the_programs_is_found() {
        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = server.local_addr().unwrap();
        let programs = VipPrograms {
            address: address.ip().to_string(),
            claim: String::new(),
            check: String::new(),
            release: None,
            environment: BTreeMap::new(),
            from_files: Vec::new(),
            check_interval: Duration::ZERO,
            timeout: Duration::ZERO,
        };
        let vip = VipConfig { programs: Some(programs), ..VipConfig::default() };
        assert_eq!(answering(&vip, address.port()).await, Some(address));
    }
}
