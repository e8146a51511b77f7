//! The adapter: keeps this node's sockets and rooms, and delivers each emit to the sockets that it
//! is for.
//!
//! A packet travels in one of two ways. A *replicated* packet goes through the raft log, and every
//! node delivers it at its position in the log. A *direct* packet goes to this node's sockets at
//! once, and to the other nodes through `peers`.
//!
//! - `packets`: encodes packets for clients, and queues them for each connection.
//! - `local`: the sockets and rooms of one namespace on this node.
//! - `acks`: acks in both directions.
//! - `namespace`: the operations of one namespace, such as connect, emit, join and disconnect.
//! - `recovery`: gives a client that lost its connection its socket back.
//! - `tickets`: fetches the packets that travel beside the log.
//! - `delivery`: the task that acts on committed changes of one namespace.
//! - `delivery_queues`: the changes and direct packets that wait for that task.
//! - `cluster`: all adapters of this node, and what they share.
//! - `socket_ends`: proposes the ends of sockets, with `paced_ends` and `postponed_ends`.
//! - `unconfirmed_packets`: the nodes to which direct packets may still be on their way.
//! - `peer_lags`: the nodes that get direct packets later than others.
//! - `observer`: the hooks for the command `watch`.
//! - `node_messages`: questions, calls and notices between nodes.

mod acks;
pub(crate) mod backbone;
mod cluster;
mod delivery;
mod delivery_queues;
mod local;
mod namespace;
mod node_messages;
mod observer;
mod paced_ends;
mod packets;
mod peer_lags;
pub(crate) mod peers;
mod postponed_ends;
mod recovery;
mod socket_end;
mod socket_ends;
mod tickets;
mod unconfirmed_packets;

pub use crate::adapter::peers::Question;
pub use acks::Answers;
pub use acks::ack_collectors::AnswersFuture;
pub(crate) use acks::moved_acks::AckDiversion;
pub(crate) use acks::moved_collector::MovedCollector;
pub use cluster::{AdapterSettings, Cluster};
pub use local::Local;
pub(crate) use local::connecting::PidBinding;
pub(crate) use local::early_changes::EarlyChange;
pub(crate) use local::ended_sockets::{EndedSocket, Ending};
pub use local::phase::Phase;
pub use local::recipient::{Recipient, SocketHandler};
pub use local::room_events::RoomEvent;
pub use local::room_membership::Plane;
pub use namespace::Adapter;
pub(crate) use namespace::early_rooms::EarlyRooms;
pub(crate) use namespace::sockets::ConnectSession;
pub(crate) use namespace::sockets::MAX_ROOM_NAME_BYTES;
pub(crate) use node_messages::calls::{CallFailure, NodeCall};
pub(crate) use node_messages::questions::InboundQuestion;
pub(crate) use node_messages::questions::Reply;
pub(crate) use observer::{
    Activity, DirectEmit, EmitOutcome, EventProblem, FinishEmit, Observer, RefusedConnect,
    SocketChange,
};
pub(crate) use packets::connection_control::MoveStage;
pub(crate) use packets::deflated_frames::Deflate;
pub use packets::emit_flags::{DeliveryMode, EmitFlags};
pub use packets::encoded::Encoded;
pub use packets::encoder::Encoder;
pub use packets::outbox::{Outbox, OutboxLimits, OutboxPolicy, OutboxSize, Pushed};
pub(crate) use packets::packet_charge::TotalCharge;
pub use packets::projection::{Part, Projector};
pub use recovery::RecoveryConfig;
pub(crate) use recovery::WindowLimit;
pub use recovery::claim::Claim;
pub(crate) use recovery::notice::ConnectAuth;
