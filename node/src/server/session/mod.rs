//! The session of a client: a replicated JSON object.

mod http_layer;
pub(super) mod session_lookup;

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytestring::ByteString;
use http::HeaderValue;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use tokio::sync::oneshot;
use tracing::debug;

use super::base::error::Error;
use super::base::handler_calls;
use super::base::session_store::pending_session::{Done, Edit};
use super::base::session_store::session_results::{Reading, SessionError};
use super::base::session_store::sessions::{SessionRef, Sessions};
use super::objects::server_object::Io;
use super::objects::socket_object::Socket;
use crate::raft::Receipt;
use crate::state::{Change, Namespace, Outcome, SessionEdit, SessionId, SessionMerge, Target};
use crate::util::errors::ErrorKind;

pub use http_layer::{SessionLayer, SessionService};

/// The session of a client: a JSON object that all nodes share.
///
/// With the setting `session.sources`, a session belongs to a client: all its sockets and HTTP
/// requests share the session, on all nodes. The session ends when nobody has used it for
/// `session.max_age`. Without this setting, each connection has a session of its own, which ends
/// with the connection.
///
/// ```
/// # use flotilla::prelude::*;
/// # async fn example(session: Session) -> anyhow::Result<()> {
/// session.set("theme", "dark").await?;
/// let has_theme = session.get().contains_key("theme");
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Session {
    id: SessionId,
    io: Io,
    /// Set if `session.sources` is set.
    session_ref: Option<Arc<SessionRef>>,
}

impl Session {
    pub(crate) fn new(id: SessionId, io: Io) -> Self {
        Self { id, io, session_ref: None }
    }

    pub(crate) fn from_ref(session_ref: Arc<SessionRef>, io: Io) -> Self {
        Self { id: session_ref.id, io, session_ref: Some(session_ref) }
    }

    /// Returns the id of the session, for [`Io::session`].
    pub fn id(&self) -> SessionId {
        self.id
    }

    /// Returns the object as this node knows it, including the writes of this node that are not
    /// committed yet. To read one key that may be absent, use [`value`](Self::value).
    pub fn get(&self) -> Arc<Map<String, Value>> {
        self.io.pending_writes().read(self.io.cluster(), self.id).0
    }

    /// Decodes the object: see [`get`](Self::get).
    pub fn get_as<T: DeserializeOwned>(&self) -> Result<T, serde_json::Error> {
        serde_json::from_value(Value::Object(Map::clone(&self.get())))
    }

    /// Returns the object with its revision. Change the object, and then [`save`](Self::save) it.
    pub fn read(&self) -> Reading {
        let (object, revision) = self.io.pending_writes().read(self.io.cluster(), self.id);
        Reading { object: Map::clone(&object), revision }
    }

    /// Returns the revision of the object that [`get`](Self::get) returns. 0 if the session does
    /// not exist. Revisions have no order: you can only compare whether they are equal.
    pub fn revision(&self) -> u64 {
        self.io.pending_writes().read(self.io.cluster(), self.id).1
    }

    /// Returns the time at which the session ends if nobody uses it until then. `None` if it ends
    /// with its connection.
    ///
    /// A session does not end while one of its sockets is connected or can still be recovered.
    pub fn expires_at(&self) -> Option<SystemTime> {
        let view = self.io.cluster().view();
        let row = view.session_row(self.id).filter(|row| row.keep_ms > 0)?;
        Some(UNIX_EPOCH + Duration::from_millis(row.expires_ms))
    }

    /// Changes the object.
    ///
    /// `change` runs at once, and the write keeps its order with the emits and joins of this node.
    /// If another write comes first, from this node or another one, `change` runs again on the new
    /// object, so that no write is lost. So `change` should do nothing but change the object. It
    /// may read sessions. If it panics when it runs again, the node logs an error, and the write
    /// fails with [`ErrorKind::Panicked`], and never takes effect.
    ///
    /// Resolves when the cluster has committed the write, and session filters on this node see it.
    pub fn update(
        &self,
        change: impl FnMut(&mut Map<String, Value>) + Send + 'static,
    ) -> SessionUpdate {
        self.write(Edit::Change(Box::new(change)))
    }

