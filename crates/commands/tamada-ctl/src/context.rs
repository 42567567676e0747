//! What every command uses: the console, the configuration, the DCS and the members' REST APIs.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::process::{ExitStatus, Stdio};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tamada_api::client::{CallError, Client, Request, Response, RouteError};
use tamada_dcs::key::ClusterKey;
use tamada_dcs::{Change, Dcs, DcsError, UpdateError, WriteResult};
use tamada_dcs_backends::kubernetes::await_logins;
use tamada_diagnose::Target;
use tamada_diagnose::store::NodeStatuses;
use tamada_model::{Cluster, Ctl, DcsConfig, KubernetesConfig, Member, MemberName, shell_word};
use tamada_os::clock::Deadline;
use tamada_wire::rest::MemberStatus;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::time::sleep;

use crate::cli::{Args, GROUP};
use crate::console::Console;
use crate::env::Env;
use crate::failure::{Failure, OTHER_HOST_HINT};
use crate::members::NamedCluster;
use crate::report::may_have_acted;
use crate::setup::Setup;
use crate::store;

/// An ordinary restart takes less than this.
const SLOW_RESPONSE: Duration = Duration::from_secs(15);
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
const DCS_WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// After this time the operator is warned that the DCS is unreachable.
const DCS_FIRST_READ_TIMEOUT: Duration = Duration::from_secs(2);
/// The total time for which an unreachable DCS is retried. It covers a leader election in the DCS. patronictl retries
/// forever, which leaves a script without an exit code.
pub const DCS_TIMEOUT: Duration = Duration::from_secs(10);
const DCS_RETRY_DELAY: Duration = Duration::from_millis(500);

pub struct Context {
    /// The program name for hints: `tamadactl` or `patronictl`.
    pub prog: String,
    /// The command line after that name.
    pub words: Vec<String>,
    pub console: Console,
    pub env: Env,
    /// Replaces `Aborted!` after Ctrl-C, once the command has started something that goes on without it.
    pub if_interrupted: Option<Failure>,
    /// The hint for a cluster name that the DCS does not know. A command whose error says the same clears it.
    pub unknown_cluster_hint: Option<String>,
    pub claim: Option<crate::claim::Held>,
    pub setup: Setup,
    child_has_terminal: ChildHasTerminal,
    client: Option<Client>,
    dcs_clients: BTreeMap<(String, Option<i64>), Arc<dyn Dcs>>,
}

/// The agents' hints say `tamadactl`, and one output should not have two names for it.
fn name_in_hints(prog: &str) -> &str {
    // Reads the name under which the program was called.
    if prog.ends_with(" ctl") { "tamadactl" } else { prog }
}

pub fn is_unknown(cluster: &Cluster) -> bool {
    cluster.members.is_empty() && cluster.initialize.is_none() && cluster.config.is_none()
}

impl Context {
    pub fn new(prog: &str, console: Console, env: Env, setup: Setup, child_has_terminal: ChildHasTerminal) -> Self {
        Self {
            prog: name_in_hints(prog).to_owned(),
            words: Vec::new(),
            console,
            env,
            if_interrupted: None,
            unknown_cluster_hint: None,
            claim: None,
            setup,
            child_has_terminal,
            client: None,
            dcs_clients: BTreeMap::new(),
        }
    }

    /// For the commands in hints.
    pub fn ctl<'a>(&'a self, named: &'a NamedCluster) -> Ctl<'a> {
        Ctl { program: &self.prog, scope: &named.scope, group: named.group }
    }

    /// [`Ctl::bare`] for the group that the command line selects.
    pub fn bare_command(&self, args: &Args, verb: &str) -> String {
        Ctl { program: &self.prog, scope: "", group: self.group_or_own(args) }.bare(verb)
    }

    /// The hint for a cluster that has not done what a command waited for.
    pub fn see_why(&self, scope: &str) -> String {
        format!("see: {} why {scope}", self.prog)
    }

    pub fn is_strict(&self) -> bool {
        self.console.report.is_strict
    }

    pub fn is_patronictl(&self) -> bool {
        self.prog == crate::cli::PATRONICTL
    }

    /// See [`crate::report::Report::needs_every_check`].
    pub fn needs_every_check(&self) -> bool {
        self.console.report.needs_every_check
    }

    /// See [`crate::report::Report::fail_if_strict`].
    pub fn fail_if_strict(&mut self, cause: impl Into<String>) {
        self.console.report.fail_if_strict(cause);
    }

