//! Carries out the call `sockets`, which lists and counts the sockets of a target.

use std::collections::HashSet;

use serde::Deserialize;
use serde_json::{Map, Value, json};
use tokio::time::Instant;

use super::call_error::CallError;
use super::calls::{Recipients, SocketPage};
use super::permissions::Permissions;
use super::recent_counts::Counts;
use super::{Answer, Push};
use crate::server::auth::USER_KEY;
use crate::server::room_names::name_for_worker;
use crate::state::{SessionId, SocketView, State, Target, user_twin};
use crate::util::errors::ErrorKind;

impl Push {
    pub(super) async fn sockets(
        &self,
        caller: &Permissions,
        to: Recipients,
        page: SocketPage,
    ) -> Result<Answer, CallError> {
        self.require_member(true)?;
        let shows_sessions = caller.has_sessions_of(&to.namespace, self.served());
        let (state, recent) = (self.io.cluster().view(), self.recent_counts.clone());
        // A namespace may have a million sockets, and this thread serves clients.
        let listed = tokio::task::spawn_blocking(move || {
            let (namespace, target) = (&to.namespace, to.target.as_ref());
            let counts_of = |target| {
                let key = recent.key(namespace, target);
                page.after.and_then(|_| recent.get(key, Instant::now())).unwrap_or_else(|| {
                    let counts = count(&state, namespace, target);
                    recent.put(key, counts, Instant::now());
                    counts
                })
            };
            let mut answer = Answer::default().with("total", -1).with("users", -1);
            if page.counts {
                let Counts { total, users } = target.map(counts_of).unwrap_or_default();
                answer = answer.with("total", total).with("users", users);
            }
            // One more socket shows whether another page follows.
            let ids =
                target.map(|it| state.matching_page(namespace, it, page.after, page.limit + 1));
            let ids = ids.unwrap_or_default();
            let shown = &ids[..page.limit.min(ids.len())];
            let sockets = shown.iter().filter_map(|id| state.socket(*id));
            let sockets: Value = sockets.map(|it| describe(&state, it, shows_sessions)).collect();
            let next = shown.last().filter(|_| shown.len() < ids.len());
            answer.with("sockets", sockets).with("next", json!(next))
        });
        listed.await.map_err(|_cancelled| ErrorKind::Draining.into())
    }
}

fn count(state: &State, namespace: &str, target: &Target) -> Counts {
    #[derive(Deserialize)]
    struct OnlyUser {
        user: Option<Value>,
    }
    let sockets = state.selected(namespace, target).into_iter().filter(|it| !it.is_detached());
    let mut sessions: Vec<_> = sockets.map(|socket| socket.session().to_bits()).collect();
    // In this order, each lookup finds most of its path in the processor's cache.
    sessions.sort_unstable();
    let users = sessions.iter().filter_map(|id| {
        let session: OnlyUser =
            serde_json::from_str(state.session_text(SessionId::from_bits(*id))).ok()?;
        let user = session.user?;
        Some(user_twin(&user).filter(Value::is_string).unwrap_or(user).to_string())
    });
    Counts { total: sessions.len(), users: users.collect::<HashSet<_>>().len() }
}

/// Without `shows_sessions`, a session has only its user.
fn describe(state: &State, socket: SocketView<'_>, shows_sessions: bool) -> Value {
    let rooms: Vec<_> = socket.rooms().map(name_for_worker).collect();
    let mut session: Map<String, Value> =
        serde_json::from_str(state.session_text(socket.session())).unwrap_or_default();
    session.retain(|key, _| shows_sessions || key == USER_KEY);
    json!({"id": socket.id(), "rooms": rooms, "session": session})
}
