//! What must hold after each step. Reality is what the servers answer, not what the agents report.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use serde_json::Value;

use super::clients::SYSTEM;
use super::cluster::{Layout, Life};
use super::operations::{Expected, Op};
use crate::cluster::{LIMIT, clock, poll_for};
use crate::processes::is_gone;

/// What `doctor` may add while a host is off.
const CONSEQUENCES_OF_ABSENCE: [&str; 5] =
    ["dcs-node-down", "failover-impossible", "not-checked", "site-loss-stops-dcs", "site-loss-stops-writes"];

#[derive(Debug)]
pub struct Finding {
    pub code: String,
    member: String,
    message: String,
}

/// A code, and the member that it is about, if any.
type Sign = (&'static str, &'static str);

impl Finding {
    fn is_about(&self, name: &str) -> bool {
        name.is_empty() || self.member == name || mentions(&self.message, name)
    }

    fn is(&self, (code, name): Sign) -> bool {
        self.code == code && self.is_about(name)
    }
}

/// Only a whole word counts, because `db1` also occurs in hexadecimal IDs.
pub fn mentions(text: &str, name: &str) -> bool {
    text.split(|it: char| !it.is_alphanumeric()).any(|word| word == name)
}

pub fn require(holds: bool, otherwise: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(otherwise()) }
}

impl Life {
    /// Polls until `check` passes, and panics with its last objection otherwise. No agent may exit meanwhile.
    pub fn until<T>(&self, what: &str, mut check: impl FnMut() -> Result<T, String>) -> T {
        let mut objection = String::new();
        let found = poll_for(LIMIT, || {
            let mut running = (0..self.names.len()).filter(|host| !self.off.contains(host));
            let exited = running.find(|host| self.has_exited(*host) && !self.scene.leaving.contains(host));
            assert_eq!(exited.map(|host| self.name(host)), None, "this agent has exited");
            let began = clock();
            let pause = |new| {
                objection = new;
                // Most checks start programs, which would take the processors from the clusters.
                poll_for((began.elapsed() * 3).min(Duration::from_secs(1)), || None::<()>)
            };
            check().map_err(pause).ok()
        });
        found.unwrap_or_else(|| tamada_testing::timed_out(LIMIT, &format!("{what}: {objection}")))
    }

    pub fn has_exited(&self, host: usize) -> bool {
        self.hosts.cluster.members[host].agent_pid().is_none_or(is_gone)
    }

    fn running(&self) -> impl Iterator<Item = usize> {
        self.databases.clone().filter(|host| !self.off.contains(host))
    }

    fn primary(&self) -> Result<usize, String> {
        self.primary_among(self.running())
    }

    pub fn primary_among(&self, hosts: impl IntoIterator<Item = usize>) -> Result<usize, String> {
        let is_primary = |host: &usize| self.query(*host, "select pg_is_in_recovery()").is_some_and(|it| it == ["f"]);
        hosts.into_iter().find(is_primary).ok_or_else(|| "there is no primary".to_owned())
    }

    pub fn on_primary(&self, sql: &str) -> Vec<String> {
        self.until(sql, || self.query(self.primary()?, sql).ok_or_else(|| "it fails".to_owned()))
    }

    pub fn major(&self) -> u32 {
        self.on_primary("select current_setting('server_version_num')::int / 10000")[0].parse().expect("a number")
    }

    pub fn has_mark(&self, id: u32) -> bool {
        !self.on_primary(&format!("select id from marks where id = {id}")).is_empty()
    }

    /// A member that is not meant to serve need not answer.
    pub fn holds_on(&self, host: usize, condition: &str) -> bool {
        match self.query(host, &format!("select {condition}")) {
            Some(answer) => answer == ["t"],
            None => !self.serving().contains(&host),
        }
    }

    pub fn has_rules(&self, addresses: &[String]) -> bool {
        let condition = format!("'{{{}}}' <@ array(select address from pg_hba_file_rules)", addresses.join(","));
        self.serving().into_iter().all(|host| self.holds_on(host, &condition))
    }

