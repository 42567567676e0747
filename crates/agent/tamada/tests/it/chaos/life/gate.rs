//! Delays one of the programs that the agents run, as a slow disk would, until the test lets it go on.

use std::fs;
use std::path::{Path, PathBuf};

use crate::processes::is_gone;

/// The file `closed` has a pattern. The first program that matches renames it to `held`, and waits while that exists.
pub struct Gate {
    directory: PathBuf,
}

impl Gate {
    /// The directory must be writable for the agents' user.
    pub fn new(directory: &Path) -> Self {
        Self { directory: directory.to_owned() }
    }

    /// A shell command that puts a script in the place of a program.
    pub fn wrap(&self, program: &Path, place: &Path) -> String {
        let (gate, program, place) = (self.directory.display(), program.display(), place.display());
        format!(
            r#"rm -f {place} && cat >{place} <<'END' && chmod +x {place}
#!/bin/sh
if {{ read -r pattern <{gate}/closed; }} 2>/dev/null; then
  case "${{0##*/}} $*" in $pattern)
    if mv {gate}/closed {gate}/held 2>/dev/null; then
      echo $$ >{gate}/pid
      while [ -e {gate}/held ]; do sleep 0.2; done
    fi
  esac
fi
exec {program} "$@"
END"#
        )
    }

    /// Defines the SQL function `at_the_gate`, which waits from [`Self::hold_sql`] until the gate opens.
    pub fn sql_function(&self) -> String {
        format!(
            "create function at_the_gate(n int) returns int immutable language plpgsql as $$ begin \
             while (pg_stat_file('{}/held', true)).size is not null loop perform pg_sleep(0.2); end loop; return n; end $$",
            self.directory.display()
        )
    }

    pub fn close(&self, pattern: &str) {
        let _ = fs::remove_file(self.directory.join("pid"));
        fs::write(self.directory.join("closed"), format!("{pattern}\n")).expect("the test directory is writable");
    }

    pub fn hold_sql(&self) {
        fs::write(self.directory.join("held"), "").expect("the test directory is writable");
    }

    pub fn holds_a_program(&self) -> bool {
        let pid = fs::read_to_string(self.directory.join("pid")).unwrap_or_default();
        pid.trim().parse().is_ok_and(|pid| !is_gone(pid))
    }

    pub fn open(&self) {
        // In this order, because a program may rename the first.
        for name in ["closed", "held"] {
            let _ = fs::remove_file(self.directory.join(name));
        }
    }
}