    /// Runs an editor or pager on the terminal, with `input` on its standard input. The configuration variables are
    /// removed from its environment, because they may hold passwords.
    pub async fn give_terminal_to(&mut self, command: &mut Command, input: Option<&str>) -> io::Result<ExitStatus> {
        self.console.flush();
        for name in self.env.configuration().recognised() {
            command.env_remove(name);
        }
        command.stdin(if input.is_some() { Stdio::piped() } else { Stdio::inherit() });
        self.child_has_terminal.set(true);
        let ended = run_with_input(command, input).await;
        self.child_has_terminal.set(false);
        ended
    }

    /// The cluster named on the command line, else the configured scope.
    pub fn scope(&mut self, named: Option<&str>) -> Result<String, Failure> {
        let scope = match named {
            Some(named) => Some(named.to_owned()),
            None => self.default_scope()?,
        };
        scope.ok_or_else(|| {
            Failure::command("No cluster name was provided, and the configuration has no scope. Name the cluster")
                .with_hints((!self.setup.names_dcs()).then(|| OTHER_HOST_HINT.to_owned()))
        })
    }

    /// For a command that needs a cluster name and was given none.
    pub fn default_scope(&mut self) -> Result<Option<String>, Failure> {
        if self.setup.scope().is_none() {
            self.setup.use_fallback();
        }
        self.configured_scope()
    }

    pub fn configured_scope(&self) -> Result<Option<String>, Failure> {
        self.setup.require_usable().map(|()| self.setup.scope())
    }

    pub async fn store_statuses(&mut self) -> Result<NodeStatuses, Failure> {
        Ok(NodeStatuses::of(&self.setup.embedded_store()?).await)
    }

    /// Like `store_statuses`, but fails without a majority. Waits for an election in progress.
    pub async fn store_with_majority(&mut self) -> Result<NodeStatuses, Failure> {
        let deadline = Deadline::after(DCS_TIMEOUT);
        loop {
            let nodes = self.store_statuses().await?;
            if nodes.of_majority().is_some() {
                return Ok(nodes);
            }
            let may_recover = nodes.responses().next().is_some() && deadline.left() > DCS_RETRY_DELAY;
            if !may_recover {
                return Err(store::failure(&nodes));
            }
            sleep(DCS_RETRY_DELAY).await;
        }
    }

    /// Whether Citus is configured and no group is selected.
    pub fn covers_all_groups(&self, args: &Args) -> bool {
        args.integer(GROUP).is_none() && self.setup.citus_group().is_some()
    }

    /// The value of `--group`, for a command that requires it with Citus.
    pub fn group(&self, args: &Args) -> Result<Option<i64>, Failure> {
        match self.covers_all_groups(args) {
            true => Err(Failure::command("For Citus clusters the --group must me specified")),
            false => Ok(args.integer(GROUP)),
        }
    }

    /// `--group`, by default the configured one.
    pub fn group_or_own(&self, args: &Args) -> Option<i64> {
        args.integer(GROUP).or(self.setup.citus_group())
    }

    pub fn dcs(&mut self, scope: &str, group: Option<i64>) -> Result<Arc<dyn Dcs>, Failure> {
        let key = (scope.to_owned(), group);
        if let Some(dcs) = self.dcs_clients.get(&key) {
            return Ok(dcs.clone());
        }
        let dcs = self.setup.open(scope, group)?;
        self.dcs_clients.insert(key, dcs.clone());
        Ok(dcs)
    }

    /// Reads the cluster's keys from the DCS.
    pub async fn read(&mut self, scope: &str, group: Option<i64>) -> Result<NamedCluster, Failure> {
        self.read_within(scope, group, DCS_TIMEOUT).await.map(|(named, _)| named)
    }

    /// Reads the cluster that the command line names; of a Citus formation, `--group` or else the configured group.
    pub async fn read_one(&mut self, args: &Args) -> Result<NamedCluster, Failure> {
        let scope = self.scope(args.text(crate::cli::CLUSTER))?;
        self.read(&scope, self.group_or_own(args)).await
    }

