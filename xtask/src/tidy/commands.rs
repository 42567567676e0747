//! Keeps a message from spelling out a `tamadactl` command that needs `--group` in a Citus formation.

use super::tree::Tree;
use super::{Violation, figures};

/// The commands that would fail, or act on another group, without the option. A test of `tamadactl` keeps it complete.
const GROUP_VERBS: &str = include_str!("group_verbs.txt");
/// The code whose texts are about no running group: help, references, generated files, and what precedes a cluster.
const EXEMPT: [&str; 11] = [
    "crates/base/tamada-config/src/reference.rs",
    "crates/base/tamada-config/src/rows/",
    "crates/base/tamada-config/src/sample.rs",
    "crates/base/tamada-config/src/schema.rs",
    "crates/commands/tamada-ctl/src/cli/",
    "crates/commands/tamada-ctl/src/commands/apply/file.rs",
    "crates/commands/tamada-ctl/src/commands/hba/migrate.rs",
    "crates/commands/tamada-demo/",
    "crates/commands/tamada-init/",
    "crates/postgres/tamada-pg-client/src/pooler.rs",
    "crates/postgres/tamada-postgres/src/configure/files.rs",
];

pub fn check(tree: &Tree) -> Vec<Violation> {
    let is_shipped = figures::shipped_files(tree);
    let mut violations = Vec::new();
    for (path, text) in tree.files("crates/", ".rs") {
        if is_shipped(path) && !EXEMPT.iter().any(|exempt| path.starts_with(exempt)) {
            for (index, _) in figures::outside_tests(text).filter(|(_, line)| spells_command(line)) {
                let advice = "spells out a command that needs the Citus group: build it with `Ctl`";
                violations.push(Violation::at(path, index + 1, advice));
            }
        }
    }
    violations
}

fn spells_command(line: &str) -> bool {
    let is_of_name = |c: char| c.is_alphanumeric() || c == '-';
    let rests = ["tamadactl ", "{prog} "].into_iter().flat_map(|program| line.split(program).skip(1));
    let mut verbs = rests.filter_map(|rest| rest.split(|c| !is_of_name(c)).next());
    !line.trim_start().starts_with("//") && verbs.any(|verb| GROUP_VERBS.lines().any(|known| known == verb))
}

#[cfg(test)]
mod tests {
    use super::super::violations;
    use super::*;

    #[test]
    fn only_a_command_for_one_group_is_refused() {
        let count = |path: &str, text: &str| violations(check, &[(path, text)]).len();
        let (file, hint) = ("crates/agent/tamada/src/a.rs", r#""see tamadactl why, or `tamadactl resume`""#);
        assert_eq!(count(file, hint), 1);
        assert_eq!(count(file, r#""run {prog} resume""#), 1);
        assert_eq!(count(file, &format!("// {hint}")), 0);
        assert_eq!(count(file, r#""see tamadactl doctor, or tamadactl store remove""#), 0);
        assert_eq!(count("crates/commands/tamada-init/src/a.rs", hint), 0);
    }
}
