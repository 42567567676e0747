//! Lets a standby's upgrade job fetch the leader's manifest with the agent's REST client.

use tamada_api::client::{CallError, Client};
use tamada_model::MemberName;
use tamada_postgres::{FetchError, ManifestSource};

pub fn over_rest(client: Client, me: MemberName) -> ManifestSource {
    Box::new(move |api_url, offset| {
        let (client, me, api_url) = (client.clone(), me.clone(), api_url.to_owned());
        Box::pin(async move {
            match client.manifest_chunk(&api_url, &me, offset).await {
                Ok(response) if response.status == 200 => Ok(response.body),
                Ok(response) if response.status == 409 => Err(FetchError::Unavailable(response.text().into_owned())),
                Ok(response) => Err(FetchError::Refused(format!("{} (status {})", response.text(), response.status))),
                Err(CallError::Impossible(why)) => Err(FetchError::Refused(why)),
                Err(error) => Err(FetchError::Unavailable(error.to_string())),
            }
        })
    })
}
