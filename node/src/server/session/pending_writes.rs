//! Session writes of this node that are not committed yet.
//!
//! A write names the revision of the session on which it is based. The state refuses the write if
//! the session has another revision by then. A node can compute the revision that its own write
//! will create ([`next_revision`]). So it proposes the next write at once, based on the one before,
//! without waiting.
//!
//! If a write of another node is committed in between, all later writes of this node are refused.
//! The node then repeats them, in their order, on the new object. If a write fails because there is
//! no quorum, the writes that are based on it fail with the same error.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use foldhash::fast::FixedState;
use hashbrown::HashMap;
use hashbrown::hash_map::Entry;
use serde_json::{Map, Value};
use tokio::sync::oneshot;
use tracing::error;

use super::SessionRef;
use super::session_results::{Reading, SessionError};
use crate::adapter::Cluster;
use crate::raft::{Answer, ProposeError, Receipt};
use crate::random;
use crate::state::{Change, Outcome, SessionId, next_revision};

type Object = Arc<Map<String, Value>>;
type BoxChange = Box<dyn FnMut(&mut Map<String, Value>) + Send>;
type Done = oneshot::Sender<Result<(), SessionError>>;

/// The sessions for which this node has pending writes.
///
/// The lock is not held while a change runs, because the change is code of the application and may
/// read sessions.
pub(crate) struct PendingWrites {
    sessions: Mutex<HashMap<SessionId, PendingSession, FixedState>>,
    /// The longest JSON text of a session.
    max_bytes: usize,
}

/// A session as it will be when all pending writes of this node are committed.
struct PendingSession {
    revision: u64,
    object: Object,
    /// The proposed writes without an answer, in their order. A task awaits the first one.
    writes: VecDeque<Write>,
    /// Set while refused writes are repeated: the writes that are not proposed again yet, followed
    /// by new ones.
    retries: Option<VecDeque<Write>>,
}

/// The object that a write creates, and its JSON text.
struct NewValue {
    object: Map<String, Value>,
    text: String,
}

/// What a write does with the object of a session.
pub(in crate::server) enum Edit {
    Change(BoxChange),
    /// Replaces the object, if the session still has the revision that was read.
    Replace(Reading),
}

struct Write {
    edit: Edit,
    /// Set if `session.sources` is set.
    session_ref: Option<Arc<SessionRef>>,
    /// `None` while the receipt is awaited.
    receipt: Option<Receipt>,
    /// The revision on which the write is based.
    expected: u64,
    tries: usize,
    done: Done,
}

/// How often a write is tried before it fails with [`SessionError::Contended`].
const MAX_TRIES: usize = 1000;

/// How many writes can wait while refused writes are repeated. The proposal queue does not count
/// them yet, so they have a limit of their own: the default of `raft.max_queued_changes`.
const MAX_WAITING_WRITES: usize = 200_000;

impl PendingWrites {
    pub(in crate::server) fn new(max_bytes: usize) -> Self {
        Self { sessions: Mutex::default(), max_bytes }
    }

    /// Returns the object and its revision, with the pending writes of this node.
    pub(in crate::server) fn read(&self, cluster: &Cluster, id: SessionId) -> (Object, u64) {
        if let Some(pending) = self.lock().get(&id) {
            return (pending.object.clone(), pending.revision);
        }
        let (revision, object) = committed(cluster, id);
        (object, revision)
    }

    /// Whether this node has a pending write of the session.
    pub(in crate::server) fn has(&self, id: SessionId) -> bool {
        self.lock().contains_key(&id)
    }

    /// Proposes a write that is based on the pending ones. Returns true if the caller must start a
    /// task that [settles](Self::settle) the writes of this session.
    pub(in crate::server) fn write(
        &self,
        cluster: &Cluster,
        id: SessionId,
        session_ref: Option<Arc<SessionRef>>,
        edit: Edit,
        done: Done,
    ) -> bool {
        let mut write = Write { edit, session_ref, receipt: None, expected: 0, tries: 0, done };
        loop {
            let (revision, object) = match self.lock().get_mut(&id) {
                Some(PendingSession { retries: Some(retries), .. }) => {
                    queue_behind(retries, write);
                    return false;
                }
                Some(pending) => (pending.revision, pending.object.clone()),
                None => committed(cluster, id),
            };
            let value = match write.apply(&object, revision, self.max_bytes) {
                Ok(value) => value,
                Err(error) => {
                    write.finish(Err(error));
                    return false;
                }
            };
            // The lock is held while the write is proposed, so that the writes are in the log in
            // the order in which they are based on each other.
            let mut sessions = self.lock();
            match sessions.entry(id) {
                Entry::Vacant(entry) => {
                    let pending = entry.insert(PendingSession::new(revision, object));
                    pending.propose(cluster, id, value, write);
                    return true;
                }
                Entry::Occupied(mut entry) if entry.get().accepts_write_on(revision) => {
                    entry.get_mut().propose(cluster, id, value, write);
                    return false;
                }
                // Another write of this node was proposed since the object was read.
                Entry::Occupied(_) => write.tries += 1,
            }
            if write.tries >= MAX_TRIES {
                write.finish(Err(SessionError::Contended));
                return false;
            }
        }
    }

