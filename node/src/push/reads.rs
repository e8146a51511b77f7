//! Carries out the calls that answer with data: `ask`, `members` and `token`.

use std::future::poll_fn;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value, json};

use super::call_error::CallError;
use super::calls::{LastMember, Recipients};
use super::config::Scope;
use super::permissions::Permissions;
use super::{Answer, Push};
use crate::adapter::{AnswersFuture, EmitFlags};
use crate::metrics::push_metrics::ErrorCode;
use crate::protocol::socketio::Payload;
use crate::server::MemberLists;
use crate::server::auth::USER_KEY;
use crate::server::room_names::name_for_worker;
use crate::state::{SocketId, State};
use crate::util::errors::ErrorKind;
use crate::util::limits::shorten;

/// `ask` ends at this number of answers, or at this size of them.
const MAX_ANSWERS: usize = 1000;
const MAX_ANSWER_BYTES: usize = 16 << 20;

impl Push {
    pub(super) async fn ask(
        &self,
        to: Recipients,
        event: Payload,
        timeout: Duration,
    ) -> Result<Answer, CallError> {
        let (mut answers, mut is_complete) = (Vec::new(), true);
        if let Some(target) = to.target {
            let adapter = self.adapter(&to.namespace);
            let adapter =
                adapter.unwrap_or_else(|| self.io.cluster().adapter_without_sockets(to.namespace));
            self.require_member(!adapter.is_direct(EmitFlags::default()))?;
            // A socket may have ended when its answer is read.
            let before = self.io.cluster().view();
            let user_of = |id| {
                let now = self.io.cluster().raft().read_state(|state| user_in(state, id));
                now.or_else(|| user_in(&before, id))
            };
            let (receipt, future) = adapter.emit_with_ack(target, event, EmitFlags::default());
            receipt.await?;
            future.skip_lapsed_peers_within(timeout);
            let collected = collect(future, user_of, &mut answers);
            is_complete = tokio::time::timeout(timeout, collected).await.unwrap_or(false);
        }
        let encoded = format!("\"answers\":[{}],", answers.join(","));
        Ok(Answer { encoded, ..Answer::default() }.with("complete", is_complete))
    }

    pub(super) async fn members(
        &self,
        to: &Recipients,
        limit: usize,
        after: Option<&LastMember>,
    ) -> Result<Answer, CallError> {
        let stored = to.target.iter().flat_map(|target| &target.rooms);
        let rooms: Vec<_> = stored.map(|room| name_for_worker(room).into()).collect();
        let cluster = self.io.cluster();
        let lists =
            MemberLists::read(cluster, &to.namespace, &rooms).map_err(|error| match error {
                ErrorKind::BadTarget => {
                    let has =
                        |room: &str| cluster.presence_rooms().is_some_and(|all| all.has(room));
                    let room =
                        rooms.iter().find(|room| !has(room)).map_or("", |room| shorten(room));
                    let problem =
                        format!("{room:?} has no presence; see the setting presence.rooms");
                    CallError::new(ErrorCode::BadTarget, problem).within("to.rooms")
                }
                error => error.into(),
            })?;
        let lists = if after.is_none() { lists.updated(cluster).await } else { lists };
        let mut rest = lists.after(after.map(|LastMember(room, user)| (&**room, &**user)));
        let shown: Vec<_> = rest.by_ref().take(limit).collect();
        let last = shown.last().filter(|_| rest.next().is_some());
        let next = last.map(|(room, user, _)| LastMember::encode(room, user));
        let encoded = format!("\"members\":{},", MemberLists::to_json(shown.into_iter()));
        Ok(Answer { encoded, ..Answer::default() }.with("total", lists.total()).with("next", next))
    }

    pub(super) fn token(
        &self,
        caller: &Permissions,
        claims: Map<String, Value>,
        lifetime: Duration,
    ) -> Result<Answer, CallError> {
        let tokens = super::revocations::tokens_of(&self.io)?;
        // A token is valid in all these namespaces.
        tokens.namespaces().iter().try_for_each(|name| caller.check(Scope::Token, name))?;
        let token = tokens.sign(claims, lifetime).map_err(CallError::bad)?;
        Ok(Answer::default().with("token", token))
    }
}

fn user_in(state: &State, socket: SocketId) -> Option<Value> {
    Some(state.session_row(state.socket(socket)?.session())?.get(USER_KEY)?.into_owned())
}

/// Adds each answer as a JSON object. Returns whether these are all.
async fn collect(
    mut future: AnswersFuture,
    user_of: impl Fn(SocketId) -> Option<Value>,
    answers: &mut Vec<String>,
) -> bool {
    let mut bytes = 0;
    loop {
        let (more, end) = poll_fn(|context| future.poll_with_sockets(context)).await;
        for (id, Payload { json, attachments }) in more {
            let (user, id) = (json!(id.and_then(&user_of)), json!(id));
            let attachments: Value =
                attachments.iter().map(|bytes| STANDARD.encode(bytes)).collect();
            let answer =
                format!(r#"{{"id":{id},"user":{user},"args":{json},"attachments":{attachments}}}"#);
            bytes += answer.len();
            if answers.len() == MAX_ANSWERS || bytes > MAX_ANSWER_BYTES {
                return false;
            }
            answers.push(answer);
        }
        if let Some(is_complete) = end {
            return is_complete;
        }
    }
}
