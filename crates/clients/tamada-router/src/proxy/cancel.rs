//! Delivers a `CancelRequest`.
//!
//! The key that it names was sent inside the session, where TLS may hide it. So the request goes to every server that
//! has sessions from the same port. A server that does not know the key logs a line and does nothing.

use std::io;

use futures_util::future::join_all;
use tokio::io::AsyncWriteExt as _;

use super::shared::{Shared, Throttle};
use super::table::Target;
use super::{Port, socket};

/// How many connections to servers may carry cancel requests at a time.
pub(super) const MAX_SOCKETS: usize = 32;

/// Returns when the servers have closed their connections. The client waits for that, so that the request cannot hit
/// its next query.
pub(super) async fn forward(request: &[u8], port: Port, shared: &Shared) {
    shared.counters(port).cancel_requests.add(1);
    let targets = shared.table().in_use(port);
    let timeout = shared.options().connect_timeout.saturating_add(socket::LINGER);
    join_all(targets.iter().map(|target| async move {
        let result = tokio::select! {
            result = tokio::time::timeout(timeout, send(request, target, shared)) => result,
            () = target.removed() => return,
        };
        if let Err(error) = result.unwrap_or_else(|elapsed| Err(elapsed.into()))
            && target.failure_log.permits(Throttle::LOG)
        {
            tracing::warn!("router: could not forward a cancel request to {}: {error}", target.backend);
        }
    }))
    .await;
}

async fn send(request: &[u8], target: &Target, shared: &Shared) -> io::Result<()> {
    let _permit = shared.cancel_sockets.acquire().await;
    let mut server = socket::connect(target.backend.address, shared.options().connect_timeout).await?;
    server.write_all(request).await?;
    socket::discard(&mut server).await;
    Ok(())
}
