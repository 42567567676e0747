//! Changes one of the cluster's secrets: checks that the members can follow, stores it, and waits until they use it.
//!
//! The one write to the DCS is the whole change. The agents do the rest, so the command may be killed at any time.

use std::time::Duration;

use futures_util::future::join_all;
use tamada_api::client::secrets::{MemberSecrets, NoStatus};
use tamada_config::secrets::{Entry, Keys, Name, Sealed, Stage};
use tamada_dcs::{Change, UpdateError, key};
use tamada_model::MemberName;

use crate::context::{Context, update_failure};
use crate::failure::{Failure, OTHER_HOST_HINT};
use crate::follower::{Follower, Poll};
use crate::members::NamedCluster;

/// Covers a failover with a short `ttl`, and the end of an earlier change.
const READY_TIMEOUT: Duration = Duration::from_secs(10);
/// Covers a failover with the default `ttl`.
const APPLY_TIMEOUT: Duration = Duration::from_secs(60);

pub const KEY_HINT: &str = "all database hosts need the same secrets section. For a cluster from `tamada init`, \
                        `sudo tamada init migrate` adds it; otherwise set secrets.key to the output of \
                        `openssl rand -hex 32`, and reload";

type Answers = Vec<(MemberName, Result<MemberSecrets, NoStatus>)>;

/// Why a secret cannot be changed now.
enum Obstacle {
    /// It may pass within seconds.
    Passing(String),
    Lasting {
        cause: String,
        hint: &'static str,
    },
}

/// The keys belong to the configured cluster, so no other can be named.
pub fn scope(ctx: &mut Context, named: Option<&str>) -> Result<String, Failure> {
    let message = match (ctx.default_scope()?, named) {
        (Some(own), Some(named)) if own != named => format!("This configuration is for the cluster {own}, not {named}"),
        (Some(own), _) => return Ok(own),
        (None, _) => "The configuration has no scope".to_owned(),
    };
    Err(Failure::Command(message).with_hints([OTHER_HOST_HINT.to_owned()]))
}

/// An empty `value` returns to that in the hosts' files.
pub async fn change(
    ctx: &mut Context,
    named: &NamedCluster,
    name: Name,
    user: &str,
    value: &str,
) -> Result<(), Failure> {
    let verifier = name.is_role().then(|| tamada_pg_client::password_verifier(value));
    change_to(ctx, named, name, Entry { verifier, ..Entry::new(name, 0, user, value) }).await
}

/// The entry gets the next generation.
pub async fn change_to(ctx: &mut Context, named: &NamedCluster, name: Name, entry: Entry) -> Result<(), Failure> {
    let keys = Keys::of(ctx.setup.local().document());
    if keys.id(name).is_none() {
        let is_witness = keys.id(Name::RestApi).is_some();
        let hint = if is_witness { "run this on a database host" } else { KEY_HINT };
        return Err(Failure::command("This host's configuration has no secrets.key").with_hints([hint.to_owned()]));
    }
    let Some(stored) = store(ctx, named, name, entry, &keys).await? else { return Ok(()) };
    let goes_on = "The change is stored, and the agents finish it by themselves";
    ctx.if_interrupted = Some(Failure::command(format!("Interrupted. {goes_on}")));
    let revision = Entry { stage: Stage::Complete, ..stored }.revision();
    let mut follower = Follower::new(APPLY_TIMEOUT).with_outage_hint(goes_on);
    let applied = follower.until(ctx, named, async |ctx, now| {
        let Some(cause) = outstanding(&now, &ask_members(ctx, &now).await, name, revision) else {
            return Ok(Poll::Done(now));
        };
        let message = format!("{goes_on}, but after {} s {cause}", APPLY_TIMEOUT.as_secs());
        Ok(Poll::Waiting(Failure::Command(message).with_hints([format!("{} doctor", ctx.prog)])))
    });
    for (member, _) in applied.await?.cluster.lost_members() {
        ctx.console.print(format!("{member} is down, and catches up when it returns."));
    }
    Ok(())
}

/// Returns the entry with the generation that it has in the DCS, or `None` if there was none to remove.
async fn store(
    ctx: &mut Context,
    named: &NamedCluster,
    name: Name,
    entry: Entry,
    keys: &Keys,
) -> Result<Option<Entry>, Failure> {
    let refusal = |cause: &str| Failure::Command(format!("Nothing was changed, because {cause}"));
    let hint = format!("{} doctor", ctx.prog);
    let waiting = |cause: &str| Poll::Waiting(refusal(cause).with_hints([hint.clone()]));
    let add_if_ready = async |ctx: &Context, now: NamedCluster| {
        let (answers, mut sealed) = (ask_members(ctx, &now).await, Sealed::of(&now.cluster));
        match check_ready(&now, &answers, name, keys) {
            Err(Obstacle::Lasting { cause, hint }) => Err(refusal(&cause).with_hints([hint.to_owned()])),
            Err(Obstacle::Passing(cause)) => Ok(Change::Keep(waiting(&cause))),
            Ok(()) => {
                let present = sealed.open(keys).get(name).cloned();
                // A rotation to the same password sets it again in PostgreSQL, which can be a repair.
                let may_skip = (ctx.needs_every_check() || !name.is_role()) && !sealed.has_other_key(name, keys);
                if may_skip && is_in_force(&entry, present.as_ref(), name, &answers) {
                    return Ok(Change::Keep(Poll::Done(present)));
                }
                let entry = Entry { generation: next_generation(&sealed, &answers, keys), ..entry.clone() };
                sealed.add(name, &entry, keys).map_err(|error| refusal(&error.to_string()))?;
                Ok(Change::Write(sealed.text(), Poll::Done(Some(entry))))
            }
        }
    };
    let attempt = async |ctx: &mut Context, now: NamedCluster| match ctx.update(&now, key::Secrets, &add_if_ready).await
    {
        Err(UpdateError::Contended) => Ok(waiting("the key secrets keeps changing")),
        result => result.map_err(|error| update_failure(error, "Storing the secret")),
    };
    Follower::new(READY_TIMEOUT).until(ctx, named, attempt).await
}

