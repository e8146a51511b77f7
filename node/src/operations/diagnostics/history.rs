//! Asks all nodes for the ended sockets that match the subject or the target of an `explain`.

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::join_all;
use humantime_serde::re::humantime::format_rfc3339_millis;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::redaction::{name, names, session_value};
use super::subject::Subject;
use crate::adapter::{Cluster, EndedSocket, EndedSockets, MAX_ROOM_NAME_BYTES, NodeCall};
use crate::server::room_names::name_for_worker;
use crate::state::{SessionFilter, Target, USER_KEY};

const SEARCH: NodeCall<HistoryQuery, NodeHistory> = NodeCall::new(",explain", "ended");

const MAX_LISTED: usize = 20;
const MAX_SEARCHED_ROOMS: usize = 1000;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct HistoryQuery {
    namespace: String,
    rooms: BTreeSet<String>,
    /// The user in the target's session filter.
    addressee: Option<Subject>,
    subject: Option<Subject>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct NodeHistory {
    sockets: Vec<PastSocket>,
    matching: usize,
    since: String,
}

/// All times are in UTC, by the clock of the socket's node.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct History {
    /// Those of the subject first, and then the newest first.
    pub(crate) sockets: Vec<PastSocket>,
    /// Also counts the sockets that are not listed.
    pub(crate) matching: usize,
    pub(crate) nodes: Vec<Coverage>,
    pub(crate) notes: Vec<String>,
}

/// Has either `since` or `missing`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Coverage {
    pub(crate) node: String,
    /// The node knows all its sockets that have ended after this time.
    pub(crate) since: Option<String>,
    /// Why the history of this node is missing.
    pub(crate) missing: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PastSocket {
    pub(crate) id: String,
    pub(crate) node: String,
    pub(crate) namespace: Value,
    pub(crate) user: Option<Value>,
    pub(crate) rooms: Value,
    pub(crate) connected_at: Option<String>,
    pub(crate) ended_at: String,
    pub(crate) reason: Option<String>,
    pub(crate) cause: Option<String>,
    /// Whether it matches `--user` or `--socket`, and not only the target.
    pub(crate) is_subject: bool,
}

pub(super) fn answer_other_nodes(cluster: &Cluster) {
    cluster.register(&SEARCH, &cluster.ended_sockets, |ended, query| ready(query.search(&ended)));
}

impl HistoryQuery {
    pub(super) fn new(namespace: &str, target: Option<&Target>, subject: Option<Subject>) -> Self {
        let rooms = target.iter().flat_map(|it| &it.rooms).map(|room| name_for_worker(room));
        let rooms = rooms.filter(|room| room.len() <= MAX_ROOM_NAME_BYTES);
        let mut pairs = target.iter().flat_map(|it| &it.filter).flat_map(SessionFilter::pairs);
        let addressee = pairs.find(|(key, _)| key == USER_KEY).map(|(_, user)| {
            Subject::User(user.as_str().map_or_else(|| user.to_string(), str::to_owned))
        });
        let rooms = rooms.take(MAX_SEARCHED_ROOMS).map(str::to_owned).collect();
        Self { namespace: namespace.to_owned(), rooms, addressee, subject }
    }

    /// Returns `None` if the query names no room, user or socket.
    pub(super) async fn ask(&self, cluster: &Arc<Cluster>, timeout: Duration) -> Option<History> {
        if self.rooms.is_empty() && self.addressee.is_none() && self.subject.is_none() {
            return None;
        }
        let responses = cluster.raft().members().into_iter().map(|member| async move {
            (member.name, cluster.call(&SEARCH, member.node, self, timeout).await)
        });
        let mut history = History::default();
        for (node, response) in join_all(responses).await {
            history.nodes.push(match response {
                Ok(NodeHistory { sockets, matching, since }) => {
                    let at_node = |socket| PastSocket { node: node.clone(), ..socket };
                    history.sockets.extend(sockets.into_iter().map(at_node));
                    history.matching += matching;
                    Coverage { node, since: Some(since), missing: None }
                }
                Err(failure) => Coverage { node, since: None, missing: Some(failure.to_string()) },
            });
        }
        history.nodes.sort_by_key(|it| (it.node.len(), it.node.clone()));
        history
            .sockets
            .sort_by(|a, b| (b.is_subject, &b.ended_at).cmp(&(a.is_subject, &a.ended_at)));
        history.sockets.truncate(MAX_LISTED);
        if self.rooms.len() == MAX_SEARCHED_ROOMS {
            history.notes.push(format!("only the first {MAX_SEARCHED_ROOMS} rooms were searched"));
        }
        Some(history)
    }

    fn search(&self, ended: &EndedSockets) -> NodeHistory {
        let mut of_subject = Vec::new();
        let mut of_target = Vec::new();
        let mut matching = 0;
        let since = ended.visit(|socket| {
            let is_subject = self.subject.as_ref().is_some_and(|it| belongs_to(socket, it));
            if is_subject || self.is_in_target(socket) {
                matching += 1;
                let list = if is_subject { &mut of_subject } else { &mut of_target };
                if list.len() < MAX_LISTED {
                    list.push((socket.clone(), is_subject));
                }
            }
        });
        let listed = of_subject.into_iter().chain(of_target).take(MAX_LISTED);
        let sockets =
            listed.map(|(socket, is_subject)| self.describe(socket, is_subject)).collect();
        NodeHistory { sockets, matching, since: timestamp(since) }
    }

    fn is_in_target(&self, socket: &EndedSocket) -> bool {
        *socket.namespace == self.namespace
            && (self.rooms.contains(socket.id.as_str())
                || socket.rooms.iter().any(|room| self.rooms.contains(name_for_worker(room)))
                || self.addressee.as_ref().is_some_and(|it| it.is_user(socket.user.as_deref())))
    }

    fn describe(&self, mut socket: EndedSocket, is_subject: bool) -> PastSocket {
        // A long list is cut, so the target's rooms come first.
        socket.rooms.sort_by_key(|room| !self.rooms.contains(name_for_worker(room)));
        let rooms = socket.rooms.iter().map(|room| &**room);
        let ending = socket.ending.as_ref();
        let connected_at = ending.map(|it| UNIX_EPOCH + Duration::from_millis(it.connected_ms));
        PastSocket {
            id: socket.id.to_string(),
            node: String::new(),
            namespace: name(&socket.namespace),
            user: socket.user.map(|user| session_value(USER_KEY, &user)),
            rooms: names(rooms.chain(socket.has_more_rooms.then_some("…"))),
            connected_at: connected_at.map(timestamp),
            ended_at: timestamp(socket.ended_at),
            reason: ending.map(|it| it.reason.to_owned()),
            cause: ending.and_then(|it| it.cause.as_deref()).map(str::to_owned),
            is_subject,
        }
    }
}

/// A socket without a user belongs to the user after whom one of its rooms is named.
fn belongs_to(socket: &EndedSocket, subject: &Subject) -> bool {
    subject.is_socket(socket.id)
        || subject.is_user(socket.user.as_deref())
        || (socket.user.is_none() && socket.rooms.iter().any(|room| subject.owns_room(room)))
}

fn timestamp(time: SystemTime) -> String {
    format_rfc3339_millis(time).to_string()
}
