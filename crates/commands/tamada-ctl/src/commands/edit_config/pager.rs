//! Shows long text in a pager.

use tokio::process::Command;

use crate::context::Context;
use crate::failure::Failure;

/// Through `$PAGER`, else `less`, else `more`.
pub async fn show(ctx: &mut Context, text: &str) -> Result<(), Failure> {
    let configured = ctx.env.get("PAGER");
    let pager = configured.into_iter().chain(["less", "more"]).find_map(|name| ctx.env.find_program(name));
    let pager = pager.ok_or_else(|| {
        Failure::command(
            "No pager could be found. Either set PAGER environment variable with your pager or install either \"less\" \
             or \"more\" in the host.",
        )
    })?;
    let mut command = Command::new(&pager);
    if pager.file_name().is_some_and(|name| name == "less") {
        // Keep colours, do not page text that fits the screen, and leave it on the screen.
        command.args(["-F", "-R", "-X"]);
    }
    let ended = ctx.give_terminal_to(&mut command, Some(text)).await;
    ended.map(|_| ()).map_err(|error| Failure::Command(format!("{}: {error}", pager.display())))
}
