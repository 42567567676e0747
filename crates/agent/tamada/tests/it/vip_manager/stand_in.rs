//! An HTTP server on a machine's own loopback interface, which stands in for another service.

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

use crate::testbed::machine::Machine;

/// `respond` gets the whole request as text, and returns the status and the body. Aborting the task closes the port.
pub fn serve(
    machine: &Machine,
    port: u16,
    mut respond: impl FnMut(&str) -> (u16, String) + Send + 'static,
) -> JoinHandle<()> {
    let listener = machine.block_on(TcpListener::bind(("127.0.0.1", port))).expect("the machine's ports are free");
    machine.start(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let Some(request) = read_request(&mut stream).await else { continue };
            let (status, body) = respond(&request);
            let response = format!("HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n{body}", body.len());
            // The client may have given up.
            let _ = stream.write_all(response.as_bytes()).await;
        }
    })
}

async fn read_request(stream: &mut TcpStream) -> Option<String> {
    let (mut reader, mut request) = (BufReader::new(stream), String::new());
    while !request.ends_with("\r\n\r\n") {
        reader.read_line(&mut request).await.ok().filter(|length| *length > 0)?;
    }
    let length = request.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    reader.take(length.unwrap_or(0)).read_to_string(&mut request).await.ok()?;
    Some(request)
}