/// After the DCS was restored, a member may have a later value than the stored one.
fn is_in_force(wanted: &Entry, stored: Option<&Entry>, name: Name, answers: &Answers) -> bool {
    let is_same = |it: &Entry| (&it.value, &it.user, &it.token) == (&wanted.value, &wanted.user, &wanted.token);
    let mut revisions =
        answers.iter().filter_map(|(_, answer)| answer.as_ref().ok()?.status.revisions.get(name.text()));
    stored.map_or(wanted.value.is_empty(), is_same)
        && revisions.all(|revision| *revision <= stored.map_or(0, Entry::revision))
}

/// The time in milliseconds, unless this host's clock is behind that of an earlier change.
fn next_generation(sealed: &Sealed, answers: &Answers, keys: &Keys) -> u64 {
    let stored = sealed.open(keys).entries().map(|(_, entry)| entry.revision()).max();
    let members = answers.iter().filter_map(|(_, answer)| answer.as_ref().ok());
    let known = members.flat_map(|member| member.status.revisions.values().copied()).chain(stored).max();
    let now = u64::try_from(tamada_os::clock::now().wall.micros() / 1000).unwrap_or(0);
    now.max(known.unwrap_or(0).saturating_add(1))
}

async fn ask_members(ctx: &Context, named: &NamedCluster) -> Answers {
    let Some(client) = ctx.client() else { return Vec::new() };
    let members = named.cluster.members.iter();
    join_all(members.map(|(name, member)| async move { (name.clone(), client.secrets_of(name, member).await) })).await
}

/// A standby cluster gets its roles from its source.
fn needs_primary(named: &NamedCluster, name: Name) -> bool {
    name.is_role() && !named.mode().standby_cluster
}

fn primary<'a>(named: &NamedCluster, answers: &'a Answers) -> Option<(&'a MemberName, &'a MemberSecrets)> {
    let (leader, answer) = answers.iter().find(|(member, _)| Some(member) == named.cluster.leader_name())?;
    Some((leader, answer.as_ref().ok().filter(|answer| answer.status.is_primary)?))
}

fn check_ready(named: &NamedCluster, answers: &Answers, name: Name, keys: &Keys) -> Result<(), Obstacle> {
    let setting = name.key_setting();
    for (member, answer) in answers {
        let (cause, hint) = match answer.as_ref().map(|answer| answer.status.key_ids.get(setting)) {
            Ok(id) if id == keys.id(name).as_ref() => continue,
            Ok(Some(_)) => (format!("{member} has another {setting} than this host"), KEY_HINT),
            Ok(None) => (format!("{member} has no {setting}"), KEY_HINT),
            Err(error @ NoStatus::Unsupported) => (format!("{member} {error}"), "upgrade that member first"),
            Err(error @ (NoStatus::Unreachable(_) | NoStatus::OtherMember(_))) => {
                return Err(Obstacle::Passing(format!("{member} {error}")));
            }
        };
        return Err(Obstacle::Lasting { cause, hint });
    }
    let earlier = Sealed::of(&named.cluster).open(keys);
    let cause = match primary(named, answers) {
        _ if answers.is_empty() => format!("no member of {} is running", named.scope),
        _ if earlier.get(name).is_some_and(|entry| entry.stage != Stage::Complete) => {
            "the members have not finished the previous rotation".to_owned()
        }
        _ if !needs_primary(named, name) => return Ok(()),
        None => "the cluster has no primary that its agent can query".to_owned(),
        Some((leader, MemberSecrets { postgres_error: Some(error), .. })) => {
            format!("the agent of {leader} cannot log in to PostgreSQL: {error}")
        }
        Some(_) => return Ok(()),
    };
    Err(Obstacle::Passing(cause))
}

/// What the change still waits for.
fn outstanding(named: &NamedCluster, answers: &Answers, name: Name, revision: u64) -> Option<String> {
    if answers.is_empty() || needs_primary(named, name) && primary(named, answers).is_none() {
        return Some("the cluster has no primary".to_owned());
    }
    answers.iter().find_map(|(member, answer)| match answer {
        Ok(answer) if answer.status.uses(name.text(), revision) => None,
        Ok(answer) => {
            Some(format!("{member} {}", answer.status.pending.first().map_or("has not read it", String::as_str)))
        }
        Err(error) => Some(format!("{member} {error}")),
    })
}
