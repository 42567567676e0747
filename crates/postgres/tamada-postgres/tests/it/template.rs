//! A template cluster that the real jobs create once and every test copies, because initdb takes most of a test's time.
//!
//! Each test may run in its own process, so the template lies in the temporary directory. No process knows whether it
//! is the last user, so the tests of a later build remove it.

use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::json;
use tamada_model::*;

use crate::node::{Node, THIS_PROGRAM, become_postgres, bin_dir, fast_stop};

const NAME: &str = "tamada-it-template-";
/// A template that has not been used for that long belongs to a run that has ended.
const OLD: Duration = Duration::from_secs(3600);

pub async fn copy_to(data_dir: &Path) {
    become_postgres();
    let place = std::env::temp_dir().join(format!("{NAME}{:x}", build()));
    fs::create_dir_all(&place).unwrap();
    // The first process creates the template while the others wait. The lock is released when its process exits.
    let lock = File::open(&place).unwrap();
    lock.lock().unwrap();
    assert!(Command::new("touch").arg(&place).status().unwrap().success());
    let template = place.join("data");
    if !template.exists() {
        remove_old_templates(&place);
        make(&template).await;
    }
    let copied = Command::new("cp").arg("-a").arg(&template).arg(data_dir).status();
    assert!(copied.unwrap().success());
}

/// What the template depends on: this program, and the server's programs.
fn build() -> u64 {
    let program = fs::metadata(THIS_PROGRAM).unwrap();
    let mut hasher = DefaultHasher::new();
    (program.modified().unwrap(), program.len(), bin_dir()).hash(&mut hasher);
    hasher.finish()
}

/// Creates a stopped cluster with small WAL segments and its users, and moves it into place when it is complete.
async fn make(template: &Path) {
    let node = Node::with("template", |config, _| {
        config.bootstrap.initdb =
            json!([{"encoding": "UTF8"}, {"auth": "scram-sha-256"}, "no-sync", {"wal-segsize": "1"}]);
    })
    .await;
    node.bootstrap().await;
    assert!(matches!(node.run(Job::Stop(fast_stop())).await, JobEnd::Stopped(Some(_))));
    fs::rename(&node.config.data_dir, template).unwrap();
}

fn remove_old_templates(ours: &Path) {
    let others = fs::read_dir(std::env::temp_dir()).into_iter().flatten().flatten();
    for other in others.filter(|other| other.file_name().to_string_lossy().starts_with(NAME)) {
        if other.path() != ours && is_old(&other.path()) {
            // This fails for another user's template, which is fine.
            let _ = fs::remove_dir_all(other.path());
        }
    }
}

fn is_old(path: &Path) -> bool {
    let made = fs::metadata(path).and_then(|about| about.modified());
    made.is_ok_and(|made| made.elapsed().is_ok_and(|age| age > OLD))
}
