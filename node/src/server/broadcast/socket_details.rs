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
use crate::socketio::{Payload, from_ack, to_payload};
use crate::state::{EmptySpan, LogPosition, NodeId, SocketId};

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
struct DetailsRow(String, HandshakeDetails, Map<String, Value>);

/// An [`EmptySpan`] in a message between nodes.
#[derive(Serialize, Deserialize)]
struct SpanRow(u64, u32, u64, u32);

/// Answers another node's question for details. If it asks for one socket, a client may want to
/// recover it there. So its empty spans follow as a second argument, which older versions ignore.
pub(in crate::server) fn answer(
    adapter: Option<&Adapter>,
    sockets: &[SocketId],
) -> Option<Payload> {
    // A dynamic namespace may have been removed with the last of these sockets.
    let details = adapter.map_or_else(Vec::new, |adapter| local_details(adapter, sockets));
    let spans = adapter.zip(sockets.first().filter(|_| sockets.len() == 1));
    let spans =
        spans.and_then(|(adapter, id)| Some(adapter.empty_spans(&*adapter.local_recipient(id)?)));
    let row = |EmptySpan { after, through }: &EmptySpan| {
        SpanRow(after.index, after.position, through.index, through.position)
    };
    let spans: Vec<_> = spans.iter().flatten().map(row).collect();
    to_payload(None, &(details, spans)).ok()
}

/// What a node knows about a socket that another node is about to claim.
pub(in crate::server) enum OwnerAnswer {
    Connected {
        data: Map<String, Value>,
        spans: Vec<EmptySpan>,
    },
    /// The node has just proposed the end of the socket, or that it is detached.
    Left,
    Silent,
}

pub(in crate::server) async fn ask_owner(
    adapter: &Adapter,
    owner: NodeId,
    socket: SocketId,
    timeout: Duration,
) -> OwnerAnswer {
    let question = vec![(owner, Question::Details(vec![socket]))];
    let answers = adapter.cluster().ask_nodes(adapter.name(), question).answers(timeout).await;
    let answer = answers.answers.first().map(from_ack::<(Vec<DetailsRow>, Option<Vec<SpanRow>>)>);
    let Some(Ok((mut details, spans))) = answer else { return OwnerAnswer::Silent };
    let Some(DetailsRow(_, _, data)) = details.pop() else { return OwnerAnswer::Left };
    let span = |SpanRow(index, position, through_index, through_position)| EmptySpan {
        after: LogPosition { index, position },
        through: LogPosition { index: through_index, position: through_position },
    };
    OwnerAnswer::Connected { data, spans: spans.into_iter().flatten().map(span).collect() }
}

/// Returns the details of those `sockets` that are connected to this node.
fn local_details(adapter: &Adapter, sockets: &[SocketId]) -> Vec<DetailsRow> {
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