    /// Null if this step has not upgraded the cluster.
    pub fn upgrade_key(&self) -> Value {
        if !self.scene.asked.iter().any(|op| op.needs_later_version()) {
            return Value::Null;
        }
        let host = self.scene.operator;
        let tls = "--cacert /etc/tamada/ca.crt --cert /etc/tamada/host.crt --key /etc/tamada/host.key";
        let curl = format!("curl -sS -m 5 --noproxy '*' {tls}");
        let get = format!("{curl} https://{}:8008/tamada/upgrade", self.hosts.cluster.testbed.address(host));
        serde_json::from_str(&self.until("the upgrade key is read", || self.hosts.run(host, &get))).unwrap_or_default()
    }

    /// The members that must run. Until an upgrade is finalized, its reserve does not, nor a member that has missed it.
    pub fn serving(&self) -> Vec<usize> {
        let key = self.upgrade_key();
        let is_held_back = |name: &str| key["reserve"] == name || key["members"][name].is_null();
        let is_open = key["phase"] == "completed" || key["phase"] == "finishing";
        let serves = |host: &usize| !(self.scene.leaving.contains(host) || is_open && is_held_back(self.name(*host)));
        self.running().filter(serves).collect()
    }

    /// Waits for a primary from which all serving members stream, and returns it.
    pub fn await_followers(&self) -> usize {
        self.until("the cluster heals", || {
            let primary = self.primary()?;
            let phase = self.upgrade_key()["phase"].as_str().and_then(tamada_model::UpgradePhase::parse);
            require(phase.is_none_or(|phase| !phase.is_active()), || format!("the upgrade is in phase {phase:?}"))?;
            let senders =
                "select application_name || ' ' || sync_state from pg_stat_replication where state = 'streaming'";
            let senders = self.query(primary, senders).unwrap_or_default();
            let streams = |host: usize, state: &str| senders.contains(&format!("{} {state}", self.name(host)));
            let standbys: Vec<usize> = self.serving().into_iter().filter(|host| *host != primary).collect();
            // With sites, those in the other site are preferred.
            let is_remote = |host: &usize| self.layout == Layout::Sites && host / 2 != primary / 2;
            let may_be_asynchronous = |host: &usize| !is_remote(host) && standbys.iter().any(is_remote);
            let behind = standbys
                .iter()
                .find(|host| !(streams(**host, "quorum") || may_be_asynchronous(host) && streams(**host, "async")));
            require(behind.is_none(), || format!("{} has the standbys {senders:?}", self.name(primary)))?;
            // A standby restarts once to take its copy of a logical slot.
            let has_slot =
                |host: &usize| self.holds_on(*host, "'feed' in (select slot_name from pg_replication_slots)");
            let awaits_copy = self.layout == Layout::Slots && has_slot(&primary) && !standbys.iter().all(has_slot);
            require(!awaits_copy, || "a standby lacks the slot".to_owned())?;
            Ok(primary)
        })
    }

    pub fn await_writes(&self) {
        let since = clock();
        self.until("the client writes", || require(self.clients.record().has_written_since(since), String::new));
    }

    /// Waits for all commands, and compares their results with what was expected.
    pub fn finish_runs(&mut self) {
        for index in 0..self.scene.runs.len() {
            if self.scene.runs[index].status.is_some() {
                continue;
            }
            // An upgrade takes longer than one limit on a busy machine.
            poll_for(LIMIT, || self.scene.runs[index].has_ended().then_some(()));
            self.until("the command ends", || {
                require(self.scene.runs[index].has_ended(), || self.scene.runs[index].to_string())
            });
            self.scene.runs[index].reap();
            let run = &self.scene.runs[index];
            self.note(run);
            assert!(
                !run.output().contains("panicked") && run.status.and_then(|it| it.code()).is_none_or(|code| code < 2),
                "{run}"
            );
            match run.expected {
                Expected::Success => assert!(run.has_succeeded(), "this must succeed: {run}"),
                Expected::Refusal => assert!(!run.has_succeeded(), "this must be refused: {run}"),
                Expected::Either => {}
            }
        }
    }

