//! Which crate may use which: one table, compared with every manifest and with the table in docs/ARCHITECTURE.md.
//!
//! Arrows are allowed here, not described: an arrow that nobody uses any more may stay until somebody removes it.

use std::collections::BTreeMap;

use super::Violation;
use super::tree::Tree;

const ARCHITECTURE: &str = "docs/design/architecture.md";

/// The allowed arrows between our crates. Changing one is a decision: change the table in docs/ARCHITECTURE.md with it.
const ARROWS: &[(&str, &[&str])] = &[
    ("tamada-model", &[]),
    ("tamada-core", &["tamada-model"]),
    ("tamada-wire", &["tamada-model"]),
    ("tamada-clock", &["tamada-model"]),
    ("tamada-log", &["tamada-model", "tamada-wire", "tamada-clock"]),
    ("tamada-fence", &["tamada-model", "tamada-core", "tamada-postgres", "tamada-clock"]),
    ("tamada-net", &["tamada-model", "tamada-testing"]),
    ("tamada-config", &["tamada-model", "tamada-net", "tamada-testing"]),
    ("tamada-raft", &["tamada-net", "tamada-testing"]),
    ("tamada-etcd", &["tamada-raft", "tamada-net", "tamada-testing"]),
    ("tamada-dcs", &["tamada-model", "tamada-wire", "tamada-raft", "tamada-etcd", "tamada-net", "tamada-testing"]),
    ("tamada-postgres", &["tamada-model", "tamada-net", "tamada-testing"]),
    ("tamada-api", &["tamada-model", "tamada-wire", "tamada-net", "tamada-testing"]),
    (
        "tamada-ctl",
        &[
            "tamada-model",
            "tamada-config",
            "tamada-dcs",
            "tamada-raft",
            "tamada-postgres",
            "tamada-api",
            "tamada-wire",
            "tamada-net",
            "tamada-testing",
        ],
    ),
    (
        "tamada",
        &[
            "tamada-model",
            "tamada-core",
            "tamada-wire",
            "tamada-config",
            "tamada-dcs",
            "tamada-raft",
            "tamada-etcd",
            "tamada-postgres",
            "tamada-api",
            "tamada-ctl",
            "tamada-clock",
            "tamada-log",
            "tamada-fence",
            "tamada-net",
            "tamada-testing",
        ],
    ),
    ("tamada-sim", &["tamada-model", "tamada-core", "tamada-wire", "tamada-dcs"]),
    ("tamada-testing", &[]),
    ("xtask", &[]),
];

pub fn check(tree: &Tree) -> Vec<Violation> {
    against(tree, ARROWS)
}

fn against(tree: &Tree, arrows: &[(&str, &[&str])]) -> Vec<Violation> {
    let mut violations = manifests(tree, arrows);
    violations.extend(documented(tree, arrows));
    violations
}

fn manifests(tree: &Tree, arrows: &[(&str, &[&str])]) -> Vec<Violation> {
    let mut violations = Vec::new();
    let folders = tree.crates().into_iter().map(|name| (name, format!("crates/{name}/Cargo.toml")));
    for (name, path) in folders.chain([("xtask", "xtask/Cargo.toml".to_owned())]) {
        let Some(text) = tree.text(&path) else { continue };
        let Some((_, allowed)) = arrows.iter().find(|(from, _)| *from == name) else {
            violations.push(Violation::about(&path, "this crate is not in the table of xtask/src/tidy/arrows.rs"));
            continue;
        };
        violations.extend(manifest(name, &path, text, allowed));
    }
    violations
}

fn manifest(name: &str, path: &str, text: &str, allowed: &[&str]) -> Vec<Violation> {
    let manifest = Manifest::parse(text);
    let mut violations = Vec::new();
    if manifest.name.as_deref() != Some(name) {
        violations.push(Violation::about(path, format!("the package is not named as its folder, {name}")));
    }
    if name != "tamada-net" && text.lines().any(|line| line.contains("openssl") && !line.starts_with('#')) {
        violations
            .push(Violation::about(path, "only tamada-net may depend on OpenSSL: it loads it before the first call"));
    }
    for (used, line) in manifest.ours {
        // A crate may name itself among its dev-dependencies, to switch on features for its tests.
        if used != name && !allowed.contains(&used.as_str()) {
            violations.push(Violation::at(path, line, format!("{name} must not depend on {used}")));
        }
    }
    violations
}

/// What we want to know of a Cargo.toml.
#[derive(Default)]
struct Manifest {
    name: Option<String>,
    /// Our own crates among all kinds of dependencies, with their lines.
    ours: BTreeMap<String, usize>,
}

impl Manifest {
    fn parse(text: &str) -> Self {
        let mut manifest = Self::default();
        let mut section = String::new();
        for (number, line) in text.lines().enumerate() {
            let line = line.trim();
            if line.starts_with('[') {
                section = line.trim_matches(['[', ']']).to_owned();
                manifest.header(&section, number + 1);
            } else if let Some((key, value)) = line.split_once('=') {
                manifest.entry(&section, key.trim(), value.trim(), number + 1);
            }
        }
        manifest
    }

    /// `[dependencies.tamada-core]` names its crate in the header.
    fn header(&mut self, section: &str, line: usize) {
        if let Some((table, name)) = section.rsplit_once('.')
            && table.ends_with("dependencies")
        {
            self.depends(name, line);
        }
    }

