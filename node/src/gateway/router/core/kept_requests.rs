//! Counts the connections that a worker expects, because it keeps the requests of their handshakes.
//!
//! The application's HTTP middleware puts values on the request. Only that worker has them, so the
//! choice of the checking worker is also the choice of the serving worker.

use std::collections::VecDeque;

use bytestring::ByteString;

use super::WorkerId;

/// A client that sends no CONNECT counts as load for this many seconds.
const PENDING_SECONDS: usize = 5;

/// Names the request of one connection, and the worker that keeps it.
#[derive(Clone)]
pub(crate) struct KeptRequest {
    pub(crate) id: ByteString,
    pub(crate) worker: WorkerId,
}

#[derive(Default)]
pub(crate) struct PendingConnections {
    /// The count for each of the last seconds, the newest first. Empty until the first kept request.
    by_second: VecDeque<usize>,
}

impl PendingConnections {
    /// Whether the worker has ever kept a request.
    pub(super) fn is_used(&self) -> bool {
        !self.by_second.is_empty()
    }

    pub(super) fn count(&self) -> usize {
        self.by_second.iter().sum()
    }

    pub(super) fn add(&mut self) {
        self.by_second.resize(PENDING_SECONDS, 0);
        self.by_second[0] += 1;
    }

    /// Removes the newest one, so that abandoned handshakes expire.
    pub(super) fn remove(&mut self) {
        if let Some(count) = self.by_second.iter_mut().find(|count| **count > 0) {
            *count -= 1;
        }
    }

    pub(super) fn handle_second(&mut self) {
        if self.by_second.pop_back().is_some() {
            self.by_second.push_front(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn abandoned_handshake_expires_while_others_connect() {
        let mut pending = PendingConnections::default();
        pending.handle_second();
        assert!(!pending.is_used());
        pending.add();
        for _ in 0..PENDING_SECONDS {
            pending.add();
            pending.remove();
            assert_eq!(pending.count(), 1);
            pending.handle_second();
        }
        pending.remove();
        assert_eq!(pending.count(), 0);
    }
}
