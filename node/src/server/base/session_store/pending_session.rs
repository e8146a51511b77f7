//! The rules for the uncommitted writes of one session. It does no I/O.
//!
//! A write names the revision of the session on which it is based. The state refuses the write if
//! the session has another revision by then. A node can compute the revision that its own write
//! will create ([`next_revision`]). So it proposes the next write at once, based on the one
//! before, without waiting.
//!
//! If a write of another node is committed in between, all later writes of this node are refused.
//! The node then repeats them, in their order, on the new object. If a write fails with a final
//! error, such as a missing quorum, the writes that are based on it fail with the same error.

use std::collections::VecDeque;
use std::sync::Arc;

use serde_json::{Map, Value};
use smallvec::SmallVec;
use tokio::sync::oneshot;

use super::session_results::Reading;
use super::sessions::SessionRef;
use crate::raft::{ChangeResult, Receipt, Waiter};
use crate::server::base::error::{Cause, Error};
use crate::server::base::handler_calls::log_unawaited;
use crate::state::{Change, NodeId, Outcome, SessionId, next_revision};
use crate::util::errors::ErrorKind;

/// How often a write is tried before it fails with [`ErrorKind::SessionContended`].
pub(super) const MAX_TRIES: usize = 1000;

/// How many writes can wait while refused writes are repeated. The proposal queue does not count
/// them yet, so they have a limit of their own: the default of `raft.max_queued_changes`.
const MAX_WAITING_WRITES: usize = 200_000;

pub(in crate::server) type Object = Arc<Map<String, Value>>;

type BoxChange = Box<dyn FnMut(&mut Map<String, Value>) + Send>;

/// Reports the outcome of a write to its caller.
pub(in crate::server) struct Done {
    pub(in crate::server) result: oneshot::Sender<Result<(), Error>>,
    /// Gets the answer to the first proposal, at its place in the log. An ack waits for this one,
    /// because `result` can come after a later disconnect.
    pub(in crate::server) first_answer: Option<Waiter>,
}

impl Done {
    pub(in crate::server) fn send(self, result: Result<(), Error>) {
        if let Some(waiter) = self.first_answer {
            waiter.resolve(result.as_ref().map(|()| Outcome::Applied).map_err(Error::kind));
        }
        if let Err(Err(error)) = self.result.send(result) {
            log_unawaited(&error);
        }
    }
}

/// How a write changes the object of a session.
pub(in crate::server) enum Edit {
    Change(BoxChange),
    /// Replaces the object, if the session still has the revision that was read.
    Replace(Reading),
}

/// The edits of finished writes. They must be dropped while the sessions are not locked, because
/// the destructor of a change may use a session.
pub(super) type FinishedEdits = SmallVec<Edit, 1>;

/// The object that a write creates, and its JSON text.
pub(super) struct NewValue {
    object: Map<String, Value>,
    text: String,
}

impl NewValue {
    pub(super) fn bytes(&self) -> usize {
        self.text.len()
    }
}

/// The changes of one write, in the order of their proposal.
pub(super) struct WriteChanges {
    /// Set if the session must be created first.
    pub(super) create: Option<Change>,
    pub(super) put: Change,
}

pub(super) struct Write {
    edit: Edit,
    /// Set if `session.sources` is set.
    session_ref: Option<Arc<SessionRef>>,
    /// `None` while the receipt is awaited.
    pub(super) receipt: Option<Receipt>,
    pub(super) tries: usize,
    done: Done,
}

impl Write {
    pub(super) fn new(edit: Edit, session_ref: Option<Arc<SessionRef>>, done: Done) -> Self {
        Self { edit, session_ref, receipt: None, tries: 0, done }
    }

    /// Returns the waiter for the next proposal of this write.
    pub(super) fn new_waiter(&mut self) -> Waiter {
        let (waiter, receipt) = Receipt::pending();
        self.receipt = Some(receipt);
        let Some(first_answer) = self.done.first_answer.take() else { return waiter };
        let is_repeated = matches!(self.edit, Edit::Change(_));
        waiter.before_result(move |answer| {
            first_answer.resolve(match answer {
                Ok(Outcome::Conflict { .. }) if !is_repeated => Err(ErrorKind::SessionConflict),
                Ok(Outcome::UnreadableSession { .. }) => Err(ErrorKind::SessionTooDeep),
                answer => answer.clone(),
            });
        })
    }

