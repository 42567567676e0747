//! An API server whose responses a test chooses, for those that a real server does not give on demand.

use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use tamada_model::KubernetesConfig;
use tamada_testing::servers::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::kubernetes::support::kubeconfig;

pub struct Reply {
    /// The status line after the protocol, and any headers.
    head: String,
    body: String,
    /// The body has no end, as that of a watch.
    stays_open: bool,
}

pub fn reply(head: &str, body: &Value) -> Reply {
    Reply { head: head.to_owned(), body: body.to_string(), stays_open: false }
}

pub fn list(revision: u64, items: &[Value]) -> Reply {
    reply("200 OK", &json!({"metadata": {"resourceVersion": revision.to_string()}, "items": items}))
}

pub fn watch(events: &[Value]) -> Reply {
    Reply {
        head: "200 OK".to_owned(),
        body: events.iter().map(|event| format!("{event}\n")).collect(),
        stays_open: true,
    }
}

pub fn object(name: &str, revision: u64, annotations: &Value) -> Value {
    json!({"metadata": {"name": name, "uid": "1", "resourceVersion": revision.to_string(), "annotations": annotations}})
}

pub struct Scripted {
    pub url: String,
    pub dir: TempDir,
    requests: Arc<Mutex<Vec<String>>>,
}

impl Scripted {
    /// `script` gets the whole text of each request. The server ends with the test's runtime.
    pub async fn start(mut script: impl FnMut(&str) -> Reply + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (url, requests) = (format!("http://{}", listener.local_addr().unwrap()), Arc::<Mutex<Vec<_>>>::default());
        let log = requests.clone();
        tokio::spawn(async move {
            let mut watches = Vec::new();
            while let Ok((mut stream, _)) = listener.accept().await {
                let Some(request) = read_request(&mut stream).await else { continue };
                let Reply { head, body, stays_open } = script(&request);
                log.lock().unwrap().push(request);
                drop(stream.write_all(format!("HTTP/1.1 {head}\r\nConnection: close\r\n\r\n{body}").as_bytes()).await);
                watches.extend(stays_open.then_some(stream));
            }
        });
        Self { url, dir: TempDir::new("scripted"), requests }
    }

    pub fn config(&self) -> KubernetesConfig {
        let access = kubeconfig(&self.dir, &json!({"server": self.url}), &json!({}));
        KubernetesConfig { access, ..KubernetesConfig::default() }
    }

    pub fn requests(&self) -> Vec<String> {
        self.requests.lock().unwrap().clone()
    }

    pub fn count(&self, part: &str) -> usize {
        self.requests().iter().filter(|request| request.contains(part)).count()
    }
}

async fn read_request(stream: &mut TcpStream) -> Option<String> {
    let (mut reader, mut request) = (BufReader::new(stream), String::new());
    while !request.ends_with("\r\n\r\n") {
        reader.read_line(&mut request).await.ok().filter(|length| *length > 0)?;
    }
    let length = request.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok()).unwrap_or(0);
    reader.take(length).read_to_string(&mut request).await.ok()?;
    Some(request)
}
