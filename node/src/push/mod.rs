//! Push: an HTTP API with which any backend reaches clients, by room or by session.
//!
//! - `config`: the section `[push]`
//! - `call_error`, `fields`, `calls`: read the body of a call. No I/O
//! - `permissions`: what a key may do
//! - `writes`, `reads`, `counts`, `socket_pages`: carry a call out
//! - `rust_tokens`: `token` and `revoke` as methods of `Io`
//! - `push_port`, `body_reader`: HTTP, keys and limits
//! - `push_clients`: the application `push`, for a cluster without handlers or workers
//! - `room_requests`: the `join` and `leave` of its clients
//! - `client_events`: passes the events of its clients to the webhook
//!
//! `openapi.json` describes the calls. A test compares it with the parser.

mod body_reader;
mod call_error;
mod calls;
mod client_events;
mod config;
mod counts;
mod fields;
mod permissions;
pub(crate) mod presence;
mod push_clients;
mod push_port;
mod reads;
mod recent_counts;
mod revocations;
mod room_requests;
mod rust_tokens;
mod socket_pages;
#[cfg(test)]
mod tests;
pub(crate) mod webhook;
mod writes;

use std::sync::Arc;

use serde::Serialize;
use serde_json::{Map, Value, json};
use tracing::warn;

use crate::adapter::{Adapter, DeliveryMode, EmitFlags};
use crate::gateway::{Barrier, Gateway, Passage, UnfinishedCall};
use crate::metrics::push_metrics::{CallName, ErrorCode, FILTER_HINTS};
use crate::raft::Status;
use crate::server::{Io, room_names};
use crate::state::{MAX_ROOMS, Namespace, Target};
use crate::util::errors::ErrorKind;
use crate::util::limits::WarningLimit;
use call_error::CallError;
use calls::{Call, Recipients};
use permissions::{Permissions, Served};
use recent_counts::RecentCounts;

pub(crate) use client_events::ClientEvents;
pub use config::{PushConfig, PushKey, Scope};
pub(crate) use push_clients::serve_clients;
pub(crate) use push_port::PushPort;

static WARNINGS: WarningLimit = WarningLimit::new();

/// Carries out the calls of one node.
struct Push {
    io: Io,
    /// `push.max_keys`.
    max_keys: u32,
    has_push_app: bool,
    gateway: Option<Arc<Gateway>>,
    recent_counts: Arc<RecentCounts>,
}

/// The answer to a call that has succeeded.
#[derive(Default)]
struct Answer {
    /// The call was sent on without the log, so nothing says that it has arrived.
    is_direct: bool,
    /// Members of the JSON object that are encoded already, each with a comma behind it.
    encoded: String,
    fields: Map<String, Value>,
    failed_joins: Vec<FailedJoin>,
}

/// A `join` that has left out sockets, because they would be in too many rooms.
#[derive(Serialize)]
struct FailedJoin {
    /// The index in the batch, or 0 for a single call.
    call: usize,
    /// Only their number, because a key that may join may not be allowed to list sockets.
    sockets: usize,
}

impl Answer {
    fn with(mut self, field: &str, value: impl Into<Value>) -> Self {
        self.fields.insert(field.to_owned(), value.into());
        self
    }

    /// Adds a sentence to the field `hint`.
    fn with_hint(self, hint: &str) -> Self {
        let hints = match self.fields.get("hint").and_then(Value::as_str) {
            Some(earlier) => format!("{earlier}; {hint}"),
            None => hint.to_owned(),
        };
        self.with("hint", hints)
    }

    fn into_json(mut self) -> String {
        if !self.failed_joins.is_empty() {
            self.fields.insert("failed_joins".to_owned(), json!(self.failed_joins));
            self = self.with_hint(&format!(
                "a join has left out sockets that would exceed the limit of rooms (at most {MAX_ROOMS})"
            ));
        }
        let fields = Value::Object(self.fields).to_string();
        if self.encoded.is_empty() { fields } else { ["{", &self.encoded, &fields[1..]].concat() }
    }
}

/// Parses a body for the fuzzer. Returns whether it is a valid call.
#[cfg(feature = "planted-bugs")]
pub fn parse_for_fuzzer(name: u8, body: &[u8]) -> bool {
    let names = CallName::ALL;
    Call::parse(names[usize::from(name) % names.len()], body).is_ok()
}

