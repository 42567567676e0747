//! Opens the configuration in the operator's editor.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use serde_json::Value;
use tamada_config::yaml;
use tamada_model::Document;
use tokio::process::Command;

use super::{mapping, read_file};
use crate::context::Context;
use crate::failure::Failure;

/// Returns the edited configuration. If it is invalid, the file is kept, so that the edits are not lost.
pub async fn edit(ctx: &mut Context, scope: &str, before: &Document) -> Result<Document, Failure> {
    let editor = find(ctx)?;
    let text = yaml::dump(&Value::Object(before.clone()));
    let file = write_temp_file(&ctx.env.temp_dir(), scope, &text)
        .map_err(|error| Failure::Command(format!("Cannot create a temporary file for the editor: {error}")))?;
    let edited = run(ctx, &editor, &file).await.inspect_err(|_| drop(fs::remove_file(&file)))?;
    let document = mapping(&edited).map_err(|problem| {
        let file = file.display();
        Failure::Command(format!("{file}: {problem}. The file is kept: correct it and apply it with --replace {file}"))
    })?;
    // A leftover temporary file is harmless.
    let _ = fs::remove_file(&file);
    Ok(document)
}

/// Saves edits that were refused, and adds their file to the command line that a hint repeats. Returns its own hint.
pub fn keep(ctx: &mut Context, scope: &str, edited: &Document) -> Option<String> {
    let file = write_temp_file(&ctx.env.temp_dir(), scope, &yaml::dump(&Value::Object(edited.clone()))).ok()?;
    let file = file.display();
    ctx.words.extend(["--replace".to_owned(), file.to_string()]);
    Some(format!("the edits are kept: correct {file}, and apply it with --replace {file}"))
}

/// `$EDITOR`, else `editor`, else `vi`.
fn find(ctx: &Context) -> Result<PathBuf, Failure> {
    if let Some(editor) = ctx.env.get("EDITOR") {
        let missing =
            || Failure::Command(format!("The editor {editor} does not exist. Check the EDITOR environment variable"));
        return ctx.env.find_program(editor).ok_or_else(missing);
    }
    ["editor", "vi"]
        .into_iter()
        .find_map(|name| ctx.env.find_program(name))
        .ok_or_else(|| Failure::command("EDITOR environment variable is not set. editor or vi are not available"))
}

/// Creates `<cluster>-config-<number>.yaml`, readable only by its owner.
fn write_temp_file(directory: &Path, scope: &str, text: &str) -> io::Result<PathBuf> {
    let scope = scope.replace('/', "_");
    let mut number = 1;
    loop {
        let path = directory.join(format!("{scope}-config-{number}.yaml"));
        match OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path) {
            Ok(mut file) => return file.write_all(text.as_bytes()).map(|()| path),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
            Err(error) => return Err(error),
        }
    }
}

async fn run(ctx: &mut Context, editor: &Path, file: &Path) -> Result<String, Failure> {
    let status = ctx.give_terminal_to(Command::new(editor).arg(file), None).await;
    let status =
        status.map_err(|error| Failure::Command(format!("{} cannot be started: {error}", editor.display())))?;
    if !status.success() {
        let code = status.code().map_or_else(|| status.to_string(), |code| code.to_string());
        return Err(Failure::Command(format!("Editor exited with return code {code}")));
    }
    read_file(file)
}
