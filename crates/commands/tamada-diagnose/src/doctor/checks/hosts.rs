//! The checks of each member's host: clock, fencing, disks and certificates.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use tamada_model::{GuardStatus, WalBytes, Wall, rough_duration};
use tamada_net::Cause;
use tamada_wire::diagnostics::{Certificate, Host, Server, SetAside};
use tamada_wire::time::ZonedTime;

use super::{Input, Unread, elapsed, host};
use crate::disk_space;
use crate::doctor::finding::{Code, Findings, Severity};
use crate::doctor::observe::Diagnosed;
use crate::tls_hint::RENEW;

pub const DATE: &str = "%Y-%m-%d %H:%M UTC";
const MAX_SKEW_SECONDS: f64 = 1.0;
pub const CERTIFICATE_WARNING: Duration = Duration::from_secs(21 * 86_400);
pub const CERTIFICATE_CRITICAL: Duration = Duration::from_secs(3 * 86_400);

/// The bounds on how far a member's clock is ahead of this host's, in seconds. As in NTP, the request arrived after it
/// was sent, and so did the response. A slow network widens the bounds, and never looks like skew.
fn clock_offset(member: &Diagnosed) -> Result<(f64, f64), Unread> {
    let facts = &member.facts;
    Ok((facts.sent_at.seconds_from(member.answered_at), facts.received_at.seconds_from(member.requested_at)))
}

pub fn clocks(input: &Input<'_>, findings: &mut Findings) -> String {
    let offsets = input.each(findings, clock_offset);
    let ahead = offsets.iter().map(|(name, (least, _))| (*name, *least)).max_by(|a, b| a.1.total_cmp(&b.1));
    let behind = offsets.iter().map(|(name, (_, most))| (*name, *most)).min_by(|a, b| a.1.total_cmp(&b.1));
    if let Some(((ahead, least), (behind, most))) = ahead.zip(behind)
        && least - most > MAX_SKEW_SECONDS
    {
        let message = format!("the clock of {ahead} is at least {:.1} s ahead of that of {behind}", least - most);
        let hint = "run NTP on every host; scheduled actions and recovery target times depend on the clocks";
        findings.warn(Code::ClockSkew, message).hint(hint);
    }
    format!("no two members' clocks were found to differ by more than {MAX_SKEW_SECONDS} s")
}

pub fn fencing(input: &Input<'_>, findings: &mut Findings) -> String {
    let mut without_watchdog = Vec::new();
    let members = input.each(findings, |member| Ok((member.facts.guard.as_deref(), host(member)?)));
    for (name, (guard, Host { watchdog, missing_protections, .. })) in members {
        if !missing_protections.is_empty() {
            let missing = missing_protections.join(", ");
            let message = format!(
                "overload can stop the primary on {name}, whose agent runs without the equivalent of {missing}"
            );
            findings.add(Severity::Note, Code::AgentUnprotected, message).on(name);
        }
        let has_watchdog = watchdog.as_ref().is_some_and(|watchdog| watchdog.problem.is_none());
        if guard == Some(GuardStatus::Failed.text()) {
            let message = format!("the guard of {name} could not be started");
            findings.warn(Code::GuardFailed, message).on(name).hint("its agent's log has the reason");
        } else if guard.is_none() && !has_watchdog {
            let message =
                format!("{name} has neither guard nor watchdog: if its agent hangs, its primary stays writable");
            findings.warn(Code::NoFencing, message).on(name).hint("remove guard.mode: off, and reload");
        }
        if let Some(watchdog) = watchdog.as_ref().filter(|watchdog| watchdog.required)
            && let Some(problem) = &watchdog.problem
        {
            let message = format!("{name} cannot be leader: it cannot use the watchdog {}: {problem}", watchdog.device);
            let hint = "load a watchdog driver (modprobe softdog), and let the agent's user write to the device";
            findings.warn(Code::WatchdogUnusable, message).on(name).hint(hint);
        }
        without_watchdog.extend((!has_watchdog).then_some(name));
    }
    match without_watchdog.is_empty() {
        true => "every member has a watchdog device".to_owned(),
        false => format!("the guard runs on the members without a watchdog device: {}", without_watchdog.join(", ")),
    }
}

pub fn disks(input: &Input<'_>, findings: &mut Findings) -> String {
    let mut fullest = 0;
    for (name, (host, server)) in input.each(findings, |member| Ok((host(member)?, member.facts.server.as_ref().ok())))
    {
        for cluster in &host.debian_clusters {
            let message = format!(
                "Debian lists the database of {name} as its cluster {cluster}: pg_dropcluster, or a purge of that \
                 version's package, would delete its data or configuration"
            );
            let hint = format!("on the host of {name}, run sudo tamada init migrate; PostgreSQL keeps running");
            findings.add(Severity::Critical, Code::DebianCluster, message).on(name).hint(hint);
        }
        host.set_aside.iter().for_each(|kept| set_aside(name, kept, findings));
        server.into_iter().for_each(|server| checkpoints(name, server, findings));
        for volume in &host.volumes {
            let space = match &volume.space {
                Ok(space) => space,
                Err(error) => {
                    findings.not_checked_on(name, &format!("{}: {error}", volume.path));
                    continue;
                }
            };
            fullest = fullest.max(disk_space::percent(space.used_bytes, space.free_bytes));
            for shortage in disk_space::shortages(name, volume, server) {
                let status = if shortage.is_critical { Severity::Critical } else { Severity::Warning };
                let message = match volume.path.as_str() {
                    tamada_wire::diagnostics::HIDDEN_PATH => format!("a file system on {name} {}", shortage.text),
                    path => format!("the file system of {path} on {name} {}", shortage.text),
                };
                findings.add(status, shortage.code, message).on(name).hint(shortage.hint);
            }
        }
    }
    format!("the fullest file system is {fullest}% full")
}

