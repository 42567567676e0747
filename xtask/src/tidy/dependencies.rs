//! Compares the dependencies in `cargo metadata` with the list of allowed ones, and with the architecture page: its
//! picture of the layers and its crate table. A crate need not use all that it may.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::Value;

use super::tree::Tree;
use super::{ARCHITECTURE, Violation};

const ALLOWED: &str = "xtask/dependencies.txt";

pub fn metadata(root: &Path) -> io::Result<Value> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["metadata", "--format-version=1", "--no-deps"]).current_dir(root).stderr(Stdio::inherit());
    let output = cargo.output()?;
    if !output.status.success() {
        return Err(io::Error::other("cargo metadata failed"));
    }
    Ok(serde_json::from_slice(&output.stdout)?)
}

pub fn check(tree: &Tree, metadata: &Value) -> Vec<Violation> {
    let Some(page) = tree.text(ARCHITECTURE) else { return vec![Violation::about(ARCHITECTURE, "is missing")] };
    let mut table: BTreeSet<&str> = page.lines().filter_map(table_row).collect();
    let mut list: BTreeMap<&str, &str> =
        tree.text(ALLOWED).unwrap_or_default().lines().filter_map(|line| line.split_once(':')).collect();
    let mut violations = Vec::new();
    for package in items(&metadata["packages"]) {
        let (name, manifest) = (text(&package["name"]), text(&package["manifest_path"]));
        if !manifest.ends_with(&format!("/{name}/Cargo.toml")) {
            violations.push(Violation::about(manifest, format!("the directory of {name} must have the same name")));
        }
        if !table.remove(name) {
            violations.push(Violation::about(ARCHITECTURE, format!("the crate table has no row for {name}")));
            continue;
        }
        if depth(page, name).is_none() {
            violations.push(Violation::about(ARCHITECTURE, format!("the picture of the layers lacks {name}")));
        }
        let allowed: Vec<&str> = list.remove(name).unwrap_or_default().split_whitespace().collect();
        for used in allowed.iter().filter(|used| depth(page, used) < depth(page, name)) {
            violations.push(Violation::about(ALLOWED, format!("{used} is not in the layer of {name} or below it")));
        }
        for dependency in items(&package["dependencies"]) {
            let Some(reason) = forbidden(name, dependency, &allowed) else { continue };
            let used = text(&dependency["name"]);
            violations.push(Violation::about(manifest, format!("{name} must not depend on {used}: {reason}")));
        }
    }
    let unknown = |name| Violation::about(ARCHITECTURE, format!("the crate table lists {name}, which does not exist"));
    violations.extend(table.iter().map(unknown));
    violations.extend(list.keys().map(|name| Violation::about(ALLOWED, format!("{name} is not a documented crate"))));
    violations
}

/// Why the crate `name` must not have this dependency, of any kind. A crate may depend on itself, to enable features
/// for its tests.
fn forbidden(name: &str, dependency: &Value, allowed: &[&str]) -> Option<&'static str> {
    let used = text(&dependency["name"]);
    if is_workspace_crate(used) {
        (used != name && !allowed.contains(&used)).then_some("xtask/dependencies.txt does not allow it")
    } else if name == "tamada-core" {
        Some("a library could bring I/O, a clock or randomness into the core")
    } else {
        (name != "tamada-net" && used.contains("openssl")).then_some("the rules for certificates are in tamada-net")
    }
}

fn is_workspace_crate(name: &str) -> bool {
    name == "xtask" || name == "tamada" || name.starts_with("tamada-")
}

/// The name in ``| `crate` | description |``.
fn table_row(line: &str) -> Option<&str> {
    Some(line.strip_prefix("| `")?.split_once("` |")?.0).filter(|name| is_workspace_crate(name))
}

/// The crate's row in the picture, counted from the top.
fn depth(page: &str, name: &str) -> Option<usize> {
    let short = name.strip_prefix("tamada-").unwrap_or(name);
    page.lines().filter(|line| line.starts_with('│')).position(|row| row.split(' ').any(|word| word == short))
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn text(string: &Value) -> &str {
    string.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn found(row: &str, directory: &str, name: &str, dependency: Value) -> Vec<String> {
        let page = format!("│ api core net │\n│ model │\n| `{row}` | text |");
        let list = format!("{row}: tamada-model");
        let manifest = format!("/crates/{directory}/Cargo.toml");
        let metadata = json!({"packages": [{"name": name, "manifest_path": manifest, "dependencies": [dependency]}]});
        check(&Tree::of(&[(ARCHITECTURE, &page), (ALLOWED, &list)]), &metadata)
            .into_iter()
            .map(|found| found.message)
            .collect()
    }

    #[test]
    fn forbidden_dependencies_are_found() {
        for (name, used, count) in [
            ("tamada-api", "tamada-model", 0),
            ("tamada-api", "tamada-api", 0),
            ("tamada-api", "tokio", 0),
            ("tamada-api", "tamada-dcs", 1),
            ("tamada-api", "tokio-openssl", 1),
            ("tamada-net", "openssl", 0),
            ("tamada-core", "tokio", 1),
        ] {
            let dependency = json!({"name": used});
            assert_eq!(found(name, name, name, dependency).len(), count, "{name} uses {used}");
        }
    }

    #[test]
    fn the_table_and_the_directories_match_the_packages() {
        assert_eq!(
            found("tamada-b", "c", "tamada-a", json!({})),
            [
                "the directory of tamada-a must have the same name",
                "the crate table has no row for tamada-a",
                "the crate table lists tamada-b, which does not exist",
                "tamada-b is not a documented crate",
            ]
        );
    }

    #[test]
    fn the_picture_has_every_crate_and_none_may_use_a_higher_layer() {
        let metadata = json!({"packages": [{"name": "tamada-a", "manifest_path": "/tamada-a/Cargo.toml"}]});
        for (picture, count) in [("│ a │\n│ b │", 0), ("│ b a │", 0), ("│ b │\n│ a │", 1), ("│ b │", 1)]
        {
            let page = format!("{picture}\n| `tamada-a` | text |");
            let tree = Tree::of(&[(ARCHITECTURE, &page), (ALLOWED, "tamada-a: tamada-b")]);
            assert_eq!(check(&tree, &metadata).len(), count, "{picture}");
        }
    }

    #[test]
    fn cargo_metadata_has_the_fields_that_are_read() {
        let metadata = metadata(Path::new(env!("CARGO_MANIFEST_DIR"))).unwrap();
        let found = check(&Tree::of(&[(ARCHITECTURE, "| `tamada-core` | text |")]), &metadata);
        assert!(found.iter().any(|found| found.message.starts_with("tamada-core must not depend on tamada-model")));
    }
}
