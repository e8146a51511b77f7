//! Checks a history against the server's guarantees.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::history::{At, ClientId, Label};

mod closures;
mod delivery;
mod order;
mod recovery;
mod story;

use story::Story;

/// A broken guarantee.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Violation {
    /// The packet was committed, but a targeted client did not receive it.
    Lost {
        label: Label,
        by: ClientId,
    },
    /// The packet's receipt resolved before the packet was sent to a client of the emitter's node.
    Late {
        label: Label,
        by: ClientId,
    },
    Doubled {
        label: Label,
        by: ClientId,
    },
    /// The packet was refused, but a client received it.
    Undead {
        label: Label,
        by: ClientId,
    },
    /// A client received a packet that did not target it.
    Strayed {
        label: Label,
        by: ClientId,
    },
    /// The packet was sent to a lost connection of the client, although another connection already
    /// had the socket.
    Shared {
        label: Label,
        by: ClientId,
    },
    /// A recovery was refused, although the client was within the recovery window.
    Forsaken {
        client: ClientId,
    },
    /// The client recovered another client's socket or session.
    Mistaken {
        client: ClientId,
    },
    /// A client received a packet that nobody emitted.
    Invented {
        label: Label,
        by: ClientId,
    },
    /// A client received the packet after a later packet of the same emitter.
    Overtaken {
        label: Label,
        by: ClientId,
    },
    /// Two clients received packets in different orders.
    Disordered {
        packets: Vec<Label>,
    },
    /// The packet sequences of two clients overlap, but one lacks a packet that the other has.
    Gap {
        between: [ClientId; 2],
        at: [Option<Label>; 2],
    },
    /// A node closed a connection, although at most one other node had a fault.
    Evicted {
        client: ClientId,
        machine: usize,
        ms: u64,
    },
    /// A large packet on a slow link has caused more than delay.
    Disturbed {
        what: String,
    },
    /// At the end, a machine still had parcels.
    Hoarded {
        machine: usize,
    },
    /// A crash removed an entry that the machine had confirmed to its leader.
    ConfirmedUnsynced {
        machine: usize,
        index: u64,
    },
    /// Two replicas differ at the same index.
    Diverged {
        index: u64,
        machines: [usize; 2],
    },
    /// An isolated node still reported itself as ready after its lease had expired.
    NotFenced {
        machine: usize,
        ms: u64,
    },
    /// The single task started while it ran elsewhere, or with an old epoch.
    SecondTask {
        machine: usize,
        epoch: u64,
    },
    /// The single task ran nowhere after a long period without faults.
    NoTask {
        ms: u64,
    },
    /// A node took itself for the only leader after its successor had done so.
    SecondLeader {
        machine: usize,
        term: u64,
    },
    /// A dead node's sockets were still in the state.
    Ghosts {
        machine: usize,
        ms: u64,
    },
    /// A node was not ready after a long period without faults.
    Unavailable {
        machine: usize,
        ms: u64,
    },
    /// A node became a member of a second cluster.
    Rival {
        machine: usize,
        ms: u64,
    },
    /// At the end, with no messages in flight, a machine's state differed from the first machine's,
    /// or did not contain exactly the live sockets.
    Unrest {
        machine: usize,
        index: u64,
        missing: usize,
        ghosts: usize,
    },
    /// The simulation could not go on.
    Failed(String),
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lost { label, by } => write!(f, "{label:?} was agreed; client {by} lacks it"),
            Self::Late { label, by } => {
                write!(f, "{label:?} was acknowledged before client {by} of its node had it")
            }
            Self::ConfirmedUnsynced { machine, index } => {
                write!(f, "n{machine} confirmed entry {index}, and lost it in a crash")
            }
            Self::SecondTask { machine, epoch } => {
                write!(f, "n{machine} started the single task out of turn, with epoch {epoch}")
            }
            Self::NoTask { ms } => write!(f, "no machine ran the single task at {ms} ms"),
            Self::SecondLeader { machine, term } => {
                write!(f, "n{machine} still led in term {term}, beside its successor")
            }
            Self::Disturbed { what } => write!(f, "a large packet has caused {what}"),
            Self::Doubled { label, by } => write!(f, "client {by} heard {label:?} again"),
            Self::Undead { label, by } => write!(f, "{label:?} was refused; client {by} heard it"),
            Self::Strayed { label, by } => write!(f, "{label:?} was not meant for client {by}"),
            Self::Shared { label, by } => {
                write!(f, "{label:?} was sent to two connections of client {by}")
            }
            Self::Forsaken { client } => {
                write!(f, "client {client} was not let back in, though the window reached")
            }
            Self::Mistaken { client } => write!(f, "client {client} came back as somebody else"),
            Self::Invented { label, by } => {
                write!(f, "client {by} heard {label:?}, which nobody sent")
            }
            Self::Overtaken { label, by } => {
                write!(f, "client {by} heard {label:?} after a later one of the same emitter")
            }
            Self::Disordered { packets } => write!(f, "no one order has {packets:?}"),
            Self::Gap { between, at } => {
                write!(f, "clients {between:?} heard {at:?} at the same place")
            }
            Self::Evicted { client, machine, ms } => {
                write!(f, "healthy machine {machine} closed client {client} at {ms} ms")
            }
            Self::Hoarded { machine } => write!(f, "machine {machine} ended with parcels"),
            Self::Diverged { index, machines } => {
                write!(f, "machines {machines:?} differ at index {index}")
            }
            Self::NotFenced { machine, ms } => {
                write!(f, "machine {machine} was not fenced at {ms} ms")
            }
            Self::Ghosts { machine, ms } => {
                write!(f, "machine {machine} still knew sockets of a dead node at {ms} ms")
            }
            Self::Unavailable { machine, ms } => {
                write!(f, "machine {machine} did not serve at {ms} ms")
            }
            Self::Rival { machine, ms } => {
                write!(f, "machine {machine} was of another cluster than others at {ms} ms")
            }
            Self::Unrest { machine, index, missing, ghosts } => write!(
                f,
                "machine {machine} ended at index {index} with {missing} sockets missing, \
                 {ghosts} ghosts"
            ),
            Self::Failed(error) => write!(f, "the simulation failed: {error}"),
        }
    }
}

/// Returns all violations in a finished history, with no messages in flight. `skew_ms` is the
/// maximum difference between the machines' clocks.
pub(super) fn check(events: &[At], skew_ms: u64) -> Vec<Violation> {
    let story = Story::of(events);
    let mut violations = delivery::check(&story);
    violations.extend(order::check(&story));
    violations.extend(closures::check(events));
    violations.extend(recovery::check(&story, skew_ms));
    violations
}

#[cfg(test)]
mod tests;
