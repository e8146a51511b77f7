//! Asks all nodes for the ended sockets and the unheard emits of an `explain`, and merges them.
//!
//! A socket's own node knows best why it ended, so the nodes are first asked for their own sockets.
//! A second request fills the gaps, after a crash or a restart, from what the nodes saw in the log.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::join_all;
use humantime_serde::re::humantime::parse_rfc3339;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::history_query::{
    HistoryQuery, LogFindings, LogQuery, MAX_LISTED, OwnHistory, PastEmit, PastSocket, Recovery,
    SEARCH_LOG, SEARCH_OWN,
};
use super::redaction::name;
use super::subject::Subject;
use crate::adapter::Cluster;
use crate::state::{SocketView, State, USER_ROOM};

/// How long a silent node delays each of the two requests.
const TIMEOUT: Duration = Duration::from_secs(1);

/// All times are in UTC.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct History {
    /// Those of the subject first, and then the newest first.
    pub(crate) sockets: Vec<PastSocket>,
    /// Also counts the sockets that are not listed.
    pub(crate) matching: usize,
    /// The emits that have found no socket, the newest first.
    pub(crate) emits: Vec<PastEmit>,
    pub(crate) matching_emits: usize,
    pub(crate) nodes: Vec<Coverage>,
    /// From this time on, the sockets of nodes that are down or have restarted are known too.
    pub(crate) logged_since: Option<String>,
    pub(crate) notes: Vec<String>,
}

/// Has either `since` or `missing`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Coverage {
    pub(crate) node: String,
    /// The node knows all its sockets that have ended after this time.
    pub(crate) since: Option<String>,
    /// The same for its emits to empty rooms.
    pub(crate) emits_since: Option<String>,
    /// Why the history of this node is missing.
    pub(crate) missing: Option<String>,
}

impl History {
    /// `subject_ids` has the subject's present sockets. Returns `None` if the query names no room,
    /// user or socket.
    pub(super) async fn collect(
        cluster: &Arc<Cluster>,
        query: &HistoryQuery,
        subject_ids: &[String],
    ) -> Option<Self> {
        if query.is_empty() {
            return None;
        }
        let mut history = Self { notes: Vec::from_iter(query.limit_note()), ..Self::default() };
        let mut members = cluster.raft().members();
        members.sort_by_key(|member| (member.name.len(), member.name.clone()));
        let own = members.iter().map(|it| cluster.call(&SEARCH_OWN, it.node, query, TIMEOUT));
        let mut own_since_ms = Vec::new();
        for (member, response) in members.iter().zip(join_all(own).await) {
            let mut coverage = Coverage { node: member.name.clone(), ..Coverage::default() };
            match response {
                Ok(OwnHistory { sockets, matching, since }) => {
                    let at_node = |socket| PastSocket { node: member.name.clone(), ..socket };
                    history.sockets.extend(sockets.into_iter().map(at_node));
                    history.matching += matching;
                    own_since_ms.extend(unix_ms(&since).map(|ms| (member.node, ms)));
                    coverage.since = Some(since);
                }
                Err(failure) => coverage.missing = Some(failure.to_string()),
            }
            history.nodes.push(coverage);
        }

        let of_user = sockets_of_user(&cluster.view(), query, subject_ids);
        let ids = history.sockets.iter().map(|socket| &socket.id).chain(of_user.keys());
        let request =
            &LogQuery { query: query.clone(), own_since_ms, connected: ids.cloned().collect() };
        let logged = members.iter().zip(&history.nodes).map(|(member, coverage)| async move {
            coverage.since.as_ref()?;
            cluster.call(&SEARCH_LOG, member.node, request, TIMEOUT).await.ok()
        });
        let logged = join_all(logged).await;
        let connected_at = history.add_logged(logged);

        history.find_recoveries(&cluster.view(), &connected_at);
        if matches!(query.subject, Some(Subject::User(_))) {
            let live = of_user
                .into_iter()
                .filter_map(|(id, it)| Some((it, connected_at.get(&id)?.clone())));
            history.find_returns(live.collect());
        }
        history
            .sockets
            .sort_by(|a, b| (b.is_subject, &b.ended_at).cmp(&(a.is_subject, &a.ended_at)));
        history.sockets.truncate(MAX_LISTED);
        history.emits.sort_by(|a, b| b.first_at.cmp(&a.first_at));
        history.emits.truncate(MAX_LISTED);
        Some(history)
    }

