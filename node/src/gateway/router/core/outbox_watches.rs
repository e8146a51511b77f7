//! The sockets whose outbox one worker watches, and what the worker knows of each outbox.
//!
//! At most one report of a socket waits for the worker. Its values are read when it is sent.

use std::collections::BTreeMap;
use std::mem::replace;

use tokio::sync::oneshot;

use crate::adapter::OutboxSize;
use crate::gateway::protocol::SocketNumber;

#[derive(Default)]
pub(crate) struct OutboxWatches(BTreeMap<SocketNumber, OutboxWatch>);

struct OutboxWatch {
    /// From the worker's last `watch_outbox`.
    mark: u64,
    is_queued: bool,
    reported: OutboxSize,
    /// Dropping it ends the wait for the outbox's drains.
    _signal: oneshot::Sender<()>,
}

impl OutboxWatches {
    /// Sets the mark of a socket. If its watch is new, the result resolves at the end of the watch.
    pub(crate) fn set(&mut self, socket: SocketNumber, mark: u64) -> Option<oneshot::Receiver<()>> {
        if let Some(watch) = self.0.get_mut(&socket) {
            watch.mark = mark;
            return None;
        }
        let (sender, end) = oneshot::channel();
        let reported = OutboxSize::default();
        self.0.insert(socket, OutboxWatch { mark, is_queued: false, reported, _signal: sender });
        Some(end)
    }

    pub(crate) fn remove(&mut self, socket: SocketNumber) {
        self.0.remove(&socket);
    }

    /// Returns whether the caller must queue a report.
    pub(crate) fn queue(&mut self, socket: SocketNumber) -> bool {
        self.0.get_mut(&socket).is_some_and(|watch| !replace(&mut watch.is_queued, true))
    }

    /// Returns all sockets. The caller must queue a report for each.
    pub(crate) fn queue_all(&mut self) -> Vec<SocketNumber> {
        self.0.values_mut().for_each(|watch| watch.is_queued = true);
        self.0.keys().copied().collect()
    }

    /// The sockets whose last report has another size than `size_of` returns now.
    pub(crate) fn outdated(
        &self,
        size_of: impl Fn(SocketNumber) -> Option<OutboxSize>,
    ) -> Vec<SocketNumber> {
        let outdated =
            self.0.iter().filter(|(socket, watch)| size_of(**socket) != Some(watch.reported));
        outdated.map(|(socket, _)| *socket).collect()
    }

    /// Records that a report is sent, and returns its mark. Without a `size`, the watch ends.
    pub(crate) fn take_report(
        &mut self,
        socket: SocketNumber,
        size: Option<OutboxSize>,
    ) -> Option<u64> {
        let Some(size) = size else { return self.0.remove(&socket).map(|watch| watch.mark) };
        let watch = self.0.get_mut(&socket)?;
        watch.is_queued = false;
        watch.reported = size;
        Some(watch.mark)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOCKET: SocketNumber = SocketNumber(1024);
    const SIZE: Option<OutboxSize> = Some(OutboxSize { bytes: 9, packets: 1 });

    #[test]
    fn one_report_waits_and_has_the_newest_mark() {
        let mut watches = OutboxWatches::default();
        assert!(!watches.queue(SOCKET));
        assert!(watches.set(SOCKET, 1).is_some() && watches.queue(SOCKET));
        assert!(watches.set(SOCKET, 2).is_none() && !watches.queue(SOCKET));
        assert_eq!(watches.outdated(|_| SIZE), [SOCKET]);
        assert_eq!(watches.take_report(SOCKET, SIZE), Some(2));
        assert!(watches.outdated(|_| SIZE).is_empty() && watches.queue(SOCKET));
    }

    #[test]
    fn watch_of_an_ended_socket_ends_with_its_last_report() {
        let mut watches = OutboxWatches::default();
        let mut end = watches.set(SOCKET, 1).unwrap();
        assert_eq!(watches.outdated(|_| None), [SOCKET]);
        assert_eq!([(); 2].map(|()| watches.take_report(SOCKET, None)), [Some(1), None]);
        assert_eq!(end.try_recv(), Err(oneshot::error::TryRecvError::Closed));
    }
}
