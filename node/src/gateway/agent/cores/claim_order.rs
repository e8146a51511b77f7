//! Decides which connection of a recoverable socket a worker has.
//!
//! Around a recovery, two routers can announce one socket, in either order. A worker has one socket
//! for each id, and takes the later `connect` frame for the newer one. So the agent holds a second
//! `connect` back, and passes it on only if the log has that claim behind the first.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::agent_socket::Phase;
use crate::gateway::FastMap;
use crate::gateway::protocol::{ConnectionNumber, SocketNumber};
use crate::state::SocketId;

/// A `connect` waits this many ticks for the middleware of the worker's present socket. In the
/// worker packages, a socket that is replaced there makes its successor leave all rooms.
const VERDICT_TICKS: u32 = 20;

/// In this many ticks, a router passes on the last events of an old connection, and its end.
const END_TICKS: u32 = 3;

/// Looks the phase of a socket up.
type Phases<'a> = &'a dyn Fn(SocketNumber) -> Phase;

/// One connection's claim to a socket.
#[derive(Clone, Copy)]
pub(crate) struct Claim {
    pub(crate) id: SocketId,
    pub(crate) connection: ConnectionNumber,
    /// See `AgentUpdate::Socket`.
    pub(crate) claimed_at: u64,
}

impl Claim {
    fn is_older_than(&self, other: &Self) -> bool {
        self.claimed_at < other.claimed_at
    }
}

#[derive(Serialize, Deserialize)]
struct HeldConnect {
    frame: String,
    ticks_left: u32,
}

#[derive(Debug, PartialEq)]
pub(crate) enum ClaimStep {
    /// Send this `connect` frame.
    Announce(String),
    /// Answer the router in place of the worker, which never learns of this socket.
    Accept(SocketNumber),
}

#[derive(Default)]
pub(crate) struct ClaimOrder {
    claims: FastMap<SocketNumber, Claim>,
    /// The socket that the worker has for each id.
    in_worker: FastMap<SocketId, SocketNumber>,
    held: BTreeMap<SocketNumber, HeldConnect>,
    /// The sockets whose held events may still be under way, with the ticks that are left for them.
    just_adopted: BTreeMap<SocketNumber, u32>,
    /// The sockets that a router has and the worker lacks, with the ticks since then.
    superseded: BTreeMap<SocketNumber, u32>,
}

/// A [`ClaimOrder`] on its way to the worker's next agent.
#[derive(Serialize, Deserialize)]
pub(crate) struct MovedClaims {
    claims: Vec<MovedClaim>,
    held: BTreeMap<SocketNumber, HeldConnect>,
    just_adopted: BTreeMap<SocketNumber, u32>,
    superseded: BTreeMap<SocketNumber, u32>,
}

#[derive(Serialize, Deserialize)]
struct MovedClaim {
    number: SocketNumber,
    id: [u8; 15],
    connection: ConnectionNumber,
    claimed_at: u64,
    is_connected: bool,
    is_accepted: bool,
    is_in_worker: bool,
}

impl ClaimOrder {
    #[cfg(feature = "planted-bugs")]
    pub(crate) fn leftovers(&self) -> usize {
        self.claims.len()
            + self.in_worker.len()
            + self.held.len()
            + self.just_adopted.len()
            + self.superseded.len()
    }

    pub(crate) fn export(self, phase: Phases<'_>) -> MovedClaims {
        let Self { claims, in_worker, held, just_adopted, superseded } = self;
        let claims = claims.into_iter().map(|(number, claim)| MovedClaim {
            number,
            id: claim.id.to_bits(),
            connection: claim.connection,
            claimed_at: claim.claimed_at,
            is_connected: phase(number).is_connected(),
            is_accepted: phase(number).is_accepted(),
            is_in_worker: in_worker.get(&claim.id) == Some(&number),
        });
        MovedClaims { claims: claims.collect(), held, just_adopted, superseded }
    }

