//! The closed types of effects and outcomes, and the function that applies a proposal.

use std::sync::Arc;

use bytestring::ByteString;
use smallvec::SmallVec;

use super::changes::Proposal;
use crate::state::open::{Effect as OpenEffect, Outcome as OpenOutcome};
use crate::state::{
    ClaimKey, ClaimRefusal, Incarnation, Namespace, Owner, Packet, Recovered, Rooms, SessionId,
    SessionValue, SocketId, State, Target, Verdict,
};

/// An effect of an applied change. `state/apply/effect.rs` explains the variants.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    SocketUp {
        namespace: Namespace,
        owner: Owner,
        socket: SocketId,
        rooms: Rooms,
        session: SessionId,
        value: Option<Arc<SessionValue>>,
    },
    SocketGone {
        namespace: Namespace,
        owner: Owner,
        socket: SocketId,
    },
    Joined {
        namespace: Namespace,
        owner: Owner,
        socket: SocketId,
        rooms: Rooms,
    },
    Left {
        namespace: Namespace,
        owner: Owner,
        socket: SocketId,
        rooms: Rooms,
    },
    Disconnect {
        namespace: Namespace,
        owner: Owner,
        socket: SocketId,
        close: bool,
    },
    SessionChanged {
        namespace: Namespace,
        owner: Owner,
        socket: SocketId,
        value: Arc<SessionValue>,
    },
    Packet(Box<Packet>, Owner),
    SocketTaken {
        namespace: Namespace,
        owner: Owner,
        socket: SocketId,
        claim: ClaimKey,
    },
    SocketRecovered {
        namespace: Namespace,
        owner: Owner,
        recovered: Box<Recovered>,
    },
    NodeUp {
        owner: Owner,
    },
    NodeDown {
        owner: Owner,
    },
}

/// The effects of one change.
pub type Effects = SmallVec<[Effect; 1]>;

impl Effect {
    /// `None` for an effect that this type cannot express.
    pub(super) fn of_open(effect: OpenEffect) -> Option<Self> {
        Some(convert!(effect, OpenEffect => Self, [
            SocketUp { namespace, owner, socket, rooms, session, value },
            SocketGone { namespace, owner, socket },
            Joined { namespace, owner, socket, rooms },
            Left { namespace, owner, socket, rooms },
            Disconnect { namespace, owner, socket, close },
            SessionChanged { namespace, owner, socket, value },
            Packet(packet, sender),
            SocketTaken { namespace, owner, socket, claim },
            SocketRecovered { namespace, owner, recovered },
            NodeUp { owner },
            NodeDown { owner },
        ]
            OpenEffect::Notice { namespace, sender, to, payload } => {
                let target = Target::of_notice(to);
                let packet = Packet { namespace, target, payload, ack: None, uncompressed: false };
                Self::Packet(Box::new(packet), sender)
            }
            _ => return None,
        ))
    }
}

/// The result of one change. `state/change/outcome.rs` explains the variants.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    Applied,
    Registered {
        incarnation: Incarnation,
        last_seq: u64,
    },
    Written {
        revision: u64,
    },
    /// Also for a value that is no JSON object.
    Conflict {
        revision: u64,
        value: ByteString,
    },
    /// Also for a new socket that exists already.
    UnknownSocket,
    /// Also for a name that is too long.
    TooManyRooms,
    UnknownSession,
    Lost,
}

impl Outcome {
    pub(super) fn of_open(outcome: OpenOutcome) -> Self {
        convert!(outcome, OpenOutcome => Self, [
            Registered { incarnation, last_seq },
            Written { revision },
            Conflict { revision, value },
            UnknownSocket {},
            TooManyRooms {},
            UnknownSession {},
        ]
            OpenOutcome::Refused(ClaimRefusal::OtherPid | ClaimRefusal::Disconnected) => {
                Self::UnknownSocket
            }
            OpenOutcome::Refused(_) => Self::Lost,
            OpenOutcome::UnreadableSession { revision, value } => Self::Conflict { revision, value },
            OpenOutcome::SocketExists => Self::UnknownSocket,
            OpenOutcome::RoomNameTooLong => Self::TooManyRooms,
            // The other refusals belong to changes that a program cannot propose.
            _ => Self::Applied,
        )
    }

    pub(super) fn into_open(self) -> OpenOutcome {
        convert!(self, Self => OpenOutcome, [
            Applied {},
            Registered { incarnation, last_seq },
            Written { revision },
            Conflict { revision, value },
            UnknownSocket {},
            TooManyRooms {},
            UnknownSession {},
        ] Self::Lost => OpenOutcome::Refused(ClaimRefusal::Evicted))
    }
}

/// One change that was applied.
#[derive(Clone, Debug, PartialEq)]
pub struct Applied {
    pub seq: u64,
    pub outcome: Outcome,
    pub effects: Effects,
}

impl State {
    /// Applies the changes of a proposal that the state has not applied yet. Appends the result of
    /// each change to `applied`, in order.
    pub fn apply(&mut self, index: u64, proposal: Proposal, applied: &mut Vec<Applied>) -> Verdict {
        let mut results = Vec::with_capacity(proposal.changes.len());
        let verdict = self.apply_logged(index, proposal.into_open(), &mut results);
        applied.extend(results.into_iter().map(|result| Applied {
            seq: result.seq,
            outcome: Outcome::of_open(result.outcome),
            effects: result.effects.into_iter().filter_map(Effect::of_open).collect(),
        }));
        verdict
    }
}