    /// Retries an unreachable DCS for `limit`. Also returns whether the operator was warned of that.
    pub async fn read_within(
        &mut self,
        scope: &str,
        group: Option<i64>,
        limit: Duration,
    ) -> Result<(NamedCluster, bool), Failure> {
        let dcs = self.dcs(scope, group)?;
        let (cluster, warned) = self.read_with_retries(&*dcs, limit).await?;
        if let Some(held) = &self.claim {
            held.confirm(&dcs, &cluster).await?;
        }
        self.prepare_client(scope, &cluster)?;
        self.check_cluster_name(scope, &cluster);
        Ok((NamedCluster { scope: scope.to_owned(), group, cluster }, warned))
    }

    /// A misspelt name, Kubernetes namespace or label reads as an empty cluster, which is not an error for patronictl.
    pub fn check_cluster_name(&mut self, scope: &str, cluster: &Cluster) {
        self.console.report.unknown_cluster = is_unknown(cluster).then(|| scope.to_owned());
        if let Some(own) = self.setup.scope().filter(|own| is_unknown(cluster) && own != scope) {
            self.unknown_cluster_hint =
                Some(format!("Hint: the DCS has no cluster '{scope}'; the configured one is '{own}'"));
        } else if is_unknown(cluster)
            && let Ok(DcsConfig::Kubernetes(config)) = self.setup.dcs_config()
        {
            self.unknown_cluster_hint = Some(kubernetes_hint(&config, scope));
        }
    }

    /// The password may be rotated while a command runs.
    fn prepare_client(&mut self, scope: &str, cluster: &Cluster) -> Result<(), Failure> {
        let of_file = self.setup.ctl()?;
        let ctl = tamada_diagnose::secrets::ctl_for(self.setup.local(), cluster, of_file);
        let client = self.client.take().unwrap_or_else(|| Client::new(&ctl));
        self.client.insert(client.in_scope(scope)).configure(&ctl);
        Ok(())
    }

    /// The cluster as `why` and `doctor` reach it.
    pub fn target(&mut self, scope: &str, group: Option<i64>) -> Result<Target, Failure> {
        Ok(Target {
            scope: scope.to_owned(),
            group,
            client: Client::new(&self.setup.ctl()?).in_scope(scope),
            credentials: Some((self.setup.local().clone(), self.setup.ctl()?)),
            dcs: self.dcs(scope, group)?,
            dcs_config: self.setup.dcs_config()?,
            local_member: self
                .setup
                .local_member()
                .filter(|_| self.setup.scope().as_deref() == Some(scope) && self.setup.citus_group() == group),
        })
    }

    pub fn local_member(&mut self) -> Option<MemberName> {
        self.setup.local_member().map(|(name, _)| name)
    }

    /// After a failed read: the members that the local one saw last. They can then be asked.
    pub async fn members_without_dcs(&mut self, scope: &str, group: Option<i64>) -> Option<Cluster> {
        let target = self.target(scope, group).ok()?;
        let secrets = tamada_diagnose::secrets::on_this_host(self.setup.local()).await;
        target.client.configure(&secrets.applied_to(self.setup.ctl().ok()?));
        let members = target.last_seen_members(None).await?;
        self.console.warn("Continuing without the DCS, so what only its keys hold is left out");
        self.client = Some(target.client);
        Some(members)
    }

    /// Called last, so that the command's own error stays the first line.
    pub fn print_dcs_advice(&mut self) {
        for line in self.unknown_cluster_hint.take().into_iter().chain(self.setup.dcs_advice()) {
            self.console.print_error(&line);
        }
    }

    /// `None` until a cluster has been read.
    pub fn client(&self) -> Option<&Client> {
        self.client.as_ref()
    }

    pub async fn read_again(&mut self, named: &NamedCluster) -> Result<NamedCluster, Failure> {
        self.read(&named.scope, named.group).await
    }

