//! A session for the command-line tools: arbitrary SQL, with the names and types of the result's columns.

use std::time::Duration;

use bytes::BytesMut;
use fallible_iterator::FallibleIterator as _;
use postgres_protocol::message::backend::{DataRowBody, Message, RowDescriptionBody};
use postgres_protocol::message::frontend;
use tamada_model::{POSTGRES_PORT, PgVersion, Secret};

use super::{Client, Host, Replication, Row, Target, server_error, unreachable};
use crate::{ClientError, ConnInfo};

/// libpq has no default limit; a command that a script runs should end.
const DEFAULT_CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// PgBouncer's `SHOW CLIENTS` has about 300 bytes for each client.
const MAX_UNTRUSTED_REPLY_BYTES: usize = 16 << 20;
const COPY_UNSUPPORTED: &str = "COPY FROM STDIN and COPY TO STDOUT are not supported; use psql";

pub struct Session {
    client: Client,
    unix_socket: bool,
    in_transaction: bool,
    max_reply_bytes: usize,
}

pub struct ResultColumn {
    pub name: String,
    pub type_oid: u32,
}

/// The rows of one statement, in PostgreSQL's text format.
pub struct ResultSet {
    pub columns: Vec<ResultColumn>,
    pub rows: Vec<Vec<Option<String>>>,
}

impl Session {
    pub async fn connect(info: &ConnInfo) -> Result<Self, ClientError> {
        let target = target(info)?;
        let timeout = number(info, "connect_timeout")?.filter(|seconds| *seconds > 0);
        let timeout = timeout.map_or(DEFAULT_CONNECT_TIMEOUT, |seconds| Duration::from_secs(seconds.into()));
        let connected = tokio::time::timeout(timeout, Client::open(&target)).await;
        let client = connected.unwrap_or_else(|_| Err(unreachable(&target.at(), ClientError::TimedOut(timeout))))?;
        let unix_socket = matches!(target.host, Host::Socket(_));
        Ok(Self { client, unix_socket, in_transaction: false, max_reply_bytes: usize::MAX })
    }

    /// For a server outside the cluster, which must not be able to exhaust an agent's memory.
    pub async fn connect_untrusted(info: &ConnInfo) -> Result<Self, ClientError> {
        Ok(Self { max_reply_bytes: MAX_UNTRUSTED_REPLY_BYTES, ..Self::connect(info).await? })
    }

    pub fn server_version(&self) -> PgVersion {
        self.client.version
    }

    /// The value that the server has reported at the login.
    pub fn parameter(&self, name: &str) -> Option<&str> {
        self.client.parameters.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    pub fn uses_unix_socket(&self) -> bool {
        self.unix_socket
    }

    /// Whether the last call of [`Self::execute`] left a transaction block open.
    pub fn in_transaction(&self) -> bool {
        self.in_transaction
    }

    /// Runs one or several statements without a time limit. Returns the result of the last one that returns rows.
    pub async fn execute(&mut self, sql: &str) -> Result<Option<ResultSet>, ClientError> {
        let at = self.client.at.clone();
        let mut request = BytesMut::new();
        frontend::query(sql, &mut request)
            .map_err(|error| ClientError::Invalid(format!("the SQL text cannot be sent: {error}")))?;
        self.client.send(&request).await?;
        self.client.budget = self.max_reply_bytes;
        let (mut result, mut error) = (None, None);
        loop {
            // After a FATAL error the server closes the connection, and that error is the better explanation.
            match self.client.receive().await.map_err(|closed| error.take().unwrap_or(closed))? {
                Message::RowDescription(body) => {
                    result = Some(ResultSet::new(&body).map_err(|error| unreachable(&at, error))?);
                }
                Message::DataRow(body) => {
                    if let Some(result) = &mut result {
                        result.push(&body).map_err(|error| unreachable(&at, error))?;
                    }
                }
                Message::CopyInResponse(_) => {
                    request.clear();
                    frontend::copy_fail(COPY_UNSUPPORTED, &mut request).map_err(|error| unreachable(&at, error))?;
                    self.client.send(&request).await?;
                }
                Message::CopyOutResponse(_) => error = Some(ClientError::Invalid(COPY_UNSUPPORTED.to_owned())),
                Message::ErrorResponse(body) => error = Some(server_error(&at, body.fields())),
                Message::ReadyForQuery(body) => {
                    self.in_transaction = body.status() != b'I';
                    return error.map_or(Ok(result), Err);
                }
                _ => {}
            }
        }
    }
}

impl ResultSet {
    fn new(description: &RowDescriptionBody) -> std::io::Result<Self> {
        let columns = description
            .fields()
            .map(|field| Ok(ResultColumn { name: field.name().to_owned(), type_oid: field.type_oid() }));
        Ok(Self { columns: columns.collect()?, rows: Vec::new() })
    }

