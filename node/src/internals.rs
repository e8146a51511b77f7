//! What the tests, the fuzzers, the benchmarks and the simulation need beyond the public API. Any
//! release may change it.

pub use crate::adapter::backbone::Backbone;
pub use crate::push::parse_for_fuzzer;

pub mod adapter {
    pub use crate::adapter::{
        Adapter, AdapterSettings, Answers, AnswersFuture, Claim, Cluster, EmitFlags, Encoded,
        Encoder, Local, Outbox, OutboxLimits, Phase, Plane, Pushed, Question, Recipient,
        SocketHandler,
    };
}

pub mod engineio {
    pub use crate::protocol::engineio::{
        CloseReason, InvalidSetting, Message, Packet, ParseError, Request, Revision, Sid, payload,
        v3,
    };
}

pub mod gateway {
    pub use crate::gateway::simulated::{
        GatewayBug, SimulatedGateway, ask_about_handshake, lag_warnings, set_step_size,
        stop_pacing_ends,
    };
}

pub mod metrics {
    pub use crate::metrics::*;
}

pub mod net {
    pub use crate::net::byte_stream::{BoxedIo, ByteStream};
    pub use crate::net::dialer::Dialer;
    pub use crate::net::grpc_server::Incoming;
}

pub mod parts {
    pub use crate::node::parts::{adapter_settings, new_server, raft_options};
}

pub mod raft {
    pub use crate::raft::config::InvalidRaftSetting;
    pub use crate::raft::{
        ChangeResult, GroupMember, MemoryDisk, Options, ParcelBug, ParcelSettings, ParcelStats,
        Peer, PlantedBug, ProposalQueue, Raft, RaftStartError, RaftStats, Receipt, Role,
        SessionLimit, Status, Threads, Waiter,
    };
}

pub mod random {
    pub use crate::util::random::*;
}

pub mod socketio {
    pub use crate::protocol::socketio::PacketLimits;
    pub use crate::protocol::socketio::client::client_limits::Limits;
    pub use crate::protocol::socketio::client::message_decoding::Received;
    pub use crate::protocol::socketio::client::{Client, Output};
    pub use crate::protocol::socketio::codec::*;
}

pub mod state {
    pub use crate::state::{
        Applied, Change, ClaimRefusal, DecodeError, FeatureLevel, KEPT_PACKET_BYTES, MAX_ROOMS,
        Node, NodeStatus, NodeUp, Outcome, Owner, Packet, Pid, Proposal, RecoveryTerms,
        SessionFilter, SessionKeys, SessionValue, SocketUp, SocketView, State, Target, Verdict,
        next_revision,
    };
}

pub mod transport {
    pub use crate::transport::{
        Accept, ConnectionHandler, Pages, Refusal, Transport, TransportSettings,
    };
}