    /// Replaces the object, unless the session has changed since [`read`](Self::read). In this
    /// case, the result is [`SessionError::Conflict`].
    pub fn save(&self, reading: Reading) -> SessionUpdate {
        self.write(Edit::Replace(reading))
    }

    fn write(&self, edit: Edit) -> SessionUpdate {
        let (mut done, update) = SessionUpdate::pending();
        if let Some(waiter) = done.first_answer.take() {
            done.first_answer = Some(match handler_calls::delay_connect() {
                // A write beyond a limit would fail again at the client's next attempt.
                Some(finish) => waiter.before_result(move |answer| {
                    finish(!answer.as_ref().is_err_and(|error| error.is_temporary()));
                }),
                None => waiter,
            });
        }
        let cluster = self.io.cluster();
        if let Some(session_ref) = &self.session_ref {
            session_ref.set_written();
        }
        if self.io.pending_writes().write(cluster, self.id, self.session_ref.clone(), edit, done) {
            let (io, id) = (self.io.clone(), self.id);
            cluster.spawn(async move { io.pending_writes().settle(io.cluster(), id).await });
        }
        update
    }

    /// Returns the object with all writes that any node has made before this call.
    pub async fn reload(&self) -> Result<Reading, SessionError> {
        // When this change has been applied here, so have all changes before it in the log.
        match self.propose(Change::SessionTouch { session: self.id, keep_ms: 0 }).await {
            Ok(Outcome::UnknownSession) if self.was_created() => Err(SessionError::Over),
            Ok(_) => Ok(self.read()),
            Err(error) => Err(SessionError::of(error)),
        }
    }

    /// Extends the life of the session, as if its client had used it now. With the setting
    /// `session.sources`, creates a new session that does not exist yet, and fails with
    /// [`SessionError::Over`] for a session that has ended.
    ///
    /// With this setting, you can call this method often: it writes a log entry only if the
    /// session was unused for a tenth of `session.max_age`.
    pub fn touch(&self) -> SessionUpdate {
        let raft = self.io.cluster().raft();
        let view = raft.view();
        let is_touch_due = |sessions: &Sessions| match view.session_row(self.id) {
            Some(row) => sessions.is_touch_due(row, raft.now_ms()),
            None => true,
        };
        if !self.io.sessions().is_none_or(|sessions| is_touch_due(sessions)) {
            return SessionUpdate::done(Ok(()));
        }
        let max_age =
            self.session_ref.as_ref().and_then(|session_ref| session_ref.max_age_to_create());
        if let Some(session_ref) = self.session_ref.as_ref().filter(|_| max_age.is_some()) {
            if let Err(error) = self.io.check_new_session(self.id) {
                return SessionUpdate::done(Err(error.into()));
            }
            session_ref.set_written();
        }
        let keep_ms = max_age.map_or(0, |max_age| max_age.as_millis() as u64);
        let (session_ref, is_kept) = (self.session_ref.clone(), self.session_ref.is_some());
        self.start_update(Change::SessionTouch { session: self.id, keep_ms }, move |outcome| {
            match (outcome, session_ref) {
                // Without `session.sources`, `UnknownSession` is no error: the session does not
                // exist before its first write.
                (Outcome::UnknownSession, _) if is_kept => return Err(ErrorKind::SessionOver),
                (Outcome::Applied, Some(session_ref)) => session_ref.set_created(),
                (_, _) => {}
            }
            Ok(())
        })
    }

    /// Ends the session. Its sockets then have an empty session.
    ///
    /// With the setting `session.sources`, later writes fail with [`SessionError::Over`], and the
    /// client gets a new session with its next connection or HTTP request.
    ///
    /// A socket that is recovered later has an empty session, too.
    pub fn destroy(&self) -> SessionUpdate {
        if let Some(session_ref) = &self.session_ref {
            session_ref.set_destroyed();
        }
        self.start_update(Change::SessionDestroy { session: self.id }, |_outcome| Ok(()))
    }

