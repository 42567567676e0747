//! The write routes. Those of a point-in-time recovery, an upgrade and a switchover have their own modules.
//!
//! This module validates the request body. The agent decides whether the request can be carried out, and its reply is
//! returned unchanged.

use std::time::Duration;

use hyper::body::Incoming;
use hyper::{Request as HttpRequest, StatusCode};
use serde_json::Value;
use tamada_model::citus::{NO_PITR, NO_UPGRADE};
use tamada_model::document::{boolean, scalar_text};
use tamada_model::{
    Document, FailoverKind, Reinitialize, Reply, Request, RestartConditions, Role, Schedule, Wall, units,
};
use tamada_wire::rest;
use tamada_wire::time::{self, Parsed};
use tokio::time::timeout;

use super::response::ApiResponse;
use super::{AgentHandle, Server, body};
use crate::routes::{self, Kind, Presence, Route, Service, Write};

/// The agent's own timeouts are all shorter, so this one expires only if the agent hangs.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

impl<D: AgentHandle> Server<D> {
    /// A change is admitted and checked by the report, which knows neither the members nor the data until the agent's
    /// first HA cycle has ended. A primary that asks for its failsafe lease cannot wait.
    pub(super) async fn await_first_cycle(&self, route: &Route) -> Result<(), ApiResponse> {
        if route.kind != Kind::Change || *route == routes::Failsafe::ROUTE {
            return Ok(());
        }
        match timeout(REPLY_TIMEOUT, self.agent.reports().wait_for(|report| report.has_observed)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(ApiResponse::text(StatusCode::SERVICE_UNAVAILABLE, "the agent has not started")),
        }
    }

    pub(super) async fn write(&self, route: Write, request: HttpRequest<Incoming>) -> Result<ApiResponse, ApiResponse> {
        let agent_request = match route {
            Write::PatchConfig => Request::PatchConfig(body::read(request, Presence::Required).await?),
            Write::PutConfig => Request::PutConfig(body::read(request, Presence::Required).await?),
            Write::Reload => Request::Reload,
            Write::Restart => {
                let fields = body::read(request, Presence::Optional).await?;
                return self.restart(&fields).await;
            }
            Write::Beside => return self.beside(&body::read(request, Presence::Required).await?).await,
            Write::CancelRestart => Request::CancelScheduledRestart,
            Write::Reinitialize => Request::Reinitialize(reinitialize(&body::read(request, Presence::Optional).await?)),
            Write::Switchover => {
                let fields = body::read(request, Presence::Required).await?;
                return self.change_leader(FailoverKind::Switchover, &fields).await;
            }
            Write::Failover => {
                let fields = body::read(request, Presence::Required).await?;
                return self.change_leader(FailoverKind::ManualFailover, &fields).await;
            }
            Write::Upgrade if self.agent.citus().is_some() => {
                return Err(ApiResponse::text(StatusCode::CONFLICT, NO_UPGRADE));
            }
            Write::Pitr if self.agent.citus().is_some() => {
                return Err(ApiResponse::text(StatusCode::CONFLICT, NO_PITR));
            }
            Write::Upgrade => return self.upgrade(&body::read(request, Presence::Required).await?).await,
            Write::Pitr => return self.pitr(&body::read(request, Presence::Required).await?).await,
            Write::Manifest => return Ok(self.manifest(body::read(request, Presence::Required).await?).await),
            Write::CancelSwitchover => Request::ClearFailover,
            Write::Failsafe if !self.agent.report().failsafe_mode => {
                return Err(ApiResponse::ErrorPage(StatusCode::BAD_GATEWAY));
            }
            Write::Failsafe => {
                let claim = rest::parse_claim(&body::read(request, Presence::Required).await?);
                Request::Failsafe(claim.ok_or(ApiResponse::ErrorPage(StatusCode::BAD_REQUEST))?)
            }
        };
        Ok(self.submit(agent_request).await)
    }

    pub(super) async fn forward(
        &self,
        route: Service,
        request: HttpRequest<Incoming>,
    ) -> Result<ApiResponse, ApiResponse> {
        let fields = match route.presence() {
            Some(presence) => body::read(request, presence).await?,
            None => Document::new(),
        };
        let request = route.parse(fields.into())?;
        Ok(self.agent.answer(request).await.into())
    }

    pub(super) async fn submit(&self, agent_request: Request) -> ApiResponse {
        self.reply_to(agent_request).await.into()
    }