    /// Waits for the answers to the writes of a session, one after the other, until none is
    /// pending.
    pub(in crate::server) async fn settle(&self, cluster: &Cluster, id: SessionId) {
        while let Some(receipt) = self.first_receipt(id) {
            let answer = receipt.await;
            let must_retry = match self.lock().get_mut(&id) {
                Some(pending) => pending.handle_answer(answer, || committed(cluster, id)),
                None => false,
            };
            if must_retry {
                self.retry_writes(cluster, id);
            }
        }
    }

    /// Returns the receipt of the first write. Removes the session if it has no pending write.
    fn first_receipt(&self, id: SessionId) -> Option<Receipt> {
        let mut sessions = self.lock();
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
                error!("the change of a session panicked");
                // `SessionError` has no variant for a panic, and cannot get one.
                Err(ProposeError::Timeout.into())
            });
            match value {
                Ok(value) => {
                    if let Some(pending) = self.lock().get_mut(&id) {
                        pending.propose(cluster, id, value, write);
                    }
                }
                Err(error) => write.finish(Err(error)),
            }
        }
    }

    /// Returns the next write to repeat, with the revision and the object on which to base it. If
    /// none is left, ends the retries, so that new writes are proposed directly again.
    fn next_retry(&self, id: SessionId) -> Option<(Write, u64, Object)> {
        let mut sessions = self.lock();
        let pending = sessions.get_mut(&id)?;
        let next = pending.retries.as_mut()?.pop_front();
        if next.is_none() {
            pending.retries = None;
        }
        next.map(|write| (write, pending.revision, pending.object.clone()))
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<SessionId, PendingSession, FixedState>> {
        // If the destructor of a change panics, the sessions are still consistent.
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PendingSession {
    fn new(revision: u64, object: Object) -> Self {
        Self { revision, object, writes: VecDeque::new(), retries: None }
    }

    /// Whether a write that is based on `revision` can be proposed now.
    fn accepts_write_on(&self, revision: u64) -> bool {
        self.retries.is_none() && self.revision == revision
    }

    /// Proposes `write`, which changes the session to `value`.
    fn propose(&mut self, cluster: &Cluster, id: SessionId, value: NewValue, write: Write) {
        if self.revision == 0
            && let Some(max_age) =
                write.session_ref.as_ref().and_then(|session_ref| session_ref.max_age_to_create())
        {
            // The first revision depends only on the node. So it is the same if a socket of this
            // node creates the session first. If this change fails, so does the write.
            let keep_ms = max_age.as_millis() as u64;
            let create = Change::SessionTouch { session: id, keep_ms };
            let _ = cluster.raft().proposals().propose_quiet(create);
            self.revision = next_revision(0, cluster.raft().node_id());
        }
        let expected = self.revision;
        // The salt makes the revision unique. Without it, a later write could create the same
        // revision after this one has failed, and a `save` that has read this one would overwrite
        // the later one.
        let salt = random::number();
        let change = Change::SessionPut { session: id, expected, salt, value: value.text.into() };
        let receipt = Some(cluster.raft().proposals().propose(change));
        self.revision = next_revision(expected, cluster.raft().node_id() ^ salt);
        self.object = Arc::new(value.object);
        self.writes.push_back(Write { receipt, expected, ..write });
    }

    /// Handles the answer to the first write. Returns true if writes must be
    /// [repeated](PendingWrites::retry_writes), based on the `committed` revision and object.
    fn handle_answer(&mut self, answer: Answer, committed: impl FnOnce() -> (u64, Object)) -> bool {
        let Some(mut first) = self.writes.pop_front() else { return false };
        match answer {
            Ok(Outcome::Conflict { revision, .. }) if revision == first.expected => {
                first.finish(Err(SessionError::TooDeep));
            }
            Ok(Outcome::Conflict { .. }) => {
                first.tries += 1;
                if first.tries < MAX_TRIES {
                    self.writes.push_front(first);
                } else {
                    first.finish(Err(SessionError::Contended));
                }
            }
            Ok(_) => {
                first.finish(Ok(()));
                return false;
            }
            Err(error) => {
                first.finish(Err(error.into()));
                // The write may still be applied. The next ones are based on it, and get answers of
                // their own.
                if !error.is_final() {
                    return false;
                }
                // The next writes are based on this one, so the state will refuse them. They fail
                // at once: repeated, most of them would fail with the same error.
                for next in self.writes.drain(..) {
                    next.finish(Err(error.into()));
                }
            }
        }
        // The earlier proposals of the repeated writes cannot take effect: they are ahead of the
        // new ones in the log, and are based on a revision that no longer exists.
        (self.revision, self.object) = committed();
        self.retries = Some(std::mem::take(&mut self.writes));
        true
    }
}

impl Write {
    /// Applies the write to an object with this revision. The revision is 0 if the session does not
    /// exist.
    fn apply(
        &mut self,
        object: &Object,
        revision: u64,
        max_bytes: usize,
    ) -> Result<NewValue, SessionError> {
        let was_created = |session_ref: &Arc<SessionRef>| session_ref.max_age_to_create().is_none();
        if revision == 0 && self.session_ref.as_ref().is_some_and(was_created) {
            return Err(SessionError::Over);
        }
        let object = match &mut self.edit {
            Edit::Change(change) => {
                let mut object = object.as_ref().clone();
                change(&mut object);
                object
            }
            Edit::Replace(reading) if reading.revision == revision => reading.object.clone(),
            Edit::Replace(reading) => {
                return Err(SessionError::Conflict { read: reading.revision, found: revision });
            }
        };
        let text = serde_json::to_string(&object).expect("a JSON object is JSON");
        if text.len() > max_bytes {
            return Err(SessionError::TooLarge { bytes: text.len(), max_bytes });
        }
        Ok(NewValue { object, text })
    }

    fn finish(self, result: Result<(), SessionError>) {
        if let (Ok(()), Some(session_ref)) = (&result, &self.session_ref) {
            session_ref.set_created();
        }
        // The application may have dropped the update.
        let _ = self.done.send(result);
    }
}

/// Returns the committed revision and object of a session, as far as this node has applied the log.
fn committed(cluster: &Cluster, id: SessionId) -> (u64, Object) {
    let view = cluster.view();
    let row = view.session(id);
    row.map(|row| (row.revision, Arc::new(row.value.object.clone()))).unwrap_or_default()
}

/// Lets a new write wait behind the `retries`. It fails with `Overloaded` if too many wait.
fn queue_behind(retries: &mut VecDeque<Write>, write: Write) {
    if retries.len() < MAX_WAITING_WRITES {
        retries.push_back(write);
    } else {
        write.finish(Err(ProposeError::Overloaded.into()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Updated = oneshot::Receiver<Result<(), SessionError>>;

    /// A session with pending writes, none of which may be repeated.
    fn pending(writes: usize) -> (PendingSession, Vec<Updated>) {
        let mut pending = PendingSession::new(1, Object::default());
        let mut updates = Vec::new();
        for n in 1..=writes {
            let (done, updated) = oneshot::channel();
            let edit = Edit::Change(Box::new(|_| panic!("the write was repeated")));
            let expected = n as u64;
            let write = Write { edit, session_ref: None, receipt: None, expected, tries: 0, done };
            pending.writes.push_back(write);
            updates.push(updated);
        }
        (pending, updates)
    }

    #[test]
    fn writes_fail_with_the_write_on_which_they_are_based() {
        let (mut pending, updates) = pending(3);
        let committed = || (7, Object::default());
        assert!(pending.handle_answer(Err(ProposeError::NoQuorum), committed));
        for mut updated in updates {
            let refused = Err(SessionError::Propose(ProposeError::NoQuorum));
            assert_eq!(updated.try_recv(), Ok(refused));
        }
        assert_eq!((pending.revision, pending.writes.len()), (7, 0));
        assert_eq!(pending.retries.as_ref().map(VecDeque::len), Some(0));
    }

    #[test]
    fn writes_wait_for_their_own_answers_if_the_first_outcome_is_unknown() {
        let (mut pending, mut updates) = pending(2);
        let committed = || unreachable!("no write is repeated");
        assert!(!pending.handle_answer(Err(ProposeError::Timeout), committed));
        assert!(updates[0].try_recv().unwrap().is_err());
        assert!(updates[1].try_recv().is_err() && pending.writes.len() == 1);
    }

    #[test]
    fn writes_are_repeated_after_a_conflict() {
        let (mut pending, _updates) = pending(2);
        let conflict = Outcome::Conflict { revision: 9, value: "{}".into() };
        assert!(pending.handle_answer(Ok(conflict), || (9, Object::default())));
        assert!(!pending.accepts_write_on(9), "new writes wait behind the repeated ones");
        assert_eq!(pending.retries.as_ref().map(VecDeque::len), Some(2));
    }

    #[test]
    fn write_that_is_too_large_is_refused() {
        let (done, _updated) = oneshot::channel();
        let edit = Edit::Change(Box::new(|object| {
            object.insert("a".to_owned(), "x".repeat(100).into());
        }));
        let mut write =
            Write { edit, session_ref: None, receipt: None, expected: 0, tries: 0, done };
        assert!(write.apply(&Object::default(), 0, 108).is_ok());
        let refused = write.apply(&Object::default(), 0, 107).err();
        assert_eq!(refused, Some(SessionError::TooLarge { bytes: 108, max_bytes: 107 }));
    }
}