    /// Applies the write to an object with this revision. The revision is 0 if the session does
    /// not exist.
    pub(super) fn apply(
        &mut self,
        object: &Object,
        revision: u64,
        max_bytes: usize,
    ) -> Result<NewValue, Error> {
        let was_created = |session_ref: &Arc<SessionRef>| session_ref.max_age_to_create().is_none();
        if revision == 0 && self.session_ref.as_ref().is_some_and(was_created) {
            return Err(ErrorKind::SessionOver.into());
        }
        let object = match &mut self.edit {
            Edit::Change(change) => {
                let mut object = object.as_ref().clone();
                change(&mut object);
                object
            }
            Edit::Replace(reading) if reading.revision == revision => reading.object.clone(),
            Edit::Replace(reading) => {
                return Err(Error(Cause::SessionConflict {
                    read: reading.revision,
                    found: revision,
                }));
            }
        };
        let text = serde_json::to_string(&object).expect("a JSON object is JSON");
        if text.len() > max_bytes {
            return Err(Error(Cause::SessionTooLarge { bytes: text.len(), max_bytes }));
        }
        Ok(NewValue { object, text })
    }

    /// Reports the result. Returns the edit, for a caller that must drop it
    /// [later](FinishedEdits).
    pub(super) fn finish(self, result: Result<(), Error>) -> Edit {
        if let (Ok(()), Some(session_ref)) = (&result, &self.session_ref) {
            session_ref.set_created();
        }
        self.done.send(result);
        self.edit
    }
}

/// A session as it will be when all pending writes of this node are committed.
pub(super) struct PendingSession {
    pub(super) revision: u64,
    pub(super) object: Object,
    /// The proposed writes without an answer, in their order. A task awaits the first one.
    pub(super) writes: VecDeque<Write>,
    /// Set while refused writes are repeated: the writes that are not proposed again yet, followed
    /// by new ones.
    pub(super) retries: Option<VecDeque<Write>>,
}

impl PendingSession {
    pub(super) fn new(revision: u64, object: Object) -> Self {
        Self { revision, object, writes: VecDeque::new(), retries: None }
    }

    /// Whether a write that is based on `revision` can be proposed now.
    pub(super) fn accepts_write_on(&self, revision: u64) -> bool {
        self.retries.is_none() && self.revision == revision
    }

    /// Makes `value` the pending object. Returns the changes that the caller must propose for
    /// `write`, before it adds the write to `writes`.
    ///
    /// A random `salt` makes the revision unique. Without it, a later write could create the same
    /// revision after this write has failed. A `save` that has read the failed write would then
    /// overwrite the later write.
    pub(super) fn advance(
        &mut self,
        session: SessionId,
        node: NodeId,
        salt: u64,
        value: NewValue,
        write: &Write,
    ) -> WriteChanges {
        let mut create = None;
        if self.revision == 0
            && let Some(max_age) =
                write.session_ref.as_deref().and_then(SessionRef::max_age_to_create)
        {
            create = Some(Change::SessionTouch { session, keep_ms: max_age.as_millis() as u64 });
            // The first revision depends only on the node. So it is the same if a socket of this
            // node creates the session first.
            self.revision = next_revision(0, node);
        }
        let expected = self.revision;
        self.revision = next_revision(expected, node ^ salt);
        self.object = Arc::new(value.object);
        let put = Change::SessionPut { session, expected, salt, value: value.text.into() };
        WriteChanges { create, put }
    }

