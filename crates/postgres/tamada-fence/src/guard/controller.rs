//! The agent's interface to the guard: turns the core's deadlines into commands in shared memory.
//!
//! Sending a command takes a few stores and a signal, and never blocks. A separate task keeps the guard process running
//! (`supervisor.rs`).

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use tamada_core::{Arm, Event, GuardState, HeldLease};
use tamada_model::{GuardMode, Mono, PostgresConfig};
use tamada_postgres::Postgres;
use tamada_process::runner::Runner;
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;

use super::addresses::AddressDeadlines;
use super::previous::PreviousGuard;
use super::process::{Process, boot_id};
use super::process_handle::ProcessHandle;
use super::run;
use super::shm::{Action, Command, Format, SharedMemory};
use super::shm_file::{self, Medium};
use super::supervisor::{Channel, Supervisor, no_guard_message};
use super::track::track_postmaster;
use crate::real_path;

pub struct GuardController {
    postgres: Postgres,
    /// As configured, with its symbolic links.
    data_dir: PathBuf,
    /// A deadline left by an earlier agent is ignored if its lease ended before this instant.
    obsolete_before: Mono,
    /// The name from `postgresql.bin_name.postgres`; empty if it is not set.
    program: OsString,
    events: mpsc::Sender<Event>,
    runner: Runner,
    mode: GuardMode,
    /// The core's last command. Until the first one, the previous agent's deadline is in force.
    last_arm: Option<Arm>,
    session: Option<Session>,
    addresses: AddressDeadlines,
}

/// The shared memory and its supervisor task. Exists while the guard is switched on.
struct Session {
    writer: CommandWriter,
    task: AbortHandle,
}

struct CommandWriter {
    shm: SharedMemory,
    me: Process,
    channel: watch::Sender<Channel>,
}

/// Where a command's deadline comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Source {
    Core,
    Predecessor,
}

impl GuardController {
    pub fn new(
        postgres: Postgres,
        config: &PostgresConfig,
        obsolete_before: Mono,
        events: mpsc::Sender<Event>,
        runner: Runner,
    ) -> Self {
        let program = config.bin_names.get("postgres").cloned().unwrap_or_default().into();
        let data_dir = config.data_dir.clone();
        Self {
            postgres,
            data_dir,
            obsolete_before,
            program,
            events,
            runner,
            mode: GuardMode::Off,
            last_arm: None,
            session: None,
            addresses: AddressDeadlines::default(),
        }
    }

    pub fn addresses(&self) -> AddressDeadlines {
        self.addresses.clone()
    }

    /// Starts or stops the guard as the mode requires.
    pub fn set_mode(&mut self, mode: GuardMode) {
        self.mode = mode;
        match (mode, &self.session) {
            (GuardMode::Off, _) => self.switch_off(),
            (GuardMode::Automatic | GuardMode::Required, Some(_)) => {}
            (GuardMode::Automatic | GuardMode::Required, None) => self.start(),
        }
    }

    /// The command is in shared memory when this returns, for the current guard and any later one.
    pub fn publish(&mut self, arm: Arm) {
        let first = self.last_arm.replace(arm).is_none();
        match (self.mode, &self.session) {
            (GuardMode::Off, _) => self.switch_off(),
            (GuardMode::Automatic | GuardMode::Required, Some(session)) => {
                session.writer.send(action_for(arm), Source::Core)
            }
            (GuardMode::Automatic | GuardMode::Required, None) => {}
        }
        if first && self.session.is_none() {
            self.previous_guards().into_iter().for_each(PreviousGuard::terminate);
            shm_file::remove(&self.data_dir);
        }
    }

    fn previous_guards(&self) -> Vec<PreviousGuard> {
        let postmaster = self.postgres.process().postmaster_pid().and_then(|pid| Process::of(pid.cast_signed()));
        PreviousGuard::find(&real_path::resolve(&self.data_dir), postmaster)
    }

    /// Shortens the previous agent's deadlines to that of `lease`, if they are later.
    pub fn cap_inherited_deadline(&mut self, lease: HeldLease) {
        if let Some(session) = self.session.as_ref().filter(|_| self.last_arm.is_none()) {
            session.writer.shorten(lease);
        }
    }

    fn start(&mut self) {
        match Session::start(self) {
            Ok(session) => self.session = Some(session),
            Err(reason) => {
                // Such an error is permanent, so this is retried only when the configuration changes.
                let (reason, events) = (format!("its shared-memory file is unusable: {reason}"), self.events.clone());
                tracing::error!("{}", no_guard_message(&reason));
                // Ends when the event is queued.
                tokio::spawn(async move { events.send(Event::Guard(GuardState::Failed(reason))).await });
            }
        }
    }

    /// Does nothing before the core's first command, because until then the previous agent's guard may be all that
    /// prevents two primaries.
    fn switch_off(&mut self) {
        if let Some(session) = self.session.take_if(|_| self.last_arm.is_some()) {
            session.task.abort();
            self.addresses.connect(None);
            session.writer.send(Action::Exit, Source::Core);
            tracing::info!("guard stopped, because guard.mode is off");
        }
    }
}

fn action_for(arm: Arm) -> Action {
    match arm {
        Arm::Until { fence_at, ends_at } => Action::Fence { at: fence_at, ends_at },
        Arm::Off => Action::Disarm,
    }
}