    pub(super) async fn reply_to(&self, agent_request: Request) -> Reply {
        timeout(REPLY_TIMEOUT, self.agent.submit(agent_request)).await.unwrap_or_else(|_| {
            let text = format!("no answer within {} seconds; it may still be done", REPLY_TIMEOUT.as_secs());
            Reply::text(503, text).indeterminate()
        })
    }

    /// The response to an immediate restart has no timeout: it is sent when the restart has ended.
    async fn restart(&self, fields: &Document) -> Result<ApiResponse, ApiResponse> {
        match parse_restart(fields, self.agent.now().wall)? {
            (conditions, None) => {
                let mut reply = self.agent.submit(Request::Restart(conditions)).await;
                if reply.status == StatusCode::OK {
                    reply.warnings.extend(self.configuration_not_in_force().await);
                }
                Ok(reply.into())
            }
            (_, Some(_)) if self.agent.report().pause => {
                let text = "Can't schedule restart in the paused state";
                Err(ApiResponse::text(StatusCode::INTERNAL_SERVER_ERROR, text))
            }
            (conditions, Some(schedule)) => Ok(self.submit(Request::ScheduleRestart(conditions, schedule)).await),
        }
    }

    /// A restart succeeds also when PostgreSQL could only be started with the previous value of a parameter.
    async fn configuration_not_in_force(&self) -> Vec<String> {
        // After a timeout the last report is used.
        let _ = timeout(PROBE_TIMEOUT, self.agent.refresh_status(None)).await;
        self.agent.report().postgres.iter().flat_map(|facts| facts.pending_configuration.values().cloned()).collect()
    }
}

/// Validates the keys in the order given, and reports the first invalid one.
fn parse_restart(fields: &Document, now: Wall) -> Result<(RestartConditions, Option<Schedule>), ApiResponse> {
    let mut conditions = RestartConditions::default();
    let mut at = None;
    for (key, value) in fields {
        match key.as_str() {
            "schedule" => at = Some(schedule(value, "restart", now)?),
            "role" => conditions.role = Some(role(value)?),
            "postgres_version" => conditions.postgres_version = Some(postgres_version(value)?),
            "timeout" => conditions.timeout_seconds = Some(seconds(value)?),
            "restart_pending" => conditions.restart_pending = Some(value.clone()),
            unknown => return Err(bad_request(format!("Unknown filter for the scheduled restart: {unknown}"))),
        }
    }
    Ok((conditions, at))
}

fn bad_request(text: impl Into<String>) -> ApiResponse {
    ApiResponse::text(StatusCode::BAD_REQUEST, text)
}

/// Accepts a timestamp that has a time zone and is not in the past.
pub(super) fn schedule(value: &Value, action: &str, now: Wall) -> Result<Schedule, ApiResponse> {
    let unprocessable = |text: String| ApiResponse::text(StatusCode::UNPROCESSABLE_ENTITY, text);
    match value.as_str().map(time::parse) {
        Some(Parsed::Zoned(moment)) if moment.at < now => {
            Err(unprocessable(format!("Cannot schedule {action} in the past")))
        }
        Some(Parsed::Zoned(moment)) => Ok(moment.schedule()),
        Some(Parsed::Unzoned(_)) => {
            Err(bad_request(format!("Timezone information is mandatory for the scheduled {action}")))
        }
        Some(Parsed::Invalid) | None => Err(unprocessable(
            "Unable to parse scheduled timestamp. It should be in an unambiguous format, e.g. ISO 8601".into(),
        )),
    }
}

fn role(value: &Value) -> Result<Role, ApiResponse> {
    match value.as_str() {
        Some("primary") => Ok(Role::Primary),
        Some("standby_leader") => Ok(Role::StandbyLeader),
        Some("replica") => Ok(Role::Replica),
        Some(_) | None => Err(bad_request("PostgreSQL role should be either primary, standby_leader, or replica")),
    }
}

/// Accepts `X.Y.Z`, and `X.Y` for version 10 and later.
fn postgres_version(value: &Value) -> Result<String, ApiResponse> {
    let text = scalar_text(value);
    let parts: Option<Vec<u32>> = text.split('.').map(|part| part.trim().parse().ok()).collect();
    match parts.as_deref() {
        None => Err(bad_request(format!("Invalid PostgreSQL version: {text}"))),
        Some([_, _, _]) => Ok(text),
        Some([major, _]) if *major >= 10 => Ok(text),
        Some(_) => Err(bad_request(format!("Invalid PostgreSQL version format: X.Y or X.Y.Z is accepted: {text}"))),
    }
}

