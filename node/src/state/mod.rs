//! The replicated state: nodes, sockets, rooms, sessions and the packets kept for recovery.
//!
//! It is a plain value without I/O, locks or clocks. Every node applies the same log entries to
//! its copy, and gets the same state and the same effects. A stored log is replayed at the
//! feature level at which it was written, so the rules of all earlier levels stay here.
//!
//! Read the modules in this order. Each uses only earlier ones, also through methods of [`State`]:
//!
//! 1. `change`: the changes that nodes propose, their outcomes, and the feature levels
//! 2. `nodes`, `sockets`, `sessions`, `once_keys`, `revocations`, `buckets`, `tenure`, `programs`,
//!    `workers`, `callers`, `sliced_calls`: the tables
//! 3. `recovery`: detached sockets, and the packets that they miss. `presence`: the users in rooms
//! 4. `lookup`: read access, and the sockets that a target matches
//! 5. `apply`: applies a proposal to the tables, and returns its effects
//! 6. `snapshot`: the state as bytes and as JSON

mod apply;
mod buckets;
mod callers;
mod change;
mod lookup;
mod nodes;
mod once_keys;
mod presence;
mod programs;
mod recovery;
mod revocations;
mod sessions;
mod sliced_calls;
mod snapshot;
mod sockets;
mod tenure;
#[cfg(test)]
mod tests;
mod workers;

pub(crate) use apply::effect::Recovered;
pub(crate) use apply::effect::{CloseMotive, MissedDisconnect, ReconnectCall};
pub(crate) use apply::effect::{Effect, Effects};
pub(crate) use apply::socket_changes::RoomAction;
pub(crate) use apply::socket_ends::{EndRecord, LoggedCause, LoggedEnd};
pub use apply::{Applied, Verdict};
pub(crate) use callers::Caller;
pub(crate) use change::Login;
pub(crate) use change::Namespace;
pub(crate) use change::calls::{CallerLink, CallerUp, Calls};
pub(crate) use change::copy_data::{CopyData, NewData};
pub(crate) use change::exclusions::Exclusions;
pub use change::feature_level::FeatureLevel;
pub use change::id::{InvalidId, Pid, SessionId, SocketId};
pub(crate) use change::log_position::EmptySpan;
pub(crate) use change::log_position::LogPosition;
pub(crate) use change::login::{
    LoginHash, MAX_USER_BYTES, ReconnectMode, Revoke, RevokedLogin, RightHash, TokenLogin,
    USER_KEY, USER_ROOM, UserHash, right_to_join, right_to_room, rights_to_values, user_hash,
};
pub(crate) use change::notice::AddressedNotice;
pub(crate) use change::once::Once;
pub use change::outcome::ClaimRefusal;
pub use change::outcome::Outcome;
pub(crate) use change::packet_run::{PacketRun, PlainPacket, RawPacket, RunBuilder};
pub(crate) use change::packet_texts::PacketTexts;
pub(crate) use change::presence::{
    Audience, MemberKey, NO_AUDIENCE, PresenceRooms, PresenceStep, RoomKey, WATCH_ROOM,
};
pub(crate) use change::session_merge::{SessionEdit, SessionMerge};
pub use change::session_value::SessionValue;
pub(crate) use change::sliced_call::{CallKey, SlicedChange};
pub(crate) use change::target::{FIELD_HEADER_BYTES, GUESTS_PREFIX, large_integer, user_twin};
pub use change::target::{FilterError, SessionFilter, Target};
pub(crate) use change::text_patch::{PatchPiece, TextPatch};
pub(crate) use change::ticket::{Keepers, TargetHash, Ticket, node_hash, room_hash};
pub(crate) use change::worker_step::{LoadedData, Profile, WorkerStep};
pub use change::{Change, NodeId, NodeUp, Owner, Packet, Proposal, RecoveryTerms, Rooms, SocketUp};
pub(crate) use change::{ClaimKey, Incarnation, NO_CLAIM, SocketClaim};
pub use lookup::SocketView;
pub(crate) use lookup::room_sizes::RoomSize;
pub(crate) use lookup::select::MANY_SOCKETS;
pub(crate) use lookup::select::NodeIds;
pub use nodes::{Node, NodeStatus};
pub(crate) use presence::queue::{EventQueue, MAX_BATCH_EVENTS, MemberChange, QueuedEvent};
pub(crate) use presence::roster::{Member, Roster, iso_time};
pub(crate) use presence::tracker::{PresenceRules, Tracker, TrackerTime};
pub(crate) use programs::{Program, Standing};
pub(crate) use recovery::ShortWindow;
#[cfg(test)]
pub(crate) use recovery::WindowStats;
pub(crate) use recovery::claim_backlog::Backlog;
pub(crate) use recovery::data_copy::DataCopy;
pub(crate) use recovery::departures::{Departed, Departure};
pub use recovery::window_packet::KEPT_PACKET_BYTES;
pub(crate) use recovery::window_packet::{SharedPacket, WindowPacket};
pub(crate) use revocations::MAX_REVOCATIONS;
pub use sessions::key_index::SessionKeys;
pub(crate) use sessions::key_index::value_hash;
pub use sessions::next_revision;
#[cfg(test)]
use sessions::row::Session;
pub(crate) use sessions::row::SessionRow;
#[cfg(test)]
pub(crate) use sessions::{SESSION_TTL_MS, SOCKETLESS_SESSION_TTL_MS};
pub use snapshot::DecodeError;
pub use sockets::MAX_ROOMS;
pub(crate) use sockets::{MAX_ROOM_NAMES_BYTES, max_rooms};
pub(crate) use tenure::Tenure;
pub(crate) use workers::{KeyPlace, bucket_of};

