//! `--generate-config`: reads a running PostgreSQL server and writes a configuration that adopts it.

use std::io;
use std::path::{Path, PathBuf};

use tamada_config::{Environment, RunningServer};
use tamada_model::{PgMajor, printable};
use tamada_net::error_chain::chain;
use tamada_os::hidden_input::HiddenInput;
use tamada_pg_client::{ClientError, ConnInfo, ConnInfoError, Session};

const OLDEST_SUPPORTED: PgMajor = PgMajor::of(13);

#[derive(Debug, thiserror::Error)]
pub enum GenerateError {
    #[error("Failed to parse DSN string: {0}")]
    Dsn(#[from] ConnInfoError),
    #[error("Failed to read the password: {0}")]
    Password(io::Error),
    #[error("Failed to establish PostgreSQL connection: {}", chain(.0))]
    Connect(ClientError),
    #[error("Failed to read the server's configuration: {}", chain(.0))]
    Query(#[from] ClientError),
    #[error("The provided user does not have superuser privilege")]
    NotSuperuser,
    #[error("PostgreSQL {0} is not supported; version {OLDEST_SUPPORTED} or newer is required")]
    TooOld(PgMajor),
    #[error("The server's data directory {0} does not exist here; run this command on the server's host")]
    NotLocal(String),
    #[error("{}: {source}", path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error("Failed to start the I/O runtime: {0}")]
    Runtime(io::Error),
}

pub fn run(dsn: Option<&str>, file: Option<&Path>) -> Result<(), GenerateError> {
    let (environment, _) = Environment::take_from_process();
    let info = connection_parameters(dsn.unwrap_or_default(), &environment)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(GenerateError::Runtime)?;
    let server = runtime.block_on(read_server(&info))?;
    let generated = tamada_config::generate(&server, &environment);
    match file {
        Some(path) => tamada_config::write_private(&generated.text, path)
            .map_err(|source| GenerateError::Write { path: path.to_owned(), source })?,
        None => {
            // The shell creates the file of `> FILE` with the umask's mode, and a full disk must not pass unnoticed.
            tamada_config::print_private(&generated.text)
                .map_err(|source| GenerateError::Write { path: "standard output".into(), source })?;
        }
    }
    generated.notes.iter().for_each(|note| eprintln!("NOTE: {}", printable(note)));
    Ok(())
}

/// The DSN comes first, then the `PG*` variables, then `PATRONI_SUPERUSER_*`, and last the prompt.
fn connection_parameters(dsn: &str, environment: &Environment) -> Result<ConnInfo, GenerateError> {
    let mut info = ConnInfo::parse(dsn)?;
    info.fill_from(|name| std::env::var(name).ok());
    for (keyword, variable) in [("user", "PATRONI_SUPERUSER_USERNAME"), ("password", "PATRONI_SUPERUSER_PASSWORD")] {
        if info.get(keyword).is_none() {
            info.set(keyword, environment.get(variable).unwrap_or_default());
        }
    }
    if info.get("password").is_none() {
        info.set("password", prompt_for_password().map_err(GenerateError::Password)?);
    }
    Ok(info)
}

/// An empty answer, or the end of the input, means that the user has no password.
fn prompt_for_password() -> io::Result<String> {
    let _hidden = HiddenInput::begin()?;
    eprint!("Please enter the user password:");
    let password = io::stdin().lines().next().transpose();
    eprintln!();
    Ok(password?.unwrap_or_default())
}

/// Everything is read through SQL, so the operating system user needs no access to the server's files.
async fn read_server(info: &ConnInfo) -> Result<RunningServer, GenerateError> {
    let mut session = Session::connect(info).await.map_err(GenerateError::Connect)?;
    let major = session.server_version().major();
    if major < OLDEST_SUPPORTED {
        return Err(GenerateError::TooOld(major));
    }
    session.execute("SET search_path = pg_catalog").await?;
    if value(&mut session, "SHOW is_superuser").await? != "on" {
        return Err(GenerateError::NotSuperuser);
    }
    let data_dir = value(&mut session, "SHOW data_directory").await?;
    if Path::new(&data_dir).try_exists().is_ok_and(|exists| !exists) {
        return Err(GenerateError::NotLocal(data_dir));
    }
    let mut superuser = info.security_options();
    superuser.insert("username".to_owned(), info.user());
    superuser.extend(info.get("password").map(|password| ("password".to_owned(), password.to_owned())));
    let required = RunningServer::required_parameters().collect::<Vec<_>>().join(",");
    let settings = format!(
        "SELECT name, current_setting(name) FROM pg_settings WHERE name = ANY ('{{{required}}}') \
         OR (source IN ('configuration file', 'command line', 'environment variable') \
             AND context <> 'internal' AND setting <> '(disabled)')"
    );
    let rows = session.execute(&settings).await?.map(|result| result.rows).unwrap_or_default();
    Ok(RunningServer {
        parameters: rows.iter().filter_map(|row| Some((row.first()?.clone()?, row.get(1)?.clone()?))).collect(),
        bin_dir: value(&mut session, "SELECT setting FROM pg_config WHERE name = 'BINDIR'").await?,
        pg_hba: read_file(&mut session, "hba_file").await?,
        pg_ident: read_file(&mut session, "ident_file").await?,
        in_recovery: value(&mut session, "SELECT pg_is_in_recovery()").await? == "t",
        unix_socket: session.uses_unix_socket(),
        superuser,
    })
}

/// The content of the file that the parameter names; empty if it is missing. Comments may be in any encoding.
async fn read_file(session: &mut Session, parameter: &str) -> Result<String, ClientError> {
    let sql = format!(
        "SELECT encode(pg_read_binary_file(path, 0, (pg_stat_file(path, true)).size), 'hex') \
         FROM current_setting('{parameter}') AS path"
    );
    let hex = value(session, &sql).await?;
    let byte = |at: usize| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok();
    Ok(String::from_utf8_lossy(&(0..hex.len()).step_by(2).filter_map(byte).collect::<Vec<_>>()).into_owned())
}

/// The first column of the first row; empty for NULL.
async fn value(session: &mut Session, sql: &str) -> Result<String, ClientError> {
    let result = session.execute(sql).await?;
    Ok(result.and_then(|result| result.rows.into_iter().flatten().next().flatten()).unwrap_or_default())
}