/// An emit that an operator asks about.
pub(super) struct PlannedEmit {
    pub(super) namespace: Namespace,
    /// `None` for nobody.
    pub(super) target: Option<Target>,
    pub(super) is_volatile: bool,
    /// Whether a socket that recovers would get the packet.
    pub(super) is_replayed: bool,
    /// Why push would refuse the call, although an application could emit to its target.
    pub(super) refusals: Vec<String>,
}

/// Reads the `to` of an `emit` or an `ask`, and its other fields if there are any.
pub(super) fn read_emit(
    io: &Io,
    json: &str,
    other_fields: Option<Map<String, Value>>,
) -> Result<PlannedEmit, String> {
    let to = calls::recipients(fields::Field::new("to", Some(json)));
    let mut to = to.map_err(|error| error.to_string())?;
    let push = Push {
        io: io.clone(),
        max_keys: 0,
        has_push_app: false,
        gateway: None,
        recent_counts: Arc::default(),
    };
    // With a hint in place, the check neither counts nor logs another one.
    let checked = push.check(&mut to, &Permissions::default(), &mut Some(String::new()));
    let mut refusals = Vec::from_iter(
        checked.err().map(|error| format!("the HTTP API rejects this target: {error}")),
    );
    let mut body = other_fields.unwrap_or_default();
    body.insert("to".to_owned(), json!({"everyone": true}));
    body.entry("event").or_insert_with(|| "any".into());
    let is_volatile = body.get("volatile") == Some(&Value::Bool(true));
    let is_ask = body.contains_key("timeout_ms");
    let name = if is_ask { CallName::Ask } else { CallName::Emit };
    if let Err(error) = Call::parse(name, Value::Object(body).to_string().as_bytes()) {
        refusals.push(format!("the HTTP API rejects this body: {error}"));
    }
    let is_replayed = !is_volatile && !is_ask && !push.is_direct(&to.namespace);
    Ok(PlannedEmit {
        namespace: to.namespace,
        target: to.target,
        is_volatile,
        is_replayed,
        refusals,
    })
}

impl Push {
    /// Lets the call see the joins and leaves that workers have made before it. Keep the result
    /// until the call has finished.
    async fn wait_for_room_changes(
        &self,
        barrier: &Barrier,
        call: &mut Call,
    ) -> Option<UnfinishedCall> {
        let uses_only_log = match &*call {
            Call::Token { .. } | Call::ResetPresence => return None,
            Call::Write(to, write) => !self.skips_log(to, write),
            Call::Batch(writes) => !writes.iter().any(|(to, write)| self.skips_log(to, write)),
            _ => false,
        };
        let Passage { index, unfinished } = barrier.wait(uses_only_log).await;
        if uses_only_log {
            return unfinished;
        }
        // Other calls may wait for clients, and must not delay the next rounds meanwhile.
        drop(unfinished);
        if index == 0 {
            return None;
        }
        let targets = call.targets().into_iter().filter_map(|(_, to)| to);
        let mut namespaces: Vec<_> = targets.map(|to| to.namespace.clone()).collect();
        namespaces.sort_unstable();
        namespaces.dedup();
        for namespace in namespaces {
            barrier.wait_until_applied(&namespace, index).await;
        }
        None
    }

    /// `once` is the idempotency key and the digest of the call.
    async fn run(
        &self,
        mut call: Call,
        caller: &Permissions,
        once: Option<([u8; 16], u64)>,
    ) -> Result<Answer, CallError> {
        let (is_batch, mut hint) = (matches!(call, Call::Batch(_)), None);
        for (number, (scope, to)) in call.targets().into_iter().enumerate() {
            let checked = match to {
                Some(to) => caller
                    .check(scope, &to.namespace)
                    .and_then(|()| self.check(to, caller, &mut hint)),
                None => caller.check_scope(scope),
            };
            checked.map_err(|error| {
                if is_batch { error.within(format_args!("calls[{number}]")) } else { error }
            })?;
        }
        caller.check_reach(&call, self.served())?;
        let answer = match call {
            Call::Write(to, write) => self.write(to, write, once).await,
            Call::CountedEmit(to, emit) => self.emit_and_count(to, emit, once).await,
            Call::Rooms(to, page) => self.rooms(to, page).await,
            // No scope was checked, so it must not even store its idempotency key.
            Call::Batch(writes) if writes.is_empty() => Ok(Answer::default()),
            Call::Batch(writes)
                if once.is_none() && writes.iter().all(|(to, it)| self.skips_log(to, it)) =>
            {
                self.emit_directly(writes).await
            }
            Call::Batch(writes) => self.write_all(writes, once, is_batch).await,
            Call::Ask { .. } if once.is_some() => Err(CallError::new(
                ErrorCode::NotReplicated,
                "ask cannot be retried safely; leave the Idempotency-Key out, or use emit",
            )),
            Call::Ask { to, event, timeout } => self.ask(to, event, timeout).await,
            Call::Sockets { to, page } => self.sockets(caller, to, page).await,
            Call::Members { to, limit, after } => self.members(&to, limit, after.as_ref()).await,
            Call::ResetPresence => self.reset_presence().await,
            Call::Token { claims, lifetime } => self.token(caller, claims, lifetime),
        }?;
        Ok(hint.into_iter().fold(answer, |answer, hint| answer.with_hint(&hint)))
    }

