//! Generates the list of commands in `docs/reference/tamadactl.md`, and checks that it is current.

use clap::{Arg, Command};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/tamadactl.md");
const BEGIN: &str = "<!-- Generated from crates/tamada-ctl/src/cli/commands.rs; do not edit. -->\n";
const END: &str = "<!-- End of the generated part. -->\n";

#[test]
fn the_reference_page_is_current() {
    let page = std::fs::read_to_string(PAGE).unwrap();
    let (before, rest) = page.split_once(BEGIN).expect("the page has the opening marker");
    let (_, after) = rest.split_once(END).expect("the page has the closing marker");
    let current = format!("{before}{BEGIN}{}\n{END}{after}", sections(&mut super::definition("tamadactl")));
    if std::env::var_os("UPDATE_DOCS").is_some() {
        return std::fs::write(PAGE, current).unwrap();
    }
    assert!(
        page == current,
        "docs/reference/tamadactl.md is stale; run `UPDATE_DOCS=1 cargo test -p tamada-ctl --lib`"
    );
}

fn sections(command: &mut Command) -> String {
    let usage = command.render_usage().to_string().replace("Usage: ", "");
    let (name, about) = (command.get_bin_name().unwrap(), command.get_about().unwrap());
    let mut text = format!("\n### {name}\n\n{about}.\n\n```text\n{usage}\n```\n");
    let (arguments, options): (Vec<&Arg>, Vec<&Arg>) =
        command.get_arguments().filter(|arg| arg.get_id() != "help").partition(|arg| arg.is_positional());
    let rows: String = arguments.into_iter().chain(options).map(row).collect();
    if !rows.is_empty() {
        text += &format!("\n| Argument | Meaning |\n|---|---|\n{rows}");
    }
    text + &command.get_subcommands_mut().map(sections).collect::<String>()
}

fn row(arg: &Arg) -> String {
    let short = arg.get_short().filter(|_| arg.get_long().is_some()).map(|short| format!("-{short}"));
    let aliases = arg.get_visible_aliases().into_iter().flatten().map(|alias| format!("--{alias}"));
    let names: Vec<String> = short.into_iter().chain([arg.to_string()]).chain(aliases).collect();
    let values: Vec<String> = arg.get_possible_values().iter().map(|value| format!("`{}`", value.get_name())).collect();
    let values = if values.is_empty() { String::new() } else { format!(" Values: {}.", values.join(", ")) };
    format!("| `{}` | {}.{values} |\n", names.join("`, `"), arg.get_help().unwrap())
}