    /// If the DCS is unreachable, warns once and retries for `limit`.
    async fn read_with_retries(&mut self, dcs: &dyn Dcs, limit: Duration) -> Result<(Cluster, bool), Failure> {
        let mut has_logged_in = await_logins().await;
        let (mut deadline, mut timeout) = (Deadline::after(limit), DCS_FIRST_READ_TIMEOUT);
        let (mut warned, mut outage) = (false, None);
        loop {
            let reason = match dcs.read(timeout).await {
                Ok(cluster) => return Ok((cluster, warned)),
                Err(error @ DcsError::Refused(_)) => return Err(self.read_failure(error, None)),
                Err(DcsError::Unreachable(reason)) => reason,
            };
            // The server may have rejected a credential before its expiry.
            if !has_logged_in && await_logins().await {
                (has_logged_in, deadline) = (true, Deadline::after(limit));
                continue;
            }
            if !warned {
                // The error names only the last voter that was tried.
                outage = self.store_statuses().await.ok().and_then(|nodes| nodes.outage());
                let reason = outage.as_ref().map_or(&reason.text, |outage| &outage.cause);
                let seconds = limit.as_secs();
                self.console.warn(format_args!("The DCS is unreachable ({reason}), trying for {seconds} s"));
                warned = true;
            }
            sleep(DCS_RETRY_DELAY).await;
            // A request that was sent during the outage may never be answered.
            timeout = deadline.left().min(DCS_TIMEOUT);
            if timeout < DCS_RETRY_DELAY {
                let (reason, remedy) =
                    outage.map_or((reason, None), |outage| (outage.cause.into(), Some(outage.remedy)));
                return Err(self.read_failure(DcsError::Unreachable(reason), remedy));
            }
        }
    }

    fn read_failure(&mut self, error: DcsError, remedy: Option<String>) -> Failure {
        self.setup.record_failure(&error);
        let why = match error {
            DcsError::Unreachable(_) => {
                Some(format!("`{} why` works without the DCS, and shows what each member is doing", self.prog))
            }
            DcsError::Refused(_) => None,
        };
        dcs_failure(error).with_hints(remedy.into_iter().chain(why))
    }

    /// Performs one DCS write for this cluster.
    pub async fn write<F>(&mut self, named: &NamedCluster, write: F) -> Result<WriteResult, Failure>
    where
        F: for<'s> FnOnce(&'s dyn Dcs, Duration) -> tamada_dcs::BoxFuture<'s, WriteResult>,
    {
        let dcs = self.dcs(&named.scope, named.group)?;
        await_logins().await;
        let result = self.console.report.during(write(&*dcs, DCS_WRITE_TIMEOUT), may_be_written).await;
        if let WriteResult::Failed(error) = &result {
            self.setup.record_failure(error);
        }
        Ok(result)
    }

    /// Changes one of this cluster's keys with [`tamada_dcs::update`].
    pub async fn update<K: ClusterKey, T>(
        &mut self,
        named: &NamedCluster,
        key: K,
        change: impl AsyncFn(&Context, NamedCluster) -> Result<Change<K::Value, T>, Failure>,
    ) -> Result<T, UpdateError<Failure>> {
        // The update itself does not retry an unreachable DCS, and a prompt may have been open since the last read.
        let NamedCluster { scope, group, .. } = self.read_again(named).await.map_err(UpdateError::Declined)?;
        let dcs = self.dcs(&scope, group).map_err(UpdateError::Declined)?;
        let (ctx, change) = (&*self, &change);
        let (changed, scope) = (&ctx.console.report.changed, &scope);
        let before = changed.get();
        let change = |cluster| async move {
            let planned = change(ctx, NamedCluster { scope: scope.clone(), group, cluster }).await;
            changed.set(before || matches!(planned, Ok(Change::Write(..))));
            planned
        };
        let result = tamada_dcs::update(&*dcs, key, Deadline::after(DCS_TIMEOUT), change).await;
        if !matches!(result, Ok(_) | Err(UpdateError::Indeterminate(_))) {
            changed.set(before);
        }
        if let Err(UpdateError::ReadFailed(error) | UpdateError::WriteFailed(error)) = &result {
            self.setup.record_failure(error);
        }
        result
    }

    pub async fn delete_member_key(&mut self, named: &NamedCluster, name: &MemberName) -> Result<WriteResult, Failure> {
        let dcs = self.setup.open_as(&named.scope, named.group, name)?;
        Ok(self.console.report.during(dcs.delete_member(DCS_WRITE_TIMEOUT), may_be_written).await)
    }

    /// The route's reply from the member.
    pub async fn ask<R>(&self, name: &MemberName, member: &Member, request: Request<R>) -> Result<R, RouteError> {
        request.decode(self.send(name, member, &request).await)
    }

    /// The member's response, whatever its status.
    pub async fn call<R>(
        &self,
        name: &MemberName,
        member: &Member,
        request: Request<R>,
    ) -> Result<Response, CallError> {
        self.send(name, member, &request).await
    }

    async fn send<R>(&self, name: &MemberName, member: &Member, request: &Request<R>) -> Result<Response, CallError> {
        let response = Box::pin(self.ready_client()?.call_member(name, member, request));
        if request.is_change() { self.console.report.during(response, may_have_acted).await } else { response.await }
    }

    /// `None` if the member's agent does not respond.
    pub async fn status_of(&self, name: &MemberName, member: &Member) -> Option<MemberStatus> {
        self.client()?.status_of(name, member, STATUS_TIMEOUT).await
    }

    /// Like `call`, for a change that may take minutes. Tells a waiting operator where to find the cause.
    pub async fn call_slow(
        &mut self,
        scope: &str,
        name: &MemberName,
        member: &Member,
        request: Request,
    ) -> Result<Response, CallError> {
        let client = self.ready_client()?.clone();
        let mut response = Box::pin(client.call_member(name, member, &request));
        let early = Deadline::after(SLOW_RESPONSE).limit(&mut response);
        if let Some(result) =
            self.console.report.during(early, |early| early.as_ref().is_some_and(may_have_acted)).await
        {
            return result;
        }
        let why = format!("{} why {scope} {}", self.prog, shell_word(name.as_str()));
        self.console.print_error(&format!("Still waiting for {name}; see: {why}"));
        self.console.report.during(response, may_have_acted).await
    }

    fn ready_client(&self) -> Result<&Client, CallError> {
        self.client().ok_or_else(|| CallError::Impossible("no cluster was read yet".to_owned()))
    }
}

