//! Searches one node's history for the sockets and emits that an `explain` asks about.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use humantime_serde::re::humantime::format_rfc3339_millis;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::redaction::{self, name, names, session_value};
use super::subject::Subject;
use crate::adapter::{EndedSocket, MAX_ROOM_NAME_BYTES, NodeCall};
use crate::raft::UnheardEmit;
use crate::server::room_names::name_for_worker;
use crate::server::{Io, Socket};
use crate::state::{LoggedCause, LoggedEnd, NodeId, SessionFilter, SocketId, Target, USER_KEY};

pub(super) const SEARCH_OWN: NodeCall<HistoryQuery, OwnHistory> =
    NodeCall::new(",explain", "ended");

/// Nodes of release 0.2.0 do not respond to this call.
pub(super) const SEARCH_LOG: NodeCall<LogQuery, LogFindings> = NodeCall::new(",history", "logged");

pub(super) const MAX_LISTED: usize = 20;
const MAX_SEARCHED_ROOMS: usize = 1000;

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct HistoryQuery {
    namespace: String,
    rooms: BTreeSet<String>,
    /// The user in the target's session filter.
    addressee: Option<Subject>,
    pub(super) subject: Option<Subject>,
}

/// The sockets that have ended on the responding node since it started.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct OwnHistory {
    pub(super) sockets: Vec<PastSocket>,
    pub(super) matching: usize,
    pub(super) since: String,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct LogQuery {
    pub(super) query: HistoryQuery,
    /// The time from which each node's [`OwnHistory`] is complete. Those sockets are left out.
    pub(super) own_since_ms: Vec<(NodeId, u64)>,
    /// The ids of the sockets whose time of connection is wanted.
    pub(super) connected: Vec<String>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct LogFindings {
    /// The ended sockets of all nodes.
    pub(super) sockets: Vec<PastSocket>,
    pub(super) matching: usize,
    pub(super) since: Option<String>,
    /// The emits of the responding node.
    pub(super) emits: Vec<PastEmit>,
    pub(super) matching_emits: usize,
    pub(super) emits_since: String,
    /// When each wanted socket of the responding node connected.
    pub(super) connected_at: BTreeMap<String, String>,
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
    pub(crate) recovery: Recovery,
    /// The last sign of life of its node, if that node was lost. Emits were lost from then on.
    pub(crate) node_silent_since: Option<String>,
    /// When the subject, if it is a user, had a new socket in the same namespace.
    pub(crate) user_returned_at: Option<String>,
}

/// Whether the client has recovered a socket, and with it the emits that it had missed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Recovery {
    #[default]
    None,
    Possible,
    Done,
}

/// The emits of one event to a target without sockets, within up to a minute.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PastEmit {
    pub(crate) node: String,
    pub(crate) namespace: Value,
    pub(crate) event: Value,
    pub(crate) to: Value,
    pub(crate) first_at: String,
    pub(crate) last_at: String,
    pub(crate) count: u64,
}

/// The reason of a socket whose node has crashed, or was cut off.
pub(crate) const NODE_LOST: &str = "node lost";

/// Responds to the searches of all nodes, for as long as it exists.
pub(super) struct HistorySearch {
    io: Io,
    started_at: SystemTime,
}

impl HistorySearch {
    pub(super) fn start(io: &Io) -> Arc<Self> {
        let search = Arc::new(Self { io: io.clone(), started_at: SystemTime::now() });
        io.cluster().register(&SEARCH_OWN, &search, |search, query| ready(search.own(&query)));
        io.cluster().register(&SEARCH_LOG, &search, async |search: Arc<Self>, query: LogQuery| {
            // The search reads tens of thousands of records, and this thread serves clients.
            tokio::task::spawn_blocking(move || search.logged(&query)).await.unwrap_or_default()
        });
        search
    }

    fn own(&self, query: &HistoryQuery) -> OwnHistory {
        let mut found = Matches::default();
        let since = self.io.cluster().ended_sockets.visit(|socket| {
            let EndedSocket { id, namespace, user, rooms, .. } = socket;
            found.add(socket, query.relation(*id, namespace, user.as_deref(), rooms));
        });
        let describe = |(socket, is_subject): (EndedSocket, bool)| {
            let rooms = socket.rooms.iter().map(|room| &**room);
            let rooms = rooms.chain(socket.has_more_rooms.then_some("…"));
            let ending = socket.ending.as_ref();
            PastSocket {
                connected_at: ending.map(|it| timestamp_of_ms(it.connected_ms)),
                ended_at: timestamp(socket.ended_at),
                reason: ending.map(|it| it.reason.to_owned()),
                cause: ending.and_then(|it| it.cause.as_deref()).map(str::to_owned),
                is_subject,
                ..query.describe(socket.id, &socket.namespace, socket.user.as_deref(), rooms)
            }
        };
        let matching = found.count;
        OwnHistory {
            sockets: found.listed().map(describe).collect(),
            matching,
            since: timestamp(since),
        }
    }

