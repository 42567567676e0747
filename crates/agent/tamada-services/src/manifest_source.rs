//! Lets a standby's upgrade job fetch the leader's manifest with the agent's REST client.

use tamada_api::client::{CallError, Client};
use tamada_api::routes::{self, ManifestBody};
use tamada_model::MemberName;
use tamada_postgres::{FetchError, ManifestSource};

pub fn over_rest(client: Client, me: MemberName) -> ManifestSource {
    Box::new(move |api_url, offset| {
        let request = routes::Manifest::request(&ManifestBody { member: me.as_str().to_owned(), offset });
        let (client, call) = (client.clone(), request.to(api_url));
        Box::pin(async move {
            let call = call.ok_or_else(|| FetchError::Refused("the leader has no usable api_url".to_owned()))?;
            match client.send(call, request.route().timeout).await {
                Ok(response) if response.status == 200 => Ok(response.body),
                Ok(response) if response.status == 409 => Err(FetchError::Unavailable(response.text().into_owned())),
                Ok(response) => Err(FetchError::Refused(format!("{} (status {})", response.text(), response.status))),
                Err(CallError::Impossible(why)) => Err(FetchError::Refused(why)),
                Err(error) => Err(FetchError::Unavailable(error.to_string())),
            }
        })
    })
}
