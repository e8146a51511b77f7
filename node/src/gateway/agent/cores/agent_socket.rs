//! One socket as its agent knows it: its phase, and the actions that wait for it to connect.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use bytestring::ByteString;
use serde::{Deserialize, Serialize};

use super::known_rooms::KnownRooms;
use crate::adapter::EmitFlags;
use crate::gateway::protocol::{SocketAction, SocketNumber};
use crate::protocol::socketio::Payload;
use crate::state::SocketId;

/// This many actions may wait for their socket to connect, whatever their size.
const GUARANTEED_DEFERRED: usize = 64;

/// Further actions may wait up to this size. Each counts [`DEFERRED_CHARGE`] more than its packet.
const MAX_DEFERRED_BYTES: usize = 16 << 20;
const DEFERRED_CHARGE: usize = 128;

/// How far the admission of a socket has come. The worker's libraries use the same names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Admitting,
    /// The worker has sent `accept`, and the socket is not connected yet.
    Accepted,
    /// The worker has got a connected socket, and has not sent `accept` yet.
    Resuming,
    Open,
}

impl Phase {
    pub(crate) fn new(is_connected: bool, is_accepted: bool) -> Self {
        match (is_connected, is_accepted) {
            (false, false) => Self::Admitting,
            (false, true) => Self::Accepted,
            (true, false) => Self::Resuming,
            (true, true) => Self::Open,
        }
    }

    pub(crate) fn is_connected(self) -> bool {
        matches!(self, Self::Resuming | Self::Open)
    }

    pub(crate) fn is_accepted(self) -> bool {
        matches!(self, Self::Accepted | Self::Open)
    }
}

/// `N` keeps the namespace alive, and has its name.
pub(crate) struct AgentSocket<N> {
    pub(crate) id: SocketId,
    /// See `AgentUpdate::Socket`.
    pub(crate) copy_claim: Option<u64>,
    /// The last large `data` that has gone to another node's router: the base of the next patch.
    pub(crate) passed_data: Option<Box<str>>,
    pub(crate) namespace: Arc<N>,
    pub(crate) rooms: KnownRooms,
    /// The step of the last ack for the socket that goes through the log.
    pub(crate) last_ack: u64,
    pub(super) phase: Phase,
    /// The position of its last list of rooms, or correction of one, among all frames of the link.
    pub(crate) listed_at: u64,
    /// Actions with a request, which cannot be answered before the socket is connected.
    deferred: Vec<SocketAction>,
    deferred_bytes: usize,
}

impl<N: AsRef<str>> AgentSocket<N> {
    pub(super) fn new(id: SocketId, namespace: Arc<N>, rooms: KnownRooms) -> Self {
        let phase = Phase::Admitting;
        Self {
            id,
            namespace,
            rooms,
            copy_claim: None,
            passed_data: None,
            last_ack: 0,
            listed_at: 0,
            phase,
            deferred: Vec::new(),
            deferred_bytes: 0,
        }
    }

    pub(crate) fn phase(&self) -> Phase {
        self.phase
    }

    pub(crate) fn may_defer(&self) -> bool {
        self.deferred.len() < GUARANTEED_DEFERRED || self.deferred_bytes < MAX_DEFERRED_BYTES
    }

    pub(crate) fn defer(&mut self, action: SocketAction) {
        let bytes = match &action {
            SocketAction::Emit { event, .. } => {
                event.json.len() + event.attachments.iter().map(Bytes::len).sum::<usize>()
            }
            SocketAction::Rooms { rooms, .. } => rooms.iter().map(|room| room.len()).sum(),
            SocketAction::Disconnect { .. } | SocketAction::SetSession(_) => 0,
        };
        self.deferred_bytes += bytes + DEFERRED_CHARGE;
        self.deferred.push(action);
    }

    /// The router has carried out the joins and leaves already. They run again for their answers,
    /// without the rooms that a later frame has changed back.
    pub(crate) fn take_deferred(&mut self) -> Vec<SocketAction> {
        let mut deferred = std::mem::take(&mut self.deferred);
        for action in &mut deferred {
            if let SocketAction::Rooms { rooms, joins, .. } = action {
                rooms.retain(|room| self.rooms.contains(room) == *joins);
            }
        }
        deferred
    }

    pub(super) fn export(self, number: SocketNumber) -> MovedSocket {
        MovedSocket {
            number,
            id: self.id.to_string(),
            namespace: N::as_ref(&self.namespace).into(),
            is_connected: self.phase.is_connected(),
            is_accepted: self.phase != Phase::Admitting,
            copy_claim: self.copy_claim,
            rooms: self.rooms,
            deferred: self.deferred.into_iter().filter_map(MovedAction::new).collect(),
        }
    }

    pub(super) fn import(moved: MovedSocket, namespace: Arc<N>) -> Option<(Self, Phase)> {
        let mut socket = Self::new(moved.id.parse().ok()?, namespace, moved.rooms);
        socket.copy_claim = moved.copy_claim;
        moved.deferred.into_iter().for_each(|action| socket.defer(action.into_action()));
        Some((socket, Phase::new(moved.is_connected, moved.is_accepted)))
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct MovedSocket {
    pub(super) number: SocketNumber,
    id: String,
    pub(super) namespace: ByteString,
    is_connected: bool,
    /// Also true for [`Phase::Resuming`]. Only a claim needs the difference, and has it.
    is_accepted: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    copy_claim: Option<u64>,
    rooms: KnownRooms,
    deferred: Vec<MovedAction>,
}

/// The actions that can wait for their socket to connect.
#[derive(Serialize, Deserialize)]
enum MovedAction {
    Emit {
        json: ByteString,
        attachments: Vec<Vec<u8>>,
        volatile: bool,
        uncompressed: bool,
        #[serde(default)]
        direct: bool,
        #[serde(rename = "ask")]
        request: u64,
        timeout: Duration,
    },
    Rooms {
        rooms: Vec<ByteString>,
        joins: bool,
        #[serde(rename = "ask")]
        request: u64,
    },
}

impl MovedAction {
    fn new(action: SocketAction) -> Option<Self> {
        match action {
            SocketAction::Emit { event, flags, request, timeout, .. } => Some(Self::Emit {
                json: event.json,
                attachments: event.attachments.into_iter().map(Vec::from).collect(),
                volatile: flags.volatile,
                uncompressed: flags.uncompressed,
                direct: flags.direct,
                request,
                timeout,
            }),
            SocketAction::Rooms { rooms, joins, request } => {
                Some(Self::Rooms { rooms, joins, request })
            }
            SocketAction::Disconnect { .. } | SocketAction::SetSession(_) => None,
        }
    }

    fn into_action(self) -> SocketAction {
        match self {
            Self::Emit { json, attachments, volatile, uncompressed, direct, request, timeout } => {
                let attachments = attachments.into_iter().map(Bytes::from).collect();
                let flags = EmitFlags { volatile, uncompressed, direct, ..EmitFlags::default() };
                let event = Payload { json, attachments };
                SocketAction::Emit { event, flags, own_sockets: false, request, timeout }
            }
            Self::Rooms { rooms, joins, request } => SocketAction::Rooms { rooms, joins, request },
        }
    }
}
