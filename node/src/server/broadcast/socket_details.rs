//! Asks other nodes for the details of their sockets: the handshake and the data.

use std::collections::{BTreeMap, HashMap};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Map, Value};
use tokio::time::Instant;

use super::operator::{DEFAULT_ACK_TIMEOUT, Operator};
use super::remote_sockets::RemoteSocket;
use crate::adapter::Adapter;
use crate::adapter::peers::Question;
use crate::protocol::socketio::{Payload, to_payload};
use crate::raft::MAX_EXTENSION;
use crate::server::base::handshake_details::HandshakeDetails;
use crate::server::objects::socket_object::Socket;
use crate::state::{EmptySpan, LogPosition, NodeId, SocketId};

/// The details of a socket that only its own node knows.
#[derive(Clone, Debug, PartialEq)]
pub struct SocketDetails {
    pub handshake: HandshakeDetails,
    /// See [`Socket::data`].
    pub data: Map<String, Value>,
}

/// Sockets with their details.
///
/// ```
/// # use flotilla::prelude::*;
/// # async fn example(io: Io) -> anyhow::Result<()> {
/// for (socket, details) in io.to("players").fetch_details().await.sockets {
///     println!("{}: {:?}", socket.id, details.map(|details| details.data));
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct FetchedSockets {
    /// The details are `None` if the node of the socket could not be reached or did not answer in
    /// time. A socket that has disconnected meanwhile is left out.
    pub sockets: Vec<(RemoteSocket, Option<SocketDetails>)>,
    /// Whether all sockets have their details.
    pub is_complete: bool,
}

/// The number of sockets in the first question to a node. Later questions aim at
/// [`ANSWER_BYTES`], because the queue between two nodes is limited, and other messages share it.
const FIRST_SOCKETS_PER_QUESTION: usize = 256;
const MAX_SOCKETS_PER_QUESTION: usize = 1024;
const ANSWER_BYTES: usize = 1 << 20;

/// The most sockets in the questions to all nodes together.
const MAX_SOCKETS_PER_PART: usize = 4096;

/// A caller that collects all details reads this many shares of its list side by side. So it waits
/// for few round trips, and the answers still fit into the queue.
const SHARES: usize = 16;

/// The result of asking for the details of one socket.
pub(crate) enum Details {
    Local(Box<SocketDetails>),
    /// The JSON that another node has sent. It is not parsed, because workers get it unchanged.
    Remote {
        handshake: Box<RawValue>,
        data: Box<RawValue>,
    },
    /// The socket has ended, or a worker still checks its recovery.
    Disconnected,
    /// The node of the socket has not answered.
    Unknown,
}

/// Reads the details of a list of sockets part by part, with one open question for each node.
pub(crate) struct DetailsReader {
    adapter: Arc<Adapter>,
    timeout: Duration,
    /// When the timeout began. With `None` it begins with each question, and again while large
    /// messages move.
    started: Option<Instant>,
    /// When the caller stops waiting. Lapsed peers count as silent shortly before.
    deadline: Option<Instant>,
    /// The size of the next question to each node. 0 if the node has failed to answer.
    question_sizes: HashMap<NodeId, usize>,
}

impl DetailsReader {
    fn new(operator: &Operator) -> Self {
        let (adapter, timeout) = (operator.adapter.clone(), operator.timeout);
        Self {
            adapter,
            timeout,
            started: Some(Instant::now()),
            deadline: None,
            question_sizes: HashMap::new(),
        }
    }

    /// For a caller that would ask again after a timeout.
    pub(crate) fn patient(adapter: Arc<Adapter>, deadline: Option<Instant>) -> Self {
        let timeout = DEFAULT_ACK_TIMEOUT;
        Self { adapter, timeout, started: None, deadline, question_sizes: HashMap::new() }
    }

    async fn read_all(mut self, sockets: &[RemoteSocket]) -> Vec<Details> {
        let mut all = Vec::with_capacity(sockets.len());
        while all.len() < sockets.len() {
            all.extend(self.next_part(&sockets[all.len()..], |it| (it.id, it.node)).await);
        }
        all
    }

