//! The replicated state: one task changes it, and all others read it.
//!
//! The state is behind a lock, which is held while one entry is applied. Readers get a copy that
//! shares all rows with the state. So a reader waits for one entry at most: some microseconds, or
//! milliseconds for an entry of 4096 changes. An entry that may concern all sockets is applied to
//! a copy, and no reader waits for it.

use std::mem;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::time::Instant;

use crate::raft::base::agreed_level::AgreedLevel;
use crate::state::State;
use crate::util::lock::Lock as _;

/// The state, and a copy that all readers share until the state changes.
///
/// Making a copy takes almost no time, because it shares all rows with the state. But while a copy
/// exists, each row that changes must be copied first, with the nodes of the tree above it. So
/// there is a copy only after somebody has read the state, and only until the next change.
#[derive(Debug)]
pub(crate) struct SharedState {
    inner: Mutex<StateAndCopy>,
    /// The log index up to which changes are applied.
    index: AtomicU64,
    agreed_level: AgreedLevel,
}

#[derive(Debug)]
struct StateAndCopy {
    state: State,
    copy: Option<Arc<State>>,
    /// See [`SharedState::ended_tenure`].
    ended_tenure: Option<(u64, Instant)>,
}

impl StateAndCopy {
    fn note_ended_tenure(&mut self, number: u64) {
        if self.ended_tenure.is_none_or(|(known, _)| known < number) {
            self.ended_tenure = Some((number, Instant::now()));
        }
    }
}

impl SharedState {
    pub(crate) fn new(state: State) -> Self {
        let index = AtomicU64::new(state.index());
        let agreed_level = AgreedLevel::new(state.feature_level());
        let inner = Mutex::new(StateAndCopy { state, copy: None, ended_tenure: None });
        Self { inner, index, agreed_level }
    }

    /// The current state. Waits at most for the entry that is being applied, and never for one
    /// that takes long.
    pub(crate) fn load(&self) -> Arc<State> {
        let inner = &mut *self.lock();
        inner.copy.get_or_insert_with(|| Arc::new(inner.state.clone())).clone()
    }

    /// Reads the state without a copy. The apply task waits meanwhile, so `read` must be short.
    pub(crate) fn read_state<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.lock().state)
    }

    /// The log index up to which changes are applied.
    pub(crate) fn index(&self) -> u64 {
        self.index.load(Ordering::Acquire)
    }

    pub(crate) fn agreed_level(&self) -> &AgreedLevel {
        &self.agreed_level
    }

    /// The last tenure whose end this node knows, and when the node has learnt of that end.
    pub(crate) fn ended_tenure(&self) -> Option<(u64, Instant)> {
        self.lock().ended_tenure
    }

    pub(crate) fn note_ended_tenure(&self, number: u64) {
        self.lock().note_ended_tenure(number);
    }

    /// Changes the state. Only the apply task may call this.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut inner = self.lock();
        inner.copy = None;
        let changed = change(&mut inner.state);
        self.index.store(inner.state.index(), Ordering::Release);
        if inner.state.feature_level() != self.agreed_level.get() {
            self.agreed_level.set(inner.state.feature_level());
        }
        let tenure = inner.state.tenure();
        if tenure.has_ended {
            inner.note_ended_tenure(tenure.number);
        }
        changed
    }

    /// Like [`change`](Self::change), for a change that may take long, such as one that concerns
    /// every socket. Meanwhile readers find the state as it was before.
    pub(crate) fn change_copy<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.read_state(State::clone);
        let changed = change(&mut state);
        // To free the rows that only the old state has takes a while too, so this happens without
        // the lock.
        drop(self.replace(state));
        changed
    }

    /// Replaces the state, and returns the old one. To drop that may take long.
    pub(crate) fn replace(&self, state: State) -> State {
        self.change(|current| mem::replace(current, state))
    }

    fn lock(&self) -> MutexGuard<'_, StateAndCopy> {
        // A panic during a change ends consensus, and then the node. Until then the node may read
        // the state.
        self.inner.locked_despite_panics()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_is_shared_until_the_state_changes() {
        let view = SharedState::new(State::default());
        let (before, again) = (view.load(), view.load());
        assert!(Arc::ptr_eq(&before, &again));
        view.change(|state| state.advance_to(7));
        assert_eq!((before.index(), view.load().index(), view.index()), (0, 7, 7));
        assert_eq!(view.read_state(State::index), 7);
    }

    #[test]
    fn change_of_a_copy_is_seen_when_it_is_complete() {
        let view = SharedState::new(State::default());
        let seen = view.change_copy(|state| {
            state.advance_to(3);
            (view.load().index(), view.index())
        });
        assert_eq!(seen, (0, 0));
        assert_eq!((view.load().index(), view.index()), (3, 3));
    }

    #[test]
    fn change_drops_the_copy() {
        let view = SharedState::new(State::default());
        let copy = Arc::downgrade(&view.load());
        assert_eq!(copy.strong_count(), 1, "kept for the next reader");
        view.change(|state| state.advance_to(1));
        assert_eq!(copy.strong_count(), 0);
        assert!(view.lock().copy.is_none());
    }
}