    fn logged(&self, request: &LogQuery) -> LogFindings {
        let LogQuery { query, own_since_ms, connected } = request;
        let history = self.io.cluster().raft().history();
        let mut ends = Matches::default();
        let since_ms = history.visit_ends(|end| {
            // A node that was lost has not seen these sockets end, even if it has restarted since.
            let is_in_own_history = end.cause != LoggedCause::NodeLost
                && own_since_ms
                    .iter()
                    .any(|&(node, ms)| node == end.owner().node && ms <= end.stamp_ms);
            if !is_in_own_history {
                let rooms: Vec<_> = end.rooms().collect();
                ends.add(
                    end,
                    query.relation(end.id(), end.namespace(), end.user.as_deref(), &rooms),
                );
            }
        });
        let mut emits = Matches::default();
        let dropped_until_ms =
            history.visit_emits(|emit| emits.add(emit, query.relation_of_emit(emit)));
        LogFindings {
            matching: ends.count,
            sockets: ends
                .listed()
                .map(|(end, is_subject)| self.describe_end(query, &end, is_subject))
                .collect(),
            since: since_ms.map(timestamp_of_ms),
            matching_emits: emits.count,
            emits: emits.listed().map(|(emit, _)| describe_emit(&emit)).collect(),
            emits_since: timestamp(self.started_at).max(timestamp_of_ms(dropped_until_ms)),
            connected_at: connected
                .iter()
                .filter_map(|id| Some((id.clone(), self.connected_at(id)?)))
                .collect(),
        }
    }

    fn describe_end(&self, query: &HistoryQuery, end: &LoggedEnd, is_subject: bool) -> PastSocket {
        let raft = self.io.cluster().raft();
        let node = raft.read_state(|state| Some(state.node(end.owner().node)?.up.name.to_string()));
        let silent_since_ms =
            raft.history().last_heard_ms(end.owner()).filter(|ms| *ms < end.stamp_ms);
        let (reason, cause) = match (end.cause, silent_since_ms) {
            (LoggedCause::NodeStopping, _) => ("server shutting down", "its node was stopping"),
            (LoggedCause::Disconnected, None) => ("disconnected", "only its node knew the reason"),
            // A failed recovery can end a socket before its node is declared dead.
            (LoggedCause::NodeLost | LoggedCause::Disconnected, _) => {
                (NODE_LOST, "its node crashed, or was cut off")
            }
        };
        let rooms = end.rooms();
        PastSocket {
            node: node.unwrap_or_default(),
            ended_at: timestamp_of_ms(end.stamp_ms),
            reason: Some(reason.to_owned()),
            cause: Some(cause.to_owned()),
            is_subject,
            node_silent_since: silent_since_ms.filter(|_| reason == NODE_LOST).map(timestamp_of_ms),
            ..query.describe(end.id(), end.namespace(), end.user.as_deref(), rooms)
        }
    }

    /// `None` unless the socket is connected to this node.
    fn connected_at(&self, id: &str) -> Option<String> {
        let id: SocketId = id.parse().ok()?;
        let raft = self.io.cluster().raft();
        let namespace = raft.read_state(|state| Some(state.socket(id)?.namespace().clone()))?;
        let recipient = self.io.namespace(&namespace)?.adapter.local_recipient(&id)?;
        Some(timestamp_of_ms(Socket::of(&recipient)?.handshake().issued_ms))
    }
}

#[derive(Clone, Copy)]
enum Relation {
    Subject,
    Target,
}

/// Counts the matching records, and keeps the first ones.
struct Matches<T> {
    of_subject: Vec<T>,
    of_target: Vec<T>,
    count: usize,
}

impl<T> Default for Matches<T> {
    fn default() -> Self {
        Self { of_subject: Vec::new(), of_target: Vec::new(), count: 0 }
    }
}

impl<T: Clone> Matches<T> {
    fn add(&mut self, record: &T, relation: Option<Relation>) {
        let list = match relation {
            Some(Relation::Subject) => &mut self.of_subject,
            Some(Relation::Target) => &mut self.of_target,
            None => return,
        };
        self.count += 1;
        if list.len() < MAX_LISTED {
            list.push(record.clone());
        }
    }

