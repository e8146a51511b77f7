//! Proposes the session writes of this node, awaits their answers, and repeats refused ones.
//! `pending_session.rs` has the rules.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};

use bytestring::ByteString;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use hashbrown::hash_map::Entry;
use tracing::error;

use super::config::SessionConfig;
use super::pending_session::{
    Done, Edit, FinishedEdits, MAX_TRIES, NewValue, Object, PendingSession, Write, queue_behind,
};
use super::sessions::SessionRef;
use super::total_limit::TotalLimit;
use crate::adapter::Cluster;
use crate::metrics::CLIENT_LIMITS;
use crate::raft::Receipt;
use crate::server::base::error::Error;
use crate::state::{SessionId, State};
use crate::util::errors::ErrorKind;
use crate::util::lock::Lock as _;
use crate::util::random;

/// The sessions for which this node has pending writes.
///
/// The lock is not held while a change runs, because the change is code of the application and may
/// read sessions.
pub(crate) struct PendingWrites {
    sessions: Mutex<HashMap<SessionId, PendingSession, FixedState>>,
    /// The longest JSON text of a session.
    max_bytes: usize,
    pub(crate) total_limit: TotalLimit,
}

impl PendingWrites {
    pub(in crate::server) fn new(config: &SessionConfig) -> Self {
        Self {
            sessions: Mutex::default(),
            max_bytes: config.max_bytes,
            total_limit: TotalLimit(config.max_total_bytes),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.sessions.locked_despite_panics().is_empty()
    }

    /// Returns the object and its revision, with the pending writes of this node.
    pub(in crate::server) fn read(&self, cluster: &Cluster, id: SessionId) -> (Object, u64) {
        if let Some(pending) = self.sessions.locked_despite_panics().get(&id) {
            return (pending.object.clone(), pending.revision);
        }
        let (revision, object) = committed(cluster, id);
        (object, revision)
    }

    /// Like [`read`](Self::read), with the object as JSON text.
    pub(in crate::server) fn read_text(
        &self,
        cluster: &Cluster,
        id: SessionId,
    ) -> (ByteString, u64) {
        if let Some(pending) = self.sessions.locked_despite_panics().get(&id) {
            let text = serde_json::to_string(&pending.object).expect("a JSON object is JSON");
            return (text.into(), pending.revision);
        }
        let row =
            |state: &State| state.session_row(id).map(|row| (row.shared_text(), row.revision));
        cluster.raft().read_state(row).unwrap_or((ByteString::from_static("{}"), 0))
    }

    /// Whether this node has a pending write of the session.
    pub(in crate::server) fn has(&self, id: SessionId) -> bool {
        self.sessions.locked_despite_panics().contains_key(&id)
    }

    /// Proposes a write that is based on the pending ones, or queues it while refused writes are
    /// repeated. Returns true if the caller must start a task that [settles](Self::settle) the
    /// writes of this session.
    pub(in crate::server) fn write(
        &self,
        cluster: &Cluster,
        id: SessionId,
        session_ref: Option<Arc<SessionRef>>,
        edit: Edit,
        done: Done,
    ) -> bool {
        let mut write = Write::new(edit, session_ref, done);
        let mut finished = FinishedEdits::new();
        loop {
            let (revision, object) = match self.sessions.locked_despite_panics().get_mut(&id) {
                Some(PendingSession { retries: Some(retries), .. }) => {
                    queue_behind(retries, write, &mut finished);
                    return false;
                }
                Some(pending) => (pending.revision, pending.object.clone()),
                None => committed(cluster, id),
            };
            let value =
                match self.check(cluster, id, write.apply(&object, revision, self.max_bytes)) {
                    Ok(value) => value,
                    Err(error) => {
                        write.finish(Err(error));
                        return false;
                    }
                };
            // The lock is held while the write is proposed, so that the writes are in the log in
            // the order in which they are based on each other.
            let mut sessions = self.sessions.locked_despite_panics();
            match sessions.entry(id) {
                Entry::Vacant(entry) => {
                    let pending = entry.insert(PendingSession::new(revision, object));
                    propose(pending, cluster, id, value, write);
                    return true;
                }
                Entry::Occupied(mut entry) if entry.get().accepts_write_on(revision) => {
                    propose(entry.get_mut(), cluster, id, value, write);
                    return false;
                }
                // Another write of this node was proposed since the object was read.
                Entry::Occupied(_) => write.tries += 1,
            }
            drop(sessions);
            if write.tries >= MAX_TRIES {
                write.finish(Err(ErrorKind::SessionContended.into()));
                return false;
            }
        }
    }

    /// Refuses a value that does not fit among all sessions. Counts one that is too large.
    fn check(
        &self,
        cluster: &Cluster,
        id: SessionId,
        value: Result<NewValue, Error>,
    ) -> Result<NewValue, Error> {
        if value.as_ref().is_err_and(|error| error.kind() == ErrorKind::SessionTooLarge) {
            CLIENT_LIMITS.large_sessions.add(1);
        }
        let value = value?;
        self.total_limit.check(cluster, Some(id), value.bytes())?;
        Ok(value)
    }

    /// Waits for the answers to the writes of a session, one after the other, until none is
    /// pending.
    pub(in crate::server) async fn settle(&self, cluster: &Cluster, id: SessionId) {
        while let Some(receipt) = self.first_receipt(id) {
            let answer = receipt.await;
            let mut finished = FinishedEdits::new();
            let must_retry = match self.sessions.locked_despite_panics().get_mut(&id) {
                Some(pending) => {
                    pending.handle_answer(answer, || committed(cluster, id), &mut finished)
                }
                None => false,
            };
            if must_retry {
                self.retry_writes(cluster, id);
            }
        }
    }

    /// Returns the receipt of the first write. Removes the session if it has no pending write.
    fn first_receipt(&self, id: SessionId) -> Option<Receipt> {
        let mut sessions = self.sessions.locked_despite_panics();
        let Entry::Occupied(mut pending) = sessions.entry(id) else { return None };
        match pending.get_mut().writes.front_mut() {
            Some(first) => first.receipt.take(),
            None => {
                pending.remove();
                None
            }
        }
    }

    /// Repeats the refused writes, each based on the one before.
    fn retry_writes(&self, cluster: &Cluster, id: SessionId) {
        while let Some((mut write, revision, object)) = self.next_retry(id) {
            let apply = || write.apply(&object, revision, self.max_bytes);
            let value = catch_unwind(AssertUnwindSafe(apply)).unwrap_or_else(|_panic| {
                // The line does not name the session, because its id can be a token.
                error!("a session update function panicked");
                Err(ErrorKind::Panicked.into())
            });
            match value {
                Ok(value) => {
                    if let Some(pending) = self.sessions.locked_despite_panics().get_mut(&id) {
                        propose(pending, cluster, id, value, write);
                    }
                }
                Err(error) => drop(write.finish(Err(error))),
            }
        }
    }

    /// Returns the next write to repeat, with the revision and the object on which to base it. If
    /// none is left, ends the retries, so that new writes are proposed directly again.
    fn next_retry(&self, id: SessionId) -> Option<(Write, u64, Object)> {
        let mut sessions = self.sessions.locked_despite_panics();
        let pending = sessions.get_mut(&id)?;
        let next = pending.retries.as_mut()?.pop_front();
        if next.is_none() {
            pending.retries = None;
        }
        next.map(|write| (write, pending.revision, pending.object.clone()))
    }
}

/// Returns the committed revision and object of a session, as far as this node has applied the
/// log.
fn committed(cluster: &Cluster, id: SessionId) -> (u64, Object) {
    let row = |state: &State| state.session_row(id).cloned();
    let row = cluster.raft().read_state(row);
    row.map(|row| (row.revision, Arc::new(row.object().into_owned()))).unwrap_or_default()
}

/// Proposes `write`, which changes the session to `value`.
fn propose(
    pending: &mut PendingSession,
    cluster: &Cluster,
    id: SessionId,
    value: NewValue,
    mut write: Write,
) {
    let raft = cluster.raft();
    let changes = pending.advance(id, raft.node_id(), random::number(), value, &write);
    if let Some(create) = changes.create {
        // If this change fails, so does the write.
        let _ = raft.proposals().enqueue_without_receipt(create);
    }
    raft.proposals().enqueue_with(changes.put, write.new_waiter());
    pending.writes.push_back(write);
}
