//! Each event must drop the state that it ends, and no other.

use std::time::Duration;

use tamada_model::{DataDir, Job, JobEnd, PostgresConfig, Wall};

use super::*;
use crate::process::postmaster::Postmaster;
use crate::{JobHandle, Postgres, ProbeOptions};

const ALL: [&str; 6] = ["server", "data", "bootstrap", "conf", "lifecycle", "clone"];

/// A member without a data directory, which remembers something in each of [`ALL`].
fn member() -> Postgres {
    let config = PostgresConfig {
        data_dir: "/nonexistent/data".into(),
        pgpass: "/nonexistent/pgpass".into(),
        ..crate::testing::config()
    };
    let postgres = Postgres::new(config, PgMajor::of(15));
    remember(&postgres);
    postgres
}

fn remember(postgres: &Postgres) {
    postgres.0.server.with(|server| server.timeline = Some(Timeline::FIRST));
    postgres.0.data.with(|data| data.system_id = SystemId::parse("7000000000000000001"));
    postgres.0.lifecycle.bootstrap.with(|bootstrap| bootstrap.is_running = true);
    postgres.0.conf.with(|conf| conf.last_good.record.parameters.insert("port".into(), "5432".into()));
    postgres.0.lifecycle.with(|lifecycle| lifecycle.callback_called = true);
    postgres.0.histories.has_unproven_clone.set(true);
    assert_eq!(forgotten(postgres), [""; 0]);
}

fn forgotten(postgres: &Postgres) -> Vec<&'static str> {
    let is_kept = [
        postgres.0.server.with(|server| server.timeline.is_some()),
        postgres.0.data.with(|data| data.system_id.is_some()),
        postgres.0.lifecycle.bootstrap.with(|bootstrap| bootstrap.is_running),
        postgres.0.conf.with(|conf| !conf.last_good.record.parameters.is_empty()),
        postgres.0.lifecycle.with(|lifecycle| lifecycle.callback_called),
        postgres.0.histories.has_unproven_clone.get(),
    ];
    ALL.into_iter().zip(is_kept).filter(|(_, is_kept)| !is_kept).map(|(name, _)| name).collect()
}

/// The test's own process stands in for a postmaster. It gets no signal.
fn postmaster(port: Option<u16>) -> Option<Arc<Postmaster>> {
    Postmaster::watch(std::process::id().cast_signed(), Wall::from_micros(0), port).map(Arc::new)
}

#[tokio::test]
async fn only_another_postmaster_ends_the_servers_state() {
    let postgres = member();
    postgres.0.process.set_postmaster(None);
    assert_eq!(forgotten(&postgres), [""; 0]);
    postgres.0.process.set_postmaster(postmaster(None));
    assert_eq!(forgotten(&postgres), ["server"]);

    remember(&postgres);
    postgres.0.process.set_postmaster(postmaster(Some(5432)));
    assert_eq!(forgotten(&postgres), [""; 0]);
    postgres.0.process.set_postmaster(None);
    assert_eq!(forgotten(&postgres), ["server"]);
}

#[tokio::test]
async fn an_empty_directory_ends_only_the_state_of_the_data() {
    let postgres = member();
    let facts = postgres.probe(ProbeOptions { leader_timeline: None, timeout: Duration::from_secs(60) }).await;
    assert_eq!(facts.data, DataDir::Empty);
    assert_eq!(forgotten(&postgres), ["data"]);
}

#[tokio::test]
async fn an_abandoned_bootstrap_leaves_nothing_of_itself_or_its_data() {
    let postgres = member();
    let stopped = StoppedRecovery { cause: "no backup".into(), hint: "take one".into() };
    postgres.0.lifecycle.bootstrap.with(|bootstrap| bootstrap.stopped_recovery = Some(stopped));
    assert_eq!(postgres.run(Job::AbandonBootstrap, JobHandle::new(State::Stopped)).await, JobEnd::Done);
    assert_eq!(forgotten(&postgres), ["data", "bootstrap"]);
    assert_eq!(postgres.0.lifecycle.bootstrap.with(|bootstrap| bootstrap.stopped_recovery.clone()), None);
}
