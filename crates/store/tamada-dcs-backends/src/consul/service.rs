//! Keeps this member's PostgreSQL server registered as a Consul service, with the same definition as Patroni's.

use std::sync::Mutex;
use std::time::Duration;

use serde_json::{Value, json};
use tamada_dcs::DcsError;
use tamada_model::{ConsulService, DcsTimeouts, Member, MemberName, Role, Secret, State};
use tamada_os::clock::Deadline;
use tamada_os::locked;
use tracing::{info, warn};

use crate::consul::api::Api;

/// `replica.NAME.service.consul` must fit into the 253 characters of a DNS name.
const LONGEST_NAME: usize = 230;
/// Consul removes the service of a lost member after its check has failed for this many `ttl`.
const DEREGISTER_AFTER_TTLS: u32 = 5;

pub struct Service {
    id: String,
    name: String,
    scope: String,
    settings: Mutex<Option<ConsulService>>,
    progress: tokio::sync::Mutex<Progress>,
}

#[derive(Default)]
struct Progress {
    wanted: Wanted,
    /// The definition that Consul has accepted, and the token. The Consul agent keeps using that token for the service.
    registered: Option<(Value, Option<Secret>)>,
    has_logged_name: bool,
    last_error: Option<DcsError>,
}

#[derive(Clone, PartialEq, Debug, Default)]
enum Wanted {
    /// A service with this ID is not this process's concern.
    #[default]
    Unmanaged,
    Absent,
    Registered(Value),
}

impl Service {
    pub fn new(scope: &str, member: &MemberName, settings: Option<ConsulService>) -> Self {
        Self {
            id: format!("{scope}/{member}"),
            name: service_name(scope),
            scope: scope.to_owned(),
            settings: Mutex::new(settings),
            progress: tokio::sync::Mutex::default(),
        }
    }

    pub fn configure(&self, settings: Option<ConsulService>) {
        *locked(&self.settings) = settings;
    }

    /// Compares the registration with the member's state, and repairs it. A failure is logged once, and the next call
    /// tries again.
    pub async fn converge(&self, api: &Api, record: &Member, times: DcsTimeouts, deadline: Deadline) {
        let Some(mut progress) = deadline.limit(self.progress.lock()).await else { return };
        let settings = locked(&self.settings).clone();
        progress.wanted = self.wanted(std::mem::take(&mut progress.wanted), settings.as_ref(), record, times.ttl);
        let result = match progress.wanted.clone() {
            Wanted::Unmanaged => Ok(()),
            Wanted::Absent => self.deregister(api, &mut progress, deadline).await,
            Wanted::Registered(definition) => self.register(api, definition, &mut progress, deadline).await,
        };
        match result {
            // The member key has the same problem, and its error is logged.
            Err(DcsError::Unreachable(_)) => {}
            Err(error @ DcsError::Refused(_)) => {
                if progress.last_error.replace(error.clone()).as_ref() != Some(&error) {
                    warn!("could not update the Consul service {}: {error}", self.id);
                }
            }
            Ok(()) => progress.last_error = None,
        }
    }

    /// Between "running" and "stopped" the registration stays as it is, and its check fails.
    fn wanted(&self, before: Wanted, settings: Option<&ConsulService>, record: &Member, ttl: Duration) -> Wanted {
        match settings {
            None if before == Wanted::Unmanaged => before,
            Some(settings) if record.is_running() => {
                self.definition(settings, record, ttl).map_or(before, Wanted::Registered)
            }
            Some(_) if !record.is_in(State::Stopped) => before,
            Some(_) | None => Wanted::Absent,
        }
    }

    fn definition(&self, settings: &ConsulService, record: &Member, ttl: Duration) -> Option<Value> {
        let roles: &[&str] = match record.role? {
            Role::Primary => &["primary", "master"],
            Role::Replica => &["replica"],
            Role::StandbyLeader => &["standby-leader"],
            Role::Promoted | Role::Demoted | Role::Uninitialized => return None,
        };
        let tags: Vec<_> = settings.tags.iter().map(String::as_str).chain(roles.iter().copied()).collect();
        let (address, port) = record.address()?;
        let (scheme, rest) = record.api_url.as_deref()?.split_once("://")?;
        let mut check = json!({
            "HTTP": format!("{scheme}://{}/{}", rest.split('/').next()?, roles[0]),
            "Interval": settings.check_interval,
            "DeregisterCriticalServiceAfter": format!("{}s", (ttl * DEREGISTER_AFTER_TTLS).as_secs_f64()),
        });
        if let Some(name) = &settings.check_tls_server_name {
            check["TLSServerName"] = name.as_str().into();
        }
        Some(json!({
            "ID": self.id, "Name": self.name, "Address": address, "Port": port, "Tags": tags,
            "Checks": [check],
        }))
    }

