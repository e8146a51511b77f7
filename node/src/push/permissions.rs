//! Decides what the callers with one key may do and see.
//!
//! The sockets of a connection share that connection, and often a session. So a key for some
//! namespaces could reach into others through both. What a key may do depends only on the
//! namespaces that a client can enter: it may enter another one after the call.

use super::call_error::CallError;
use super::calls::{Call, Recipients, Write};
use super::config::{PushKey, Scope};
use crate::gateway::{Gateway, WorkerNamespaces};
use crate::metrics::push_metrics::ErrorCode;
use crate::server::Io;
use crate::server::auth::USER_KEY;
use crate::util::keys::{self, KeyHash};

/// The default is everything, for a node without keys.
#[derive(Default)]
pub(super) struct Permissions {
    pub(super) hash: KeyHash,
    scopes: Option<Vec<Scope>>,
    /// `None` is all namespaces.
    namespaces: Option<Vec<String>>,
}

/// The namespaces that the clients of a node can enter.
#[derive(Clone, Copy)]
pub(super) struct Served<'a> {
    pub(super) io: &'a Io,
    /// The application `push` refuses all clients of `/`, unless `auth.namespaces` has it.
    pub(super) has_push_app: bool,
    pub(super) gateway: Option<&'a Gateway>,
}

fn forbidden(problem: impl Into<String>) -> CallError {
    CallError::new(ErrorCode::Forbidden, problem)
}

impl Permissions {
    pub(super) fn of(key: &PushKey) -> Option<Self> {
        let hash = keys::read(key.key.as_bytes()).ok()?;
        let namespaces = key.namespaces.clone().filter(|names| !names.iter().any(|it| it == "*"));
        Some(Self { hash, scopes: key.scopes.clone(), namespaces })
    }

    pub(super) fn check_scope(&self, scope: Scope) -> Result<(), CallError> {
        if self.scopes.as_ref().is_none_or(|scopes| scopes.contains(&scope)) {
            return Ok(());
        }
        let scope = format!("{scope:?}").to_lowercase();
        Err(forbidden(format!("this key lacks the scope {scope}; add it in push.keys")))
    }

    pub(super) fn check(&self, scope: Scope, namespace: &str) -> Result<(), CallError> {
        self.check_scope(scope)?;
        if !self.has(namespace) {
            return Err(forbidden(format!(
                "this key lacks the namespace {namespace:?}; add it in push.keys"
            )));
        }
        Ok(())
    }

    pub(super) fn is_limited(&self) -> bool {
        self.namespaces.is_some()
    }

    fn has(&self, namespace: &str) -> bool {
        self.namespaces.as_ref().is_none_or(|names| names.iter().any(|name| name == namespace))
    }

    /// Whether the key has each namespace that a connection can be in.
    fn has_connections(&self, Served { io, has_push_app, gateway }: Served<'_>) -> bool {
        let has_root = || {
            self.has("/") || (has_push_app && io.tokens().is_some_and(|tokens| !tokens.guards("/")))
        };
        !self.is_limited()
            || (io.parents().len() == usize::from(gateway.is_some())
                && gateway.is_none_or(|gateway| self.has_namespaces_of_workers(gateway, io))
                && has_root()
                && io.namespaces().iter().all(|it| it.name() == "/" || self.has(it.name())))
    }

    /// Also looks at the sockets, which can outlive their worker, or have one that names nothing.
    fn has_namespaces_of_workers(&self, gateway: &Gateway, io: &Io) -> bool {
        let named = gateway.worker_namespaces();
        io.cluster().raft().read_state(|state| match named {
            WorkerNamespaces::Unknown => !state.has_sockets(),
            WorkerNamespaces::Only(names) => {
                names.iter().all(|name| self.has(name))
                    && state.namespaces().all(|name| self.has(name))
            }
            WorkerNamespaces::Any => false,
        })
    }

    fn has_token_namespaces(&self, io: &Io) -> bool {
        io.tokens().is_none_or(|tokens| tokens.namespaces().iter().all(|name| self.has(name)))
    }