    /// Takes one response for each of `nodes`. Returns when the wanted sockets have connected.
    fn add_logged(&mut self, responses: Vec<Option<LogFindings>>) -> BTreeMap<String, String> {
        let mut connected_at = BTreeMap::new();
        let mut all = Vec::new();
        for (coverage, response) in self.nodes.iter_mut().zip(responses) {
            let Some(mut response) = response else { continue };
            let at_node = |emit| PastEmit { node: coverage.node.clone(), ..emit };
            self.emits.extend(response.emits.drain(..).map(at_node));
            self.matching_emits += response.matching_emits;
            coverage.emits_since = Some(response.emits_since.clone());
            connected_at.append(&mut response.connected_at);
            all.push(response);
        }
        // All nodes apply the same log, so the response that reaches back furthest has the most.
        all.retain(|response| response.since.is_some());
        all.sort_by(|a, b| b.since.cmp(&a.since));
        let Some(longest) = all.pop() else { return connected_at };
        self.logged_since = longest.since;
        self.matching += longest.matching;
        let own_count = self.sockets.len();
        for mut socket in longest.sockets {
            // A node that has read the end from its stored log did not witness the silence.
            let copies = all.iter().flat_map(|response| &response.sockets);
            let copies = copies.filter(|it| it.id == socket.id && it.ended_at == socket.ended_at);
            let witnessed = copies.filter_map(|it| it.node_silent_since.clone()).max();
            socket.node_silent_since = socket.node_silent_since.take().max(witnessed);
            // A node that was only cut off has its own record of the same connection.
            let own = self.sockets[..own_count].iter_mut().find(|it| {
                it.id == socket.id
                    && it.node == socket.node
                    && it.connected_at.as_ref().is_some_and(|at| *at < socket.ended_at)
                    && socket.node_silent_since.as_ref().is_some_and(|at| *at < it.ended_at)
            });
            match own {
                Some(own) => {
                    own.node_silent_since = socket.node_silent_since;
                    self.matching -= 1;
                }
                None => self.sockets.push(socket),
            }
        }
        connected_at
    }

    fn find_recoveries(&mut self, state: &State, connected_at: &BTreeMap<String, String>) {
        let ends: Vec<_> =
            self.sockets.iter().map(|it| (it.id.clone(), it.ended_at.clone())).collect();
        for past in &mut self.sockets {
            let now = past.id.parse().ok().and_then(|id| state.socket(id));
            // The state also has a socket whose end its node has not committed yet.
            let has_moved = |socket: &SocketView<'_>| {
                state.node(socket.owner().node).is_some_and(|node| *node.up.name != *past.node)
            };
            let has_recovered = connected_at.contains_key(&past.id)
                || now.as_ref().is_some_and(has_moved)
                // Only a socket from the log has no time of connection, and its end is committed.
                || (past.connected_at.is_none() && now.is_some_and(|it| !it.is_detached()))
                || ends.iter().any(|(id, ended_at)| *id == past.id && *ended_at > past.ended_at);
            if has_recovered {
                past.recovery = Recovery::Done;
            } else if now.is_some_and(|socket| socket.is_detached()) {
                past.recovery = Recovery::Possible;
            }
        }
    }

    /// `connects` has the namespace and the time of connection of the user's present sockets.
    fn find_returns(&mut self, mut connects: Vec<(Value, String)>) {
        connects.extend(
            self.sockets.iter().filter(|it| it.is_subject).filter_map(|socket| {
                Some((socket.namespace.clone(), socket.connected_at.clone()?))
            }),
        );
        for past in self.sockets.iter_mut().filter(|it| it.is_subject) {
            let lost_at = past.node_silent_since.as_ref().unwrap_or(&past.ended_at);
            let times = connects.iter().filter(|(namespace, _)| *namespace == past.namespace);
            past.user_returned_at =
                times.map(|(_, at)| at).filter(|at| *at > lost_at).min().cloned();
        }
    }
}

/// The namespace of each present socket of the subject, by the socket's id.
fn sockets_of_user(
    state: &State,
    query: &HistoryQuery,
    subject_ids: &[String],
) -> BTreeMap<String, Value> {
    let Some(Subject::User(user)) = &query.subject else { return BTreeMap::new() };
    let by_session = subject_ids.iter().filter_map(|id| state.socket(id.parse().ok()?));
    let by_room = Subject::Room(format!("{USER_ROOM}{user}")).sockets(state);
    let sockets = by_session.chain(by_room.into_iter().take(MAX_LISTED));
    sockets.map(|socket| (socket.id().to_string(), name(socket.namespace()))).collect()
}

fn unix_ms(timestamp: &str) -> Option<u64> {
    Some(parse_rfc3339(timestamp).ok()?.duration_since(UNIX_EPOCH).ok()?.as_millis() as u64)
}
