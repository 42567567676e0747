//! A proxy on loopback, and clients and servers that are plain sockets.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use socket2::SockRef;
use tamada_router::proxy::{Backend, BackendStatistics, Listeners, Options, Port, PortStatistics, Proxy, Routes};
use tamada_testing::free_port;
use tokio::sync::{mpsc, watch};

pub const TIMEOUT: Duration = Duration::from_secs(60);
pub const STARTUP: &[u8] = b"\0\0\0\x10\0\x03\0\0user\0u\0\0";
pub const SSL_REQUEST: &[u8] = &[0, 0, 0, 8, 4, 210, 22, 47];
pub const GSSENC_REQUEST: &[u8] = &[0, 0, 0, 8, 4, 210, 22, 48];
/// With the 32-byte key of protocol 3.2.
pub const CANCEL: &[u8] = b"\0\0\0\x2c\x04\xd2\x16\x2ePID.0123456789abcdef0123456789abcdef";
pub const AUTHENTICATION_OK: &[u8] = b"R\0\0\0\x08\0\0\0\0";

#[track_caller]
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    tamada_testing::wait_until(TIMEOUT, what, || condition().then_some(()));
}

pub fn free_address() -> SocketAddr {
    ([127, 0, 0, 1], free_port()).into()
}

pub struct Router {
    pub proxy: Proxy,
    pub options: Options,
    pub routes: watch::Sender<Routes>,
    pub suspects: mpsc::Receiver<Backend>,
}

impl Router {
    pub fn start(routes: Routes) -> Self {
        let options = Options {
            read_write: vec![free_address()],
            read_only: vec![free_address()],
            hold_timeout: TIMEOUT,
            connect_timeout: TIMEOUT,
            max_held: 1000,
            max_connections: 20_000,
            threads: 1,
            read_only_affinity: false,
        };
        let ((routes, receiver), (sender, suspects)) = (watch::channel(routes), mpsc::channel(16));
        let proxy = Proxy::start(Listeners::bind(&options).unwrap(), options.clone(), receiver, sender).unwrap();
        Self { proxy, options, routes, suspects }
    }

    pub fn configure(&mut self, change: impl FnOnce(&mut Options)) {
        change(&mut self.options);
        self.proxy.reconfigure(self.options.clone()).unwrap();
    }

    pub fn set(&self, routes: Routes) {
        self.routes.send_replace(routes);
    }

    /// Reports a successful check of the primary.
    pub fn confirm(&self) {
        self.routes.send_modify(|routes| routes.primary_checked_at = Some(tamada_os::clock::mono()));
    }

    pub fn address(&self, port: Port) -> SocketAddr {
        match port {
            Port::ReadWrite => self.options.read_write[0],
            Port::ReadOnly => self.options.read_only[0],
        }
    }

    pub fn connect(&self, port: Port, packet: &[u8]) -> TcpStream {
        let mut client = with_timeouts(TcpStream::connect(self.address(port)).unwrap());
        client.write_all(packet).unwrap();
        client
    }

    /// Opens a session that must arrive at this server, and returns the client's and the server's end.
    #[track_caller]
    pub fn session(&self, port: Port, server: &FakeServer) -> (TcpStream, TcpStream) {
        let mut client = self.connect(port, STARTUP);
        let server = server.answer(STARTUP, AUTHENTICATION_OK);
        expect(&mut client, AUTHENTICATION_OK);
        (client, server)
    }

    pub fn port(&self, port: Port) -> PortStatistics {
        self.proxy.meter().statistics().ports.into_iter().find(|statistics| statistics.port == port).unwrap()
    }

    pub fn backend(&self, port: Port, name: &str) -> BackendStatistics {
        self.proxy
            .meter()
            .statistics()
            .backends
            .into_iter()
            .find(|found| found.port == port && found.name == name)
            .unwrap()
    }

    #[track_caller]
    pub fn wait_until_held(&self, port: Port, count: u64) {
        wait_until(&format!("{count} clients are held"), || self.port(port).held == count);
    }
}

pub fn primary(backend: &Backend) -> Routes {
    Routes { primary: Some(backend.clone()), ..Routes::default() }
}

pub fn replicas(backends: &[&Backend]) -> Routes {
    Routes { replicas: backends.iter().copied().cloned().collect(), ..Routes::default() }
}

pub struct FakeServer {
    pub listener: TcpListener,
    pub backend: Backend,
}

impl FakeServer {
    pub fn start(name: &str) -> Self {
        Self::listen(Backend { name: name.into(), address: free_address() })
    }

    pub fn listen(backend: Backend) -> Self {
        let listener = TcpListener::bind(backend.address).unwrap();
        SockRef::from(&listener).set_read_timeout(Some(TIMEOUT)).unwrap();
        Self { listener, backend }
    }

    /// Accepts a connection that must begin with `packet`.
    #[track_caller]
    pub fn answer(&self, packet: &[u8], answer: &[u8]) -> TcpStream {
        let mut stream = with_timeouts(self.listener.accept().unwrap().0);
        expect(&mut stream, packet);
        stream.write_all(answer).unwrap();
        stream
    }

    pub fn has_connection(&self) -> bool {
        self.listener.set_nonblocking(true).unwrap();
        let accepted = self.listener.accept().is_ok();
        self.listener.set_nonblocking(false).unwrap();
        accepted
    }
}

fn with_timeouts(stream: TcpStream) -> TcpStream {
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.set_write_timeout(Some(TIMEOUT)).unwrap();
    stream
}

#[track_caller]
pub fn expect(stream: &mut TcpStream, bytes: &[u8]) {
    let mut received = vec![0; bytes.len()];
    stream.read_exact(&mut received).unwrap();
    assert_eq!(received.escape_ascii().to_string(), bytes.escape_ascii().to_string());
}

/// Everything up to the end of the stream, with `|` for each zero byte.
#[track_caller]
pub fn rest(stream: &mut TcpStream) -> String {
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes).unwrap();
    String::from_utf8_lossy(&bytes).replace('\0', "|")
}

/// Checks that a session carries bytes in both directions.
#[track_caller]
pub fn ping((client, server): &mut (TcpStream, TcpStream)) {
    client.write_all(b"ping").unwrap();
    expect(server, b"ping");
    server.write_all(b"pong").unwrap();
    expect(client, b"pong");
}

pub fn error_response(sqlstate: &str) -> Vec<u8> {
    let body = format!("SFATAL\0C{sqlstate}\0Mnot now\0\0");
    [&b"E"[..], &(body.len() as u32 + 4).to_be_bytes(), body.as_bytes()].concat()
}
