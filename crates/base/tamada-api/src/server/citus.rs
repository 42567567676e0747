//! What the REST API shows of a Citus formation.

use tamada_model::Diagnosis;
use tamada_model::citus::Group;
use tamada_wire::diagnostics::Problem;

pub struct CitusView {
    pub group: Group,
    /// What the member waits for, or fails to do.
    pub problems: Vec<Problem>,
    /// Of the members of all groups, for `allowlist_include_members`.
    pub api_urls: Vec<String>,
}

impl CitusView {
    /// Citus changes no decision, so the agent's diagnosis does not mention it.
    pub(super) fn extend(self, mut diagnosis: Diagnosis) -> Diagnosis {
        for Problem { message, hint, .. } in self.problems {
            super::why::add_problem(&mut diagnosis, &message, &hint);
        }
        diagnosis
    }
}
