//! The agent's side: what the guard is to believe.
//!
//! Writing an order is a few stores and a signal; nobody waits. That there is a guard who reads it is the work of a task
//! beside (`keep.rs`).

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use tamada_core::{Arm, Event, GuardState, HeldLease};
use tamada_model::{GuardMode, Mono, PostgresConfig};
use tamada_postgres::Postgres;
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;

use super::board::{Board, Duty, Kind, Order};
use super::handle::ProcessHandle;
use super::keep::{Keep, Post};
use super::office;
use super::place::{self, Medium};
use super::previous::PreviousGuard;
use super::process::{Process, boot};
use super::track::track_postmaster;
use crate::real_path;

pub struct Keeper {
    postgres: Postgres,
    /// As configured, with its symbolic links.
    data_dir: PathBuf,
    /// An earlier agent's deadline from before this instant is not taken over.
    obsolete_before: Mono,
    /// What the configuration calls PostgreSQL's program; empty if nothing.
    program: OsString,
    events: mpsc::Sender<Event>,
    mode: GuardMode,
    /// What the core said last. Until it has said anything, what a predecessor said is in force.
    said: Option<Arm>,
    charge: Option<Charge>,
}

/// The page, and the task that keeps a guard for it.
struct Charge {
    writer: Writer,
    task: AbortHandle,
}

struct Writer {
    board: Board,
    me: Process,
    post: watch::Sender<Post>,
}

/// Whose will an order is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Speaker {
    Core,
    Predecessor,
}

impl Keeper {
    pub fn new(
        postgres: Postgres,
        config: &PostgresConfig,
        obsolete_before: Mono,
        events: mpsc::Sender<Event>,
    ) -> Self {
        let program = config.bin_names.get("postgres").cloned().unwrap_or_default().into();
        let data_dir = config.data_dir.clone();
        Self { postgres, data_dir, obsolete_before, program, events, mode: GuardMode::Off, said: None, charge: None }
    }

    /// In force at once; a guard that is not wanted any more goes.
    pub fn set_mode(&mut self, mode: GuardMode) {
        self.mode = mode;
        match (mode, &self.charge) {
            (GuardMode::Off, _) => self.switch_off(),
            (GuardMode::Automatic | GuardMode::Required, Some(_)) => {}
            (GuardMode::Automatic | GuardMode::Required, None) => self.begin(),
        }
    }

    /// In force when this returns, for a guard that reads its page now or later.
    pub fn publish(&mut self, arm: Arm) {
        let first = self.said.replace(arm).is_none();
        match (self.mode, &self.charge) {
            (GuardMode::Off, _) => self.switch_off(),
            (GuardMode::Automatic | GuardMode::Required, Some(charge)) => charge.writer.order(duty(arm), Speaker::Core),
            (GuardMode::Automatic | GuardMode::Required, None) => {}
        }
        if first && self.charge.is_none() {
            self.previous_guards().into_iter().for_each(PreviousGuard::terminate);
            place::remove(&self.data_dir);
        }
    }

    fn previous_guards(&self) -> Vec<PreviousGuard> {
        let postmaster = self.postgres.postmaster_pid().and_then(|pid| Process::of(pid.cast_signed()));
        PreviousGuard::find(&real_path::resolve(&self.data_dir), postmaster)
    }

    /// What a predecessor said stays in force, but no longer than `lease`.
    pub fn bound_predecessor(&mut self, lease: HeldLease) {
        if let Some(charge) = self.charge.as_ref().filter(|_| self.said.is_none()) {
            charge.writer.shorten(lease);
        }
    }

    fn begin(&mut self) {
        match Charge::begin(self) {
            Ok(charge) => self.charge = Some(charge),
            Err(why) => {
                // Not tried again before the configuration changes: what is wrong there does not mend itself.
                let (why, events) = (format!("its page cannot be used: {why}"), self.events.clone());
                tracing::error!("{}", without_guard(&why));
                tokio::spawn(async move { events.send(Event::Guard(GuardState::Failed(why))).await });
            }
        }
    }

    /// Not before the core has spoken: a predecessor's guard may be all that stands between two primaries.
    fn switch_off(&mut self) {
        if let Some(charge) = self.charge.take_if(|_| self.said.is_some()) {
            charge.task.abort();
            charge.writer.order(Duty::Go, Speaker::Core);
            tracing::info!("The guard is switched off");
        }
    }
}

/// For the log.
pub fn without_guard(why: &str) -> String {
    format!("There is no guard, and PostgreSQL would outlive its lease if the agent failed: {why}")
}

fn duty(arm: Arm) -> Duty {
    match arm {
        Arm::Until { fence_at, ends_at } => Duty::Fence { at: fence_at, ends_at },
        Arm::Off => Duty::Rest,
    }
}

