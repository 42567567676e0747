//! A fake member REST API with scripted responses.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

#[derive(Clone)]
pub struct Reply {
    /// 0 closes the connection without a response.
    pub status: u16,
    pub text: String,
}

#[derive(Default)]
struct Script {
    replies: BTreeMap<(String, String), Reply>,
    requests: Vec<String>,
}

pub struct Member {
    pub port: u16,
    script: Arc<Mutex<Script>>,
}

impl Member {
    /// Serves until the test process ends.
    pub fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("loopback has ports");
        let port = listener.local_addr().expect("a bound socket").port();
        let script = Arc::new(Mutex::new(Script::default()));
        let serving = script.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                // An error ends only this connection.
                let _ = serve(&stream, &serving);
            }
        });
        Self { port, script }
    }

    pub fn will_reply(&self, method: &str, path: &str, reply: Reply) {
        self.script.lock().expect("no panic").replies.insert((method.to_owned(), path.to_owned()), reply);
    }

    /// Requests since the last call, one line each.
    pub fn take_requests(&self) -> Vec<String> {
        std::mem::take(&mut self.script.lock().expect("no panic").requests)
    }
}

fn serve(mut stream: &TcpStream, script: &Mutex<Script>) -> std::io::Result<()> {
    let mut reader = BufReader::new(stream);
    let mut line = String::new();
    reader.read_line(&mut line)?;
    let mut words = line.split_whitespace();
    let method = words.next().unwrap_or_default().to_owned();
    let path = words.next().unwrap_or_default().to_owned();
    let (length, credentials) = read_headers(&mut reader)?;
    let mut body = vec![0; length];
    reader.read_exact(&mut body)?;
    let mut request = format!("{method} {path}");
    if !body.is_empty() {
        request += &format!(" {}", String::from_utf8_lossy(&body));
    }
    // As in the recordings, which leave them out of a GET.
    if let Some(credentials) = credentials.filter(|_| method != "GET") {
        request += &format!(" ({credentials})");
    }
    let reply = {
        let mut script = script.lock().expect("no panic");
        script.requests.push(request);
        let unscripted = Reply { status: 404, text: "not scripted".to_owned() };
        script.replies.get(&(method, path)).cloned().unwrap_or(unscripted)
    };
    if reply.status == 0 {
        return Ok(());
    }
    write!(stream, "HTTP/1.0 {} Scripted\r\nContent-Type: text/html\r\n\r\n{}", reply.status, reply.text)
}

fn read_headers(reader: &mut impl BufRead) -> std::io::Result<(usize, Option<String>)> {
    let (mut length, mut credentials) = (0, None);
    loop {
        let mut line = String::new();
        reader.read_line(&mut line)?;
        let Some((name, value)) = line.trim_end().split_once(": ") else { return Ok((length, credentials)) };
        match name.to_lowercase().as_str() {
            "content-length" => length = value.parse().unwrap_or(0),
            "authorization" => credentials = Some(value.to_owned()),
            _ => {}
        }
    }
}
