//! Reduces a failing script to a minimal one: first fewer faults, then shorter ones.

use std::time::Duration;

use crate::invariant::Violation;
use crate::mutant::Mutation;
use crate::script::Script;
use crate::trace::Trace;
use crate::world::World;

/// The smallest failing script found, and its violation. `None` if the given script does not fail.
pub fn shrink(script: Script, mutation: Mutation) -> Option<(Script, Violation)> {
    let mut smallest = (script.clone(), violation_of(&script, mutation)?);
    loop {
        let before = smallest.0.clone();
        remove_faults(&mut smallest, mutation);
        shorten_faults(&mut smallest, mutation);
        if smallest.0 == before {
            return Some(smallest);
        }
    }
}

/// Keeps the script only if it violates the same invariant. Another violation may be a different bug.
fn try_script(smallest: &mut (Script, Violation), script: Script, mutation: Mutation) -> bool {
    match violation_of(&script, mutation) {
        Some(violation) if violation.invariant == smallest.1.invariant => {
            *smallest = (script, violation);
            true
        }
        Some(_) | None => false,
    }
}

fn violation_of(script: &Script, mutation: Mutation) -> Option<Violation> {
    World::new(script.clone(), mutation, Trace::Off).run().violation
}

/// Removes halves of the faults, then quarters, and so on down to single faults.
fn remove_faults(smallest: &mut (Script, Violation), mutation: Mutation) {
    let mut size = smallest.0.faults.len().div_ceil(2);
    while size > 0 {
        let mut from = 0;
        while from < smallest.0.faults.len() {
            let mut script = smallest.0.clone();
            let to = (from + size).min(script.faults.len());
            script.faults.drain(from..to);
            if !try_script(smallest, script, mutation) {
                from += size;
            }
        }
        size /= 2;
    }
}

fn shorten_faults(smallest: &mut (Script, Violation), mutation: Mutation) {
    if let Some(last) = smallest.0.faults.iter().map(|planned| planned.at + planned.duration).max() {
        let script =
            Script { faults_end: (last + Duration::from_secs(1)).min(smallest.0.faults_end), ..smallest.0.clone() };
        try_script(smallest, script, mutation);
    }
    for index in 0..smallest.0.faults.len() {
        let mut script = smallest.0.clone();
        script.faults[index].duration /= 2;
        if script.faults[index].duration > Duration::from_millis(10) {
            try_script(smallest, script, mutation);
        }
    }
}