    /// Ends this session, and returns a new, empty one for the client. Call this when a user logs
    /// in or out, because others may know the old token.
    ///
    /// In an HTTP request, the response sets the new cookie. Over a socket, send the client the
    /// new [token](Self::token): it uses the new session when it connects again.
    ///
    /// If the session has been regenerated before, this call replaces its latest successor.
    pub fn regenerate(
        &self,
    ) -> impl Future<Output = Result<Self, SessionError>> + Send + 'static + use<> {
        let regenerated = self.io.sessions().map(|sessions| {
            let successor = sessions.new_session();
            let keep_ms = sessions.max_age().as_millis() as u64;
            // Proposed before `set_successor`, because another call may then destroy the new
            // session at once.
            let created = self.propose(Change::SessionTouch { session: successor.id, keep_ms });
            let replaced = match &self.session_ref {
                Some(session_ref) => {
                    Self::from_ref(session_ref.set_successor(&successor).clone(), self.io.clone())
                }
                None => self.clone(),
            };
            (replaced.destroy(), created, Self::from_ref(successor, self.io.clone()))
        });
        async move {
            let Some((destroyed, created, session)) = regenerated else {
                return Err(SessionError::OfConnection);
            };
            destroyed.await?;
            created.await.map_err(SessionError::of)?;
            session.session_ref.iter().for_each(|session_ref| session_ref.set_created());
            Ok(session)
        }
    }

    /// Returns the token with which the client returns to the session, in its cookie, query or
    /// `auth`. `None` without the setting `session.sources`.
    ///
    /// Treat the token like a password: any client that knows it has the session.
    pub fn token(&self) -> Option<String> {
        self.io.sessions().map(|sessions| sessions.token(self.id))
    }

    /// Returns the value of a `Set-Cookie` header for the session. `None` without the setting
    /// `session.sources`.
    pub fn cookie(&self) -> Option<HeaderValue> {
        self.io.sessions().map(|sessions| sessions.cookie_for(self.id))
    }

    /// Whether the cluster has created the session. If so, a missing session has ended.
    fn was_created(&self) -> bool {
        let is_created = |session_ref: &Arc<SessionRef>| session_ref.max_age_to_create().is_none();
        self.session_ref.as_ref().is_some_and(is_created)
    }

    fn propose(&self, change: Change) -> Receipt {
        self.io.cluster().raft().proposals().enqueue(change)
    }

    /// Proposes a change. `to_result` turns its outcome into the result of the update.
    fn start_update(
        &self,
        change: Change,
        to_result: impl FnOnce(&Outcome) -> Result<(), ErrorKind> + Send + 'static,
    ) -> SessionUpdate {
        let (done, update) = SessionUpdate::pending();
        let (waiter, _receipt) = Receipt::pending();
        let waiter = waiter.before_result(move |answer| {
            done.send(
                answer.as_ref().map_err(|kind| *kind).and_then(to_result).map_err(Error::from),
            );
        });
        self.io.cluster().raft().proposals().enqueue_with(change, waiter);
        update
    }

    /// Returns the value of one key, as this node knows it. It is `null` if the session does not
    /// have the key.
    pub fn value(&self, key: &str) -> Value {
        self.get().get(key).cloned().unwrap_or_default()
    }

    /// Sets one key to `value`. A reference counts as its value. The other keys stay as they are.
    ///
    /// Resolves like [`update`](Self::update). If the new value depends on the old one, use
    /// `update`, so that no write of another node is lost.
    pub fn set(&self, key: &str, value: impl Serialize) -> SessionUpdate {
        let value = match serde_json::to_value(value) {
            Ok(value) => value,
            Err(error) => return SessionUpdate::done(Err(Error::encode(error))),
        };
        let key = key.to_owned();
        self.update(move |object| {
            object.insert(key.clone(), value.clone());
        })
    }

    /// Removes one key. The other keys stay as they are.
    pub fn remove(&self, key: &str) -> SessionUpdate {
        let key = key.to_owned();
        self.update(move |object| {
            object.remove(&key);
        })
    }

    /// The object as JSON text, and its revision.
    pub(crate) fn text(&self) -> (ByteString, u64) {
        self.io.pending_writes().read_text(self.io.cluster(), self.id)
    }
}

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Session").field(&self.id).finish()
    }
}

