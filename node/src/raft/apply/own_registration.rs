//! Whether this process is registered in the replicated state.

use std::mem;

use tokio::sync::watch;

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

/// Publishes the registration. Only the apply task sets it, but the `ProposeTask` may clear it.
#[derive(Debug, Default)]
pub(crate) struct RegistrationCell(watch::Sender<OwnRegistration>);

impl RegistrationCell {
    pub(crate) fn get(&self) -> OwnRegistration {
        *self.0.borrow()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<OwnRegistration> {
        self.0.subscribe()
    }

    /// Begins an incarnation that has proposed nothing yet.
    pub(crate) fn begin(&self, incarnation: Incarnation) {
        self.0.send_replace(OwnRegistration { live: Some(incarnation), last_seq: 0 });
    }

    /// Publishes the result of a batch of entries. `began_live` was live when the batch began. If
    /// the registration was cleared meanwhile, the batch must not restore that incarnation.
    pub(crate) fn finish_batch(&self, began_live: Option<Incarnation>, after: OwnRegistration) {
        self.0.send_if_modified(|current| {
            let is_stale = current.live.is_none() && after.live == began_live;
            !is_stale && mem::replace(current, after) != after
        });
    }

    /// Makes this process register again. Returns the incarnation that was live.
    pub(crate) fn clear(&self) -> Option<Incarnation> {
        self.0.send_replace(OwnRegistration::default()).live
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_incarnation_replaces_a_cleared_registration() {
        let cell = RegistrationCell::default();
        cell.begin(7);
        assert_eq!(cell.clear(), Some(7));
        cell.finish_batch(Some(7), OwnRegistration { live: Some(7), last_seq: 3 });
        assert_eq!(cell.get().live, None);
        cell.finish_batch(Some(7), OwnRegistration { live: Some(9), last_seq: 0 });
        assert_eq!(cell.get().live, Some(9));
    }
}
