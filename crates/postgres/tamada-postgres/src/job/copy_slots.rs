//! Copies the leader's logical slots to a standby. PostgreSQL reads slot files only at startup, so this needs a
//! restart; all checks are made before it.
//!
//! A synchronous standby confirms no commits while it is down, so it writes its buffers before the shutdown.

use std::time::Duration;

use tamada_model::{JobEnd, LogicalSlot, State, UpstreamMember};

use super::start::Start;
use super::{JobHandle, Outcome};
use crate::callbacks::Callback;
use crate::slots::slot_files::{self, SlotFiles};
use crate::{PgError, Postgres};

const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(60);

impl Postgres {
    pub(super) async fn copy_slots(&self, from: &UpstreamMember, slots: &[LogicalSlot], handle: &JobHandle) -> Outcome {
        tokio::select! {
            () = self.prepare_stop(Some(CHECKPOINT_TIMEOUT), async {}) => {}
            () = handle.cancel.cancelled() => return Ok(not_now(from, "the copy was cancelled")),
        }
        let copies = match self.read_copies(from, slots).await {
            Ok(copies) if copies.is_empty() => return Ok(not_now(from, "it has none of the configured slots")),
            Ok(copies) => copies,
            Err(error) => return Ok(not_now(from, &error.with_causes())),
        };
        if let Some(why) = self.0.slots.start_obstacle(copies.iter().map(|copy| copy.name.clone())).await? {
            return Ok(not_now(from, &why));
        }
        let timeout = None;
        let start = Start { role: self.role(), timeout, callback: Some(Callback::OnRestart), state: State::Starting };
        self.stop_work_and_start(start, self.install_copies(copies), handle).await.map(Into::into)
    }

    async fn read_copies(&self, from: &UpstreamMember, slots: &[LogicalSlot]) -> Result<Vec<SlotFiles>, PgError> {
        slot_files::read(
            &mut self.0.connector.connect_to(&from.host, from.port).await?,
            slots,
            self.0.slots.has_native_slot_sync(),
        )
        .await
    }

    /// Failures are only logged, because the server must be started in any case.
    async fn install_copies(&self, copies: Vec<SlotFiles>) {
        let written = self.files(move |config| {
            let written = copies.iter().map(|copy| (copy.name.clone(), slot_files::install(&config.data_dir, copy)));
            Ok(written.collect::<Vec<_>>())
        });
        for (name, written) in written.await.unwrap_or_default() {
            match written {
                Ok(()) => tracing::info!("Copied logical slot {name} from the primary"),
                Err(error) => tracing::error!("Logical slot {name} could not be written: {error}"),
            }
        }
    }
}

fn not_now(from: &UpstreamMember, why: &str) -> JobEnd {
    JobEnd::Deferred(format!("Logical slots are not copied from {} now: {why}", from.name))
}
