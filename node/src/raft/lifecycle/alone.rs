//! Lets one node act for the whole cluster.
//!
//! The oldest incarnation that is neither dead nor draining acts, while it has its lease. The
//! cluster declares it dead only after that lease has ended, and a node stops such work before it
//! announces its drain. Later incarnations are younger, so a lagging state only delays a successor.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use tokio::time::sleep;

use crate::raft::Raft;
use crate::raft::membership::member::status::Status;
use crate::state::{Incarnation, NodeStatus};

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

impl Raft {
    /// Whether this node leads, and no other node can lead yet.
    pub fn is_only_leader(&self) -> bool {
        let shared = &self.shared;
        let term = shared.known_leader.borrow().term;
        shared.leads()
            && term != shared.handed_over_term.load(Ordering::Acquire)
            && shared.leads_with_quorum()
    }

    /// Runs `work` whenever it is this node's turn, and drops it before the turn ends. Its argument
    /// grows with each change of the node.
    pub async fn run_alone<F>(&self, work: impl Fn(u64) -> F) -> Infallible
    where
        F: Future<Output = Infallible>,
    {
        loop {
            let Some(own) = self.incarnation().filter(|own| self.is_oldest(*own)) else {
                sleep(CHECK_INTERVAL).await;
                continue;
            };
            let mut work = pin!(work(own));
            let mut end = pin!(async {
                while self.has_lease_as(own) {
                    sleep(self.lease_left().min(CHECK_INTERVAL)).await;
                }
            });
            poll_fn(|context| {
                // After a pause of the process, the work can be woken before the timer.
                if end.as_mut().poll(context).is_ready() || !self.has_lease_as(own) {
                    return Poll::Ready(());
                }
                work.as_mut().poll(context).map(|never| match never {})
            })
            .await;
        }
    }

    fn is_oldest(&self, own: Incarnation) -> bool {
        let oldest = self.read_state(|state| {
            let serving = state.nodes().filter(|(_, row)| row.status == NodeStatus::Alive);
            serving.map(|(_, row)| row.incarnation).min()
        });
        oldest == Some(own) && self.has_lease_as(own)
    }

    fn has_lease_as(&self, own: Incarnation) -> bool {
        self.current_status() == Status::Ready && self.incarnation() == Some(own)
    }
}
