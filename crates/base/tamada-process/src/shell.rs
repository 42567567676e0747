//! Runs an operator's shell command with a text on its standard input.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;
use tokio::time::timeout;

use crate::child;
use crate::group::ProcessGroup;

const MAX_STDERR_BYTES: u64 = 500;

#[derive(Debug, thiserror::Error)]
pub enum ShellError {
    #[error("could not run /bin/sh: {0}")]
    NotRun(#[from] io::Error),
    #[error("the command was killed after {} s", .0.as_secs())]
    TimedOut(Duration),
    #[error("the command exited with code {code}{}{stderr}", if .stderr.is_empty() { "" } else { ": " })]
    Failed { code: i32, stderr: String },
}

/// At the limit, the command is killed with its children. One that exits may leave some running, as `mail` does.
pub async fn run_shell(
    line: &str,
    input: &str,
    environment: Vec<(String, String)>,
    limit: Duration,
) -> Result<(), ShellError> {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", line]).envs(environment).kill_on_drop(true);
    shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let (mut shell, group) = ProcessGroup::spawn(shell).await?;
    let (pipes, mut stderr) = (shell.stdin.take().zip(shell.stderr.take()), Vec::new());
    let piping = async {
        let Some((mut stdin, mut errors)) = pipes else { return };
        // The command need not read its input.
        let _ = stdin.write_all(input.as_bytes()).await;
        drop(stdin);
        let _ = (&mut errors).take(MAX_STDERR_BYTES).read_to_end(&mut stderr).await;
        let _ = tokio::io::copy(&mut errors, &mut tokio::io::sink()).await;
    };
    let status = child::with_pipes(timeout(limit, shell.wait()), piping).await;
    let code = child::code(status.map_err(|_| ShellError::TimedOut(limit))??);
    group.release();
    let stderr = String::from_utf8_lossy(&stderr).trim().replace(char::is_control, " ");
    if code == 0 { Ok(()) } else { Err(ShellError::Failed { code, stderr }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn input_stays_text_and_a_command_that_hangs_is_ended() {
        let environment = vec![("X".into(), "$(exit 1)".into())];
        let failed =
            run_shell(r#"cat >&2; echo "$X" >&2; exit 3"#, "`a`\n", environment, Duration::from_secs(60)).await;
        assert_eq!(failed.unwrap_err().to_string(), "the command exited with code 3: `a` $(exit 1)");
        let hung = run_shell("sleep 100", "", Vec::new(), Duration::from_millis(10)).await;
        assert!(matches!(hung, Err(ShellError::TimedOut(_))));
    }
}
