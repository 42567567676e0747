//! Finds the members' REST APIs, also without the DCS.

use std::collections::BTreeMap;
use std::time::Duration;

use tamada_dcs::DcsError;
use tamada_model::MemberName;

use crate::Target;
use crate::why::ask_for_members;

const DCS_TIMEOUT: Duration = Duration::from_secs(3);

impl Target {
    /// The `api_url` of every member, lost ones included. If the DCS cannot be read, the member at `url` or the local one
    /// lists those that it saw last.
    pub async fn api_urls(&self, url: Option<&str>) -> Result<BTreeMap<MemberName, String>, DcsError> {
        let cluster = match (self.read(DCS_TIMEOUT).await, url.or(self.local_member.as_ref().map(|(_, url)| &**url))) {
            (Ok(named), _) => named.cluster,
            (Err(error), None) => return Err(error),
            (Err(error), Some(url)) => {
                return ask_for_members(self.client.clone(), url.to_owned(), self.scope.clone()).await.or(Err(error));
            }
        };
        let lost = cluster.lost_members().map(|(name, entry)| (name, &entry.api_url));
        let all = cluster.members.iter().map(|(name, key)| (name, &key.api_url)).chain(lost);
        Ok(all.map(|(name, url)| (name.clone(), url.clone().unwrap_or_default())).collect())
    }
}