    /// The cluster heals, the commands that have ended were truthful, and no row is lost.
    pub fn heal(&mut self) {
        self.await_followers();
        self.await_writes();
        self.allow_discards();
        for run in std::mem::take(&mut self.scene.runs) {
            if run.has_succeeded() {
                self.until("the command's success is true", || {
                    require(run.keeps_its_promise(self), || run.to_string())
                });
                let rule = run.output().split_whitespace().find_map(|word| word.strip_suffix("/32").map(str::to_owned));
                self.rules.extend(rule.filter(|_| run.op == Op::Hba));
            } else if run.expected != Expected::Refusal {
                self.scene.failed.push(run);
            }
        }
        self.check_rows();
        self.scene.major = self.major();
    }

    /// Only a recovery or a rollback that was asked for may discard rows.
    fn allow_discards(&mut self) {
        let has_run = |wanted: fn(Op) -> bool| {
            self.scene.runs.iter().any(|run| wanted(run.op) && run.expected != Expected::Refusal)
        };
        let (mark, system) = (self.scene.mark.id, self.on_primary(&format!("select {SYSTEM}")).concat());
        let (has_recovered, has_rolled_back) = (has_run(Op::is_recovery), has_run(|op| op == Op::Rollback));
        let former = std::mem::replace(&mut self.scene.system, system);
        if has_recovered && !self.has_mark(mark) {
            self.clients.record().discard(|row| row.mark >= mark);
            self.allow_slot_gap();
        }
        if has_rolled_back && self.scene.system != former {
            self.clients.record().discard(|row| row.system == former);
            self.allow_slot_gap();
        }
    }

    fn allow_slot_gap(&mut self) {
        (self.consumed_since, self.has_lost_slot) = (None, true);
    }

    pub fn rows_on(&self, host: usize) -> Result<BTreeSet<u32>, String> {
        let ids = self.query(host, "table rows").ok_or("the query fails")?;
        Ok(ids.iter().map(|id| id.parse().expect("a number")).collect())
    }

    /// A server's `rows` include those that are `due`, and none that was discarded or that the primary lacks.
    pub fn compare_rows(&self, host: usize, rows: &BTreeSet<u32>, due: &BTreeSet<u32>) -> Result<(), String> {
        let of_primary = self.until("the primary's rows are read", || self.rows_on(self.primary()?));
        let (lost, own) = (due.difference(rows).count(), rows.difference(&of_primary).count());
        let back = self.clients.record().discarded().intersection(rows).count();
        require(lost + back + own == 0, || {
            let name = self.name(host);
            format!(
                "{name} lacks {lost} acknowledged rows, and has {back} discarded ones and {own} that the primary lacks"
            )
        })
    }

    pub fn check_rows(&self) {
        let kept = {
            let record = self.clients.record();
            assert_eq!(record.two_primaries(), None, "the first has accepted a write after the second");
            record.kept_since(None)
        };
        let (primary, rows) = self.until("the rows are read", || {
            let primary = self.primary()?;
            Ok((primary, self.rows_on(primary)?))
        });
        self.compare_rows(primary, &rows, &kept).unwrap_or_else(|difference| panic!("{difference}"));
        for host in self.serving() {
            self.until("the members agree", || self.compare_rows(host, &self.rows_on(host)?, &kept));
        }
    }

