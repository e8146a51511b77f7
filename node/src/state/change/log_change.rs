//! All changes that the log can have. [`Change`] is released and cannot grow, so newer kinds are
//! here.

use bytestring::ByteString;
use serde_json::{Map, Value};

use super::feature_level::FeatureLevel;
use super::notice::AddressedNotice;
use super::outcome::Outcome;
use super::target::Target;
use super::ticket::Ticket;
use super::{Change, Incarnation, Namespace, NodeId, Packet, Proposal};

/// A [`Proposal`] that may have changes of any feature level.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct LogProposal {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) first_seq: u64,
    pub(crate) stamp_ms: u64,
    pub(crate) changes: Vec<LogChange>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum LogChange {
    Released(Change),
    /// Changes nothing, and is not kept for recovery.
    Notice(Box<AddressedNotice>),
    Once(Once),
    SessionMerge(Box<SessionMerge>),
    /// A step of the worker that the proposer's `agent` serves.
    Worker {
        agent: u64,
        step: WorkerStep,
    },
    /// Gives a bucket of placement keys to a worker, unless it has one.
    PlaceBucket(u16),
    Ticket(Box<Ticket>),
}

/// Makes the state skip the next `count` changes of the proposal, if it knows `key`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Once {
    pub(crate) key: [u8; 16],
    /// A hash of the call, which tells a repeat from another call with the same key.
    pub(crate) digest: u64,
    pub(crate) count: u32,
}

/// What the [`Outcome`] of a [`Once`] means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnceVerdict {
    First,
    /// The key is known, with this digest.
    Known(u64),
    TooManyKeys,
}

/// The outcome of a newer change that has met a limit of the state. [`Outcome`] cannot grow.
pub(crate) const OVER_LIMIT: Outcome = Outcome::TooManyRooms;

impl OnceVerdict {
    pub(crate) fn of(outcome: &Outcome) -> Self {
        match outcome {
            Outcome::Conflict { revision, .. } => Self::Known(*revision),
            outcome if *outcome == OVER_LIMIT => Self::TooManyKeys,
            _ => Self::First,
        }
    }

    pub(in crate::state) fn into_outcome(self) -> Outcome {
        match self {
            Self::First => Outcome::Applied,
            Self::Known(revision) => Outcome::Conflict { revision, value: ByteString::new() },
            Self::TooManyKeys => OVER_LIMIT,
        }
    }
}

/// Changes some keys in the sessions of all matching sockets. Unlike [`Change::SessionPut`] it has
/// no conflicts, so it takes effect at its position in the log.
///
/// A session that would exceed a limit stays as it is. The outcome is then [`OVER_LIMIT`].
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SessionMerge {
    pub(crate) namespace: Namespace,
    pub(crate) target: Target,
    pub(crate) edit: SessionEdit,
    /// As in [`Change::SessionPut`].
    pub(crate) salt: u64,
    pub(crate) max_bytes: u64,
    /// No session grows once all of them together have this size.
    pub(crate) max_total_bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct SessionEdit {
    pub(crate) set: Map<String, Value>,
    pub(crate) remove: Vec<String>,
}

impl SessionEdit {
    pub(crate) fn apply_to(&self, session: &mut Map<String, Value>) {
        for key in &self.remove {
            session.shift_remove(key);
        }
        session.extend(self.set.clone());
    }

    /// `set` as JSON.
    pub(crate) fn set_text(&self) -> String {
        serde_json::to_string(&self.set).expect("a JSON object is JSON")
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum WorkerStep {
    /// The worker has connected. `name` is a hash of its name. If workers of another application
    /// are connected, the outcome is a [conflict](Outcome::Conflict) with their application.
    Up { name: u64, application: ByteString },
    /// The worker gets no further buckets.
    Draining,
    /// With `may_return`, the worker keeps its buckets for a moment, to reach another node.
    Gone { may_return: bool },
}

/// Add new kinds at the end: a snapshot stores one counter for each kind, in this order.
const NEWER_KINDS: [&str; 6] =
    ["notice", "once", "session_merge", "worker", "place_bucket", "ticket"];

impl LogChange {
    pub(crate) const KIND_COUNT: usize = Change::KINDS.len() + NEWER_KINDS.len();

    /// The names of all kinds, in the order of their numbers.
    pub(crate) fn kind_names() -> impl Iterator<Item = &'static str> {
        Change::KINDS.into_iter().chain(NEWER_KINDS)
    }

    pub(crate) fn kind(&self) -> usize {
        let newer = match self {
            Self::Released(change) => return change.kind(),
            Self::Notice(_) => 0,
            Self::Once(_) => 1,
            Self::SessionMerge(_) => 2,
            Self::Worker { .. } => 3,
            Self::PlaceBucket(_) => 4,
            Self::Ticket(_) => 5,
        };
        Change::KINDS.len() + newer
    }

    pub(crate) fn kind_name(&self) -> &'static str {
        Self::kind_names().nth(self.kind()).expect("each kind has a name")
    }

    /// See [`Change::since`].
    pub(crate) fn since(&self) -> FeatureLevel {
        match self {
            Self::Released(change) => change.since(),
            Self::Notice(_)
            | Self::Once(_)
            | Self::SessionMerge(_)
            | Self::Worker { .. }
            | Self::PlaceBucket(_)
            | Self::Ticket(_) => FeatureLevel::THIRD,
        }
    }

    /// See [`Change::is_wide`].
    pub(crate) fn is_wide(&self) -> bool {
        match self {
            Self::Released(change) => change.is_wide(),
            Self::SessionMerge(merge) => !merge.target.is_by_id(),
            Self::Notice(_)
            | Self::Once(_)
            | Self::Worker { .. }
            | Self::PlaceBucket(_)
            | Self::Ticket(_) => false,
        }
    }

    /// How many sequence numbers the change takes.
    pub(crate) fn seq_count(&self) -> u64 {
        match self {
            Self::Ticket(ticket) => ticket.packet_count() as u64,
            _ => 1,
        }
    }

    /// `None` unless this is a packet or a notice.
    pub(crate) fn into_packet(self) -> Option<Box<Packet>> {
        match self {
            Self::Released(Change::Packet(packet)) => Some(packet),
            Self::Notice(notice) => Some(Box::new(notice.into_packet())),
            _ => None,
        }
    }
}

impl From<Change> for LogChange {
    fn from(change: Change) -> Self {
        Self::Released(change)
    }
}

impl From<Proposal> for LogProposal {
    fn from(Proposal { node, incarnation, first_seq, stamp_ms, changes }: Proposal) -> Self {
        let changes = changes.into_iter().map(LogChange::Released).collect();
        Self { node, incarnation, first_seq, stamp_ms, changes }
    }
}
