//! The commands that break and repair a member of the running demo.

use rustix::process::Signal;
use tamada_process::table::descendants;

use crate::DemoError;
use crate::directory::Directory;
use crate::processes::{Process, signal, start_agent};
use crate::terminal::print;

pub fn kill_postgres(directory: &Directory, member: &str) -> Result<(), DemoError> {
    let postmaster = Process::Postmaster(member).find(directory);
    if postmaster.is_empty() {
        return Err(DemoError::PostgresIsStopped(member.to_owned()));
    }
    kill(&postmaster, &format!("PostgreSQL of {member}"));
    Ok(())
}

/// The processes are frozen first, so that none reacts to the death of another.
pub fn lose_host(directory: &Directory, member: &str) -> Result<(), DemoError> {
    let parents = [Process::Agent(member), Process::Guard(member), Process::Postmaster(member)];
    let mut pids: Vec<_> = parents.into_iter().flat_map(|process| process.find(directory)).collect();
    if pids.is_empty() {
        return Err(DemoError::MemberIsStopped(member.to_owned()));
    }
    signal(&pids, Signal::STOP);
    pids.extend(pids.clone().into_iter().flat_map(descendants));
    pids.sort_unstable();
    pids.dedup();
    kill(&pids, &format!("all processes of {member}"));
    print(format_args!("Start it again with: {}/demo start {member}", directory.path.display()));
    Ok(())
}

pub fn start_again(directory: &Directory, member: &str) -> Result<(), DemoError> {
    if Process::Agent(member).is_running(directory) {
        return Err(DemoError::AgentIsRunning(member.to_owned()));
    }
    start_agent(directory, member)
}

fn kill(pids: &[i32], description: &str) {
    signal(pids, Signal::KILL);
    let pids: Vec<_> = pids.iter().map(i32::to_string).collect();
    print(format_args!("kill -9 {}    ({description})", pids.join(" ")));
}
