//! Checks that a single fault closes no socket of another node.

use super::Violation;
use crate::faults::{Fault, FaultKind};
use crate::history::{At, Event};
use crate::machine::stall_grace;

/// A fault can still close sockets this long after its end: a lease passes before a node gives up
/// on a parcel, and another one before it does so on the next.
const AFTERMATH_MS: u64 = 7_000;

pub(super) fn check(events: &[At]) -> Vec<Violation> {
    // Each with the time of its end.
    let mut faults: Vec<(Fault, u64)> = Vec::new();
    let mut violations = Vec::new();
    let aftermath_ms = AFTERMATH_MS + 2 * stall_grace().as_millis() as u64;
    for At { ms, event } in events {
        match *event {
            Event::Fault(fault) => faults.push((fault, u64::MAX)),
            Event::Healed(_) => faults.last_mut().expect("a fault begins before it ends").1 = *ms,
            Event::Closed { client, machine } => {
                faults.retain(|(_, end)| end.saturating_add(aftermath_ms) > *ms);
                let is_excused = match faults[..] {
                    [] => false,
                    [(fault, _)] => hits(fault, machine),
                    _ => true,
                };
                if !is_excused && !was_fenced(events, machine, *ms) {
                    violations.push(Violation::Evicted { client, machine, ms: *ms });
                }
            }
            _ => {}
        }
    }
    violations
}

/// Whether the fault concerns this machine, or more than one.
fn hits(fault: Fault, machine: usize) -> bool {
    match fault.kind {
        FaultKind::KillAll | FaultKind::TwoAtOnce | FaultKind::KillHolders | FaultKind::Loss => {
            true
        }
        // Both ends still reach a keeper. A node that loses its link to the leader is fenced.
        FaultKind::Bridge => false,
        _ => fault.machine == machine,
    }
}

/// Whether the machine has lost its lease shortly before `ms`, so that it may have counted as dead.
fn was_fenced(events: &[At], machine: usize, ms: u64) -> bool {
    let recent = ms.saturating_sub(2 * AFTERMATH_MS)..=ms;
    events.iter().any(|at| at.event == Event::Fenced { machine } && recent.contains(&at.ms))
}
