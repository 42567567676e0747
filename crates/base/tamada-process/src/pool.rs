//! Threads for work that may hang. One task that hangs holds up no other, and some threads stay for the time when the
//! host refuses new ones.

use std::collections::VecDeque;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Condvar, Mutex, PoisonError};

use tamada_os::locked;

pub(crate) type Task = Box<dyn FnOnce() + Send>;

pub(crate) struct Pool {
    name: &'static str,
    size: Size,
    state: Mutex<State>,
    has_task: Condvar,
}

/// Numbers of threads.
pub(crate) struct Size {
    /// These start with the first task.
    pub least: usize,
    /// An idle thread ends while there are more.
    pub kept: usize,
    pub most: usize,
}

struct State {
    /// Tasks wait here for longer than a moment only while no thread can be started.
    queue: VecDeque<Task>,
    threads: usize,
    busy: usize,
}

impl Pool {
    pub const fn new(name: &'static str, size: Size) -> Self {
        let state = Mutex::new(State { queue: VecDeque::new(), threads: 0, busy: 0 });
        Self { name, size, state, has_task: Condvar::new() }
    }

    /// Gives the task to an idle thread, or to a new one. If the host refuses that, it waits for a busy one.
    pub fn submit(&'static self, task: Task) -> io::Result<()> {
        let mut state = locked(&self.state);
        while state.threads < (state.busy + state.queue.len() + 1).clamp(self.size.least, self.size.most) {
            // Ends when it is idle and not one of the kept ones.
            match std::thread::Builder::new().name(self.name.into()).stack_size(256 * 1024).spawn(|| self.serve()) {
                Ok(_) => state.threads += 1,
                Err(error) if state.threads == 0 => return Err(error),
                Err(_) => break,
            }
        }
        state.queue.push_back(task);
        self.has_task.notify_one();
        Ok(())
    }

    pub fn running_tasks(&self) -> usize {
        locked(&self.state).busy
    }

    fn serve(&self) {
        let mut state = locked(&self.state);
        while state.threads <= self.size.kept || !state.queue.is_empty() {
            let Some(task) = state.queue.pop_front() else {
                state = self.has_task.wait(state).unwrap_or_else(PoisonError::into_inner);
                continue;
            };
            state.busy += 1;
            drop(state);
            // The panic hook has reported a detached task's panic.
            let _ = catch_unwind(AssertUnwindSafe(task));
            state = locked(&self.state);
            state.busy -= 1;
        }
        state.threads -= 1;
    }
}