    /// Handles the answer to the first write. Returns true if writes must be
    /// repeated, based on the `committed` revision and object.
    pub(super) fn handle_answer(
        &mut self,
        answer: ChangeResult,
        committed: impl FnOnce() -> (u64, Object),
        finished: &mut FinishedEdits,
    ) -> bool {
        let Some(mut first) = self.writes.pop_front() else { return false };
        match answer {
            Ok(Outcome::UnreadableSession { .. }) => {
                finished.push(first.finish(Err(ErrorKind::SessionTooDeep.into())));
            }
            Ok(Outcome::Conflict { .. }) => {
                first.tries += 1;
                if first.tries < MAX_TRIES {
                    self.writes.push_front(first);
                } else {
                    finished.push(first.finish(Err(ErrorKind::SessionContended.into())));
                }
            }
            Ok(_) => {
                finished.push(first.finish(Ok(())));
                return false;
            }
            Err(error) => {
                finished.push(first.finish(Err(error.into())));
                // The write may still be applied. The next ones are based on it, and get answers
                // of their own.
                if !error.is_final() {
                    return false;
                }
                // The next writes are based on this one, so the state will refuse them. They fail
                // at once, because a retry would usually fail with the same error.
                for next in self.writes.drain(..) {
                    finished.push(next.finish(Err(error.into())));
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

/// Lets a new write wait behind the `retries`. It fails if too many wait.
pub(super) fn queue_behind(
    retries: &mut VecDeque<Write>,
    write: Write,
    finished: &mut FinishedEdits,
) {
    if retries.len() < MAX_WAITING_WRITES {
        retries.push_back(write);
    } else {
        finished.push(write.finish(Err(ErrorKind::TooManySessionWrites.into())));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::server::SessionError;

    type Updated = oneshot::Receiver<Result<(), Error>>;

    /// A session with pending writes, none of which may be repeated.
    fn pending(writes: usize) -> (PendingSession, Vec<Updated>) {
        let mut pending = PendingSession::new(1, Object::default());
        let mut updates = Vec::new();
        for _ in 0..writes {
            let (result, updated) = oneshot::channel();
            let done = Done { result, first_answer: None };
            let edit = Edit::Change(Box::new(|_| panic!("the write was repeated")));
            let write = Write { edit, session_ref: None, receipt: None, tries: 0, done };
            pending.writes.push_back(write);
            updates.push(updated);
        }
        (pending, updates)
    }

    #[test]
    fn writes_fail_with_the_write_on_which_they_are_based() {
        let (mut pending, updates) = pending(3);
        let committed = || (7, Object::default());
        assert!(pending.handle_answer(
            Err(ErrorKind::NoQuorum),
            committed,
            &mut FinishedEdits::new()
        ));
        for mut updated in updates {
            assert_eq!(updated.try_recv().unwrap().unwrap_err().kind(), ErrorKind::NoQuorum);
        }
        assert_eq!((pending.revision, pending.writes.len()), (7, 0));
        assert_eq!(pending.retries.as_ref().map(VecDeque::len), Some(0));
    }

    #[test]
    fn writes_wait_for_their_own_answers_if_the_first_outcome_is_unknown() {
        let (mut pending, mut updates) = pending(2);
        let committed = || unreachable!("no write is repeated");
        assert!(!pending.handle_answer(
            Err(ErrorKind::Timeout),
            committed,
            &mut FinishedEdits::new()
        ));
        assert!(updates[0].try_recv().unwrap().is_err());
        assert!(updates[1].try_recv().is_err() && pending.writes.len() == 1);
    }

    #[test]
    fn writes_are_repeated_after_a_conflict() {
        let (mut pending, _updates) = pending(2);
        let conflict = Outcome::Conflict { revision: 9, value: "{}".into() };
        assert!(pending.handle_answer(
            Ok(conflict),
            || (9, Object::default()),
            &mut FinishedEdits::new()
        ));
        assert!(!pending.accepts_write_on(9), "new writes wait behind the repeated ones");
        assert_eq!(pending.retries.as_ref().map(VecDeque::len), Some(2));
    }

    #[test]
    fn write_that_is_too_large_is_refused() {
        let done = Done { result: oneshot::channel().0, first_answer: None };
        let edit = Edit::Change(Box::new(|object| {
            object.insert("a".to_owned(), "x".repeat(100).into());
        }));
        let mut write = Write { edit, session_ref: None, receipt: None, tries: 0, done };
        assert!(write.apply(&Object::default(), 0, 108).is_ok());
        let refused = write.apply(&Object::default(), 0, 107).err().map(SessionError::of);
        assert_eq!(refused, Some(SessionError::TooLarge { bytes: 108, max_bytes: 107 }));
    }

    const NODE: NodeId = 3;

    /// Writes to a session that the cluster has not created. Returns whether the write creates the
    /// session, and the revision on which it is based.
    fn advance(pending: &mut PendingSession, salt: u64) -> (bool, u64) {
        let id = SessionId::random();
        let session_ref = Arc::new(SessionRef::new(id, Duration::from_secs(1), true));
        let edit = Edit::Change(Box::new(|_| {}));
        let done = Done { result: oneshot::channel().0, first_answer: None };
        let mut write = Write::new(edit, Some(session_ref), done);
        let value = write.apply(&pending.object, pending.revision, 100).unwrap();
        let changes = pending.advance(id, NODE, salt, value, &write);
        let Change::SessionPut { expected, .. } = changes.put else { panic!("not a write") };
        (changes.create.is_some(), expected)
    }

    #[test]
    fn first_write_creates_the_session_and_the_next_is_based_on_it() {
        let mut pending = PendingSession::new(0, Object::default());
        let created = next_revision(0, NODE);
        assert_eq!(advance(&mut pending, 5), (true, created));
        assert_eq!(advance(&mut pending, 6), (false, next_revision(created, NODE ^ 5)));
    }

    #[test]
    fn writes_on_the_same_revision_create_different_revisions() {
        let revision_after = |salt| {
            let mut pending = PendingSession::new(7, Object::default());
            advance(&mut pending, salt);
            pending.revision
        };
        assert_ne!(revision_after(1), revision_after(2));
    }
}
