//! Whether this process is registered in the replicated state.
//!
//! `ApplyOutputs::registration` publishes the value. It has two writers:
//!
//! - The apply task sets it after a batch of entries or a snapshot.
//! - The `ProposeTask` clears it (`register_again`) if the leader has refused a proposal, and this
//!   node's log does not show the reason in time.
//!
//! A batch that began before the value was cleared must not restore the old incarnation.
//! `EffectBatch::deliver` checks this.

use crate::state::Incarnation;

/// This process in the replicated state, as its own applied changes show it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct OwnRegistration {
    /// The live incarnation of this process. `None` before it has registered, and after it was
    /// declared dead, skipped entries with a snapshot, or called `register_again`.
    pub(crate) live: Option<Incarnation>,
    /// The sequence number of the last change of this incarnation that was applied.
    pub(crate) last_seq: u64,
}