use std::sync::Arc;

use imbl::OrdMap;

use apply::socket_ends::EntryEnds;
use nodes::{EndedIncarnation, NodeTable};
use once_keys::OnceKeys;
use presence::Presence;
use recovery::departures::Departures;
use recovery::packets::RecoveryWindow;
use recovery::shared_windows::SharedWindows;
use recovery::value_rooms::WindowKeys;
use revocations::Revocations;
use sessions::SessionTable;
use sliced_calls::RunningCall;
use sockets::SocketTable;
use workers::WorkerTable;

/// The replicated state after the log entry [`index`](Self::index).
///
/// A clone is cheap to make, because it shares all rows with the original, so readers work on a
/// clone. The writer pays for it: a row that changes while a clone exists is copied first, with
/// the tree nodes above it. `Raft::view` also takes a lock, and waits while an entry is applied.
///
/// Only `apply` and `advance_to` change the state. The result
/// must be the same on every node, so the code iterates in the order of keys, never in the order
/// of hashes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct State {
    index: u64,
    feature_level: FeatureLevel,
    nodes: NodeTable,
    sockets: SocketTable,
    /// Incarnations that have ended and still have rows, in the order in which they ended. In most
    /// cases there are none.
    ended: Vec<EndedIncarnation>,
    sessions: SessionTable,
    windows: Windows,
    window_keys: WindowKeys,
    shared_windows: SharedWindows,
    departures: Departures,
    once_keys: OnceKeys,
    /// The oldest first. In most cases there are none.
    sliced_calls: Vec<RunningCall>,
    revocations: Revocations,
    workers: WorkerTable,
    callers: callers::Callers,
    presence: Presence,
    applied: AppliedCounts,
    entry_ends: EntryEnds,
}

/// How many changes of each kind were applied. An array of this length has no `Default`.
#[derive(Clone, Debug, PartialEq)]
struct AppliedCounts([u64; Change::KINDS.len()]);

impl Default for AppliedCounts {
    fn default() -> Self {
        Self([0; Change::KINDS.len()])
    }
}

/// The recovery windows of the namespaces that have recoverable sockets.
type Windows = OrdMap<Namespace, Arc<RecoveryWindow>>;
