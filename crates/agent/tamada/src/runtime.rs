//! Runs a long-lived program (the agent, a voter or a router): sets up logging and the async runtime, and determines the exit
//! code.

use std::process::ExitCode;

use tamada_core::Exit;
use tamada_log as log;
use tamada_model::LogConfig;

/// Why the program could not start or cannot continue. The text is for the operator.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct FatalError {
    message: String,
    exit_code: ExitCode,
}

impl FatalError {
    pub fn new(error: impl std::fmt::Display) -> Self {
        Self { message: error.to_string(), exit_code: ExitCode::FAILURE }
    }

    pub fn with_exit_code(self, code: u8) -> Self {
        Self { exit_code: code.into(), ..self }
    }
}

/// Reports an error that ends the program before it has a logger.
pub fn fail(error: impl std::fmt::Display) -> ExitCode {
    eprintln!("{error}");
    ExitCode::FAILURE
}

/// Installs the logger, and runs `main` on a single-threaded runtime. Flushes the log before it returns.
pub fn run_with_log<F>(log: &LogConfig, main: impl FnOnce(log::Handle) -> F) -> ExitCode
where
    F: Future<Output = Result<Exit, FatalError>>,
{
    match log::install(log) {
        Ok(log) => run(&log, main(log.clone())),
        Err(error) => fail(error),
    }
}

/// A single-threaded runtime whose blocking pool never becomes empty. Tokio panics if that pool has no thread and the
/// host refuses a new one, and each TLS handshake reads its certificates there.
pub fn build() -> Result<tokio::runtime::Runtime, FatalError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        // A hung disk holds one thread for each kind of file operation, and name lookups must still find one.
        .max_blocking_threads(16)
        .thread_stack_size(256 * 1024)
        .thread_keep_alive(std::time::Duration::MAX)
        .build()
        .map_err(FatalError::new)?;
    runtime.spawn_blocking(|| ());
    Ok(runtime)
}

/// Like [`run_with_log`], with a logger that is already installed.
pub fn run(log: &log::Handle, main: impl Future<Output = Result<Exit, FatalError>>) -> ExitCode {
    let result = build().and_then(|runtime| {
        let result = runtime.block_on(main);
        runtime.shutdown_background();
        result
    });
    let code = match result {
        Ok(Exit::Requested) => ExitCode::SUCCESS,
        Ok(Exit::Failure) => ExitCode::FAILURE,
        Err(error) => {
            tracing::error!(critical = true, "{error}");
            error.exit_code
        }
    };
    match log.drain() {
        log::Drained::Completely => code,
        // The log destination hangs. Patroni exits with 5 in that case.
        log::Drained::Stuck(_) => ExitCode::from(5),
    }
}
