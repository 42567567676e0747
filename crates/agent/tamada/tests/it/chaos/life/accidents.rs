//! The steps in which hosts go back in time, and the restore that ends a life with such steps.

use super::checks::require;
use super::cluster::{Layout, Life, TTL};
use super::operations::Op;
use crate::cluster::{clock, poll_for};

/// They fill several pages. The first write after a checkpoint would repair a single one with its full-page image.
const BATCH: u32 = 1000;

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Accident {
    /// The primary's host is reverted to a snapshot from before a switchover.
    RevertAfterSwitchover,
    RevertAfterFailover,
    /// Both databases are lost in turn, and the first is promoted by hand. The second gets a new disk.
    LossesAndReplacement,
    /// The same, but the second boots again.
    LossesAndReturn,
    /// All hosts are lost, the cluster is rebuilt on others, and the original boots again.
    Rebuild,
    /// A drill on a spare host.
    Restore,
}

impl Accident {
    pub const ALL: [Self; 6] = [
        Self::RevertAfterSwitchover,
        Self::RevertAfterFailover,
        Self::LossesAndReplacement,
        Self::LossesAndReturn,
        Self::Rebuild,
        Self::Restore,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::RevertAfterSwitchover => "revert:switchover",
            Self::RevertAfterFailover => "revert:failover",
            Self::LossesAndReplacement => "losses:replace",
            Self::LossesAndReturn => "losses:return",
            Self::Rebuild => "rebuild",
            Self::Restore => "restore",
        }
    }

    pub fn fits(self, layout: Layout) -> bool {
        match self {
            Self::RevertAfterSwitchover | Self::RevertAfterFailover | Self::Restore => {
                matches!(layout, Layout::Three | Layout::Witness | Layout::Vip)
            }
            Self::LossesAndReplacement | Self::LossesAndReturn => layout.databases() == 2,
            Self::Rebuild => layout == Layout::Vip,
        }
    }

    /// The other accidents know only the original's hosts.
    pub fn may_follow(self, earlier: Self) -> bool {
        earlier != Self::Restore && (earlier != Self::Rebuild || self == Self::Restore)
    }

    /// The names of the hosts that it installs. The databases come first.
    pub fn new_hosts(self) -> &'static [&'static str] {
        match self {
            Self::RevertAfterSwitchover
            | Self::RevertAfterFailover
            | Self::LossesAndReplacement
            | Self::LossesAndReturn => &[],
            Self::Rebuild => &["db3", "db4", "witness"],
            Self::Restore => &["copy"],
        }
    }
}

impl Life {
    pub fn go_through(&mut self, accident: Accident) {
        self.scene.operator = self.databases.start;
        match accident {
            Accident::RevertAfterSwitchover => {
                self.revert_after(|life| life.perform(Op::Switchover, life.scene.standby))
            }
            Accident::RevertAfterFailover => self.revert_after(|_| {}),
            Accident::LossesAndReplacement => self.lose_both_and(Self::rejoin),
            Accident::LossesAndReturn => self.lose_both_and(|life, _| life.power_on()),
            Accident::Rebuild => self.rebuild(),
            Accident::Restore => return self.restore(),
        }
        self.settle();
    }

    /// The host is switched off after `meanwhile`, which causes a failover if it still is the primary.
    fn revert_after(&mut self, meanwhile: fn(&mut Self)) {
        self.cast();
        let host = self.scene.primary;
        self.scene.operator = self.scene.standby;
        // `archive_timeout` counts from here, so the primary stops in the snapshot's segment. A shutdown checkpoint of
        // the reverted data then has the position of the real one.
        self.archive();
        self.take_snapshot(host);
        self.write_batch();
        meanwhile(self);
        self.power_off(host);
        self.revert(host);
        self.await_finding(self.sign_of_absence(host));
        self.await_followers();
        self.await_writes();
        self.power_on();
    }

    fn write_batch(&mut self) {
        // The client counts from 1.
        let first = 1_000_000 + BATCH * self.next_number();
        let last = first + BATCH - 1;
        self.on_primary(&format!("insert into rows select generate_series({first}, {last}) on conflict do nothing"));
        self.clients.record().add(first..=last);
    }