/// Set while an editor or pager has the terminal, so that Ctrl-C is left to it.
pub type ChildHasTerminal = Rc<Cell<bool>>;

async fn run_with_input(command: &mut Command, input: Option<&str>) -> io::Result<ExitStatus> {
    let mut child = command.spawn()?;
    if let (Some(mut pipe), Some(input)) = (child.stdin.take(), input) {
        // The write fails if the operator quits the pager early, which is not an error.
        let _ = pipe.write_all(input.as_bytes()).await;
    }
    child.wait().await
}

fn may_be_written(result: &WriteResult) -> bool {
    matches!(result, WriteResult::Done(_) | WriteResult::Indeterminate(_))
}

/// Turns every result other than success into the command's failure.
pub fn require_done(result: WriteResult, what: &str) -> Result<(), Failure> {
    let error = match result {
        WriteResult::Done(_) => return Ok(()),
        WriteResult::Conflict => UpdateError::Contended,
        WriteResult::Indeterminate(reason) => UpdateError::Indeterminate(reason),
        WriteResult::Failed(error) => UpdateError::WriteFailed(error),
    };
    Err(update_failure(error, what))
}

pub fn update_failure(error: UpdateError<Failure>, what: &str) -> Failure {
    match error {
        UpdateError::Declined(failure) => failure,
        UpdateError::ReadFailed(error) | UpdateError::WriteFailed(error) => dcs_failure(error),
        UpdateError::Contended => Failure::Command(format!("{what} failed: the key was changed concurrently")),
        UpdateError::Indeterminate(reason) => Failure::Command(format!(
            "{what}: the DCS did not confirm the write, which may still take effect ({reason})"
        )),
    }
}

fn dcs_failure(error: DcsError) -> Failure {
    Failure::Command(match error {
        DcsError::Unreachable(reason) => format!("The DCS is unreachable: {reason}"),
        DcsError::Refused(reason) => format!("The DCS refused the request: {reason}"),
    })
}

fn kubernetes_hint(config: &KubernetesConfig, scope: &str) -> String {
    let labels: String = config.labels.iter().map(|(name, value)| format!("{name}={value},")).collect();
    let KubernetesConfig { namespace, scope_label, .. } = config;
    format!("Hint: the Kubernetes namespace '{namespace}' has no cluster with the labels {labels}{scope_label}={scope}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hints_have_one_name_for_tamadactl() {
        assert_eq!(["tamada ctl", "patronictl"].map(name_in_hints), ["tamadactl", "patronictl"]);
    }

    #[test]
    fn the_hint_for_kubernetes_has_the_namespace_and_a_selector() {
        let (namespace, scope_label) = ("db".to_owned(), "cluster-name".to_owned());
        let labels = [("app".to_owned(), "pg".to_owned())].into();
        let hint = kubernetes_hint(&KubernetesConfig { namespace, labels, scope_label, ..Default::default() }, "main");
        assert!(hint.ends_with("'db' has no cluster with the labels app=pg,cluster-name=main"), "{hint}");
    }
}