    /// [`Self::heal`], and everything in the background has come to rest too.
    pub fn settle(&mut self) {
        self.heal();
        self.until("the confirmed rules are in force", || {
            require(self.has_rules(&self.rules), || self.ctl("hba list"))
        });
        self.until("the backup tasks end", || {
            let output = self.ctl("backups -f json 2>/dev/null");
            let listing: Value = serde_json::from_str(&output).map_err(|_| output)?;
            // After a recovery or an upgrade, the expiry waits for days.
            let is_idle = |(name, task): (&String, &Value)| {
                task["running"].is_null() && (task["request"].is_null() || name == "expire")
            };
            let are_idle = listing["tasks"].as_object().is_some_and(|tasks| tasks.iter().all(is_idle));
            require(are_idle && !listing["backups"][0].is_null(), || listing["tasks"].to_string())
        });
        if self.layout == Layout::Slots {
            self.check_consumer();
        }
        self.until("doctor agrees", || self.compare_with_doctor());
    }

    /// Every voter of the cluster has the same keys, values and revisions in its own copy of the store. The agents
    /// keep writing, so all copies are read as of the newest revision that any voter has.
    pub fn compare_voters(&self) {
        let voters = self.layout.voters().map(|host| self.databases.start + host);
        let voters = Vec::from_iter(voters.filter(|host| !self.off.contains(host)));
        self.until("the voters have the same keys", || {
            let read_all = |at| voters.iter().map(|host| self.read_store(*host, at)).collect::<Result<Vec<_>, _>>();
            let newest = read_all(0)?.iter().filter_map(|reply| reply["header"]["revision"].as_u64()).max();
            let keys = |reply: &Value| Some(BTreeSet::from_iter(reply["kvs"].as_array()?.iter().map(Value::to_string)));
            let copies: Option<Vec<_>> = read_all(newest.ok_or("no voter has a revision")?)?.iter().map(keys).collect();
            let copies = copies.ok_or("a voter has no keys")?;
            voters.iter().zip(&copies).try_for_each(|(host, copy)| {
                let differing = Vec::from_iter(copy.symmetric_difference(&copies[0]));
                require(differing.is_empty(), || {
                    format!("{} and {} differ in {differing:?}", self.name(voters[0]), self.name(*host))
                })
            })
        });
    }

    /// The reply of one voter for all its keys. Revision 0 is the present.
    fn read_store(&self, host: usize, revision: u64) -> Result<Value, String> {
        let address = self.hosts.cluster.testbed.address(host);
        let get = format!(
            "password=$(sed -n \"/^raft:/,/^$/s/^  password: '\\(.*\\)'/\\1/p\" $PATRONICTL_CONFIG_FILE)\n\
             NO_PROXY='*' ETCDCTL_API=3 etcdctl --endpoints https://{address}:2379 --user \"any:$password\" \
             --cacert etc/ca.crt --cert etc/host.crt --key etc/host.key \
             get --consistency s --rev {revision} --prefix / -w json"
        );
        let output = self.hosts.run(host, &get)?;
        serde_json::from_str(&output).map_err(|_| output)
    }

    /// After the slot was created again, the consumer only has to go on.
    fn check_consumer(&mut self) {
        if self.has_failed_over_before_slot_copy() {
            self.allow_slot_gap();
        }
        let began = clock();
        self.until("the consumer has the rows", || {
            let changes = fs::read_to_string(self.base().join("changes")).unwrap_or_default();
            let ids = changes.lines().filter_map(|line| line.strip_prefix("table public.rows: INSERT: id[integer]:"));
            let consumed: BTreeSet<u32> = ids.filter_map(|id| id.parse().ok()).collect();
            let record = self.clients.record();
            let newest = record.kept_since(Some(began)).into_iter().find(|id| consumed.contains(id));
            let newest = newest.ok_or("it receives nothing")?;
            let due = record.kept_since(self.consumed_since.or(Some(clock())));
            let missed = due.range(..newest).filter(|id| !consumed.contains(id)).count();
            assert_eq!(missed, 0, "the consumer has missed rows");
            Ok(())
        });
        self.consumed_since = Some(clock());
    }

