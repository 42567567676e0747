//! The manual's operations: their command lines, and what each promises by succeeding.

use std::fmt;
use std::fs;
use std::path::PathBuf;
use std::process::ExitStatus;

use rustix::process::Signal;
use tamada_model::{Action, Ongoing};

use super::checks::mentions;
use super::cluster::Life;
use crate::cluster::{clock, signal};
use crate::testbed::pgbouncer::Client;

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Op {
    Switchover,
    Failover,
    Restart,
    Rolling,
    Reinit,
    Backup,
    Verify,
    Beside,
    Setup,
    Stanza,
    Rotate,
    RotateApi,
    Hba,
    /// Changes a parameter that needs a restart.
    Reconfigure,
    Remove,
    RemoveWitness,
    Pause,
    /// `store recover`, with the steps around it.
    Recover,
    Pitr,
    /// The operator declines the promotion.
    PitrToTarget,
    ResumePitr,
    AbortPitr,
    Check,
    Upgrade,
    UpgradeWithReserve,
    UpgradeWithoutReserve,
    AbortUpgrade,
    Finalize,
    Rollback,
    /// The absent hosts are switched on.
    Return,
}

impl Op {
    /// The operations of this row of the product's table.
    fn of(action: Action) -> &'static [Self] {
        match action {
            Action::Switchover => &[Self::Switchover],
            Action::Restart => &[Self::Restart],
            Action::Reinit => &[Self::Reinit],
            Action::Backup => &[Self::Backup, Self::Verify],
            Action::RotatePassword => &[Self::Rotate],
            Action::EditHba => &[Self::Hba],
            // Its write is that of `Reconfigure`.
            Action::Apply => &[],
            Action::RollingRestart => &[Self::Rolling],
            Action::BackupsSetup => &[Self::Setup],
            Action::BackupsStanza => &[Self::Stanza],
            Action::RemoveMember => &[Self::Remove],
            Action::RemoveWitness => &[Self::RemoveWitness],
            Action::Pitr => &[Self::Pitr],
            Action::Upgrade => &[Self::Upgrade, Self::Check],
        }
    }

    pub fn action(self) -> Option<Action> {
        Action::ALL.into_iter().find(|action| Self::of(*action).contains(&self))
    }

    /// Those that begin at every stage: the table's, and those that nothing rules out.
    pub fn paired() -> Vec<Self> {
        let unlisted = [Self::Failover, Self::Beside, Self::RotateApi, Self::Reconfigure, Self::Pause, Self::Recover];
        Action::ALL.into_iter().flat_map(Self::of).copied().chain(unlisted).collect()
    }

    /// It stops no server, and rules nothing out.
    pub fn is_harmless(self) -> bool {
        use Op::{Backup, Beside, Hba, Reconfigure, Rotate, RotateApi, Verify};
        matches!(self, Backup | Verify | Beside | Rotate | RotateApi | Hba | Reconfigure)
    }

    pub fn is_removal(self) -> bool {
        matches!(self, Self::Remove | Self::RemoveWitness)
    }

    /// The manual's remedy for its failure is to run it again.
    pub fn is_repeatable(self) -> bool {
        self.is_removal()
            || self.is_harmless() && self != Self::Beside
            || matches!(self, Self::Rolling | Self::Setup | Self::Stanza)
    }

    pub fn is_recovery(self) -> bool {
        matches!(self, Self::Pitr | Self::PitrToTarget)
    }

    pub fn needs_later_version(self) -> bool {
        matches!(self, Self::Check | Self::Upgrade | Self::UpgradeWithReserve | Self::UpgradeWithoutReserve)
    }

    /// The agents take it to an end, whichever host is lost.
    pub fn ends_without_a_host(self) -> bool {
        self.is_recovery()
            || self.needs_later_version()
            || matches!(self, Self::Rollback | Self::Finalize | Self::Backup)
    }
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Expected {
    Success,
    /// It names what is running, and changes nothing.
    Refusal,
    /// It may fail, because something else has happened. A success must be true.
    Either,
}