    pub(crate) fn import(moved: MovedClaims, mut set: impl FnMut(SocketNumber, Phase)) -> Self {
        let MovedClaims { claims, held, just_adopted, superseded } = moved;
        let mut order = Self { held, just_adopted, superseded, ..Self::default() };
        for moved in claims {
            let MovedClaim { number, connection, claimed_at, .. } = moved;
            let id = SocketId::from_bits(moved.id);
            set(number, Phase::new(moved.is_connected, moved.is_accepted));
            order.claims.insert(number, Claim { id, connection, claimed_at });
            if moved.is_in_worker {
                order.in_worker.insert(id, number);
            }
        }
        order
    }

    /// Returns whether the `connect` frame must be passed to [`hold`](Self::hold).
    pub(crate) fn add(&mut self, number: SocketNumber, claim: Claim, phase: Phases<'_>) -> bool {
        self.claims.insert(number, claim);
        let present = *self.in_worker.entry(claim.id).or_insert(number);
        if present != number {
            let ticks_left = if phase(present) == Phase::Open {
                self.just_adopted.get(&present).copied().unwrap_or(0)
            } else {
                VERDICT_TICKS
            };
            self.held.insert(number, HeldConnect { frame: String::new(), ticks_left });
        }
        present != number
    }

    /// Keeps a `connect` frame, if the worker must not get it now.
    pub(crate) fn hold(&mut self, number: SocketNumber, frame: &str) -> bool {
        self.held.get_mut(&number).map(|held| frame.clone_into(&mut held.frame)).is_some()
    }

    /// The worker has accepted a socket that was connected already.
    pub(crate) fn handle_adoption(&mut self, number: SocketNumber) {
        if self.claims.contains_key(&number) {
            self.just_adopted.insert(number, END_TICKS);
        }
    }

    pub(crate) fn remove(&mut self, number: SocketNumber) {
        let Some(claim) = self.claims.remove(&number) else { return };
        if self.in_worker.get(&claim.id) == Some(&number) {
            self.in_worker.remove(&claim.id);
        }
        self.held.remove(&number);
        self.just_adopted.remove(&number);
        self.superseded.remove(&number);
    }

    /// The socket that the worker has for this id.
    pub(crate) fn present(&self, id: SocketId) -> Option<(SocketNumber, &Claim)> {
        self.in_worker.get(&id).map(|number| (*number, &self.claims[number]))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.claims.is_empty()
    }

    pub(crate) fn has_superseded(&self) -> bool {
        !self.superseded.is_empty()
    }

    pub(crate) fn is_superseded(&self, number: SocketNumber) -> bool {
        self.superseded.contains_key(&number)
    }

    /// The socket that takes the last events of a superseded one.
    pub(crate) fn successor_of(&self, number: SocketNumber) -> Option<SocketNumber> {
        self.superseded.get(&number)?;
        self.in_worker.get(&self.claims[&number].id).copied()
    }

    /// Decides on the held frames that need not wait any longer.
    pub(crate) fn next_steps(&mut self, phase: Phases<'_>) -> Vec<ClaimStep> {
        let mut steps = Vec::new();
        self.held.retain(|&number, held| {
            let claim = &self.claims[&number];
            if let Some(present) = self.in_worker.get(&claim.id) {
                // A client that only asks for its socket needs a verdict, so it is never older.
                let is_older =
                    phase(number).is_connected() && claim.is_older_than(&self.claims[present]);
                if phase(*present) == Phase::Open {
                    held.ticks_left = held.ticks_left.min(if is_older { 0 } else { END_TICKS });
                }
                if held.ticks_left > 0 {
                    return true;
                }
                if is_older {
                    self.superseded.insert(number, 0);
                    steps.push(ClaimStep::Accept(number));
                    return false;
                }
            }
            self.superseded.extend(self.in_worker.insert(claim.id, number).map(|old| (old, 0)));
            steps.push(ClaimStep::Announce(std::mem::take(&mut held.frame)));
            false
        });
        steps
    }