fn seconds(value: &Value) -> Result<u64, ApiResponse> {
    let seconds = units::integer(&scalar_text(value), Some("s")).filter(|seconds| *seconds > 0);
    let seconds = seconds.and_then(|seconds| u64::try_from(seconds).ok());
    seconds.ok_or_else(|| bad_request("Timeout should be a positive number of seconds"))
}

/// Patroni's documentation spells the key `from-leader` and its code `from_leader`, so both are accepted.
fn reinitialize(fields: &Document) -> Reinitialize {
    let on = |key: &str| fields.get(key).and_then(boolean).unwrap_or(false);
    Reinitialize { force: on("force"), from_leader: on("from_leader") || on("from-leader") }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tamada_wire::fixture;

    use super::*;

    fn now() -> Wall {
        time::instant("2026-11-23T09:00:00+00:00").expect("a timestamp")
    }

    fn refusal(response: &ApiResponse) -> String {
        match response {
            ApiResponse::Body { status, body, .. } => format!("{} {}", status.as_u16(), String::from_utf8_lossy(body)),
            ApiResponse::StatusOnly(_)
            | ApiResponse::Accepted(_)
            | ApiResponse::Unauthorized(_)
            | ApiResponse::ErrorPage(_)
            | ApiResponse::WithHeaders(..)
            | ApiResponse::WithWarnings(..) => {
                format!("{response:?}")
            }
        }
    }

    #[test]
    fn the_first_invalid_restart_key_is_reported() {
        let unparsable =
            "422 Unable to parse scheduled timestamp. It should be in an unambiguous format, e.g. ISO 8601";
        let wrong_role = "400 PostgreSQL role should be either primary, standby_leader, or replica";
        let wrong_timeout = "400 Timeout should be a positive number of seconds";
        let format = "400 Invalid PostgreSQL version format: X.Y or X.Y.Z is accepted: ";
        for (fields, expected) in [
            (
                json!({"schedule": "2026-11-23T10:00"}),
                "400 Timezone information is mandatory for the scheduled restart",
            ),
            (json!({"schedule": "2026-11-23T08:59:59+00:00"}), "422 Cannot schedule restart in the past"),
            (json!({"schedule": "11/12/2027 10:00 UTC"}), unparsable),
            (json!({"schedule": null}), unparsable),
            (json!({"schedule": 5, "role": "x"}), unparsable),
            (json!({"role": "master"}), wrong_role),
            (json!({"role": ["primary"], "timeout": 0}), wrong_role),
            (json!({"postgres_version": "15.x"}), "400 Invalid PostgreSQL version: 15.x"),
            (json!({"postgres_version": "9.6"}), &format!("{format}9.6")),
            (json!({"postgres_version": 15}), &format!("{format}15")),
            (json!({"postgres_version": "1.2.3.4"}), &format!("{format}1.2.3.4")),
            (json!({"timeout": 0}), wrong_timeout),
            (json!({"timeout": "5MB"}), wrong_timeout),
            (json!({"timeout": []}), wrong_timeout),
            (json!({"timeout": 5, "shape": 1, "role": "x"}), "400 Unknown filter for the scheduled restart: shape"),
        ] {
            let response = parse_restart(&fixture::object(fields.clone()), now()).expect_err("a refusal");
            assert_eq!(refusal(&response), expected, "{fields}");
        }
    }

    #[test]
    fn restart_conditions_are_parsed() {
        let fields =
            json!({"role": "replica", "postgres_version": "16.1", "timeout": "2min", "restart_pending": false});
        let (conditions, at) = parse_restart(&fixture::object(fields), now()).expect("a valid request");
        let expected = RestartConditions {
            role: Some(Role::Replica),
            postgres_version: Some("16.1".into()),
            restart_pending: Some(false.into()),
            timeout_seconds: Some(120),
        };
        assert_eq!((conditions, at), (expected, None));
        let fields = json!({"schedule": "2026-11-23 10:00 +0100"});
        let (_, at) = parse_restart(&fixture::object(fields), now()).expect("a valid request");
        assert_eq!(at.map(|at| at.text).as_deref(), Some("2026-11-23T10:00:00+01:00"));
        assert!(parse_restart(&Document::new(), now()).is_ok());
    }

    #[test]
    fn reinitialize_flags_are_parsed() {
        let fields = |value| reinitialize(&fixture::object(value));
        assert_eq!(fields(json!({})), Reinitialize::default());
        assert_eq!(
            fields(json!({"force": "on", "from-leader": true})),
            Reinitialize { force: true, from_leader: true }
        );
        assert_eq!(fields(json!({"force": "perhaps", "from_leader": 0})), Reinitialize::default());
    }
}
