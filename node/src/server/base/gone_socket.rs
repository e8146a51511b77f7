//! [`GoneSocket`]: the argument of the hook for departed sockets.

use std::future::Future;
use std::pin::Pin;

use bytestring::ByteString;

use super::event_values::Reason;
use crate::state::{Departed, Departure, Namespace, NodeId, SessionId, SocketId};

/// A socket that ended while no node could run its disconnect handlers: see
/// [`Io::on_socket_gone`](crate::server::Io::on_socket_gone).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GoneSocket {
    pub id: SocketId,
    pub namespace: Namespace,
    /// The last node that the client was connected to.
    pub node: NodeId,
    /// The session of the client. It can outlive the socket.
    pub session: SessionId,
    /// The rooms that the socket was in, without the room that is named after its id.
    pub rooms: Vec<ByteString>,
    /// One of [`NODE_DOWN`](Self::NODE_DOWN), [`WINDOW_ENDED`](Self::WINDOW_ENDED) and
    /// [`DISCONNECTED`](Self::DISCONNECTED).
    pub reason: &'static str,
}

impl GoneSocket {
    /// The node of the socket died, or its process was restarted.
    pub const NODE_DOWN: &'static str = "node down";
    /// The client did not come back in time, or the packets that it had missed were no longer
    /// kept.
    pub const WINDOW_ENDED: &'static str = "recovery window ended";
    /// An application disconnected the socket while the client was away.
    pub const DISCONNECTED: &'static str = Reason::SERVER;
}

impl From<&Departed> for GoneSocket {
    fn from(departed: &Departed) -> Self {
        Self {
            id: departed.socket,
            namespace: departed.namespace.clone(),
            node: departed.node,
            session: departed.session,
            rooms: departed.rooms().map(ByteString::from).collect(),
            reason: match departed.departure {
                Departure::NodeDown => Self::NODE_DOWN,
                Departure::WindowEnded => Self::WINDOW_ENDED,
                Departure::Disconnected => Self::DISCONNECTED,
            },
        }
    }
}

pub(in crate::server) type DepartedHook =
    dyn Fn(GoneSocket) -> Pin<Box<dyn Future<Output = ()> + Send>> + Send + Sync;