/// Is given the command's output, once the cluster has healed.
type Promise = Box<dyn Fn(&Life, &str) -> bool>;

/// One run of `tamadactl`.
pub struct Run {
    pub op: Op,
    pub expected: Expected,
    pub status: Option<ExitStatus>,
    arguments: String,
    promise: Promise,
    output: PathBuf,
    process: Client,
}

impl Run {
    pub fn output(&self) -> String {
        fs::read_to_string(&self.output).unwrap_or_default()
    }

    pub fn has_ended(&self) -> bool {
        self.status.is_some() || crate::processes::is_gone(self.process.0.id())
    }

    pub fn signal(&self, which: Signal) {
        if self.status.is_none() {
            signal(self.process.0.id(), which);
        }
    }

    /// The command must have ended.
    pub fn reap(&mut self) {
        self.status = Some(self.process.0.wait().expect("the process is a child of the test"));
    }

    /// A command also exits with 0 if it had nothing to do, and then its promise does not apply.
    pub fn has_succeeded(&self) -> bool {
        let nothing_to_do = match self.op {
            Op::Switchover | Op::Failover => Some("is already the leader"),
            Op::Pause => Some("is already paused"),
            Op::ResumePitr | Op::AbortPitr => Some("No point-in-time recovery is in progress"),
            Op::Rollback => Some("and no upgrade is in progress"),
            _ => None,
        };
        self.status.is_some_and(|status| status.success())
            && nothing_to_do.is_none_or(|text| !self.output().contains(text))
    }

    /// The output from the first error on, in one line.
    pub fn error(&self) -> String {
        let output = self.output();
        let start = ["Error:", "Failed:", ", details:"].iter().filter_map(|start| output.find(start)).min();
        output[start.unwrap_or(output.len())..].trim().replace('\n', " ")
    }

    /// Whether the error is one of the table's refusals.
    pub fn is_blocked(&self) -> bool {
        let error = self.error();
        error.contains("` is in progress") || Ongoing::ALL.iter().any(|ongoing| error.contains(ongoing.text()))
    }

    pub fn keeps_its_promise(&self, life: &Life) -> bool {
        (self.promise)(life, &self.output())
    }
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let status = self.status.map_or("not awaited yet".to_owned(), |status| status.to_string());
        write!(f, "tamadactl {} ({status})\n{}", self.arguments, self.output().trim_end())
    }
}

fn promising(arguments: impl Into<String>, promise: impl Fn(&Life, &str) -> bool + 'static) -> (String, Promise) {
    (arguments.into(), Box::new(promise))
}

impl Life {
    /// Starts the command on the operator's host. `subject` is the member that it names, if it names one.
    pub fn start(&mut self, op: Op, subject: usize, expected: Expected) {
        let subject = if op == Op::RemoveWitness { self.layout.witness().expect("the step fits") } else { subject };
        let (arguments, promise) = self.command(op, subject, expected);
        if expected != Expected::Refusal {
            self.scene.has_asked_for(op, subject);
        }
        self.spawn(op, arguments, promise, expected);
    }

    pub fn repeat(&mut self, run: Run) {
        self.spawn(run.op, run.arguments, run.promise, Expected::Success);
    }

    fn spawn(&mut self, op: Op, arguments: String, promise: Promise, expected: Expected) {
        self.note(format_args!("begins: tamadactl {arguments}"));
        let file = format!("command-{}", self.next_number());
        let output = self.base().join(file);
        // Only the recovery that stops at its target asks.
        let line = format!("exec tamadactl {arguments} >{} 2>&1 <<END\ny\nn\nEND", output.display());
        let process = self.hosts.spawn(self.scene.operator, &line, "life");
        self.scene.runs.push(Run { op, expected, status: None, arguments, promise, output, process });
    }

