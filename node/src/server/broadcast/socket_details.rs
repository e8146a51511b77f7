//! Asks other nodes for the details of their sockets: the handshake and the data.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::operator::Operator;
use super::remote_sockets::RemoteSocket;
use crate::adapter::Adapter;
use crate::peers::Question;
use crate::server::base::handshake_details::HandshakeDetails;
use crate::server::objects::socket_object::Socket;
use crate::socketio::from_ack;
use crate::state::{NodeId, SocketId};

/// The details of a socket that only its own node knows.
#[derive(Clone, Debug, PartialEq)]
pub struct SocketDetails {
    pub handshake: HandshakeDetails,
    /// See [`Socket::data`].
    pub data: Map<String, Value>,
}

/// Sockets with their details.
#[derive(Clone)]
pub struct FetchedSockets {
    /// The details are `None` if the socket has disconnected, or if its node could not be reached
    /// or did not answer in time.
    pub sockets: Vec<(RemoteSocket, Option<SocketDetails>)>,
    /// Whether all sockets have their details.
    pub is_complete: bool,
}

/// How many sockets one question to another node can name. The answer must fit into one message.
const MAX_SOCKETS_PER_QUESTION: usize = 256;

/// Asks the nodes of `sockets` for their details, and waits for up to `timeout`.
pub(in crate::server) async fn fetch_details(
    adapter: &Arc<Adapter>,
    sockets: Vec<RemoteSocket>,
    timeout: Duration,
) -> FetchedSockets {
    let me = adapter.node_id();
    let mut by_owner: HashMap<NodeId, Vec<SocketId>> = HashMap::new();
    for socket in &sockets {
        by_owner.entry(socket.node).or_default().push(socket.id);
    }
    let own = by_owner.remove(&me).unwrap_or_default();
    let asked = by_owner.into_iter().flat_map(|(node, ids)| {
        let chunks: Vec<_> = ids.chunks(MAX_SOCKETS_PER_QUESTION).map(<[_]>::to_vec).collect();
        chunks.into_iter().map(move |ids| (node, Question::Details(ids)))
    });
    let collector = adapter.cluster().ask_nodes(adapter.name(), asked.collect());
    let mut rows = if own.is_empty() {
        Vec::new()
    } else {
        local_details(&adapter.current_or_retired(), &own)
    };
    for answer in collector.answers(timeout).await.answers {
        // A node of a later version may answer in a format that this one cannot read. Its sockets
        // then have no details.
        rows.extend(from_ack::<Vec<DetailsRow>>(&answer).unwrap_or_default());
    }
    let mut details: HashMap<String, SocketDetails> = rows
        .into_iter()
        .map(|DetailsRow(id, handshake, data)| (id, SocketDetails { handshake, data }))
        .collect();
    let sockets: Vec<_> = sockets
        .into_iter()
        .map(|socket| {
            let details = details.remove(socket.id.as_str());
            (socket, details)
        })
        .collect();
    let is_complete = sockets.iter().all(|(_, details)| details.is_some());
    FetchedSockets { sockets, is_complete }
}

/// The details of one socket in a message between nodes: its id, its handshake and its data.
#[derive(Serialize, Deserialize)]
pub(in crate::server) struct DetailsRow(String, HandshakeDetails, Map<String, Value>);

/// Returns the details of those `sockets` that are connected to this node.
pub(in crate::server) fn local_details(adapter: &Adapter, sockets: &[SocketId]) -> Vec<DetailsRow> {
    let recipients = sockets.iter().filter_map(|id| adapter.local_recipient(id));
    recipients
        .filter_map(|recipient| Socket::of(&recipient))
        .map(|socket| {
            let data = Map::clone(&socket.data());
            DetailsRow(socket.id().to_string(), socket.handshake_details(), data)
        })
        .collect()
}

impl Operator {
    /// Returns the selected sockets with their handshake and
    /// [`data`](crate::server::Socket::data).
    ///
    /// Only the node of a socket knows these details, so this call asks the other nodes. Resolves
    /// when all nodes have answered or the [timeout](Self::timeout) has ended. The details of a
    /// socket are `None` if its node did not answer.
    pub async fn fetch_details(&self) -> FetchedSockets {
        fetch_details(&self.adapter, self.fetch_sockets(), self.timeout).await
    }
}
