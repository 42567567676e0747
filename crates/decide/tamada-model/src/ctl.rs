//! The `tamadactl` commands in messages and hints.

/// How a command reaches one cluster, or one group of a Citus formation.
///
/// A command that acts on one group is built here, because it would fail or act on another group without `--group`.
/// A message may spell out a command that covers all groups, such as `doctor`, or that a formation refuses.
#[derive(Clone, Copy)]
pub struct Ctl<'a> {
    /// `tamadactl` or `patronictl`.
    pub program: &'a str,
    pub scope: &'a str,
    pub group: Option<i64>,
}

impl<'a> Ctl<'a> {
    pub fn new(scope: &'a str, group: Option<i64>) -> Self {
        Self { program: "tamadactl", scope, group }
    }

    /// `tamadactl restart --group 1 main`
    pub fn command(self, verb: &str) -> String {
        format!("{} {}", self.bare(verb), self.scope)
    }

    /// `tamadactl hba add --group 1`, which takes the cluster from the host's configuration.
    pub fn bare(self, verb: &str) -> String {
        let group = self.group.map(|group| format!(" --group {group}")).unwrap_or_default();
        format!("{} {verb}{group}", self.program)
    }

    /// [`Self::bare`], for code that knows only the group.
    pub fn in_group(group: Option<i64>, verb: &str) -> String {
        Self::new("", group).bare(verb)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_group_follows_the_verb() {
        assert_eq!(Ctl::new("main", None).command("restart"), "tamadactl restart main");
        let ctl = Ctl { program: "patronictl", ..Ctl::new("main", Some(0)) };
        assert_eq!(ctl.command("member remove"), "patronictl member remove --group 0 main");
        assert_eq!(Ctl::in_group(Some(2), "hba add"), "tamadactl hba add --group 2");
    }
}