    fn command(&mut self, op: Op, subject: usize, expected: Expected) -> (String, Promise) {
        let (name, number, began) = (self.name(subject), self.next_number(), clock());
        let has_restarted = move |life: &Life, host: usize| {
            let uptime = "extract(epoch from now() - pg_postmaster_start_time())";
            life.holds_on(host, &format!("{uptime} < {}", began.elapsed().as_secs_f64()))
        };
        match op {
            Op::Switchover | Op::Failover => {
                let verb = if op == Op::Failover { "failover" } else { "switchover" };
                let promotions = |life: &Life, host: usize| {
                    life.hosts.cluster.postgres_log(host).matches("selected new timeline").count()
                };
                let seen: Vec<usize> = (0..self.layout.databases()).map(|host| promotions(self, host)).collect();
                promising(format!("{verb} --force --candidate {name}"), move |life, output| {
                    let named =
                        (0..seen.len()).find(|host| output.contains(&format!("over to \"{}\"", life.name(*host))));
                    // After a request through the DCS, the command names no member.
                    named.or(Some(subject)).is_some_and(|host| promotions(life, host) > seen[host])
                })
            }
            Op::Restart => {
                promising(format!("restart main {name} --force"), move |life, _| has_restarted(life, subject))
            }
            Op::Rolling => promising("restart --rolling --all --force", move |life, _| {
                life.serving().into_iter().all(|host| has_restarted(life, host))
            }),
            Op::Reinit => {
                let data = self.hosts.cluster.data_dir(subject);
                let file = data.join(format!("former-data-{number}"));
                // The member may have no data at this stage.
                let _ =
                    self.hosts.run(subject, &format!("test -e {}/global && touch {}", data.display(), file.display()));
                promising(format!("reinit main {name} --force --wait"), move |_, _| !file.exists())
            }
            Op::Backup | Op::Verify | Op::Beside | Op::Setup | Op::Stanza => self.backup_command(op, subject, number),
            Op::Rotate | Op::RotateApi => self.rotation(op),
            Op::Hba => {
                let address = format!("10.20.{}.{}", number / 256, number % 256);
                promising(format!("hba add 'hostssl app app {address}/32 scram-sha-256'"), move |life, _| {
                    life.has_rules(std::slice::from_ref(&address))
                })
            }
            Op::Reconfigure => {
                let connections = 60 + 10 * self.scene.rng.u32(..9);
                promising(format!("edit-config --force -p max_connections={connections}"), move |life, _| {
                    life.ctl("show-config").contains(&format!("max_connections: {connections}\n"))
                })
            }
            Op::Remove | Op::RemoveWitness => promising(format!("member remove {name} --force"), move |life, _| {
                let omits_it = |command| life.try_ctl(command).is_ok_and(|list| !mentions(&list, name));
                life.has_exited(subject) && omits_it("list -f tsv") && omits_it("store status")
            }),
            // The step asks `doctor` before it resumes.
            Op::Pause => promising("pause", |_, output| output.contains("Success")),
            Op::Pitr | Op::PitrToTarget | Op::ResumePitr | Op::AbortPitr => self.recovery_command(op, name),
            Op::Check
            | Op::Upgrade
            | Op::UpgradeWithReserve
            | Op::UpgradeWithoutReserve
            | Op::AbortUpgrade
            | Op::Finalize
            | Op::Rollback => self.upgrade_command(op, name, expected),
            Op::Recover | Op::Return => unreachable!("{op:?} is not one command"),
        }
    }

