//! The holder (`tamada pgbouncer-pause`): the child process that sends `PAUSE` and `RESUME` for the agent, and lives as
//! long as one pause.
//!
//! It resumes when its standard input is closed, which also happens when the agent dies; after `max_pause`, which
//! covers a frozen agent; and on SIGTERM. `RESUME` follows `PAUSE` on the same connection, so that a PgBouncer that was
//! frozen or cut off executes them in this order.

use std::io::{self, Write as _};
use std::process::ExitCode;
use std::time::Duration;

use futures_util::future::join_all;
use tamada_os::clock::Deadline;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use crate::console::{self, Console, ConsoleError};
use crate::message::{Plan, Reply};
use crate::target::Target;
use crate::until;

/// The subcommand that runs [`run`].
pub const COMMAND: &str = "pgbouncer-pause";

/// How long the holder keeps trying to resume. The agent retries too, and without a limit, but it may exit at any time.
const RETRY_LIMIT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, PartialEq)]
enum Command {
    Inspect,
    Pause(Vec<String>),
    Resume,
}

pub fn run() -> ExitCode {
    let Some(plan) = read_line().as_deref().and_then(Plan::parse) else {
        eprintln!("{COMMAND} is internal: the agent starts it to pause PgBouncer");
        return ExitCode::from(2);
    };
    let held = tokio::runtime::Builder::new_current_thread().enable_all().build().and_then(|runtime| {
        let held = runtime.block_on(hold_all(plan));
        runtime.shutdown_background();
        held
    });
    if held.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn read_line() -> Option<String> {
    io::stdin().lines().next()?.ok()
}

async fn hold_all(plan: Plan) -> io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let (commands, command) = watch::channel(Command::Inspect);
    let from_agent = commands.clone();
    // Ends with the holder, or with its input.
    std::thread::Builder::new().spawn(move || {
        if let Some(names) = read_line().and_then(|line| serde_json::from_str(&line).ok()) {
            // An agent that was frozen may ask after `max_pause`.
            from_agent.send_modify(|command| {
                if *command == Command::Inspect {
                    *command = Command::Pause(names);
                }
            });
            read_line();
        }
        from_agent.send_replace(Command::Resume);
    })?;
    // Ends with the holder, which is a process of its own.
    tokio::spawn(async move {
        // The timeout and the signal have the same effect.
        let _ = tokio::time::timeout(plan.max_pause, terminate.recv()).await;
        commands.send_replace(Command::Resume);
    });
    join_all(plan.targets.iter().map(|target| hold(target, command.clone()))).await;
    Ok(())
}

async fn hold(target: &Target, command: watch::Receiver<Command>) {
    let moves_on = || until(command.clone(), |command| *command != Command::Inspect);
    let resumes = || until(command.clone(), |command| *command == Command::Resume);
    let inspected = async {
        let mut console = Console::connect(target).await?;
        console.inspect().await.map(|session_pools| (console, session_pools))
    };
    let (mut console, session_pools) = tokio::select! {
        () = moves_on() => return,
        inspected = inspected => match inspected {
            Ok(inspected) => inspected,
            Err(error) => return send(target, &Reply::Skipped(error)),
        },
    };
    send(target, &Reply::Ready(session_pools));
    moves_on().await;
    if !matches!(&*command.borrow(), Command::Pause(names) if names.contains(&target.name)) {
        return;
    }
    tokio::select! {
        biased;
        paused = console.pause() => match paused {
            Ok(()) => send(target, &Reply::Drained),
            // The pause may be in effect.
            Err(ConsoleError::Unreachable(_)) => {}
            Err(error @ (ConsoleError::Refused(_) | ConsoleError::NotAdmin | ConsoleError::AlreadyPaused | ConsoleError::SeveralProcesses)) => {
                return send(target, &Reply::Skipped(error));
            }
        },
        () = resumes() => {}
    }
    resumes().await;
    resume(target, console).await;
}

async fn resume(target: &Target, mut console: Console) {
    if console::attempt(console.resume()).await.is_ok() {
        return send(target, &Reply::Resumed);
    }
    let deadline = Deadline::after(RETRY_LIMIT);
    while let Err(error) = console::resume(target).await {
        send(target, &Reply::NotResumed(error));
        if deadline.has_passed() {
            return;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    send(target, &Reply::Resumed);
}

fn send(target: &Target, reply: &Reply) {
    // The agent may be gone.
    let _ = io::stdout().write_all(reply.to_line(&target.name).as_bytes());
}