    /// Returns the superseded sockets whose end is overdue.
    pub(crate) fn handle_tick(&mut self) -> Vec<(SocketNumber, Claim)> {
        self.held.values_mut().for_each(|held| held.ticks_left = held.ticks_left.saturating_sub(1));
        self.just_adopted.retain(|_, ticks_left| {
            *ticks_left -= 1;
            *ticks_left > 0
        });
        self.superseded.values_mut().for_each(|ticks| *ticks += 1);
        let overdue = self.superseded.iter().filter(|(_, ticks)| **ticks >= END_TICKS);
        overdue.map(|(number, _)| (*number, self.claims[number])).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::ClaimStep::{Accept, Announce};
    use super::*;

    const FIRST: SocketNumber = SocketNumber(1025);
    const SECOND: SocketNumber = SocketNumber(1026);
    const RESUMING: Phases<'_> = &|_| Phase::Resuming;
    const OPEN: Phases<'_> = &|_| Phase::Open;

    /// Two connections announce one socket. The worker has not accepted the first yet.
    fn arrivals(first_at: u64, second_at: u64) -> ClaimOrder {
        let (mut order, id) = (ClaimOrder::default(), SocketId::random());
        for (number, claimed_at) in [(FIRST, first_at), (SECOND, second_at)] {
            let connection = ConnectionNumber(number.0);
            let claim = Claim { id, connection, claimed_at };
            assert_eq!(order.add(number, claim, RESUMING), number == SECOND);
            assert_eq!(order.hold(number, "connect"), number == SECOND);
        }
        assert_eq!(order.next_steps(RESUMING), []);
        order
    }

    fn after_ticks(order: &mut ClaimOrder, ticks: u32) -> Vec<SocketNumber> {
        (1..ticks).for_each(|_| assert!(order.handle_tick().is_empty()));
        order.handle_tick().into_iter().map(|(number, _)| number).collect()
    }

    #[test]
    fn older_claim_gives_its_events_to_the_newer_one() {
        let mut order = arrivals(20, 10);
        order.handle_adoption(FIRST);
        assert_eq!(order.next_steps(OPEN), [Accept(SECOND)]);
        assert_eq!([FIRST, SECOND].map(|it| order.successor_of(it)), [None, Some(FIRST)]);
        order.remove(SECOND);
        assert_eq!(after_ticks(&mut order, END_TICKS), []);
    }

    #[test]
    fn newer_claim_waits_for_the_last_events_of_the_older_one() {
        let mut order = arrivals(10, 20);
        order.handle_adoption(FIRST);
        assert_eq!(order.next_steps(OPEN), []);
        order.remove(FIRST);
        assert_eq!(order.next_steps(OPEN), [Announce("connect".into())]);
        order.remove(SECOND);
        assert!(order.claims.is_empty() && order.in_worker.is_empty() && !order.has_superseded());
    }

    #[test]
    fn middleware_that_hangs_does_not_block_the_newer_claim() {
        let mut order = arrivals(10, 20);
        after_ticks(&mut order, VERDICT_TICKS);
        assert_eq!(order.next_steps(RESUMING), [Announce("connect".into())]);
        assert!(order.is_superseded(FIRST));
    }

    #[test]
    fn newer_claim_waits_only_shortly_after_an_adoption() {
        for (ticks, steps) in [(1, 0), (END_TICKS, 1)] {
            let mut order = arrivals(10, 20);
            let newer = order.claims[&SECOND];
            order.remove(SECOND);
            order.handle_adoption(FIRST);
            after_ticks(&mut order, ticks);
            order.add(SECOND, newer, OPEN);
            assert_eq!(order.next_steps(OPEN).len(), steps);
        }
    }

    #[test]
    fn socket_that_an_equal_claim_has_displaced_is_reported() {
        let mut order = arrivals(20, 20);
        order.handle_adoption(FIRST);
        assert_eq!(order.next_steps(OPEN), []);
        after_ticks(&mut order, END_TICKS);
        assert_eq!(order.next_steps(OPEN), [Announce("connect".into())]);
        order.remove(SECOND);
        assert_eq!(after_ticks(&mut order, END_TICKS), [FIRST]);
    }
}
