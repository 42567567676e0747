//! The listening sockets, and how a reload moves them without a moment in which no socket listens.

use std::io;
use std::net::{Shutdown, SocketAddr};
use std::sync::Arc;

use socket2::{Domain, Socket, Type};
use tokio::runtime::Handle;
use tokio::task::AbortHandle;

use super::shared::Shared;
use super::{Options, Port, ProxyError, accept, socket};

/// The kernel lowers it to `net.core.somaxconn`.
const BACKLOG: i32 = 65_535;

/// The bound ports. Clients wait in the kernel's backlog until the proxy starts.
pub struct Listeners(Vec<Listener>);

struct Listener {
    port: Port,
    configured: SocketAddr,
    socket: Arc<Socket>,
    task: Option<AbortHandle>,
}

impl Listeners {
    pub fn bind(options: &Options) -> Result<Self, ProxyError> {
        let mut listeners = Self(Vec::new());
        listeners.rebind(options)?;
        Ok(listeners)
    }

    /// The bound address, which has a port number even if the configured one is 0.
    pub fn address(&self, port: Port) -> Option<SocketAddr> {
        self.0.iter().find(|listener| listener.port == port)?.socket.local_addr().ok()?.as_socket()
    }

    /// Binds the new addresses, and only then closes the old ones.
    pub(super) fn rebind(&mut self, options: &Options) -> Result<(), ProxyError> {
        for &read_write in &options.read_write {
            if let Some(&read_only) = options.read_only.iter().find(|read_only| overlap(read_write, **read_only)) {
                return Err(ProxyError::SamePort { read_write, read_only });
            }
        }
        let stays = |listener: &Listener| options.addresses(listener.port).contains(&listener.configured);
        let mut added = Vec::new();
        let wanted = |port| options.addresses(port).iter().map(move |address| (port, *address));
        for (port, address) in Port::ALL.into_iter().flat_map(wanted) {
            if self.0.iter().any(|listener| (listener.port, listener.configured) == (port, address)) {
                continue;
            }
            let replaced = self.0.iter().filter(|old| !stays(old) && overlap(old.configured, address));
            let replaced: Vec<&Socket> = replaced.map(|old| &*old.socket).collect();
            let socket = listen(address, &replaced).map_err(|source| ProxyError::Listen { port, address, source })?;
            added.push(Listener { port, configured: address, socket: Arc::new(socket), task: None });
        }
        self.0.retain(stays);
        self.0.append(&mut added);
        Ok(())
    }

    /// Starts accepting on the sockets that do not accept yet.
    pub(super) fn serve(&mut self, worker: &Handle, shared: &Arc<Shared>) {
        for listener in self.0.iter_mut().filter(|listener| listener.task.is_none()) {
            let task = accept::run(Arc::clone(&listener.socket), listener.port, Arc::clone(shared));
            listener.task = Some(worker.spawn(task).abort_handle());
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
        // The task closes the socket later, on its own thread. This frees the port now.
        let _ = self.socket.shutdown(Shutdown::Both);
    }
}

fn overlap(a: SocketAddr, b: SocketAddr) -> bool {
    let covers = |a: SocketAddr, b: SocketAddr| a.ip().is_unspecified() && (a.is_ipv6() || b.is_ipv4());
    a.port() != 0 && a.port() == b.port() && (a.ip() == b.ip() || covers(a, b) || covers(b, a))
}

/// `replaced` are the router's own sockets that the new one replaces, as `0.0.0.0:5000` replaces `127.0.0.1:5000`.
/// They share the port with it only for this call: permanent `SO_REUSEPORT` would let a second router start unnoticed.
fn listen(address: SocketAddr, replaced: &[&Socket]) -> io::Result<Socket> {
    let new = Socket::new(Domain::for_address(address), Type::STREAM.nonblocking(), None)?;
    if address.is_ipv6() {
        new.set_only_v6(false)?;
    }
    new.set_reuse_address(true)?;
    // Accepted sockets inherit these options.
    socket::configure(&new)?;
    let share = |on| replaced.iter().try_for_each(|old| old.set_reuse_port(on).and(new.set_reuse_port(on)));
    let bound = share(true).and_then(|()| new.bind(&address.into())).and_then(|()| new.listen(BACKLOG));
    bound.and(share(false))?;
    Ok(new)
}
