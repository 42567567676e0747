//! The settings of `tamada voter`: only `name`, and the `raft` and `log` sections. Other sections are ignored, so a member's
//! complete file works too.

use serde_json::Value;
use tamada_model::{LogConfig, RaftConfig, RaftVoter};

use crate::error::ValidationError;
use crate::local::LocalConfig;

use super::{log, raft, required};

/// The part of the configuration that a voter uses.
#[derive(Clone, PartialEq, Debug)]
pub struct VoterSettings {
    pub raft: RaftConfig,
    /// The same as `raft.voter`, which is known to be set.
    pub voter: RaftVoter,
    pub log: LogConfig,
    /// Values that were adjusted or ignored, as lines for the log.
    pub warnings: Vec<String>,
}

pub fn check_for_voter(local: &LocalConfig) -> Result<VoterSettings, Vec<ValidationError>> {
    let document = local.document();
    let is_used = |path: &str| ["raft", "log"].contains(&path.split('.').next().unwrap_or_default());
    let mut errors = required::invalid_values(local, document, is_used);
    let to_error = |(path, problem): (&str, String)| required::error_at(local, path, problem);
    if document.get("raft").is_some_and(Value::is_object) {
        errors.extend(raft::problems(document).into_iter().map(to_error));
    }
    let raft = raft::raft(document);
    let Some(voter) = raft.voter.clone().filter(|_| errors.is_empty()) else {
        if errors.is_empty() {
            let what = "is missing: set the address at which the other voters reach this one, for example \
                        `raft: {self_addr: '10.0.0.3:2222', partner_addrs: ['10.0.0.1:2222', '10.0.0.2:2222'], \
                        data_dir: /var/lib/tamada}`";
            errors.push(to_error(("raft.self_addr", what.to_owned())));
        }
        return Err(errors);
    };
    let mut warnings = local.warnings().to_vec();
    warnings.extend(crate::keys::in_sections(local, &["raft", "log"]));
    warnings.extend(raft::warnings(&raft, document));
    if document.get("router").is_some_and(Value::is_object) {
        let problem = "is ignored by a voter: to route clients on this host, also run `tamada router` with this file";
        warnings.push(to_error(("router", problem.to_owned())).to_string());
    }
    Ok(VoterSettings { log: log::log(document, &mut warnings), raft, voter, warnings })
}