    /// Checks a target against this node's namespaces and indexes, and translates its rooms.
    fn check(
        &self,
        to: &mut Recipients,
        caller: &Permissions,
        hint: &mut Option<String>,
    ) -> Result<(), CallError> {
        let gets_hint = !caller.is_limited() || caller.may_see_filtered(to, self.served());
        let name = &*to.namespace;
        if name != "/" && !self.io.has_namespace(name) && self.io.parents().is_empty() {
            let problem = format!("the application has no namespace {name:?}");
            return Err(CallError::new(ErrorCode::UnknownNamespace, problem).within("to.namespace"));
        }
        let Some(Target { rooms, except, filter }) = &mut to.target else { return Ok(()) };
        if self.io.prefixes_id_rooms() {
            for names in [&mut *rooms, except] {
                *names = room_names::to_select(std::mem::take(names).into_vec()).into();
            }
        }
        *filter = filter.take().map(|it| self.io.cluster().prepare_filter(it));
        let Some(filter) = filter else { return Ok(()) };
        let (is_indexed, new_hint) = self.io.cluster().raft().read_state(|state| {
            let within = caller.is_limited().then_some(name);
            let hint =
                if gets_hint { state.filter_hint(filter, within) } else { filter.rounding_hint() };
            (state.session_keys().entries_of(filter).is_some(), hint)
        });
        if rooms.is_empty() && !is_indexed && !to.is_for_everyone {
            let problem = "no key of this filter has an index; add one to the setting session.index, \
                           or add \"everyone\": true to look at every socket";
            return Err(CallError::new(ErrorCode::BadTarget, problem).within("to.session"));
        }
        if new_hint.is_some() && hint.is_none() {
            FILTER_HINTS.add(1);
            if new_hint != filter.rounding_hint() && WARNINGS.admit("filter") {
                warn!(
                    namespace = name,
                    "a session filter has a number where sessions have a string, or the reverse"
                );
            }
            *hint = new_hint;
        }
        Ok(())
    }

    fn served(&self) -> Served<'_> {
        Served { io: &self.io, has_push_app: self.has_push_app, gateway: self.gateway.as_deref() }
    }

    /// The adapter of a namespace, if this node has one. It may have no client in a dynamic one.
    fn adapter(&self, namespace: &str) -> Option<Arc<Adapter>> {
        self.io.namespace(namespace).map(|namespace| namespace.adapter.clone())
    }

    fn is_direct(&self, namespace: &str) -> bool {
        match self.adapter(namespace) {
            Some(adapter) => adapter.is_direct(EmitFlags::default()),
            None => self.io.configured_delivery(namespace) == Some(DeliveryMode::Direct),
        }
    }

    /// Fails unless this node knows the cluster. Without a lease, its knowledge may be old.
    fn require_member(&self, needs_lease: bool) -> Result<(), CallError> {
        let raft = self.io.cluster().raft();
        match raft.current_status() {
            // A node can drain, or be declared dead, before it was ever ready.
            _ if !raft.has_floor_level() => Err(ErrorKind::NoQuorum.into()),
            Status::Ready | Status::Draining => Ok(()),
            Status::Fenced | Status::Down if !needs_lease => Ok(()),
            Status::Starting | Status::Fenced | Status::Down => Err(ErrorKind::NoQuorum.into()),
        }
    }
}