    /// Returns the details for a start of `sockets`, in order, and for at least one socket.
    pub(crate) async fn next_part<S>(
        &mut self,
        sockets: &[S],
        place: fn(&S) -> (SocketId, NodeId),
    ) -> Vec<Details> {
        if !self.question_sizes.is_empty() {
            tokio::task::yield_now().await;
        }
        let (mut by_node, mut len) = (BTreeMap::<NodeId, Vec<SocketId>>::new(), 0);
        for (id, node) in sockets.iter().take(MAX_SOCKETS_PER_PART).map(place) {
            let ids = by_node.entry(node).or_default();
            ids.push(id);
            len += 1;
            if ids.len() == *self.question_sizes.entry(node).or_insert(FIRST_SOCKETS_PER_QUESTION) {
                break;
            }
        }
        let answers = join_all(by_node.iter().map(|(node, ids)| self.read_from(*node, ids))).await;
        let mut found = HashMap::new();
        for (node, (details, next_size)) in by_node.into_keys().zip(answers) {
            found.extend(details);
            self.question_sizes.insert(node, next_size);
        }
        let details = sockets[..len].iter().map(place).map(|(id, node)| {
            let is_silent = self.question_sizes[&node] == 0;
            let missing = if is_silent { Details::Unknown } else { Details::Disconnected };
            found.remove(id.as_str()).unwrap_or(missing)
        });
        details.collect()
    }

    /// Returns the details by socket id, and the size of the next question to this node.
    async fn read_from(
        &self,
        node: NodeId,
        mut ids: &[SocketId],
    ) -> (Vec<(String, Details)>, usize) {
        let (mut found, mut size) = (Vec::new(), self.question_sizes[&node]);
        if node == self.adapter.node_id() {
            for DetailsRow(id, handshake, data) in
                local_details(&self.adapter.current_or_retired(), ids, false)
            {
                found.push((id, Details::Local(Box::new(SocketDetails { handshake, data }))));
            }
            return (found, size);
        }
        while size > 0 && !ids.is_empty() {
            let (asked, rest) = ids.split_at(size.min(ids.len()));
            size = match self.ask(node, asked).await {
                NodeReply::Rows { rows, bytes } => {
                    for (id, handshake, data) in rows {
                        found.push((id, Details::Remote { handshake, data }));
                    }
                    ids = rest;
                    (ANSWER_BYTES * asked.len() / bytes).clamp(1, MAX_SOCKETS_PER_QUESTION)
                }
                NodeReply::Refused => asked.len() / 2,
                NodeReply::Silent => 0,
            };
        }
        (found, size)
    }

    async fn ask(&self, node: NodeId, ids: &[SocketId]) -> NodeReply {
        let left =
            self.timeout.saturating_sub(self.started.map_or(Duration::ZERO, |it| it.elapsed()));
        let cluster = self.adapter.cluster();
        let question = vec![(node, Question::Details(ids.to_vec()))];
        let asked = cluster.ask_nodes(self.adapter.name(), question);
        if let Some(deadline) = self.deadline {
            asked.skip_lapsed_peers_within(deadline - Instant::now());
        }
        let mut answers = pin!(asked.answers(Duration::MAX));
        let is_moving = || cluster.has_backlog_to(node) || cluster.may_have_backlog_from(node);
        for _ in 0..MAX_EXTENSION {
            match tokio::time::timeout(left, &mut answers).await.map(|mut it| it.answers.pop()) {
                Ok(Some(answer)) => {
                    let (rows, bytes) = (answer.elements().next().unwrap_or(""), answer.json.len());
                    if answer.elements().nth(2) == Some("true") {
                        return NodeReply::Rows { rows: Vec::new(), bytes };
                    }
                    // A node of a later version may answer in a format that this one cannot read.
                    return serde_json::from_str(rows)
                        .map_or(NodeReply::Silent, |rows| NodeReply::Rows { rows, bytes });
                }
                Ok(None) if cluster.is_connected_to(node) => return NodeReply::Refused,
                Err(_elapsed) if self.started.is_none() && is_moving() => {}
                Ok(None) | Err(_) => break,
            }
        }
        NodeReply::Silent
    }
}

enum NodeReply {
    /// Each row is a [`DetailsRow`].
    Rows {
        rows: Vec<(String, Box<RawValue>, Box<RawValue>)>,
        bytes: usize,
    },
    /// The answer may have been too large for a message, or for the queue.
    Refused,
    Silent,
}

/// The details of one socket in a message between nodes: its id, its handshake and its data.
#[derive(Serialize, Deserialize)]
struct DetailsRow(String, HandshakeDetails, Map<String, Value>);

/// An [`EmptySpan`] in a message between nodes.
#[derive(Serialize, Deserialize)]
struct SpanRow(u64, u32, u64, u32);

/// What a recovery needs to know about a socket's data, besides its parsed form.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct ExactData {
    /// A JSON text inside a string, so that no node parses it.
    text: Option<Arc<str>>,
    is_outdated: bool,
}

