//! `why` and `doctor` for a caller in the agent's process, with values in place of printed text.

use std::io;

use serde_json::Value;
use tamada_config::LocalConfig;
use tamada_model::{Cluster, MemberName};
use tamada_wire::rest::MemberWhy;

use crate::commands::why::Problem;
use crate::commands::{doctor, why};
use crate::context::{ChildHasTerminal, Context};
use crate::failure::Failure;
use crate::setup::Setup;
use crate::{Console, Env};

/// Inspects a member's own cluster. It has a DCS client of its own, which it keeps between calls. Every call ends within
/// the timeouts of the command, and fails only if the configuration is unusable.
pub struct Inspector {
    ctx: Context,
    scope: String,
    group: Option<i64>,
}

/// What `why` prints.
pub struct Explanation {
    /// Or why the DCS could not be read.
    pub cluster: Result<Cluster, String>,
    pub problem: Option<Problem>,
    pub members: Vec<MemberWhy>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DcsNodeHealth {
    pub address: String,
    /// Why the node does not count towards the majority.
    pub problem: Option<String>,
}

impl Inspector {
    pub fn new(local: LocalConfig, scope: &str) -> Self {
        let setup = Setup::of_member(local);
        let group = setup.citus_group();
        let console = Console::scripted(Box::new(io::sink()), Box::new(io::sink()), &[]);
        let ctx = Context::new("tamadactl", console, Env::default(), setup, ChildHasTerminal::default());
        Self { ctx, scope: scope.to_owned(), group }
    }

    /// `known` has the names of members that may have disappeared from the DCS.
    pub async fn why(&mut self, known: &[MemberName]) -> Result<Explanation, String> {
        why::explain(&mut self.ctx, &self.scope, self.group, known).await.map_err(message)
    }

    /// The `results` of `doctor --format json`.
    pub async fn doctor(&mut self) -> Result<Vec<Value>, String> {
        doctor::results(&mut self.ctx, &self.scope, self.group).await.map_err(message)
    }

    pub async fn dcs_nodes(&mut self) -> Result<Vec<DcsNodeHealth>, String> {
        let nodes = doctor::dcs_nodes(&self.ctx.dcs_config().map_err(message)?).await.nodes;
        Ok(nodes.into_iter().map(|node| DcsNodeHealth { address: node.address, problem: node.problem }).collect())
    }
}

fn message(failure: Failure) -> String {
    match failure {
        Failure::Usage(text) | Failure::Command(text) => text,
        Failure::Reported | Failure::Critical | Failure::Aborted => "the cluster could not be inspected".to_owned(),
    }
}
