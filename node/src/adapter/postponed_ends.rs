//! Keeps the refused ends of sockets, and decides when they need a retry.

use super::socket_end::SocketEnd;
use crate::util::errors::ErrorKind;

/// Changes that end or detach a socket, and that were refused. While there are any, a retry is
/// scheduled.
///
/// The list is bounded by the number of sockets: each has at most one end, and this node commits
/// no new sockets while its changes are refused.
#[derive(Debug, Default)]
pub(super) struct PostponedEnds(Vec<SocketEnd>);

impl PostponedEnds {
    /// The proposal of `end` has failed. Returns true if the caller must schedule a retry.
    #[must_use]
    pub(super) fn handle_failure(&mut self, end: SocketEnd, error: ErrorKind) -> bool {
        match error {
            // The proposal queue still proposes the change.
            ErrorKind::Timeout => false,
            // The queue stays closed. The node loses all its sockets when its incarnation ends.
            ErrorKind::Draining => false,
            // The others can happen while the node holds its lease. So the retry cannot wait for a
            // change of status, which might never come.
            _ => {
                self.0.push(end);
                self.0.len() == 1
            }
        }
    }

    /// Takes all ends for a retry.
    pub(super) fn take(&mut self) -> Vec<SocketEnd> {
        std::mem::take(&mut self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::ErrorKind::*;
    use super::*;
    use crate::state::SocketId;

    fn end() -> SocketEnd {
        SocketEnd::Gone { socket: SocketId::random(), claim: 0 }
    }

    #[test]
    fn refused_ends_share_one_retry() {
        let mut ends = PostponedEnds::default();
        for [first, second] in [[NoQuorum, QueueFull], [QueueFull, NoQuorum]] {
            assert!(ends.handle_failure(end(), first));
            assert!(!ends.handle_failure(end(), second));
            assert_eq!(ends.take().len(), 2);
        }
    }

    #[test]
    fn end_is_not_repeated_after_a_timeout_or_if_the_queue_is_closed() {
        let mut ends = PostponedEnds::default();
        assert!(!ends.handle_failure(end(), Timeout) && !ends.handle_failure(end(), Draining));
        assert_eq!(ends.take(), []);
    }
}
