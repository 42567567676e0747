//! Compares the crates in `cargo metadata` with `xtask/dependencies.txt`, which declares the order of the folders and what
//! each crate may use, and with their folders' tables. A crate need not use all that it may.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::Value;

use super::Violation;
use super::tree::Tree;

const ALLOWED: &str = "xtask/dependencies.txt";
/// It uses no other crate, so the tests of any folder may use it.
const TEST_HELPERS: &str = "tamada-testing";

struct Declared<'t> {
    folder: &'t str,
    /// The folder's place in the list.
    layer: usize,
    may_use: Vec<&'t str>,
}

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
    let crates = declared(tree.text(ALLOWED).unwrap_or_default());
    let packages: Vec<&Value> = items(&metadata["packages"]).filter(|package| package["name"] != "xtask").collect();
    let mut violations = Vec::new();
    for package in &packages {
        let (name, manifest) = (text(&package["name"]), text(&package["manifest_path"]));
        let Some(Declared { folder, layer, may_use }) = crates.get(name) else {
            violations.push(Violation::about(ALLOWED, format!("{name} is not declared")));
            continue;
        };
        if !manifest.ends_with(&format!("/crates/{folder}/{name}/Cargo.toml")) {
            violations.push(Violation::about(manifest, format!("{name} belongs in crates/{folder}/{name}")));
        }
        let readme = format!("crates/{folder}/README.md");
        if !tree.text(&readme).is_some_and(|text| text.lines().any(|line| table_row(line) == Some(name))) {
            violations.push(Violation::about(&readme, format!("the table has no row for {name}")));
        }
        let is_below = |used: &str| used == TEST_HELPERS || crates.get(used).is_some_and(|used| used.layer <= *layer);
        for used in may_use.iter().filter(|used| !is_below(used)) {
            violations.push(Violation::about(ALLOWED, format!("{used} is not in the folder of {name} or before it")));
        }
        for dependency in items(&package["dependencies"]) {
            let Some(reason) = forbidden(name, dependency, may_use) else { continue };
            let used = text(&dependency["name"]);
            violations.push(Violation::about(manifest, format!("{name} must not depend on {used}: {reason}")));
        }
    }
    let rows = tree.files("crates/", "/README.md");
    let rows = rows.flat_map(|(path, text)| text.lines().filter_map(table_row).map(move |name| (path, name)));
    let listed = rows.chain(crates.keys().map(|name| (ALLOWED, *name)));
    let unknown = listed.filter(|(_, name)| packages.iter().all(|package| package["name"] != *name));
    violations.extend(unknown.map(|(path, name)| Violation::about(path, format!("{name} does not exist"))));
    violations
}

/// Reads the lines `[folder]` and `crate: dependencies`.
fn declared(list: &str) -> BTreeMap<&str, Declared<'_>> {
    let (mut crates, mut folder, mut layer) = (BTreeMap::new(), "", 0);
    for line in list.lines().filter(|line| !line.starts_with('#')) {
        if let Some(next) = line.strip_prefix('[') {
            (folder, layer) = (next.trim_end_matches(']'), layer + 1);
        } else if let Some((name, used)) = line.split_once(':') {
            crates.insert(name, Declared { folder, layer, may_use: used.split_whitespace().collect() });
        }
    }
    crates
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

    const README: &str = "crates/a/README.md";

    /// For a workspace of `tamada-model` in the folder `low`, and one more crate.
    fn found(list: &str, row: &str, directory: &str, name: &str, dependency: Value) -> Vec<String> {
        let row = format!("| `{row}` | text |");
        let tree = Tree::of(&[(ALLOWED, list), (README, &row), ("crates/low/README.md", "| `tamada-model` | text |")]);
        let metadata = json!({"packages": [
            {"name": "tamada-model", "manifest_path": "/crates/low/tamada-model/Cargo.toml"},
            {"name": name, "manifest_path": format!("/crates/{directory}/Cargo.toml"), "dependencies": [dependency]},
        ]});
        check(&tree, &metadata).into_iter().map(|found| found.message).collect()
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
            let list = format!("[low]\ntamada-model:\n[a]\n{name}: tamada-model");
            assert_eq!(
                found(&list, name, &format!("a/{name}"), name, json!({"name": used})).len(),
                count,
                "{name} uses {used}"
            );
        }
    }

    #[test]
    fn the_list_the_tables_and_the_directories_match_the_packages() {
        let list = "[low]\ntamada-model:\n[a]\ntamada-a:";
        assert_eq!(
            found(list, "tamada-b", "low/tamada-a", "tamada-a", json!({})),
            ["tamada-a belongs in crates/a/tamada-a", "the table has no row for tamada-a", "tamada-b does not exist"]
        );
        assert_eq!(
            found(list, "tamada-b", "a/tamada-b", "tamada-b", json!({})),
            ["tamada-b is not declared", "tamada-a does not exist"]
        );
    }

    #[test]
    fn no_crate_may_use_a_later_folder() {
        for (list, count) in [
            ("[low]\ntamada-model:\n[a]\ntamada-a: tamada-model tamada-testing", 0),
            ("[a]\ntamada-a: tamada-model\n[low]\ntamada-model:", 1),
            ("[low]\ntamada-model:\n[a]\ntamada-a: tamada-misspelt", 1),
        ] {
            assert_eq!(found(list, "tamada-a", "a/tamada-a", "tamada-a", json!({})).len(), count, "{list}");
        }
    }

    #[test]
    fn cargo_metadata_has_the_fields_that_are_read() {
        let metadata = metadata(Path::new(env!("CARGO_MANIFEST_DIR"))).unwrap();
        let found = check(&Tree::of(&[(ALLOWED, "[decide]\ntamada-core:")]), &metadata);
        assert!(found.iter().any(|found| found.message.starts_with("tamada-core must not depend on tamada-model")));
    }
}