    /// Waits until the primary has archived all that it has committed so far.
    fn archive(&self) {
        let segment = self.on_primary("select pg_walfile_name(pg_switch_wal())").concat();
        self.until(&format!("{segment} is archived"), || {
            let waiting = self.on_primary(&format!(
                "select name from pg_ls_archive_statusdir() \
                 where name like '%.ready' and name <= '{segment}.ready' collate \"C\" order by 1"
            ));
            require(waiting.is_empty(), || format!("the archive lacks {waiting:?}"))
        });
    }

    /// `bring_back` is given the host that was lost second.
    fn lose_both_and(&mut self, bring_back: fn(&mut Self, usize)) {
        self.cast();
        let (first, second) = (self.scene.primary, self.scene.standby);
        self.scene.operator = second;
        self.power_off(first);
        let first_loss = clock();
        self.await_writes();
        self.write_batch();
        self.archive();
        self.power_off(second);
        let second_loss = clock();

        self.scene.operator = first;
        self.switch_on(first);
        let failover = self.until("`why` names the manual failover", || {
            let why = self.ctl("why");
            let mut commands = why.lines().filter_map(|line| line.split_once("with a manual failover: tamadactl "));
            commands.next().map(|(_, arguments)| arguments.to_owned()).ok_or(why)
        });
        self.note(self.hosts.succeeds(first, &format!("timeout 100 tamadactl {failover} --force")));
        self.await_writes();
        self.clients.record().discard(|row| (first_loss..second_loss).contains(&row.sent_at));
        self.write_batch();
        self.archive();
        self.settle();
        bring_back(self, second);
    }

    /// The life goes on with the rebuilt cluster, beside which the original runs.
    fn rebuild(&mut self) {
        let (original, new) = (self.databases.clone(), self.names.len());
        self.write_batch();
        let archived = self.clients.record().kept_since(None);
        self.archive();
        self.layout.voters().for_each(|host| self.power_off(host));
        let lost_at = clock();

        self.hosts.succeeds(new, "mkdir main && cp -r ../home-0/main/ca main");
        let [db3, db4, witness] = [0, 1, 2].map(|index| self.hosts.cluster.testbed.address(new + index));
        let options = format!("db3={db3} db4={db4} --witness {witness} --restore --backup-repo {}", self.repository());
        self.create("main", &options, Accident::Rebuild.new_hosts());
        (self.databases, self.scene.operator) = (new..new + original.len(), new);
        self.await_followers();
        self.await_writes();
        self.clients.record().forget(|row| row.sent_at < lost_at && !archived.contains(&row.id));
        self.until("the rebuilt cluster owns the stanza", || {
            let findings = self.findings();
            require(findings.iter().all(|finding| finding.code != "stanza-pending"), || format!("{findings:?}"))
        });
        self.archive();

        self.power_on();
        self.scene.operator = original.start;
        let primary = self.until("the original has a primary", || self.primary_among(original.clone()));
        self.await_finding(("stanza-conflict", ""));
        // A leader that takes the address does so well within this time.
        poll_for(TTL, || self.has_address(primary).then_some(()));
        self.await_writes();
        self.check_rows();
        assert_eq!(original.clone().find(|host| self.has_address(*host)), None, "the original has the virtual IP");
        self.await_finding(("vip-missing", ""));
        let kept = self.until("the original's rows are read", || self.rows_on(primary));
        assert!(archived.is_subset(&kept), "the original has lost rows");
        self.scene.operator = new;
    }

    fn restore(&mut self) {
        let (copy, archived) = (self.names.len(), self.clients.record().kept_since(None));
        self.archive();
        let options = format!("copy={} --restore-from {}", self.hosts.cluster.testbed.address(copy), self.repository());
        self.create("drill", &options, Accident::Restore.new_hosts());
        self.scene.operator = copy;
        self.until("the restore ends", || self.primary_among([copy]).map_err(|_| self.ctl("why")));
        let rows = self.until("the restored rows are read", || self.rows_on(copy));
        self.compare_rows(copy, &rows, &archived).unwrap_or_else(|difference| panic!("{difference}"));
    }
}
