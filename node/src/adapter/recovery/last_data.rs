//! Keeps the `socket.data` of a lost connection, also if its worker reports it after the loss.

use std::sync::atomic::Ordering;

use bytestring::ByteString;

use crate::adapter::local::phase::Phase;
use crate::adapter::local::recipient::Recipient;
use crate::adapter::namespace::Adapter;
use crate::adapter::socket_end::SocketEnd;
use crate::adapter::socket_ends::EndUrgency;
use crate::state::{Change, CopyData};

impl Adapter {
    pub(crate) fn copies_data_of(&self, recipient: &Recipient) -> bool {
        recipient.copies_data.load(Ordering::Acquire) && self.recovery_of(recipient).is_some()
    }

    /// Whether the socket must not live on, because its worker has newer data than this node.
    pub(crate) fn has_outdated_data(&self, recipient: &Recipient) -> bool {
        recipient.is_data_unsaved.load(Ordering::Acquire)
    }

    /// For a socket that begins or is detached. A queue that refuses this write also refuses the
    /// `SocketUp` or the `SocketDetached` beside it.
    pub(crate) fn propose_first_copy(&self, recipient: &Recipient, data: Option<ByteString>) {
        if data.as_deref() != Some("{}") {
            let raft = &self.cluster.raft;
            let (socket, claim) = (recipient.id, recipient.claim);
            let read_at = Some(raft.applied_index());
            let write = CopyData { socket, claim, data: data.into(), read_at };
            let _ = raft.proposals().enqueue_without_receipt(Change::CopyData(Box::new(write)));
        }
    }

    /// Detaches a socket together with its data.
    pub(super) fn detach(&self, recipient: &Recipient) {
        let (socket, claim) = (recipient.id, recipient.claim);
        recipient.has_new_data.store(false, Ordering::SeqCst);
        let mut data = recipient.handler().and_then(|it| it.data()).map(ByteString::from);
        if self.copies_data_of(recipient) && recipient.phase() != Phase::Connecting {
            if self.has_outdated_data(recipient) {
                data = None;
                self.propose_last_copy(recipient, None);
            } else if self.cluster.raft.read_state(|state| state.data_copy(socket).is_none()) {
                // The next claim turns this data into the copy, but only if the socket has one.
                self.propose_first_copy(recipient, data.clone());
            }
        }
        self.end(recipient, SocketEnd::Detached { socket, claim, data });
        recipient.is_detached.store(true, Ordering::SeqCst);
        self.propose_late_data(recipient);
    }

    /// A worker has changed the socket's data. With `is_unsaved`, it could not send the change.
    pub(crate) fn note_new_data(&self, recipient: &Recipient, is_unsaved: bool) {
        recipient.is_data_unsaved.store(is_unsaved, Ordering::Release);
        recipient.has_new_data.store(true, Ordering::SeqCst);
        if recipient.is_detached.load(Ordering::SeqCst) {
            self.propose_late_data(recipient);
        }
    }

    /// `detach` sets `is_detached` before it reads `has_new_data`, and `note_new_data` does the
    /// reverse. So one of them proposes data that changes meanwhile, behind the `SocketDetached`.
    fn propose_late_data(&self, recipient: &Recipient) {
        if !recipient.has_new_data.swap(false, Ordering::SeqCst) || !self.copies_data_of(recipient)
        {
            return;
        }
        if self.has_outdated_data(recipient) {
            self.propose_last_copy(recipient, None);
        } else if let Some(text) = recipient.handler().and_then(|handler| handler.data()) {
            self.propose_last_copy(recipient, Some(text.into()));
        }
    }

    /// Does not wait for other ends, because the client may claim the socket at any node.
    fn propose_last_copy(&self, recipient: &Recipient, data: Option<ByteString>) {
        let copy = SocketEnd::CopyData { socket: recipient.id, claim: recipient.claim, data };
        self.cluster.ends.propose(copy, EndUrgency::Unpaced);
    }
}
