//! Holds the one state that says whether this node is out of service, and its causes.

use std::sync::{Mutex, MutexGuard};

use tokio::sync::watch;
use tokio::time::Instant;
use tracing::info;

use super::diagnosis::Sickness;
use crate::raft::base::lag::Lag;
use crate::state::NodeId;
use crate::util::lock::Lock as _;

/// Why a node that runs serves neither clients nor workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OutOfService {
    Sick(Sickness),
    /// The cluster works, but this node gets none of its entries.
    LogStuck,
    /// The leader has chosen this end of a broken link. The node keeps its lease, and can commit.
    BrokenLink,
}

impl OutOfService {
    fn gives_up_lease(self) -> bool {
        matches!(self, Self::Sick(sickness) if sickness.gives_up_lease())
    }
}

#[derive(Debug, Default)]
struct Causes {
    sickness: Option<Sickness>,
    is_log_stuck: bool,
    /// The other ends of the broken links, and when the leader's decision expires.
    taken_out: Option<(Vec<NodeId>, Instant)>,
}

impl Causes {
    fn strongest(&self) -> Option<OutOfService> {
        let sick = self.sickness.map(OutOfService::Sick);
        let stuck = self.is_log_stuck.then_some(OutOfService::LogStuck);
        let taken_out = self.taken_out.as_ref().map(|_| OutOfService::BrokenLink);
        sick.filter(|it| it.gives_up_lease()).or(stuck).or(sick).or(taken_out)
    }
}

/// What the health check shares with other tasks.
#[derive(Debug, Default)]
pub(crate) struct OwnHealth {
    lag: Mutex<Lag>,
    causes: Mutex<Causes>,
    pub(super) out_of_service: watch::Sender<Option<OutOfService>>,
}

impl OwnHealth {
    /// Notes how far the log of the cluster reaches now.
    pub(in crate::raft) fn note_log_end(&self, log_end: u64) {
        self.lag().note_log_end(log_end, Instant::now());
    }

    pub(in crate::raft) fn may_hold_lease(&self) -> bool {
        !self.out_of_service.borrow().is_some_and(OutOfService::gives_up_lease)
    }

    pub(in crate::raft) async fn wait_until_lease_is_allowed(&self) {
        let mut state = self.out_of_service.subscribe();
        // `self` holds the sender, so the channel stays open.
        let _ = state.wait_for(|it| !it.is_some_and(OutOfService::gives_up_lease)).await;
    }

    pub(super) fn set_sickness(&self, sickness: Option<Sickness>) {
        self.change(|causes| {
            if causes.sickness.is_some() && sickness.is_none() {
                info!("this node is as healthy as the others again");
            }
            causes.sickness = sickness;
        });
    }

    pub(in crate::raft) fn set_log_stuck(&self, is_stuck: bool) {
        self.change(|causes| causes.is_log_stuck = is_stuck);
    }

    pub(super) fn is_log_stuck(&self) -> bool {
        self.causes().is_log_stuck
    }

    /// Notes the leader's decision. Without `peers`, it keeps this node in service.
    pub(in crate::raft) fn set_taken_out_for(&self, peers: Vec<NodeId>, until: Instant) {
        self.change(|causes| {
            if causes.taken_out.is_some() && peers.is_empty() {
                info!("the links of this node work again");
            }
            causes.taken_out = (!peers.is_empty()).then_some((peers, until));
        });
    }

    pub(in crate::raft) fn taken_out_for(&self) -> Vec<NodeId> {
        self.causes().taken_out.iter().flat_map(|(peers, _)| peers).copied().collect()
    }

    pub(super) fn lag(&self) -> MutexGuard<'_, Lag> {
        self.lag.locked()
    }

    fn change(&self, change: impl FnOnce(&mut Causes)) {
        let mut causes = self.causes();
        change(&mut causes);
        causes.taken_out.take_if(|(_, until)| *until <= Instant::now());
        let state = causes.strongest();
        // Watchers hear of it again and again, because a client may have got in meanwhile.
        self.out_of_service
            .send_if_modified(|known| std::mem::replace(known, state).or(state).is_some());
    }

    fn causes(&self) -> MutexGuard<'_, Causes> {
        self.causes.locked()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn node_is_out_of_service_until_its_last_cause_has_ended() {
        let health = OwnHealth::default();
        let state = || *health.out_of_service.borrow();
        health.set_taken_out_for(vec![2], Instant::now() + Duration::from_secs(6));
        health.set_log_stuck(true);
        assert!(health.may_hold_lease());
        health.set_sickness(Some(Sickness::HungDisk));
        assert!(!health.may_hold_lease());
        health.set_sickness(None);
        assert_eq!(state(), Some(OutOfService::LogStuck));
        health.set_log_stuck(false);
        assert_eq!(state(), Some(OutOfService::BrokenLink));
        tokio::time::advance(Duration::from_secs(6)).await;
        health.set_sickness(None);
        assert_eq!(state(), None);
    }
}