/// Answers another node's question for details. If it asks for one socket, a client may want to
/// recover it there. So the answer then includes a held socket, and has further arguments: the
/// socket's empty spans, whether it is held, and [`ExactData`].
pub(in crate::server) fn answer(
    adapter: Option<&Adapter>,
    sockets: &[SocketId],
) -> Option<Payload> {
    let single = adapter.zip(sockets.first().filter(|_| sockets.len() == 1));
    let single = single.and_then(|(adapter, id)| Some((adapter, adapter.local_recipient(id)?)));
    // Read before the details, because the data of a check arrives before its verdict.
    let is_held = single.as_ref().is_some_and(|(_, recipient)| recipient.is_held());
    // A dynamic namespace may have been removed with the last of these sockets.
    let details = adapter.map_or_else(Vec::new, |adapter| local_details(adapter, sockets, is_held));
    let recoverable = single.as_ref().filter(|(adapter, _)| adapter.recovery().is_some());
    let exact = recoverable.map(|(adapter, recipient)| ExactData {
        text: Socket::of(recipient).and_then(|socket| socket.exact_data()),
        is_outdated: adapter.has_outdated_data(recipient),
    });
    let spans = single.map(|(adapter, recipient)| adapter.empty_spans(&recipient));
    let row = |EmptySpan { after, through }: &EmptySpan| {
        SpanRow(after.index, after.position, through.index, through.position)
    };
    let spans: Vec<_> = spans.iter().flatten().map(row).collect();
    to_payload(None, &(details, spans, is_held, exact)).ok()
}

/// What a node knows about a socket that another node is about to claim.
pub(in crate::server) enum OwnerAnswer {
    Connected {
        data: Arc<str>,
        spans: Vec<EmptySpan>,
    },
    /// The socket's worker has newer data than it could save.
    Outdated,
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
    let Some(answer) = answers.answers.first() else { return OwnerAnswer::Silent };
    let arguments: Vec<_> = answer.elements().collect();
    let argument = |index: usize| arguments.get(index).copied().unwrap_or("null");
    // The data stays text, because the arrays around it could exceed the parser's depth.
    let Ok(rows) = serde_json::from_str::<Vec<(IgnoredAny, IgnoredAny, &RawValue)>>(argument(0))
    else {
        return OwnerAnswer::Silent;
    };
    let Some((_, _, parsed)) = rows.last() else { return OwnerAnswer::Left };
    let spans: Vec<SpanRow> = serde_json::from_str(argument(1)).unwrap_or_default();
    let ExactData { text, is_outdated } = serde_json::from_str(argument(3)).unwrap_or_default();
    if is_outdated {
        return OwnerAnswer::Outdated;
    }
    let data = text.unwrap_or_else(|| parsed.get().into());
    let span = |SpanRow(index, position, through_index, through_position)| EmptySpan {
        after: LogPosition { index, position },
        through: LogPosition { index: through_index, position: through_position },
    };
    OwnerAnswer::Connected { data, spans: spans.into_iter().map(span).collect() }
}

/// Returns the details of those `sockets` that are connected to this node. A held socket may be
/// that of a banned user, and may lack the data that its check will set.
fn local_details(adapter: &Adapter, sockets: &[SocketId], with_held: bool) -> Vec<DetailsRow> {
    let recipients = sockets.iter().filter_map(|id| adapter.local_recipient(id));
    recipients
        .filter(|recipient| with_held || !recipient.is_held())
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
    /// Only the node of a socket knows these details, so this call asks the other nodes. It
    /// resolves when all nodes have answered or the [timeout](Self::timeout) has ended.
    /// The details of a socket are `None` if its node did not answer.
    ///
    /// A socket that has just disconnected is left out.
    pub async fn fetch_details(&self) -> FetchedSockets {
        let selected = self.fetch_sockets();
        let share = selected.len().div_ceil(SHARES).max(FIRST_SOCKETS_PER_QUESTION);
        let reads = selected.chunks(share).map(|share| DetailsReader::new(self).read_all(share));
        let shares = join_all(reads.collect::<Vec<_>>()).await;
        let raft = self.adapter.cluster().raft();
        // Without the stall grace, a call during the grace would not have selected such a socket.
        let has_died = |socket: &RemoteSocket| {
            raft.read_state(|state| {
                state.alive(socket.node).is_none()
                    && state.socket(socket.id).is_none_or(|it| it.owner().node == socket.node)
            })
        };
        let mut sockets = Vec::with_capacity(selected.len());
        for (details, socket) in shares.into_iter().flatten().zip(selected) {
            tokio::task::coop::consume_budget().await;
            let details = match details {
                Details::Local(details) => Some(*details),
                Details::Remote { handshake, data } => {
                    let handshake = serde_json::from_str(handshake.get()).ok();
                    let both = handshake.zip(serde_json::from_str(data.get()).ok());
                    both.map(|(handshake, data)| SocketDetails { handshake, data })
                }
                Details::Unknown if has_died(&socket) => continue,
                Details::Unknown => None,
                Details::Disconnected => continue,
            };
            sockets.push((socket, details));
        }
        let is_complete = sockets.iter().all(|(_, details)| details.is_some());
        FetchedSockets { sockets, is_complete }
    }
}
