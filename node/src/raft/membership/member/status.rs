//! Whether this node may serve clients.

use tokio::sync::watch;
use tracing::info;

/// The status of this node in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The node has not been ready yet: it has no cluster or no lease, or the leader lets it wait.
    Starting,
    /// The node is registered and holds its lease.
    Ready,
    /// The lease has run out, or is about to. The node must act as if the cluster had declared it
    /// dead.
    Fenced,
    /// The node has lost its registration, and registers again: the cluster has declared it dead,
    /// or it may have missed changes. It must then reclaim its sockets.
    Down,
    Draining,
}

impl Status {
    /// A draining node stays draining, and a node that is starting or down has no lease to lose.
    fn may_become(self, next: Self) -> bool {
        match (self, next) {
            (Self::Draining, _) | (Self::Starting | Self::Down, Self::Fenced) => false,
            _ => self != next,
        }
    }
}

/// Publishes the status, and allows only the transitions of [`Status::may_become`].
#[derive(Debug)]
pub(super) struct StatusCell(watch::Sender<Status>);

impl StatusCell {
    pub(super) fn starting() -> Self {
        Self(watch::Sender::new(Status::Starting))
    }

    pub(super) fn get(&self) -> Status {
        *self.0.borrow()
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Status> {
        self.0.subscribe()
    }

    /// Returns whether the status changed.
    pub(super) fn change_to(&self, status: Status) -> bool {
        self.0.send_if_modified(|current| {
            let changes = current.may_become(status);
            if changes {
                info!(?status, "node status changed");
                *current = status;
            }
            changes
        })
    }
}

#[cfg(test)]
mod tests {
    use super::Status::{Down, Draining, Fenced, Ready, Starting};

    #[test]
    fn draining_is_final_and_only_a_ready_node_is_fenced() {
        for status in [Starting, Ready, Fenced, Down] {
            assert!(status.may_become(Draining) && !Draining.may_become(status));
            assert_eq!(status.may_become(Fenced), status == Ready);
        }
    }
}
