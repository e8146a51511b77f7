//! Decides whether a lost worker has crashed, or only its link has broken.

use std::collections::BTreeSet;

use tokio::time::Instant;

use crate::apps::services::gateway::protocol::ConnectionNumber;

/// A worker has this many checks to return. Packages dial at least once a second.
const RETURN_CHECKS: u32 = 5;

/// It has this many times as long while no worker is linked, because the way may still be broken.
const NO_WORKER_FACTOR: u32 = 5;

/// An event at which this many links have broken is their cause, as when it exceeds a proxy's limit.
const MAX_BROKEN_LINKS: u32 = 16;

/// What agents have said about the end of a worker's link: see `AgentCommand`.
#[derive(Clone, Copy, Default)]
pub(crate) struct Evidence {
    pub(crate) is_blamed: bool,
    pub(crate) is_broken: bool,
    pub(crate) has_survived: bool,
}

impl Evidence {
    /// `None` if that depends on the worker's return. `losses` are those of its oldest item.
    pub(crate) fn has_crashed(self, losses: u32) -> Option<bool> {
        if !self.is_broken || (self.is_blamed && losses >= MAX_BROKEN_LINKS) {
            return Some(true);
        }
        self.has_survived.then_some(false)
    }
}

/// The loss of a worker that may have crashed.
pub(crate) struct Doubt {
    pub(crate) agent: u64,
    pub(crate) at: Instant,
    /// Its first held event is dropped after a crash.
    pub(crate) blamed: Option<ConnectionNumber>,
    /// These wait for the decision.
    pub(crate) accused: BTreeSet<ConnectionNumber>,
    /// These go to other workers at once, and count the loss as a crash until the decision.
    pub(crate) others: BTreeSet<ConnectionNumber>,
}

/// The lost workers that may still return, each with its remaining time of under half a minute.
#[derive(Default)]
pub(crate) struct Doubts(Vec<(Doubt, u32)>);

impl Doubts {
    pub(crate) fn add(&mut self, doubt: Doubt) {
        self.0.push((doubt, RETURN_CHECKS * NO_WORKER_FACTOR));
    }

    /// The worker of this agent has linked again.
    pub(crate) fn take_survivor(&mut self, agent: u64) -> Option<Doubt> {
        let index = self.0.iter().position(|(doubt, _)| doubt.agent == agent)?;
        Some(self.0.remove(index).0)
    }

    /// Called once a second. Takes the workers that have not returned in time.
    pub(crate) fn take_crashed(&mut self, has_workers: bool) -> Vec<Doubt> {
        let step = if has_workers { NO_WORKER_FACTOR } else { 1 };
        let crashed = self.0.extract_if(.., |(_, left)| {
            *left = left.saturating_sub(step);
            *left == 0
        });
        crashed.map(|(doubt, _)| doubt).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn doubts_about(agents: &[u64]) -> Doubts {
        let mut doubts = Doubts::default();
        for &agent in agents {
            let (accused, others) = Default::default();
            doubts.add(Doubt { agent, at: Instant::now(), blamed: None, accused, others });
        }
        doubts
    }

    #[test]
    fn worker_has_more_time_to_return_while_no_other_is_linked() {
        for (has_workers, expected) in [(true, 5), (false, 25)] {
            let mut doubts = doubts_about(&[7]);
            let second = (1..99).find(|_| !doubts.take_crashed(has_workers).is_empty());
            assert_eq!(second, Some(expected));
        }
    }

    #[test]
    fn worker_that_returns_has_not_crashed() {
        let mut doubts = doubts_about(&[7, 8]);
        assert!(doubts.take_survivor(7).is_some() && doubts.take_survivor(7).is_none());
        let crashed = (0..99).flat_map(|_| doubts.take_crashed(true));
        assert_eq!(crashed.map(|doubt| doubt.agent).collect::<Vec<_>>(), [8]);
    }

    #[test]
    fn broken_link_is_no_crash_unless_one_item_keeps_breaking_links() {
        assert_eq!(Evidence::default().has_crashed(0), Some(true));
        let broken = Evidence { is_broken: true, ..Evidence::default() };
        assert_eq!(broken.has_crashed(MAX_BROKEN_LINKS), None);
        let returned = Evidence { is_blamed: true, has_survived: true, ..broken };
        assert_eq!(returned.has_crashed(MAX_BROKEN_LINKS - 1), Some(false));
        assert_eq!(returned.has_crashed(MAX_BROKEN_LINKS), Some(true));
    }
}
