//! Chooses the nodes that keep a copy of this node's parcels. It does no I/O, and time is an
//! argument.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::state::{Keepers, NodeId};

/// Keepers stay for this long. Then a node that lags can fetch from many parcels in one call.
const TERM: Duration = Duration::from_secs(1);

/// A node that has failed to answer is no keeper for this long, and is the last to be asked.
const AVOIDED_FOR: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct KeeperChoice {
    current: Option<(Keepers, Instant)>,
    avoided_until: BTreeMap<NodeId, Instant>,
}

impl KeeperChoice {
    /// `count` of the candidates. Nodes with recipients come first, because they need the packets
    /// anyway. Among equals the ids after `me` come first, so that the senders spread their copies.
    pub(super) fn choose(
        &mut self,
        me: NodeId,
        count: usize,
        mut candidates: Vec<NodeId>,
        recipients: impl FnOnce() -> Vec<NodeId>,
        now: Instant,
    ) -> Option<Keepers> {
        candidates.retain(|node| !self.is_avoided(*node, now));
        if let Some((keepers, until)) = &self.current
            && now < *until
            && keepers.len() == count
            && keepers.iter().all(|keeper| candidates.contains(keeper))
        {
            return Some(keepers.clone());
        }
        let recipients = recipients();
        candidates.sort_by_key(|node| (!recipients.contains(node), node.wrapping_sub(me)));
        let keepers = Keepers::from(candidates.get(..count)?);
        self.current = Some((keepers.clone(), now + TERM));
        Some(keepers)
    }

    pub(super) fn avoid(&mut self, node: NodeId, now: Instant) {
        self.avoided_until.retain(|_, until| *until > now);
        self.avoided_until.insert(node, now + AVOIDED_FOR);
    }

    pub(super) fn is_avoided(&self, node: NodeId, now: Instant) -> bool {
        self.avoided_until.get(&node).is_some_and(|until| *until > now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choose(choice: &mut KeeperChoice, count: usize, recipient: NodeId, at: Instant) -> Vec<u64> {
        choice.choose(3, count, vec![1, 2, 4], || vec![recipient], at).unwrap_or_default().to_vec()
    }

    #[test]
    fn recipients_come_first_and_stay_for_a_term() {
        let (mut choice, now) = (KeeperChoice::default(), Instant::now());
        assert_eq!(choose(&mut choice, 2, 2, now), [2, 4]);
        assert_eq!(choose(&mut choice, 2, 1, now), [2, 4]);
        assert_eq!(choose(&mut choice, 2, 3, now + TERM), [4, 1]);
    }

    #[test]
    fn node_that_failed_is_left_out_for_a_while() {
        let (mut choice, now) = (KeeperChoice::default(), Instant::now());
        assert_eq!(choose(&mut choice, 1, 2, now), [2]);
        choice.avoid(2, now);
        assert_eq!(choose(&mut choice, 1, 2, now), [4]);
        choice.avoid(4, now);
        assert!(choose(&mut choice, 2, 2, now).is_empty());
        assert_eq!(choose(&mut choice, 1, 2, now + AVOIDED_FOR), [2]);
    }
}