/// The latest deadline that earlier agents have left, unless it is obsolete.
fn inherited(actions: impl Iterator<Item = Action>, obsolete_before: Mono) -> Action {
    let deadlines = actions.filter_map(|action| match action {
        Action::Fence { at, ends_at } => Some((at, ends_at)),
        Action::Disarm | Action::Exit => None,
    });
    let latest = deadlines.max().filter(|(_, ends_at)| *ends_at >= obsolete_before);
    latest.map_or(Action::Disarm, |(at, ends_at)| Action::Fence { at, ends_at })
}

impl Session {
    fn start(controller: &GuardController) -> io::Result<Self> {
        let shm_file = shm_file::open(&controller.data_dir)?;
        let path = shm_file.path.display();
        match (shm_file.medium, controller.mode) {
            (Medium::Memory, _) => {}
            (Medium::Disk, GuardMode::Required) => {
                return Err(io::Error::other(format!(
                    "{path} is on a disk, so a disk stall would block fencing; make /dev/shm writable"
                )));
            }
            (Medium::Disk, GuardMode::Automatic | GuardMode::Off) => {
                tracing::warn!(
                    "the guard's shared-memory file {path} is on a disk, so a disk stall would block fencing; make /dev/shm writable"
                );
            }
        }
        let shm = SharedMemory::map(&shm_file.file, boot_id())?;
        if shm.format() != Format::Current {
            shm.initialize();
        }
        let mut previous = controller.previous_guards();
        // A guard that reads the same file is replaced by the new guard itself.
        previous.retain(|guard| !guard.reads(&shm_file.file));
        let left = previous.iter().filter_map(PreviousGuard::action).chain(shm.command().map(|command| command.action));
        let (source, action) = match controller.last_arm {
            Some(arm) => (Source::Core, action_for(arm)),
            None => (Source::Predecessor, inherited(left, controller.obsolete_before)),
        };
        // The previous guard receives the commands until the new one is active.
        let guard = shm.active_guard().and_then(ProcessHandle::open).map(Arc::new);
        let data_dir = real_path::resolve(&controller.data_dir);
        let channel = watch::Sender::new(Channel { guard, data_dir, ..Channel::default() });
        let track = track_postmaster(controller.postgres.clone(), controller.data_dir.clone(), shm, channel.clone());
        let supervisor = Supervisor {
            shm,
            shm_file,
            program: controller.program.clone(),
            channel: channel.clone(),
            events: controller.events.clone(),
            previous,
            fenced: shm.ack().fenced,
            armed: false,
            reported: None,
        };
        shm.addresses()
            .filter(|slot| slot.deadline < controller.obsolete_before)
            .for_each(|slot| shm.free_address(slot));
        controller.addresses.connect(Some((shm, channel.clone())));
        let writer = CommandWriter { shm, me: Process::current(), channel };
        // A starting guard must find a command, which also identifies its agent.
        writer.send(action, source);
        // The guard goes on fencing without this task, because the commands reach it through the shared memory.
        let task = controller.runner.spawn_once("guard", async {
            tokio::join!(track, supervisor.run());
        });
        Ok(Self { writer, task: task.abort_handle() })
    }
}

impl CommandWriter {
    fn shorten(&self, lease: HeldLease) {
        for slot in self.shm.addresses().filter(|slot| slot.deadline > lease.fence_at()) {
            self.shm.set_address_deadline(slot.address, Some(lease.fence_at()));
            self.channel.borrow().guard.as_deref().inspect(|guard| run::wake_guard(guard));
        }
        let is_longer = |action| matches!(action, Action::Fence { at, .. } if at > lease.fence_at());
        if self.shm.command().is_some_and(|command| is_longer(command.action)) {
            self.send(Action::Fence { at: lease.fence_at(), ends_at: lease.ends_at() }, Source::Predecessor);
        }
    }

    fn send(&self, action: Action, source: Source) {
        let number = self.shm.command().map_or(0, |command| command.number) + 1;
        self.shm.write_command(&Command { number, action, agent: self.me });
        self.channel.send_modify(|channel| {
            channel.number = number;
            channel.has_core_command |= source == Source::Core;
        });
        if let Some(guard) = &self.channel.borrow().guard {
            run::wake_guard(guard);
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
        let fence = |seconds| Action::Fence { at: at(seconds), ends_at: at(seconds + 1) };
        let left = [fence(10), Action::Disarm, fence(50), Action::Exit];
        assert_eq!(inherited(left.into_iter(), at(0)), fence(50));
        assert_eq!(inherited(left.into_iter(), at(60)), Action::Disarm);
    }

    #[test]
    fn an_inherited_deadline_is_shortened_but_never_extended() {
        let writer =
            CommandWriter { shm: SharedMemory::for_test(), me: Process::current(), channel: watch::Sender::default() };
        let lease = |seconds| HeldLease::from_dcs(Mono::new(Duration::from_secs(100)), Duration::from_secs(seconds));
        let command = |writer: &CommandWriter| writer.shm.command().map(|command| command.action);
        writer.shorten(lease(2));
        assert_eq!(command(&writer), None, "no command has been written");
        let fence = |lease: HeldLease| Action::Fence { at: lease.fence_at(), ends_at: lease.ends_at() };
        writer.send(fence(lease(30)), Source::Predecessor);
        writer.shorten(lease(2));
        assert_eq!(command(&writer), Some(fence(lease(2))));
        writer.shorten(lease(30));
        assert_eq!(command(&writer), Some(fence(lease(2))));
        writer.send(Action::Disarm, Source::Core);
        writer.shorten(lease(2));
        assert_eq!(command(&writer), Some(Action::Disarm));
    }
}