    /// The disk of the machine that runs the tests is not the cluster's fault.
    pub fn findings(&self) -> Vec<Finding> {
        let (report, is_green) = self.until("doctor reports", || {
            let result = self.try_ctl("doctor --ignore disk-space-low --ignore disk-inodes-low --ignore passphrase-unconfirmed -f json 2>/dev/null");
            let (Ok(output) | Err(output)) = &result;
            Ok((serde_json::from_str::<Value>(output).map_err(|_| output.clone())?, result.is_ok()))
        });
        let results = report["results"].as_array().into_iter().flatten();
        let problems =
            results.filter(|result| ["warning", "critical", "unknown"].iter().any(|it| result["status"] == *it));
        let finding = |result: &Value| {
            let [code, member, message] =
                ["code", "member", "message"].map(|key| result[key].as_str().unwrap_or_default().to_owned());
            Finding { code, member, message }
        };
        let findings: Vec<Finding> = problems.map(finding).collect();
        assert_eq!(is_green, findings.is_empty(), "doctor's exit code contradicts {findings:?}");
        findings
    }

    pub fn await_finding(&self, sign: Sign) {
        self.until(&format!("doctor reports {sign:?}"), || {
            let findings = self.findings();
            require(findings.iter().any(|finding| finding.is(sign)), || format!("{findings:?}"))
        });
    }

    /// What `doctor` must report for a host that is off.
    pub fn sign_of_absence(&self, host: usize) -> Sign {
        if self.layout.witness() == Some(host) { ("dcs-node-down", "") } else { ("member-absent", self.name(host)) }
    }

    /// After a change of the limit, and on a member that is restored from a backup with a higher one.
    pub fn needs_restart(&self) -> bool {
        let config = self.until("the configuration is read", || self.try_ctl("show-config"));
        let wanted = config.lines().find_map(|line| line.trim().strip_prefix("max_connections: "));
        wanted.is_some_and(|wanted| {
            let is_in_force = format!("current_setting('max_connections') = '{wanted}'");
            self.serving().into_iter().any(|host| !self.holds_on(host, &is_in_force))
        })
    }

    /// `doctor` reports what is so, and nothing else.
    fn compare_with_doctor(&self) -> Result<(), String> {
        let (key, serving) = (self.upgrade_key(), self.serving());
        let mut due: Vec<Sign> = self.off.iter().map(|host| self.sign_of_absence(*host)).collect();
        if self.layout == Layout::Sites && self.off.iter().any(|host| self.off.contains(&(host ^ 1))) {
            due.push(("site-down", ""));
        }
        if key["phase"] == "completed" {
            due.push((if key["reserve"].is_string() { "upgrade-reserve" } else { "upgrade" }, ""));
        }
        due.extend(self.needs_restart().then_some(("restart-pending", "")));
        let has_missed_upgrade = |host: &usize| !serving.contains(host) && key["reserve"] != self.name(*host);
        let outdated: Vec<&str> = self.running().filter(has_missed_upgrade).map(|host| self.name(host)).collect();
        let findings = self.findings();
        let is_true = |finding: &&Finding| {
            due.iter().any(|sign| finding.is(*sign))
                || outdated.iter().any(|name| finding.is_about(name))
                || self.has_lost_slot && finding.code == "slot-gap"
                || !self.off.is_empty() && CONSEQUENCES_OF_ABSENCE.contains(&finding.code.as_str())
        };
        let unreported =
            due.iter().filter(|sign| !findings.iter().any(|finding| finding.is(**sign))).map(|sign| &sign.0);
        let unnamed = outdated.iter().filter(|name| !findings.iter().any(|finding| finding.is_about(name)));
        let lacks: Vec<_> = unreported.chain(unnamed).collect();
        let invents: Vec<_> = findings.iter().filter(|finding| !is_true(finding)).collect();
        require(lacks.is_empty() && invents.is_empty(), || format!("it lacks {lacks:?}, and has {invents:?}"))
    }
}