/// The outcome of a call that changes a session. The call takes effect even if you drop this
/// value.
///
/// Resolves when the cluster has committed the change and this node has applied it.
#[derive(Debug)]
pub struct SessionUpdate {
    result: oneshot::Receiver<Result<(), Error>>,
    /// See [`Done::first_answer`]. `None` once the caller has polled this value.
    first_answer: Option<Receipt>,
}

impl SessionUpdate {
    fn pending() -> (Done, Self) {
        let (sender, result) = oneshot::channel();
        let (waiter, receipt) = Receipt::pending();
        let done = Done { result: sender, first_answer: Some(waiter) };
        (done, Self { result, first_answer: Some(receipt) })
    }

    pub(in crate::server) fn done(result: Result<(), Error>) -> Self {
        let (done, update) = Self::pending();
        done.send(result);
        update
    }

    /// Resolves like this value, but a failure has its exact cause.
    pub fn detailed(mut self) -> impl Future<Output = Result<(), Error>> + Send + Unpin {
        poll_fn(move |context| self.poll_detailed(context))
    }

    pub(in crate::server) fn poll_detailed(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), Error>> {
        self.first_answer = None;
        let received = std::task::ready!(Pin::new(&mut self.result).poll(context));
        // The sender is dropped without a result only if the node stops.
        let result = received.unwrap_or_else(|_| Err(ErrorKind::Timeout.into()));
        handler_calls::note_awaited(&result);
        Poll::Ready(result)
    }
}

impl Drop for SessionUpdate {
    fn drop(&mut self) {
        // `Done` logs a later failure.
        self.result.close();
        if let Ok(Err(error)) = self.result.try_recv() {
            handler_calls::log_unawaited(&error);
        }
        if let Some(receipt) = self.first_answer.take() {
            let finish = handler_calls::begin_unawaited();
            receipt.on_result(|answer| finish(answer.err()));
        }
    }
}

impl Future for SessionUpdate {
    type Output = Result<(), SessionError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.poll_detailed(context).map_err(SessionError::of)
    }
}

impl Socket {
    /// Returns the session of the client: a JSON object that all nodes share.
    pub fn session(&self) -> Session {
        match self.session_ref() {
            Some(session_ref) => Session::from_ref(session_ref.clone(), self.io()),
            None => Session::new(self.session_id(), self.io()),
        }
    }

    /// Edits the session of a socket that the cluster may not know yet, as middleware does.
    pub(crate) fn edit_session_early(&self, edit: SessionEdit) {
        let session = self.session();
        // Middleware often sets the same values in each namespace of a connection, and each write
        // has an effect for all its sockets.
        let (current, revision) = session.io.pending_writes().read(self.cluster(), session.id);
        let is_set = |(key, value): (&String, &Value)| current.get(key) == Some(value);
        if revision != 0
            && edit.set.iter().all(is_set)
            && !edit.remove.iter().any(|key| current.contains_key(key))
        {
            return;
        }
        let (updated, socket) = (session.update(move |object| edit.apply_to(object)), self.id());
        self.cluster().spawn(async move {
            if let Err(error) = updated.detailed().await {
                debug!(%socket, %error, "the session of a connecting socket was not set");
            }
        });
    }
}

impl Io {
    pub(crate) fn max_session_bytes(&self) -> usize {
        self.0.settings.session.max_bytes
    }

    /// Whether the cluster may create this session, unless it has it already.
    pub(in crate::server) fn check_new_session(&self, id: SessionId) -> Result<(), ErrorKind> {
        self.pending_writes().total_limit.check(self.cluster(), Some(id), 0)
    }

    /// The change that edits the sessions of a target.
    pub(crate) fn session_merge(
        &self,
        namespace: Namespace,
        target: Target,
        edit: SessionEdit,
    ) -> Result<Change, ErrorKind> {
        let (limit, bytes) = (&self.pending_writes().total_limit, edit.set_text().len());
        if !edit.set.is_empty() {
            limit.check(self.cluster(), None, bytes)?;
        }
        let (salt, max_bytes) = (crate::util::random::number(), self.max_session_bytes() as u64);
        Ok(Change::SessionMerge(Box::new(SessionMerge {
            namespace,
            target,
            edit,
            salt,
            max_bytes,
            max_total_bytes: limit.for_text_of(self.cluster(), bytes),
        })))
    }
}
