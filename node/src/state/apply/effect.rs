//! What the nodes must do after the state has applied a change.

use std::sync::Arc;

use smallvec::SmallVec;

use crate::state::change::id::{SessionId, SocketId};
use crate::state::change::session_value::SessionValue;
use crate::state::change::{ClaimKey, Namespace, Owner, Packet, Rooms};
use crate::state::recovery::claim_backlog::Backlog;

/// An effect of an applied change. The nodes act on effects in log order.
///
/// An effect that concerns a socket names its owner, and all other nodes ignore it. A packet
/// concerns every node that has sockets in the namespace.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// The socket is in its rooms from here on. Its owner answers the CONNECT now, unless the
    /// socket was provisional.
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
    /// The session of `socket` changed. Session filters use `value` from here on.
    SessionChanged {
        namespace: Namespace,
        owner: Owner,
        socket: SocketId,
        value: Arc<SessionValue>,
    },
    /// A packet, and the node that proposed it.
    Packet(Box<Packet>, Owner),
    /// Another connection has claimed the socket. `owner` must close the connection that had the
    /// socket until now. `claim` is the key of that earlier connection.
    SocketTaken {
        namespace: Namespace,
        owner: Owner,
        socket: SocketId,
        claim: ClaimKey,
    },
    /// The socket belongs to `owner` from here on.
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

/// A recovered socket, with its state at the claim's position in the log.
#[derive(Clone, Debug, PartialEq)]
pub struct Recovered {
    pub socket: SocketId,
    /// The [key](crate::state::SocketClaim::key) of its claim.
    pub claim: ClaimKey,
    pub rooms: Rooms,
    pub session: SessionId,
    pub value: Option<Arc<SessionValue>>,
    /// `socket.data` as a JSON object, if the socket was detached and its data was kept.
    pub data: Option<Arc<str>>,
    pub backlog: Backlog,
}

/// The effects of one change; in most cases there is exactly one.
pub type Effects = SmallVec<[Effect; 1]>;
