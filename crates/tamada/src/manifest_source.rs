//! Lets a standby's upgrade job fetch the leader's manifest with the agent's REST client.

use std::sync::Arc;

use tamada_api::client::{CallError, Client};
use tamada_model::Report;
use tamada_postgres::{FetchError, ManifestSource};
use tokio::sync::watch;

pub fn over_rest(client: Client, reports: watch::Receiver<Arc<Report>>) -> ManifestSource {
    Box::new(move |offset| {
        let (client, report) = (client.clone(), Arc::clone(&reports.borrow()));
        Box::pin(async move {
            let api_url = report.cluster.as_ref().and_then(|cluster| cluster.leader_member()?.api_url.clone());
            let api_url = api_url.ok_or_else(|| FetchError::Unavailable("the leader has no member key".into()))?;
            match client.manifest_chunk(&api_url, &report.name, offset).await {
                Ok(response) if response.status == 200 => Ok(response.body),
                Ok(response) if response.status == 409 => Err(FetchError::Unavailable(response.text().into_owned())),
                Ok(response) => Err(FetchError::Refused(format!("{} (status {})", response.text(), response.status))),
                Err(CallError::Impossible(why)) => Err(FetchError::Refused(why)),
                Err(error) => Err(FetchError::Unavailable(error.to_string())),
            }
        })
    })
}
