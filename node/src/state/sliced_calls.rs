//! The calls for many sockets that have begun, and that the leader continues slice by slice.

use std::sync::Arc;

use imbl::OrdSet;

use super::State;
use super::change::id::{SessionBits, SocketBits};
use super::change::log_position::LogPosition;
use super::change::outcome::Outcome;
use super::change::sliced_call::{CallKey, SlicedCall, SlicedChange};

#[derive(Clone, Debug, PartialEq)]
pub(super) struct RunningCall {
    /// Identifies the call.
    pub(super) began: LogPosition,
    pub(super) call: Arc<SlicedCall>,
    /// The slices follow the order of the ids, and have visited all sockets up to this one.
    pub(super) after: Option<SocketBits>,
    /// The written sessions that a later slice may find again, through another socket.
    pub(super) written: OrdSet<SessionBits>,
    /// `Applied`, or why a session was left out.
    pub(super) outcome: Outcome,
}

impl State {
    /// While this is not 0, the leader must propose `Change::NextSlice`.
    pub(crate) fn running_calls(&self) -> usize {
        self.sliced_calls.len()
    }

    pub(crate) fn next_slice_writes_sessions(&self) -> bool {
        let first = self.sliced_calls.first();
        first.is_some_and(|it| matches!(it.call.change, SlicedChange::SessionMerge(_)))
    }

    pub(crate) fn running_call_with(&self, key: CallKey) -> Option<LogPosition> {
        let running = self.sliced_calls.iter().rfind(|it| it.call.key == Some(key))?;
        Some(running.began)
    }
}
