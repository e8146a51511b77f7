//! Decides whether a lost worker has crashed, or only its link has broken.

use std::collections::BTreeSet;

use tokio::time::Instant;

use super::{Item, SocketTable};
use crate::gateway::protocol::ConnectionNumber;

/// A worker has this many checks to return. Packages dial at least once a second.
const RETURN_CHECKS: u32 = 5;

/// It has this many times as long while no worker is linked, because the way may still be broken.
const NO_WORKER_FACTOR: u32 = 5;

/// An event at which this many links have broken is their cause, as when it exceeds a proxy's limit.
const MAX_BROKEN_LINKS: u32 = 16;

/// How many workers were lost before they had handled the item. Above 0, it may be poison.
pub(super) fn losses_of(item: &Item, table: &SocketTable) -> u32 {
    match item {
        Item::Event { losses, .. } => *losses,
        _ => item.lifecycle_of().and_then(|it| table.socket(it)).map_or(0, |it| it.crashes.losses),
    }
}

/// What agents have said about the end of a worker's link: see `AgentCommand`.
#[derive(Clone, Copy, Default)]
pub(crate) struct LossReport {
    pub(crate) has_poison: bool,
    pub(crate) is_broken: bool,
    pub(crate) has_survived: bool,
    /// The worker's node refuses connections, so a live worker has seen its link end.
    pub(crate) is_refused: bool,
}

impl LossReport {
    /// `None` if that depends on the worker's return. `losses` are those of its oldest item.
    pub(crate) fn has_crashed(self, losses: u32) -> Option<bool> {
        if !self.is_broken || (self.has_poison && losses >= MAX_BROKEN_LINKS) {
            return Some(true);
        }
        self.has_survived.then_some(false)
    }
}

/// The loss of a worker that may have crashed.
pub(crate) struct UnconfirmedCrash {
    pub(crate) agent: u64,
    pub(crate) at: Instant,
    /// The connection whose first buffered event is a poison message, if the crash is real.
    pub(crate) poisoned: Option<ConnectionNumber>,
    /// These connections get no worker until the crash is confirmed or ruled out.
    pub(crate) quarantined: BTreeSet<ConnectionNumber>,
    /// These go to other workers at once, and count the loss as a crash until the decision.
    pub(crate) others: BTreeSet<ConnectionNumber>,
}

/// The lost workers that may still return, each with its remaining time of under half a minute.
#[derive(Default)]
pub(crate) struct UnconfirmedCrashes(Vec<(UnconfirmedCrash, u32)>);

impl UnconfirmedCrashes {
    pub(crate) fn add(&mut self, crash: UnconfirmedCrash) {
        self.0.push((crash, RETURN_CHECKS * NO_WORKER_FACTOR));
    }

    /// The worker of this agent has linked again.
    pub(crate) fn take_survivor(&mut self, agent: u64) -> Option<UnconfirmedCrash> {
        let index = self.0.iter().position(|(crash, _)| crash.agent == agent)?;
        Some(self.0.remove(index).0)
    }

    /// Called once a second. Takes the workers that have not returned in time.
    pub(crate) fn take_crashed(&mut self, has_workers: bool) -> Vec<UnconfirmedCrash> {
        let step = if has_workers { NO_WORKER_FACTOR } else { 1 };
        let crashed = self.0.extract_if(.., |(_, left)| {
            *left = left.saturating_sub(step);
            *left == 0
        });
        crashed.map(|(crash, _)| crash).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn crashes_of(agents: &[u64]) -> UnconfirmedCrashes {
        let mut crashes = UnconfirmedCrashes::default();
        for &agent in agents {
            let (quarantined, others) = Default::default();
            crashes.add(UnconfirmedCrash {
                agent,
                at: Instant::now(),
                poisoned: None,
                quarantined,
                others,
            });
        }
        crashes
    }

    #[test]
    fn worker_has_more_time_to_return_while_no_other_is_linked() {
        for (has_workers, expected) in [(true, 5), (false, 25)] {
            let mut crashes = crashes_of(&[7]);
            let second = (1..99).find(|_| !crashes.take_crashed(has_workers).is_empty());
            assert_eq!(second, Some(expected));
        }
    }

    #[test]
    fn worker_that_returns_has_not_crashed() {
        let mut crashes = crashes_of(&[7, 8]);
        assert!(crashes.take_survivor(7).is_some() && crashes.take_survivor(7).is_none());
        let crashed = (0..99).flat_map(|_| crashes.take_crashed(true));
        assert_eq!(crashed.map(|crash| crash.agent).collect::<Vec<_>>(), [8]);
    }

    #[test]
    fn broken_link_is_no_crash_unless_one_item_keeps_breaking_links() {
        assert_eq!(LossReport::default().has_crashed(0), Some(true));
        let broken = LossReport { is_broken: true, ..LossReport::default() };
        assert_eq!(broken.has_crashed(MAX_BROKEN_LINKS), None);
        let returned = LossReport { has_poison: true, has_survived: true, ..broken };
        assert_eq!(returned.has_crashed(MAX_BROKEN_LINKS - 1), Some(false));
        assert_eq!(returned.has_crashed(MAX_BROKEN_LINKS), Some(true));
    }
}
