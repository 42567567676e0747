//! Moving a data directory aside, or removing it (postgres.md 1.8).

use std::time::Duration;

use tamada_model::{CheckpointFirst, JobEnd, Role, State, Stop, StopMode};

use super::fill::write_marker;
use super::stop::Tell;
use super::{JobHand, Outcome};
use crate::Postgres;
use crate::configure::files;
use crate::storage::Layout;

impl Postgres {
    /// ha-loop.md 7.9a: what a failed bootstrap left is kept for whoever wants to know why.
    pub(super) async fn abandon_bootstrap(&self, hand: &JobHand) -> Outcome {
        self.stop(&immediately(None), Tell::No, hand).await?;
        let (markers, major) = (self.0.notes.clone(), self.0.program_version.major());
        let wrote_trust = self.memory().custom_bootstrap.is_some();
        // Without a layout the bootstrap never began to write, and the directory's contents are not its own.
        let layout = self.memory().copy_layout.take();
        self.files(move |config| {
            let Some(mut layout) = layout else { return Ok(()) };
            let restored = if wrote_trust { files::restore_hba(config) } else { Ok(()) };
            layout.save(&markers);
            write_marker(&markers);
            if let Err(error) = restored.and(layout.keep_for_diagnosis(major)) {
                tracing::error!("{}", error.in_words());
            }
            layout.roll_back(major, &markers)
        })
        .await?;
        self.data_is_gone();
        let mut memory = self.memory();
        memory.bootstrapping = false;
        memory.custom_bootstrap = None;
        drop(memory);
        Ok(JobEnd::Done)
    }

    pub(super) async fn remove_data(&self, hand: &JobHand) -> Outcome {
        self.stop(&immediately(Some(self.config().retry_timeout)), Tell::No, hand).await?;
        let (markers, major) = (self.0.notes.clone(), self.0.program_version.major());
        self.set_role(Role::Uninitialized);
        self.files(move |config| {
            let mut layout = Layout::survey(config, &markers)?;
            write_marker(&markers);
            layout.roll_back(major, &markers)
        })
        .await?;
        self.data_is_gone();
        self.enter(State::Stopped, hand);
        Ok(JobEnd::Done)
    }

    fn data_is_gone(&self) {
        self.forget_data();
        self.set_role(Role::Uninitialized);
    }
}

pub(super) fn immediately(timeout: Option<Duration>) -> Stop {
    Stop {
        mode: StopMode::Immediate,
        checkpoint: CheckpointFirst::No,
        timeout,
        report_shutdown: false,
        purpose: "stop".to_owned(),
    }
}
