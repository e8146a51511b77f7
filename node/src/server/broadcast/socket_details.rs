//! Asks other nodes for the details of their sockets: the handshake and the data.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::operator::Operator;
use super::remote_sockets::RemoteSocket;
use crate::adapter::{Adapter, Answers};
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
    /// The details are `None` if the node of the socket could not be reached or did not answer in
    /// time. A socket that has disconnected meanwhile is left out.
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
    let asked = by_owner.into_iter().map(|(node, ids)| {
        let chunks = ids.chunks(MAX_SOCKETS_PER_QUESTION);
        let questions = chunks.map(|ids| (node, Question::Details(ids.to_vec())));
        let answers = adapter.cluster().ask_nodes(adapter.name(), questions.collect());
        async move { (node, answers.answers(timeout).await) }
    });
    let asked = join_all(asked);
    let mut rows = if own.is_empty() {
        Vec::new()
    } else {
        local_details(&adapter.current_or_retired(), &own)
    };
    let mut silent = HashSet::new();
    for (node, Answers { answers, mut is_complete }) in asked.await {
        for answer in answers {
            match from_ack::<Vec<DetailsRow>>(&answer) {
                Ok(more) => rows.extend(more),
                // A node of a later version may answer in a format that this one cannot read.
                Err(_) => is_complete = false,
            }
        }
        if !is_complete {
            silent.insert(node);
        }
    }
    let mut details: HashMap<String, SocketDetails> = rows
        .into_iter()
        .map(|DetailsRow(id, handshake, data)| (id, SocketDetails { handshake, data }))
        .collect();
    let sockets: Vec<_> = sockets
        .into_iter()
        .filter_map(|socket| {
            let details = details.remove(socket.id.as_str());
            (details.is_some() || silent.contains(&socket.node)).then_some((socket, details))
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
    ///
    /// A socket that has just disconnected is left out.
    pub async fn fetch_details(&self) -> FetchedSockets {
        fetch_details(&self.adapter, self.fetch_sockets(), self.timeout).await
    }
}
