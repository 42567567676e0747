//! Connects `tamada-citus` to the agent: the check of its data, its start, and its findings for `why` and `doctor`.

use std::sync::Arc;
use std::time::Duration;

use tamada_api::server::CitusView;
use tamada_citus::{Citus, Inputs, Topic, TopicProblem};
use tamada_config::CheckedConfig;
use tamada_dcs::DcsError;
use tamada_diagnose::ForeignData;
use tamada_model::{Cluster, Code};
use tamada_wire::diagnostics::Problem;

use crate::Context;
use crate::dcs::{EmbeddedNode, OpenDcs, Opener};
use crate::diagnostics::ProblemSource;

/// Every switchover causes findings for a moment, which `doctor` does not report.
const TRANSIENT: Duration = Duration::from_secs(10);

pub async fn foreign_data(
    checked: &CheckedConfig,
    dcs: &OpenDcs,
    cluster: &Cluster,
    timeout: Duration,
) -> Result<Option<ForeignData>, DcsError> {
    let opener = Opener::new(&checked.dcs, dcs.embedded.as_ref());
    let open = |group| opener.open(tamada_citus::scope_of(group, &checked.dcs_scope));
    ForeignData::find(&checked.postgres, cluster, open, timeout).await
}

/// `None` without a `citus` section.
pub fn start(context: &Context, embedded: Option<&EmbeddedNode>) -> Option<Citus> {
    let Context { postgres, client, layers, reports, runner, .. } = context.clone();
    let checked = &context.layers().checked;
    let config = checked.postgres.citus.clone()?;
    let opener = Opener::new(&checked.dcs, embedded);
    Some(Citus::start(Inputs {
        config,
        postgres,
        client,
        open_dcs: Box::new(move |scope| opener.open(scope)),
        configuration: layers,
        reports,
        runner,
    }))
}

pub fn view(citus: &Citus) -> CitusView {
    CitusView {
        group: citus.group(),
        problems: citus.findings().into_iter().map(problem).collect(),
        api_urls: citus.api_urls(),
    }
}

pub fn problems(citus: Citus) -> ProblemSource {
    Arc::new(move || {
        let lasting =
            citus.findings().into_iter().filter(|finding| tamada_os::clock::mono().since(finding.since) >= TRANSIENT);
        Box::pin(std::future::ready(lasting.map(problem).collect::<Vec<_>>()))
    })
}

fn problem(TopicProblem { topic, message, .. }: TopicProblem) -> Problem {
    let (code, hint) = match topic {
        Topic::Pause => (Code::CitusPaused, "the wait ends by itself; tamadactl why shows the other groups"),
        Topic::Database => {
            (Code::CitusNotSetUp, "install Citus on every member, and restart PostgreSQL if a restart is pending")
        }
        Topic::Groups => (Code::CitusMetadataOutdated, "the coordinator needs read access to the keys of all groups"),
        Topic::Change | Topic::Metadata => (
            Code::CitusMetadataOutdated,
            "each group needs a primary that admits the coordinator's superuser; see tamadactl why, and PostgreSQL's log \
             on the coordinator",
        ),
        Topic::Coordinator => (
            Code::CitusCoordinatorUnreachable,
            "group 0 needs a primary whose REST API accepts this member's address and credentials; see tamadactl why \
             --group 0",
        ),
    };
    Problem::new(code, message, hint)
}