    fn push(&mut self, body: &DataRowBody) -> std::io::Result<()> {
        let values = Row::read(body)?.into_values();
        if values.len() != self.columns.len() {
            return Err(std::io::Error::other("a row does not match its description"));
        }
        self.rows.push(values);
        Ok(())
    }
}

fn target(info: &ConnInfo) -> Result<Target, ClientError> {
    let port = number(info, "port")?.unwrap_or(POSTGRES_PORT);
    let host = info.get("host").or(info.get("hostaddr")).map(Host::new);
    let user = info.user();
    let application_name = info.get("application_name").or(info.get("fallback_application_name"));
    let mut ssl = info.security_options();
    ssl.extend(info.get("passfile").map(|path| ("passfile".to_owned(), path.to_owned())));
    Ok(Target {
        host: host.unwrap_or_else(|| Host::default_socket(None, port)),
        port,
        password: info.get("password").map(Secret::new),
        database: info.get("dbname").unwrap_or(&user).to_owned(),
        user,
        application_name: application_name.unwrap_or_default().to_owned(),
        options: info.get("options").unwrap_or_default().to_owned(),
        replication: Replication::Off,
        timeout: None,
        ssl,
        local: false,
    })
}

/// The value is not quoted: in a URI with an unescaped `/`, a part of the password takes the place of the port.
fn number(info: &ConnInfo, keyword: &str) -> Result<Option<u16>, ClientError> {
    let invalid = |_| ClientError::Invalid(format!("connection option \"{keyword}\" is not a valid number"));
    info.get(keyword).map(|text| text.trim().parse().map_err(invalid)).transpose()
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    const LOGIN: &[u8] = b"R\0\0\0\x08\0\0\0\0Z\0\0\0\x05I";
    const ONE_COLUMN: &[u8] = b"T\0\0\0\x1a\0\x01a\0\0\0\0\0\0\0\0\0\0\x19\0\0\0\0\0\0\0\0";

    /// The error of a session whose server sends these bytes, and keeps the connection open.
    async fn error_after(reply: Vec<u8>) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            let (mut socket, _) = listener.accept().await.unwrap();
            socket.write_all(&reply).await?;
            socket.read_to_end(&mut Vec::new()).await
        });
        let info = ConnInfo::parse(&format!("host=127.0.0.1 port={port} user=u sslmode=disable")).unwrap();
        let result = async { Session::connect_untrusted(&info).await?.execute("SHOW CLIENTS").await };
        result.await.err().unwrap().to_string()
    }

    #[tokio::test]
    async fn an_untrusted_server_cannot_make_the_client_allocate_without_a_bound() {
        let huge = b"N\x7f\0\0\0";
        let row = [b"D\0\x01\0\x0a\0\x01\0\x01\0\0".as_slice(), &[b'x'; 1 << 16]].concat();
        for (reply, expected) in [
            (huge.to_vec(), "too long"),
            ([LOGIN, huge].concat(), "too long"),
            ([LOGIN, ONE_COLUMN, &row.repeat(300)].concat(), "too long"),
            ([LOGIN, ONE_COLUMN, b"D\0\0\0\x06\0\0"].concat(), "does not match"),
        ] {
            let error = error_after(reply).await;
            assert!(error.contains(expected), "{error}");
        }
    }
}
