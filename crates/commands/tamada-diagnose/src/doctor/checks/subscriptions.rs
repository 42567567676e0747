//! The findings about subscriptions that may have skipped rows, and about the work that waits after a restore.

use tamada_config::dynamic::subscriptions::{self, Record};

use super::Input;
use crate::doctor::finding::{Code, Findings};

pub fn subscriptions(input: &Input<'_>, findings: &mut Findings) {
    let Some(config) = &input.cluster.keys.config else { return };
    let (edit, start) = (input.edit_config(), input.ctl.command("start-jobs"));
    let hold = subscriptions::hold(&config.value);
    if !hold.is_empty() {
        let hint = format!("correct what would do harm to the restored data; then: {start}");
        findings.warn(Code::JobsOnHold, format!("{} have been on hold since a restore", hold.work())).hint(hint);
    }
    for (oid, Record { name, database, lost, restored, .. }) in subscriptions::records(&config.value) {
        let cause = match lost.first() {
            _ if restored => "the cluster was restored from a backup".to_owned(),
            Some(timeline) => format!("a failover has ended timeline {timeline}"),
            None => continue,
        };
        let message = format!(
            "the subscription {name} in the database {database} may have skipped rows: {cause}, and the publisher does \
             not send again what was confirmed"
        );
        let hint = format!(
            "copy its data again: DROP SUBSCRIPTION, TRUNCATE its tables, and CREATE SUBSCRIPTION; or accept the data \
             as it is: {edit} -s subscriptions.{oid}=null"
        );
        findings.warn(Code::SubscriptionGap, message).about(&oid.to_string()).hint(hint);
    }
}
