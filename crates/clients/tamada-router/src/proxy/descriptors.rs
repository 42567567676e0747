//! Divides the process's limit on open files between client connections and the rest of the agent.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::{accept, cancel, pipes};

/// The rest of the process keeps the usual soft limit for itself, or half of a smaller limit.
const AGENT_RESERVE: usize = 1024;
/// What the data path needs in addition to two descriptors per connection.
const OVERHEAD: usize = accept::MAX_EXCESS + cancel::MAX_SOCKETS + 2 * pipes::MAX_PIPES;

/// Raises the soft limit as far as `wanted` connections need, and returns how many connections fit.
pub(super) fn raise_file_limit(wanted: usize) -> usize {
    let needed = wanted.saturating_mul(2).saturating_add(AGENT_RESERVE + OVERHEAD) as u64;
    let limit = getrlimit(Resource::Nofile);
    if limit.current.is_some_and(|soft| soft < needed) {
        let current = Some(limit.maximum.map_or(needed, |hard| hard.min(needed)));
        // A failure shows in the limit that is read below.
        let _ = setrlimit(Resource::Nofile, Rlimit { current, ..limit });
    }
    let soft = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let fitting = connections_within(usize::try_from(soft).unwrap_or(usize::MAX));
    if fitting < wanted {
        tracing::warn!(
            "router: the limit of {soft} open files allows only {fitting} connections; for router.max_connections \
             ({wanted}), raise the hard limit to {needed} (LimitNOFILE= in systemd)"
        );
    }
    fitting.min(wanted)
}

fn connections_within(limit: usize) -> usize {
    (limit - AGENT_RESERVE.min(limit / 2)).saturating_sub(OVERHEAD) / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_leave_a_reserve() {
        assert_eq!([0, 256, 1024, 4096, 21_184].map(connections_within), [0, 0, 176, 1456, 10_000]);
    }
}
