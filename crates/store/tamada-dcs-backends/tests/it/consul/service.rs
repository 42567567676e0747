//! Service registration.

use serde_json::{Value, json};
use tamada_model::{ConsulConfig, ConsulService, DcsConfig, Role, State};
use tamada_testing::servers::ConsulServer;

use crate::consul::support::{LONG_TTL, TIMEOUT, config, done, open, record};

#[tokio::test]
async fn the_service_follows_the_member_and_its_settings() {
    let server = ConsulServer::start();
    let with = |tags: Option<&[&str]>, interval: &str| ConsulConfig {
        scope: "My_DB".into(),
        service: tags.map(|tags| ConsulService {
            tags: tags.iter().map(|tag| (*tag).to_owned()).collect(),
            check_interval: interval.into(),
            check_tls_server_name: None,
        }),
        ..config(server.address())
    };
    let dcs = open(&with(Some(&["east"]), "5s"), "n 1", LONG_TTL);
    let service = || server.expect("GET", "agent/services", "")["My_DB/n 1"].take();
    let tags_after = async |role, state| {
        done(dcs.touch_member(&record(role, state), TIMEOUT).await);
        service()["Tags"].take()
    };

    assert_eq!(tags_after(Role::Replica, State::Starting).await, Value::Null);
    assert_eq!(tags_after(Role::Replica, State::Running).await, json!(["east", "replica"]));
    let fields = ["Service", "Address", "Port", "EnableTagOverride"].map(|field| service()[field].take());
    assert_eq!(json!(fields), json!(["my-db", "127.0.0.1", 5433, false]));
    assert_eq!(tags_after(Role::Promoted, State::Running).await, json!(["east", "replica"]));
    assert_eq!(tags_after(Role::Primary, State::Running).await, json!(["east", "primary", "master"]));
    assert_eq!(server.expect("GET", "agent/checks", "").as_object().unwrap().len(), 1, "the check was replaced");

    server.expect("PUT", "agent/service/deregister/My_DB/n%201", "");
    assert_eq!(tags_after(Role::Primary, State::Running).await, json!(["east", "primary", "master"]));

    // Consul rejects this definition. The member key is still written.
    dcs.reconfigure(&DcsConfig::Consul(with(Some(&[]), "soon")));
    assert_eq!(tags_after(Role::Replica, State::Running).await, json!(["east", "primary", "master"]));
    dcs.reconfigure(&DcsConfig::Consul(with(Some(&[]), "5s")));
    assert_eq!(tags_after(Role::Replica, State::Running).await, json!(["replica"]));

    assert_eq!(tags_after(Role::Replica, State::Stopping).await, json!(["replica"]));
    assert_eq!(tags_after(Role::Replica, State::Stopped).await, Value::Null);
    assert_eq!(tags_after(Role::StandbyLeader, State::Running).await, json!(["standby-leader"]));
    dcs.reconfigure(&DcsConfig::Consul(with(None, "")));
    assert_eq!(tags_after(Role::StandbyLeader, State::Running).await, Value::Null);

    // Without `register_service`, a service with the same ID is left alone.
    server.expect(
        "PUT",
        "agent/service/register",
        json!({"ID": "My_DB/n 1", "Name": "x", "Tags": ["own"]}).to_string(),
    );
    assert_eq!(tags_after(Role::Replica, State::Stopped).await, json!(["own"]));
}
