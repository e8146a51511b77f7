//! Lets the last events of a lost connection change the rooms and the data of its socket.
//!
//! A client can send an event and lose its connection before the worker has handled that event.
//! The socket is detached by then. The changes count until the worker has handled `disconnected`.
//!
//! A join or leave names no claim. So if the client's claim is committed just before it, the
//! recovered socket gets the rooms without the data.

use super::used_namespace::UsedNamespace;
use crate::gateway::agent::cores::sockets::EndedSocket;
use crate::gateway::agent::link::Link;
use crate::gateway::protocol::SocketNumber;
use crate::state::SocketId;

/// An ended socket whose worker still handles earlier events, and whose client has not returned.
pub(crate) fn changeable(link: &Link, number: SocketNumber) -> Option<&EndedSocket<UsedNamespace>> {
    let socket = link.sockets.ended(number, &link.outgoing)?;
    has_claim(link, &socket.namespace, socket.id, socket.claim).then_some(socket)
}

/// Whether this node has detached a socket of its own, which its router has not reported yet.
pub(crate) fn is_detached_here(link: &Link, number: SocketNumber) -> bool {
    let Some(socket) = link.sockets.get(number) else { return false };
    socket.copy_claim.is_some_and(|claim| {
        let recipient = socket.namespace.adapter.local_recipient(&socket.id);
        recipient.is_none_or(|recipient| recipient.phase().is_ending())
            && has_claim(link, &socket.namespace, socket.id, claim)
    })
}

fn has_claim(link: &Link, namespace: &UsedNamespace, id: SocketId, claim: u64) -> bool {
    let name = namespace.adapter.name();
    link.cluster.raft().read_state(|state| state.newest_claim(name, id)) == Some(claim)
}