    /// Without `EnableTagOverride`, Consul's agent puts these tags back into the catalog, also over a stale `primary`.
    async fn register(
        &self,
        api: &Api,
        definition: Value,
        progress: &mut Progress,
        deadline: Deadline,
    ) -> Result<(), DcsError> {
        let registration = (definition, api.access().token);
        if progress.registered.as_ref() == Some(&registration) {
            if self.exists(api, deadline).await? {
                return Ok(());
            }
            warn!("the Consul agent no longer has the service {}; registering it again", self.id);
        }
        if self.name != self.scope && !std::mem::replace(&mut progress.has_logged_name, true) {
            warn!("Using {} as consul service name instead of scope name {}", self.name, self.scope);
        }
        progress.registered = None;
        self.put(api, "register", Some(&registration.0), deadline).await?;
        info!("Register service {}, params {}", self.name, registration.0);
        progress.registered = Some(registration);
        Ok(())
    }

    async fn deregister(&self, api: &Api, progress: &mut Progress, deadline: Deadline) -> Result<(), DcsError> {
        progress.registered = None;
        if self.exists(api, deadline).await? {
            self.put(api, &format!("deregister/{}", self.id), None, deadline).await?;
            info!("Deregister service {}", self.id);
        }
        progress.wanted = Wanted::Unmanaged;
        Ok(())
    }

    async fn exists(&self, api: &Api, deadline: Deadline) -> Result<bool, DcsError> {
        let response = api.get(&format!("agent/service/{}", self.id), &[], deadline).await?;
        match response.status {
            200 => Ok(true),
            404 => Ok(false),
            _ => Err(api.rejection(&response, &self.permission())),
        }
    }

    /// The Consul agent handles these requests itself, so any error is final.
    async fn put(&self, api: &Api, action: &str, body: Option<&Value>, deadline: Deadline) -> Result<(), DcsError> {
        let response = api.put(&format!("agent/service/{action}"), body, |_| true, deadline).await?.response;
        if response.status == 200 { Ok(()) } else { Err(api.rejection(&response, &self.permission())) }
    }

    fn permission(&self) -> String {
        format!("write access to the service \"{}\"", self.name)
    }
}

/// A name that is valid in DNS.
fn service_name(scope: &str) -> String {
    let mut name = String::new();
    for character in scope.to_lowercase().chars() {
        match character {
            'a'..='z' | '0'..='9' | '-' => name.push(character),
            '.' | ' ' | '_' => name.push('-'),
            _ => name.push_str(&format!("u{:04}", u32::from(character))),
        }
    }
    name.truncate(LONGEST_NAME);
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_names_are_patronis() {
        for (scope, name) in
            [("main", "main"), ("PG_15.a b", "pg-15-a-b"), ("15/main", "15u0047main"), ("Ä€", "u0228u8364")]
        {
            assert_eq!(service_name(scope), name);
        }
        assert_eq!(service_name(&"é".repeat(100)).len(), 230);
    }

    #[test]
    fn the_definition_has_the_role_as_tag_and_as_check() {
        let settings = ConsulService {
            tags: vec!["east".into()],
            check_interval: "2s".into(),
            check_tls_server_name: Some("db.example.org".into()),
        };
        let record = Member {
            conn_url: Some("postgres://[fd00::1]:5433/postgres".into()),
            api_url: Some("https://[fd00::1]:8008/patroni".into()),
            role: Some(Role::StandbyLeader),
            ..Member::default()
        };
        let service = Service::new("My_DB", &MemberName::from("n1"), None);
        let expected = json!({
            "ID": "My_DB/n1", "Name": "my-db", "Address": "fd00::1", "Port": 5433, "Tags": ["east", "standby-leader"],
            "Checks": [{
                "HTTP": "https://[fd00::1]:8008/standby-leader", "Interval": "2s",
                "DeregisterCriticalServiceAfter": "150s", "TLSServerName": "db.example.org",
            }],
        });
        assert_eq!(service.definition(&settings, &record, Duration::from_secs(30)), Some(expected));
    }
}