    /// Whether the key has each namespace that can share a session with `namespace`. Beside
    /// namespaces with tokens, each socket of another one has a session of its own.
    pub(super) fn has_sessions_of(&self, namespace: &str, served: Served<'_>) -> bool {
        let by_tokens = served.io.tokens().is_some_and(|tokens| {
            !tokens.guards(namespace) || self.has_token_namespaces(served.io)
        });
        by_tokens || self.has_connections(served)
    }

    /// Refuses a call that would change or show something in a namespace that the key lacks.
    pub(super) fn check_reach(&self, call: &Call, served: Served<'_>) -> Result<(), CallError> {
        if !self.is_limited() {
            return Ok(());
        }
        let is_unknown = |it: &Gateway| it.worker_namespaces() == WorkerNamespaces::Unknown;
        let may_pass_later = self.has("/")
            && served.gateway.is_some_and(is_unknown)
            && served.io.cluster().raft().read_state(|state| state.has_sockets());
        let checked = match call {
            Call::Write(to, write) => self.check_write(to, write, served),
            Call::CountedEmit(to, _) | Call::Rooms(to, _) => self.check_filter(to, served),
            Call::Batch(writes) => writes.iter().enumerate().try_for_each(|(at, (to, write))| {
                let checked = self.check_write(to, write, served);
                checked.map_err(|error| error.within(format_args!("calls[{at}]")))
            }),
            Call::Ask { to, .. } | Call::Sockets { to, .. } => self.check_filter(to, served),
            Call::ResetPresence => {
                return Err(forbidden(
                    "this call covers all namespaces; use a key that is not limited to namespaces",
                ));
            }
            // The keys of `info` are meant for clients.
            Call::Members { .. } | Call::Token { .. } => Ok(()),
        };
        let hides_sessions = || matches!(call, Call::Sockets { to, .. } if !self.has_sessions_of(&to.namespace, served));
        if may_pass_later && (checked.is_err() || hides_sessions()) {
            let problem = "no worker has told this node its namespaces yet; try again";
            return Err(CallError::new(ErrorCode::Overloaded, problem));
        }
        checked
    }

    fn check_write(
        &self,
        to: &Recipients,
        write: &Write,
        served: Served<'_>,
    ) -> Result<(), CallError> {
        match write {
            // The caller does not learn whom an emit has reached.
            Write::Emit { .. } => Ok(()),
            Write::SetSession(_) if !self.has_sessions_of(&to.namespace, served) => {
                Err(forbidden(format!("set_session changes {SHARED_SESSIONS}")))
            }
            Write::Disconnect { close: true } if !self.has_connections(served) => Err(forbidden(
                "also disconnects sockets in namespaces that this key lacks; leave it out, or use \
                 a key without namespaces",
            )
            .within("close")),
            Write::Reconnect | Write::Revoke { .. } if !self.has_connections(served) => {
                Err(forbidden(
                    "this call closes connections, also in namespaces that this key lacks; use a \
                     key without namespaces",
                ))
            }
            // A revocation outlasts the workers that serve now.
            Write::Revoke { .. }
                if served.gateway.is_some() && !self.has_token_namespaces(served.io) =>
            {
                Err(forbidden("revoke needs a key with all of auth.namespaces"))
            }
            _ => self.check_filter(to, served),
        }
    }

    /// The sockets that a filter selects tell what their sessions contain.
    fn check_filter(&self, to: &Recipients, served: Served<'_>) -> Result<(), CallError> {
        if self.may_see_filtered(to, served) {
            return Ok(());
        }
        let problem = format!("keys other than user show {SHARED_SESSIONS}");
        Err(forbidden(problem).within("to.session"))
    }

    /// Whether the caller may learn which sessions match the filter of a target.
    pub(super) fn may_see_filtered(&self, to: &Recipients, served: Served<'_>) -> bool {
        let filter = to.target.as_ref().and_then(|target| target.filter.as_ref());
        filter.is_none_or(|filter| filter.pairs().iter().all(|(key, _)| *key == USER_KEY))
            || self.has_sessions_of(&to.namespace, served)
    }
}

const SHARED_SESSIONS: &str = "sessions that are shared with namespaces which this key lacks; use \
                               rooms, or a key with all namespaces of these clients";
