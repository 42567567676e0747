//! The last time at which the leader certainly ran. A dead leader's keys look healthy until they expire, and a lock can
//! vanish under a healthy one, so the keys do not show when an outage began.

use tamada_model::{Cluster, Code, Lsn, MemberName, Mono, Report};

#[derive(Default)]
pub struct LastSign {
    /// The last renewal of the lock that this member has seen arrive.
    pub renewal: Option<(MemberName, Mono)>,
    /// What this standby had received at its last probe, and when that was sent.
    received: Option<(Lsn, Mono)>,
    at: Option<Mono>,
}

impl LastSign {
    pub fn at(&self) -> Option<Mono> {
        self.at
    }

    pub fn follow(&mut self, report: &Report, cluster: &Cluster, leader: &MemberName) {
        let facts = report.postgres.as_ref();
        let received = facts.and_then(|facts| Some((facts.probe.live()?.standby()?.received?, facts.queried_at)));
        let probes = std::mem::replace(&mut self.received, received).zip(received);
        let has_successor = cluster.leader_name().is_some_and(|holder| holder != leader);
        if has_successor || cluster.member(leader).is_some_and(|key| !key.is_running()) {
            return;
        }
        let sent_wal = probes.filter(|(before, now)| now.0 > before.0).map(|((_, probed_at), _)| probed_at);
        let renewed = self.renewal.as_ref().filter(|(holder, _)| cluster.running_leader() == Some(holder));
        // A candidate asks the leader after it has read the DCS.
        let answered = report.cluster_seen_at.filter(|_| report.diagnosis.code == Code::OtherPrimary);
        self.at = self.at.max(sent_wal).max(renewed.map(|(_, at)| *at)).max(answered);
    }
}