    /// Each record, and whether it is one of the subject. Those come first.
    fn listed(self) -> impl Iterator<Item = (T, bool)> {
        let of_subject = self.of_subject.into_iter().map(|record| (record, true));
        of_subject.chain(self.of_target.into_iter().map(|record| (record, false))).take(MAX_LISTED)
    }
}

impl HistoryQuery {
    pub(super) fn new(namespace: &str, target: Option<&Target>, subject: Option<Subject>) -> Self {
        let rooms = target.iter().flat_map(|it| &it.rooms).map(|room| name_for_worker(room));
        let rooms = rooms.filter(|room| room.len() <= MAX_ROOM_NAME_BYTES);
        let addressee = target.and_then(user_of_filter).map(|user| {
            Subject::User(user.as_str().map_or_else(|| user.to_string(), str::to_owned))
        });
        let rooms = rooms.take(MAX_SEARCHED_ROOMS).map(str::to_owned).collect();
        Self { namespace: namespace.to_owned(), rooms, addressee, subject }
    }

    /// Whether the query names no room, user or socket.
    pub(super) fn is_empty(&self) -> bool {
        self.rooms.is_empty() && self.addressee.is_none() && self.subject.is_none()
    }

    pub(super) fn limit_note(&self) -> Option<String> {
        (self.rooms.len() == MAX_SEARCHED_ROOMS)
            .then(|| format!("only the first {MAX_SEARCHED_ROOMS} rooms were searched"))
    }

    fn relation(
        &self,
        id: SocketId,
        namespace: &str,
        user: Option<&Value>,
        rooms: &[impl AsRef<str>],
    ) -> Option<Relation> {
        let rooms = || rooms.iter().map(AsRef::<str>::as_ref);
        // A socket without a user belongs to the user after whom one of its rooms is named.
        let is_subject = self.subject.as_ref().is_some_and(|subject| {
            subject.is_socket(id)
                || subject.is_user(user)
                || (user.is_none() && rooms().any(|room| subject.owns_room(room)))
        });
        if is_subject {
            return Some(Relation::Subject);
        }
        self.is_in_target(namespace, user, rooms().chain([id.as_str()])).then_some(Relation::Target)
    }

    fn relation_of_emit(
        &self,
        UnheardEmit { namespace, target, .. }: &UnheardEmit,
    ) -> Option<Relation> {
        if self.subject.as_ref().is_some_and(|subject| subject.is_named_by(target)) {
            return Some(Relation::Subject);
        }
        let rooms = target.rooms.iter().map(|room| &**room);
        self.is_in_target(namespace, user_of_filter(target), rooms).then_some(Relation::Target)
    }

    fn is_in_target<'a>(
        &self,
        namespace: &str,
        user: Option<&Value>,
        mut rooms: impl Iterator<Item = &'a str>,
    ) -> bool {
        namespace == self.namespace
            && (rooms.any(|room| self.rooms.contains(name_for_worker(room)))
                || self.addressee.as_ref().is_some_and(|it| it.is_user(user)))
    }

    fn describe<'a>(
        &self,
        id: SocketId,
        namespace: &str,
        user: Option<&Value>,
        rooms: impl Iterator<Item = &'a str>,
    ) -> PastSocket {
        // A long list is cut, so the target's rooms come first.
        let mut rooms = Vec::from_iter(rooms);
        rooms.sort_by_key(|room| !self.rooms.contains(name_for_worker(room)));
        PastSocket {
            id: id.to_string(),
            namespace: name(namespace),
            user: user.map(|user| session_value(USER_KEY, user)),
            rooms: names(rooms),
            ..PastSocket::default()
        }
    }
}

fn user_of_filter(target: &Target) -> Option<&Value> {
    let mut pairs = target.filter.iter().flat_map(SessionFilter::pairs);
    pairs.find(|(key, _)| key == USER_KEY).map(|(_, user)| user)
}

fn describe_emit(emit: &UnheardEmit) -> PastEmit {
    PastEmit {
        node: String::new(),
        namespace: name(&emit.namespace),
        event: name(&emit.event),
        to: redaction::target(&emit.target),
        first_at: timestamp_of_ms(emit.first_ms),
        last_at: timestamp_of_ms(emit.last_ms),
        count: emit.count,
    }
}

/// These strings sort in the order of their times.
fn timestamp(time: SystemTime) -> String {
    format_rfc3339_millis(time).to_string()
}

fn timestamp_of_ms(unix_ms: u64) -> String {
    timestamp(UNIX_EPOCH + Duration::from_millis(unix_ms))
}