/// An idle server skips its checkpoints, and a busy one exceeds `max_wal_size`. Only both together are a fault.
fn checkpoints(name: &str, server: &Server, findings: &mut Findings) {
    let Some(bytes) = server.wal_since_old_checkpoint.filter(|bytes| bytes / 2 > server.max_wal_bytes) else { return };
    let message = format!(
        "{name} completes no checkpoint: all members retain the {} of WAL since the last one",
        WalBytes::new(bytes).pretty()
    );
    let hint =
        format!("run CHECKPOINT on {name}; if that fails, PostgreSQL's log has the cause. Correct it before a restart");
    findings.warn(Code::CheckpointOverdue, message).on(name).hint(hint);
}

fn set_aside(name: &str, kept: &SetAside, findings: &mut Findings) {
    let version = kept.version.as_ref().map(|version| format!(" (PostgreSQL {version})")).unwrap_or_default();
    let message = format!(
        "{name} was cloned again, and its old data{version} is in {}; it may hold commits that the cluster lacks",
        kept.data_dir
    );
    let directories: Vec<&str> = kept.tablespaces.iter().chain([&kept.data_dir]).map(String::as_str).collect();
    let hint = format!(
        "to read it, see \"Data that is set aside\" in /usr/share/doc/tamada/manual/reference/stalls.md; \
         when you no longer need it, remove {} on that host",
        directories.join(" and ")
    );
    findings.add(Severity::Note, Code::DataSetAside, message).on(name).hint(hint);
}

pub fn expiry(file: &Path, at: Wall) -> String {
    format!("the certificate {} on this host has expired ({})", file.display(), ZonedTime::utc(at).format(DATE))
}

pub fn expired_here(file: &Path, at: Wall, findings: &mut Findings) {
    findings.add(Severity::Critical, Code::CertificateExpiring, expiry(file, at)).hint(RENEW);
}

/// The rule of `certificate-expiring`. It warns for the last tenth of the lifetime, which an older agent does not report.
pub fn expiring_certificate(certificate: &Certificate, now: Wall) -> Option<Severity> {
    let end = *certificate.expires_at.as_ref().ok()?;
    let (left, lifetime) = (elapsed(now, end), elapsed(certificate.valid_from.unwrap_or(end), end));
    let severity = if left < CERTIFICATE_CRITICAL { Severity::Critical } else { Severity::Warning };
    (left < CERTIFICATE_WARNING.max(lifetime / 10)).then_some(severity)
}

pub fn certificates(input: &Input<'_>, findings: &mut Findings) -> String {
    for member in input.cluster.members.iter().filter(|member| member.unreachable_cause == Some(Cause::TlsExpired)) {
        let message = format!("the certificate of the REST API of {} has expired", member.name);
        findings.add(Severity::Critical, Code::CertificateExpiring, message).on(member.name.as_str()).hint(RENEW);
    }
    let mut first: Option<Duration> = None;
    let mut by_authority = BTreeMap::<_, Vec<_>>::new();
    for (name, (host, now)) in input.each(findings, |member| Ok((host(member)?, member.facts.sent_at))) {
        if let Some(authority) = host.certificates.iter().find_map(|certificate| certificate.authority.as_ref()) {
            by_authority.entry(authority).or_default().push(name);
        }
        for certificate @ Certificate { setting, file, expires_at, .. } in &host.certificates {
            let expires_at = match expires_at {
                Ok(expires_at) => *expires_at,
                Err(error) => {
                    let message = format!("{setting} of {name}: {error}");
                    let hint = "correct the path, or let the agent's user read the file";
                    findings.warn(Code::CertificateUnreadable, message).on(name).hint(hint);
                    continue;
                }
            };
            let left = elapsed(now, expires_at);
            first = Some(first.map_or(left, |first| first.min(left)));
            if let Some(status) = expiring_certificate(certificate, now) {
                let when = if left.is_zero() {
                    "has expired".to_owned()
                } else {
                    format!("expires in {}", rough_duration(left))
                };
                let date = ZonedTime::utc(expires_at).format(DATE);
                let message = format!("{setting} of {name}, {file}, {when} ({date})");
                findings.add(status, Code::CertificateExpiring, message).on(name).hint(RENEW);
            }
        }
    }
    if by_authority.len() > 1 {
        let groups = Vec::from_iter(by_authority.values().map(|names| names.join(", "))).join(" and of ");
        let message = format!(
            "a change of the CA is half done: the certificates of {groups} are from different CAs, so a failover locks \
             out each client that trusts only one"
        );
        findings.warn(Code::CaDiffers, message).hint(
            "give every client the ca.crt with both CAs; then follow \"When the clients trust both CAs\" in \
             /usr/share/doc/tamada/manual/operate/secrets-directory.md",
        );
    }
    first.map_or("no certificate is in use".to_owned(), |left| {
        format!("the first certificate expires in {}", rough_duration(left))
    })
}
