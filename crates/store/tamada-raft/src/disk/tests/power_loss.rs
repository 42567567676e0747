//! Simulates power loss: any subset of the sectors written since the last fsync may have reached the disk.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use fastrand::Rng;
use tamada_os::locked;

use super::super::Disk;
use super::super::backend::Fault;
use super::super::testing::Scratch;
use super::{Progress, stored};

const ROUNDS: usize = 40;
const SECTOR: usize = 512;

/// Tracks synced and unsynced writes, and keeps a random part of the unsynced ones when the power fails.
struct PowerLossDisk(Mutex<Power>);

struct Power {
    synced: Vec<u8>,
    since: Vec<Step>,
    /// The number of I/O operations until the power fails.
    steps_left: u64,
    left_behind: Option<Vec<u8>>,
    rng: Rng,
}

enum Step {
    Write(u64, Vec<u8>),
    Resize(u64),
}

impl Step {
    fn apply(&self, file: &mut Vec<u8>) {
        match self {
            Self::Write(offset, data) => overwrite(file, *offset, data),
            Self::Resize(length) => file.resize(*length as usize, 0),
        }
    }

    fn apply_partially(&self, file: &mut Vec<u8>, rng: &mut Rng) {
        match self {
            Self::Write(offset, data) => {
                for (sector, data) in data.chunks(SECTOR).enumerate().filter(|_| rng.u8(..8) > 0) {
                    overwrite(file, offset + (sector * SECTOR) as u64, data);
                }
            }
            Self::Resize(_) => self.apply(file),
        }
    }
}

fn overwrite(file: &mut Vec<u8>, offset: u64, data: &[u8]) {
    let offset = offset as usize;
    let end = offset + data.len();
    if file.len() < end {
        file.resize(end, 0);
    }
    file[offset..end].copy_from_slice(data);
}

impl Power {
    fn use_up(&mut self) -> io::Result<()> {
        if self.steps_left > 0 {
            self.steps_left -= 1;
            return Ok(());
        }
        let Self { synced, since, left_behind, rng, .. } = self;
        left_behind.get_or_insert_with(|| {
            let mut left = synced.clone();
            since.iter().for_each(|step| {
                // Any subset of the writes may survive, including all and none.
                if rng.u8(..4) > 0 {
                    step.apply_partially(&mut left, rng);
                }
            });
            left
        });
        Err(io::Error::other("the power has failed"))
    }
}

impl Fault for PowerLossDisk {
    fn before_write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut power = locked(&self.0);
        power.use_up()?;
        power.since.push(Step::Write(offset, data.to_vec()));
        Ok(())
    }

    fn before_resize(&self, length: u64) -> io::Result<()> {
        let mut power = locked(&self.0);
        power.use_up()?;
        power.since.push(Step::Resize(length));
        Ok(())
    }

    fn before_sync(&self) -> io::Result<()> {
        let mut power = locked(&self.0);
        power.use_up()?;
        let Power { synced, since, .. } = &mut *power;
        since.drain(..).for_each(|step| step.apply(synced));
        Ok(())
    }
}

#[tokio::test]
async fn acknowledged_writes_survive_power_loss() {
    let seed = fastrand::u64(..);
    println!("seed {seed}");
    let mut rng = Rng::with_seed(seed);
    let scratch = Scratch::new();
    Disk::open(scratch.path()).unwrap().close().await;
    let mut before = Progress::default();
    for _ in 0..ROUNDS {
        before = run_until_power_loss(&scratch, before, &mut rng).await;
    }
    assert!(before.next > 0 && before.vote > 0 && before.snapshot > 0, "{before:?}");
}

/// Opens the disk and writes until the power fails. Returns the acknowledged state.
async fn run_until_power_loss(scratch: &Scratch, before: Progress, rng: &mut Rng) -> Progress {
    let store = scratch.path().join("store.redb");
    let power = Power {
        synced: fs::read(&store).unwrap(),
        since: Vec::new(),
        steps_left: rng.u64(40..400),
        left_behind: None,
        rng: rng.fork(),
    };
    let device = Arc::new(PowerLossDisk(Mutex::new(power)));
    let Ok(disk) = Disk::open_with_faults(scratch.path(), Some(device.clone())) else {
        return write_remains(&store, &device, before);
    };
    let mut confirmed = Progress::found(&stored(&disk));
    assert!(confirmed.is_not_behind(before), "{confirmed:?} is behind {before:?}");
    loop {
        let (next, changes) = confirmed.step(rng.u64(..));
        match disk.save(changes).await {
            Ok(()) => confirmed = next,
            Err(_) => break,
        }
    }
    disk.close().await;
    write_remains(&store, &device, confirmed)
}

fn write_remains(store: &Path, device: &PowerLossDisk, confirmed: Progress) -> Progress {
    let left = locked(&device.0).left_behind.take().expect("the power has failed");
    fs::write(store, left).unwrap();
    confirmed
}