    fn backup_command(&mut self, op: Op, subject: usize, number: u32) -> (String, Promise) {
        let (name, exists) =
            (self.name(subject), |life: &Life, path: &str| life.hosts.run(0, &format!("ls ../{path}")).is_ok());
        // pgBackRest keeps the manifest of a backup that has expired.
        let names_a_backup = move |life: &Life, output: &str| {
            let label = output.lines().find_map(|line| line.strip_prefix("The backup ")?.split_once(" was "));
            label.is_some_and(|(label, _)| exists(life, &format!("repository-*/backup/*/backup.history/*/{label}.*")))
        };
        match op {
            Op::Backup => {
                let kind = self.scene.rng.choice(["full", "diff", "incr"]).expect("there are three");
                promising(format!("backup --type {kind}"), names_a_backup)
            }
            Op::Verify => promising(format!("backups verify --member {name}"), names_a_backup),
            Op::Setup => {
                let repository = format!("repository-{number}");
                self.hosts.succeeds(0, &format!("mkdir ../{repository}"));
                let arguments = format!("backups setup --force --repo {}/{repository}", self.base().display());
                promising(arguments, move |life, _| exists(life, &format!("{repository}/backup/*/latest")))
            }
            Op::Stanza => promising(format!("backups stanza --force --new main-{number}"), move |life, _| {
                exists(life, &format!("repository-*/backup/main-{number}/latest"))
            }),
            _ => {
                let mark = self.scene.mark.clone();
                let copy = self.hosts.cluster.data_dir(subject).with_added_extension("copies").join("beside");
                let psql = format!(
                    "timeout 100 psql -AtX -h {} -p 5433 -U postgres -c 'select count(*) from rows'",
                    copy.display()
                );
                promising(format!("pitr --beside --member {name} --target-time '{}'", mark.time), move |life, _| {
                    life.scene.leaving.contains(&subject)
                        || life.hosts.run(subject, &psql).is_ok_and(|rows| rows.trim() == mark.rows)
                })
            }
        }
    }

    fn rotation(&mut self, op: Op) -> (String, Promise) {
        let roles = ["replication", "rewind", "superuser"];
        let which = if op == Op::Rotate { self.scene.rng.choice(roles).expect("there are three") } else { "restapi" };
        let show = format!("password show {which}");
        let before = self.until("the password is shown", || self.try_ctl(&show));
        // `doctor` tries the logins with the new password.
        promising(format!("password rotate {which}"), move |life, _| life.try_ctl(&show).is_ok_and(|now| now != before))
    }

    fn recovery_command(&self, op: Op, member: &str) -> (String, Promise) {
        let (mark, start) =
            (self.scene.mark.id, format!("pitr main --member {member} --target-time '{}'", self.scene.mark.time));
        let arguments = match op {
            Op::PitrToTarget => start,
            Op::ResumePitr => "pitr main --resume --force".to_owned(),
            Op::AbortPitr => "pitr main --abort --force".to_owned(),
            _ => format!("{start} --force"),
        };
        promising(arguments, move |life, _| life.has_mark(mark) == (op == Op::AbortPitr))
    }

    fn upgrade_command(&self, op: Op, reserve: &str, expected: Expected) -> (String, Promise) {
        let (majors, present) = (self.layout.majors(), self.scene.major);
        // With the version of a running upgrade, the command would only follow that.
        let later = majors.iter().copied().find(|major| *major > present && expected != Expected::Refusal);
        let to = later.unwrap_or(majors[majors.len() - 1] + 1);
        let start = |options: &str| format!("upgrade --force --to {to} {options}");
        let arguments = match op {
            Op::Check => return promising(start("--check"), |_, output| output.contains("the checks have passed")),
            Op::AbortUpgrade => return promising("upgrade --abort --force", move |life, _| life.major() == present),
            Op::Rollback => return promising("upgrade --rollback --force", move |life, _| life.major() < present),
            Op::Finalize => {
                return promising("upgrade --finalize --force", |life, _| life.upgrade_key()["phase"] == "finalized");
            }
            Op::UpgradeWithReserve if self.layout.databases() > 2 => start(&format!("--reserve {reserve}")),
            Op::UpgradeWithoutReserve => start("--no-reserve"),
            _ => start(""),
        };
        promising(arguments, move |life, _| life.major() == to)
    }
}
