//! How fast each file system fills, from one sample a minute.
//!
//! A period is divided into parts, and its rate is that of the slowest part. A bulk load that has ended, or has only
//! just begun, therefore has no rate.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tamada_model::Mono;
use tamada_wire::diagnostics::{Growth, Volume};

/// A little less than the interval of the leader's requests.
const INTERVAL: Duration = Duration::from_secs(50);
/// Samples that are further apart say nothing about the time between them.
const LONGEST_GAP: Duration = Duration::from_secs(300);
const PARTS: usize = 4;
/// The samples in one part of the short and of the long period.
const STRIDES: [usize; 2] = [1, 6];

/// The used bytes and inodes.
type Sample = (Mono, [u64; 2]);

#[derive(Default)]
pub struct Samples(BTreeMap<String, VecDeque<Sample>>);

impl Samples {
    /// Sets each volume's `growth`. `pg_wal` counts only beyond `usual_wal_bytes`, where it stops by itself. With
    /// `skips`, the time since the last sample is cut out, so the rates stay as they were.
    pub fn record(&mut self, now: Mono, volumes: &mut [Volume], usual_wal_bytes: u64, skips: bool) {
        self.0.retain(|_, samples| samples.front().is_some_and(|(at, _)| now.since(*at) < LONGEST_GAP));
        for volume in volumes {
            let Ok(space) = &volume.space else { continue };
            let samples = self.0.entry(volume.path.clone()).or_default();
            if samples.front().is_none_or(|(at, _)| now.since(*at) >= INTERVAL) {
                let wal = volume.contents.as_ref().map_or(0, |contents| contents.wal_bytes.min(usual_wal_bytes));
                let inodes = space.inodes.as_ref().map_or(0, |inodes| inodes.used);
                let sample = (now, [space.used_bytes.saturating_sub(wal), inodes]);
                if skips {
                    shift(samples, sample)
                } else {
                    samples.push_front(sample)
                }
                samples.truncate(PARTS * STRIDES[1] + 1);
            }
            volume.growth = STRIDES.into_iter().filter_map(|stride| growth(samples, stride)).collect();
        }
    }
}

/// Moves all samples alike, so that the newest becomes this one.
fn shift(samples: &mut VecDeque<Sample>, (now, used): Sample) {
    let Some(&(then, used_then)) = samples.front() else { return };
    for (at, values) in samples {
        *at = *at + now.since(then);
        *values = [0, 1].map(|kind| (values[kind] + used[kind]).saturating_sub(used_then[kind]));
    }
}

/// The newest sample comes first.
fn growth(samples: &VecDeque<Sample>, stride: usize) -> Option<Growth> {
    let seconds = samples.front()?.0.since(samples.get(PARTS * stride)?.0).as_secs();
    let [bytes_per_hour, inodes_per_hour] = [0, 1].map(|kind| {
        let rate = |part: usize| {
            let ((end, after), (start, before)) = (samples[part * stride], samples[(part + 1) * stride]);
            after[kind].saturating_sub(before[kind]).saturating_mul(3600) / end.since(start).as_secs().max(1)
        };
        (0..PARTS).map(rate).min().unwrap_or(0)
    });
    Some(Growth { seconds, bytes_per_hour, inodes_per_hour })
}

#[cfg(test)]
mod tests {
    use tamada_wire::diagnostics::{Contents, Space};

    use super::*;

    /// The rates of both periods after half an hour, given the data and the WAL in each minute.
    fn rates(usage: fn(u64) -> (u64, u64)) -> Vec<u64> {
        rates_with_backup(u64::MAX, usage)
    }

    fn rates_with_backup(from_minute: u64, usage: fn(u64) -> (u64, u64)) -> Vec<u64> {
        let (mut samples, start, mut rates) = (Samples::default(), tamada_os::clock::mono(), Vec::new());
        for minute in 0..=30 {
            let (data, wal_bytes) = usage(minute);
            let space = Ok(Space { used_bytes: data + wal_bytes, free_bytes: 0, inodes: None });
            let contents = Some(Contents { wal_bytes, ..Contents::default() });
            let mut volumes = [Volume { path: String::new(), space, contents, growth: Vec::new() }];
            samples.record(start + Duration::from_secs(60 * minute), &mut volumes, 100, minute >= from_minute);
            rates = volumes[0].growth.iter().map(|growth| growth.bytes_per_hour).collect();
        }
        rates
    }

    #[test]
    fn a_backup_neither_adds_to_a_rate_nor_ends_it() {
        assert_eq!(rates_with_backup(25, |minute| (minute + 1000 * minute.saturating_sub(24), 0)), [60, 60]);
    }

    #[test]
    fn only_steady_growth_has_a_rate() {
        assert_eq!(rates(|minute| (minute, 0)), [60, 60]);
        assert_eq!(rates(|minute| (minute.saturating_sub(20), 0)), [60, 0]);
        assert_eq!(rates(|minute| (minute.saturating_sub(27) << 30, 0)), [0, 0], "a short bulk load");
        assert_eq!(rates(|minute| (0, minute * 3)), [0, 0], "WAL within max_wal_size");
        assert_eq!(rates(|minute| (0, 100 + minute)), [60, 60]);
    }
}
