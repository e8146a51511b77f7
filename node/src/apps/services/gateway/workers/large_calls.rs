//! Keeps a worker's program order around its calls for many sockets, while other callers pass.

use super::WorkerAgent;
use crate::compatibility::Behaviour;

/// The changes of a message with more frames do not fit into one log entry anyway.
const LONG_MESSAGE: usize = 4096;

/// This many joins take about as long as a slice.
const CHANGES_AT_ONCE: usize = 512;

/// Stands in the place of an idempotency key, so that the worker's next agent finds the call.
pub(super) fn call_key(agent: u64) -> [u8; 16] {
    u128::from(agent).to_be_bytes()
}

impl WorkerAgent {
    /// Without a quorum, later changes fail, and so overtake nothing. Acks must go on then.
    pub(super) fn awaits_sliced_call(&self) -> bool {
        (self.pending.has_sliced_call() || self.calling_agent.is_some())
            && (self.outage.waits_for_quorum()
                || !self.gateway.io.cluster().raft().proposals().is_fenced())
    }

    /// Makes the frames wait, if a call of the worker's previous `agent` still runs.
    pub(super) fn follow_call_of(&mut self, agent: Option<u64>) {
        let raft = self.gateway.io.cluster().raft();
        self.calling_agent = agent.filter(|agent| {
            raft.read_state(|state| state.running_call_with(&call_key(*agent)).is_some())
        });
    }

    /// Before a call for a selection, a Node.js worker sends one frame for each of its own sockets.
    pub(super) fn must_pace_message(&self) -> bool {
        self.incoming.len() > LONG_MESSAGE
            && self.pending.len() >= CHANGES_AT_ONCE
            && self.gateway.io.cluster().has(Behaviour::LargeCallsHaveSlices)
    }
}
