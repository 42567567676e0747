//! Runs each target on its examples and on seeded mutations of them. `TAMADA_SEED` chooses other mutations, and
//! `TAMADA_MUTATIONS` their number.

mod mutate;

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use std::{env, fs, thread};

use tamada_fuzz::{MAX_INPUT, Target};

const MUTATIONS: u64 = 2000;
/// An input takes milliseconds, so one that takes this long hangs.
const TIMEOUT: Duration = Duration::from_secs(60);

macro_rules! test_each {
    ($($name:ident),* $(,)?) => {
        const TESTED: &[&str] = &[$(stringify!($name)),*];
        $(
            #[test]
            fn $name() {
                survives_mutations(tamada_fuzz::target(stringify!($name)));
            }
        )*
    };
}

test_each! {
    raft_peer, store_files, etcd_endpoint, router_packets, zookeeper_replies, rest_request, vip_packets,
    dcs_values, configuration, connection_string, pg_hba, timeline_history, upgrade_manifest, tool_output,
    dcs_replies, markers, init_record, declared_state,
}

#[test]
fn every_target_has_examples_a_test_and_a_program() {
    let read =
        |path: &str| fs::read_to_string(format!("{}/../../../{path}", env!("CARGO_MANIFEST_DIR"))).unwrap_or_default();
    assert!(read("scripts/fuzz.sh").contains(&format!("-max_len={MAX_INPUT} ")));
    for target in tamada_fuzz::targets() {
        assert!(TESTED.contains(&target.name), "{} has no test", target.name);
        let program = format!("fuzz_targets/{}.rs", target.name);
        let is_built = read("fuzz/Cargo.toml").contains(&program) && !read(&format!("fuzz/{program}")).is_empty();
        assert!(is_built, "fuzz/{program} is missing, or is not in fuzz/Cargo.toml");
        let examples = (target.examples)();
        assert!(!examples.is_empty(), "{} has no examples", target.name);
        assert!(examples.iter().all(|example| example.len() <= MAX_INPUT), "{} has too long an example", target.name);
    }
}

/// The target runs on a thread of its own, so that this one can print the input after a panic or a hang.
fn survives_mutations(target: &'static Target) {
    let (started, progress) = mpsc::channel();
    let worker = thread::spawn(move || {
        let examples = (target.examples)();
        let mut rng = fastrand::Rng::with_seed(variable("TAMADA_SEED", 0));
        let mutations = (0..variable("TAMADA_MUTATIONS", MUTATIONS)).map(|_| mutate::one_of(&examples, &mut rng));
        for input in examples.iter().cloned().chain(mutations) {
            started.send(input.clone()).unwrap();
            target.run(&input);
        }
    });
    let mut input = Vec::new();
    loop {
        match progress.recv_timeout(TIMEOUT) {
            Ok(next) => input = next,
            Err(RecvTimeoutError::Timeout) => panic!("{} hangs on b\"{}\"", target.name, input.escape_ascii()),
            Err(RecvTimeoutError::Disconnected) => break,
        }
    }
    assert!(worker.join().is_ok(), "{} fails on b\"{}\"", target.name, input.escape_ascii());
}

fn variable(name: &str, default: u64) -> u64 {
    env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name} is not a number")))
}