    fn entry(&mut self, section: &str, key: &str, value: &str, line: usize) {
        if section == "package" && key == "name" {
            self.name = Some(value.trim_matches('"').to_owned());
        }
        if section.ends_with("dependencies") {
            let renamed = value.split_once("package").and_then(|(_, rest)| rest.split('"').nth(1));
            self.depends(renamed.unwrap_or(key.split('.').next().unwrap_or(key)), line);
        } else if section.contains("dependencies.") && key == "package" {
            self.depends(value.trim_matches('"'), line);
        }
    }

    fn depends(&mut self, name: &str, line: usize) {
        let name = name.trim_matches('"');
        if name == "xtask" || name == "tamada" || name.starts_with("tamada-") {
            self.ours.insert(name.to_owned(), line);
        }
    }
}

/// Rows of the document's table: ``| `crate` | sentence | `used`, `used` |``.
fn documented(tree: &Tree, arrows: &[(&str, &[&str])]) -> Vec<Violation> {
    let Some(text) = tree.text(ARCHITECTURE) else {
        return vec![Violation::about(ARCHITECTURE, "is missing")];
    };
    let rows: BTreeMap<String, (Vec<String>, usize)> = text
        .lines()
        .enumerate()
        .filter_map(|(number, line)| row(line).map(|(name, to)| (name, (to, number + 1))))
        .collect();
    let mut violations = Vec::new();
    for (name, allowed) in arrows {
        match rows.get(*name) {
            None => {
                violations.push(Violation::about(ARCHITECTURE, format!("the table of crates has no row for {name}")))
            }
            Some((to, line)) if to != allowed => {
                let wanted = if allowed.is_empty() { "nothing".to_owned() } else { allowed.join(", ") };
                violations.push(Violation::at(ARCHITECTURE, *line, format!("{name} may use: {wanted}")));
            }
            Some(_) => {}
        }
    }
    let unknown = rows.iter().filter(|(name, _)| !arrows.iter().any(|(known, _)| known == *name));
    violations
        .extend(unknown.map(|(name, (_, line))| Violation::at(ARCHITECTURE, *line, format!("there is no {name}"))));
    violations
}

fn row(line: &str) -> Option<(String, Vec<String>)> {
    let cells: Vec<&str> = line.strip_prefix('|')?.split('|').map(str::trim).collect();
    let [name, _, arrows, ""] = cells[..] else { return None };
    let name = name.strip_prefix('`')?.strip_suffix('`')?;
    if name != "xtask" && name != "tamada" && !name.starts_with("tamada-") {
        return None;
    }
    Some((name.to_owned(), arrows.split('`').skip(1).step_by(2).map(str::to_owned).collect()))
}

#[cfg(test)]
mod tests {
    use super::super::tree::Tree;
    use super::*;

    const TABLE: &[(&str, &[&str])] = &[("tamada-a", &[]), ("tamada-b", &["tamada-a"])];
    const DOC: &str =
        "| Crate | Sentence | May use |\n|--|--|--|\n| `tamada-a` | a | nothing |\n| `tamada-b` | b | `tamada-a` |\n";

    fn violations(a: &str, b: &str, doc: &str) -> Vec<String> {
        let tree = Tree::of(&[
            ("crates/tamada-a/Cargo.toml", &format!("[package]\nname = \"tamada-a\"\n{a}")),
            ("crates/tamada-b/Cargo.toml", &format!("[package]\nname = \"tamada-b\"\n{b}")),
            (ARCHITECTURE, doc),
        ]);
        against(&tree, TABLE).iter().map(Violation::to_string).collect()
    }

    #[test]
    fn an_allowed_arrow_is_fine() {
        assert!(violations("", "[dependencies]\ntamada-a = { workspace = true }\nserde = \"1\"", DOC).is_empty());
    }

    #[test]
    fn an_arrow_outside_of_the_table_is_found_in_every_spelling() {
        for spelling in [
            "[dependencies]\ntamada-b = { workspace = true }",
            "[dev-dependencies]\ntamada-b.workspace = true",
            "[dependencies.tamada-b]\nworkspace = true",
            "[target.'cfg(unix)'.dependencies]\nb = { package = \"tamada-b\", path = \"../b\" }",
        ] {
            let found = violations(spelling, "", DOC);
            assert_eq!(found.len(), 1, "{spelling}");
            assert!(found[0].ends_with("tamada-a must not depend on tamada-b"), "{found:?}");
        }
    }

    #[test]
    fn a_crate_without_a_row_or_with_another_name_is_found() {
        let tree = Tree::of(&[("crates/tamada-c/Cargo.toml", "[package]\nname = \"c\""), (ARCHITECTURE, DOC)]);
        assert!(against(&tree, TABLE)[0].message.contains("not in the table"));
        let tree = Tree::of(&[("crates/tamada-a/Cargo.toml", "[package]\nname = \"c\""), (ARCHITECTURE, DOC)]);
        assert!(against(&tree, TABLE)[0].message.contains("not named as its folder"));
    }

    #[test]
    fn the_document_must_say_the_same() {
        assert!(violations("", "", &DOC.replace("nothing", "`tamada-b`"))[0].ends_with("tamada-a may use: nothing"));
        assert!(violations("", "", &DOC.replace("`tamada-b`", "B"))[0].ends_with("no row for tamada-b"));
        let with_more = format!("{DOC}| `tamada-z` | z | nothing |\n");
        assert!(violations("", "", &with_more)[0].ends_with("there is no tamada-z"));
    }
}