/// The latest deadline that earlier agents have left, unless it is obsolete.
fn inherited(duties: impl Iterator<Item = Duty>, obsolete_before: Mono) -> Duty {
    let deadlines = duties.filter_map(|duty| match duty {
        Duty::Fence { at, ends_at } => Some((at, ends_at)),
        Duty::Rest | Duty::Go => None,
    });
    let latest = deadlines.max().filter(|(_, ends_at)| *ends_at >= obsolete_before);
    latest.map_or(Duty::Rest, |(at, ends_at)| Duty::Fence { at, ends_at })
}

impl Charge {
    fn begin(keeper: &Keeper) -> io::Result<Self> {
        let place = place::open(&keeper.data_dir)?;
        let path = place.path.display();
        match (place.medium, keeper.mode) {
            (Medium::Memory, _) => {}
            (Medium::Disk, GuardMode::Required) => {
                return Err(io::Error::other(format!("{path} is on a disk, and one that hangs would stop the guard")));
            }
            (Medium::Disk, GuardMode::Automatic | GuardMode::Off) => {
                tracing::warn!("The guard's page {path} is on a disk, and one that hangs would stop the guard");
            }
        }
        let board = Board::map(&place.file, boot())?;
        if board.kind() != Kind::Ours {
            board.begin();
        }
        let mut previous = keeper.previous_guards();
        // A guard that reads the same file is replaced by the new guard itself.
        previous.retain(|guard| !guard.reads(&place.file));
        let left = previous.iter().filter_map(PreviousGuard::duty).chain(board.order().map(|order| order.duty));
        let (speaker, duty) = match keeper.said {
            Some(arm) => (Speaker::Core, duty(arm)),
            None => (Speaker::Predecessor, inherited(left, keeper.obsolete_before)),
        };
        // Until ours is in office, whoever is there hears us too.
        let guard = board.office().and_then(ProcessHandle::open).map(Arc::new);
        let data_dir = real_path::resolve(&keeper.data_dir);
        let post = watch::Sender::new(Post { guard, data_dir, ..Post::default() });
        let track = track_postmaster(keeper.postgres.clone(), keeper.data_dir.clone(), board, post.clone());
        let keep = Keep {
            board,
            place,
            program: keeper.program.clone(),
            post: post.clone(),
            events: keeper.events.clone(),
            previous,
            fenced: board.answer().fenced,
            armed: false,
            told: None,
        };
        let writer = Writer { board, me: Process::me(), post };
        // A guard that begins finds an order, and who gave it.
        writer.order(duty, speaker);
        let task = tokio::spawn(async { tokio::join!(track, keep.keep()) });
        Ok(Self { writer, task: task.abort_handle() })
    }
}

impl Writer {
    fn shorten(&self, lease: HeldLease) {
        let is_longer = |duty| matches!(duty, Duty::Fence { at, .. } if at > lease.fence_at());
        if self.board.order().is_some_and(|order| is_longer(order.duty)) {
            self.order(Duty::Fence { at: lease.fence_at(), ends_at: lease.ends_at() }, Speaker::Predecessor);
        }
    }

    fn order(&self, duty: Duty, speaker: Speaker) {
        let number = self.board.order().map_or(0, |order| order.number) + 1;
        self.board.write_order(&Order { number, duty, agent: self.me });
        self.post.send_modify(|post| {
            post.number = number;
            post.spoken |= speaker == Speaker::Core;
        });
        if let Some(guard) = &self.post.borrow().guard {
            office::ring(guard);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_latest_deadline_is_inherited_unless_it_is_obsolete() {
        let at = |seconds| Mono::new(Duration::from_secs(seconds));
        let fence = |seconds| Duty::Fence { at: at(seconds), ends_at: at(seconds + 1) };
        let left = [fence(10), Duty::Rest, fence(50), Duty::Go];
        assert_eq!(inherited(left.into_iter(), at(0)), fence(50));
        assert_eq!(inherited(left.into_iter(), at(60)), Duty::Rest);
    }

    #[test]
    fn what_a_predecessor_said_is_shortened_and_never_prolonged() {
        let writer = Writer { board: Board::of_test(), me: Process::me(), post: watch::Sender::default() };
        let lease = |seconds| HeldLease::of_store(Mono::new(Duration::from_secs(100)), Duration::from_secs(seconds));
        let order = |writer: &Writer| writer.board.order().map(|order| order.duty);
        writer.shorten(lease(2));
        assert_eq!(order(&writer), None, "nobody has said anything");
        let fence = |lease: HeldLease| Duty::Fence { at: lease.fence_at(), ends_at: lease.ends_at() };
        writer.order(fence(lease(30)), Speaker::Predecessor);
        writer.shorten(lease(2));
        assert_eq!(order(&writer), Some(fence(lease(2))));
        writer.shorten(lease(30));
        assert_eq!(order(&writer), Some(fence(lease(2))));
        writer.order(Duty::Rest, Speaker::Core);
        writer.shorten(lease(2));
        assert_eq!(order(&writer), Some(Duty::Rest));
    }
}
