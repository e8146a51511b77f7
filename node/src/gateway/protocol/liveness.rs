//! Decides when one end of a channel gives the other end up. It does no I/O.

use crate::state::Incarnation;

/// A channel ends after this many ticks without a notice, even if both nodes are live members.
const TICKS_UNTIL_LOST: u32 = 40;

/// The other end sends a notice at each tick. After this many without one, it is late.
const TICKS_UNTIL_LATE: u32 = 2;

/// A router gives up a node that is out of service after this many ticks. The log brings the last
/// replies of its workers meanwhile.
const TICKS_AFTER_TAKEN_OUT: u32 = 4;

/// Why the other end of a channel is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ChannelLoss {
    #[error("the node has stopped, or was declared dead")]
    NodeEnded,
    #[error("the node has sent no notice for 20 s")]
    Silent,
    #[error("this node has had no connection to it for 20 s")]
    Unreachable,
    #[error("the node refuses connections")]
    Refused,
    #[error("the node is out of service")]
    TakenOut,
    #[error("the node confirms no frames, although it is reachable")]
    Stuck,
    #[error("the node has not resumed the worker after its move")]
    NotResumed,
}

/// What one end of a channel knows about the node at the other end.
pub(crate) struct Liveness {
    incarnation: Incarnation,
    /// `None` until the first notice has come. Silence does not count before that.
    silent_ticks: Option<u32>,
    /// For how many ticks in a row the incarnation was not alive.
    ended_ticks: u32,
    /// How many such ticks the channel survives.
    grace_ticks: u32,
    unreachable_ticks: u32,
    taken_out_ticks: u32,
}

impl Liveness {
    /// For an agent that offers its worker to a router.
    pub(crate) fn of_router(incarnation: Incarnation) -> Self {
        Self {
            incarnation,
            silent_ticks: None,
            ended_ticks: 0,
            grace_ticks: 0,
            unreachable_ticks: 0,
            taken_out_ticks: 0,
        }
    }

    /// For a router that has got an offer. The log may bring replies of the worker until its node
    /// is declared dead. The delivery tasks then get one more tick to deliver the last ones.
    pub(crate) fn of_agent(incarnation: Incarnation) -> Self {
        Self { silent_ticks: Some(0), grace_ticks: 1, ..Self::of_router(incarnation) }
    }

    pub(crate) fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// For a router, at each tick. Notices can still arrive while the other direction is broken.
    pub(crate) fn handle_link(&mut self, is_up: bool, is_taken_out: bool) -> Option<ChannelLoss> {
        self.unreachable_ticks = if is_up { 0 } else { self.unreachable_ticks + 1 };
        self.taken_out_ticks = if is_taken_out { self.taken_out_ticks + 1 } else { 0 };
        if self.taken_out_ticks >= TICKS_AFTER_TAKEN_OUT {
            return Some(ChannelLoss::TakenOut);
        }
        (self.unreachable_ticks >= TICKS_UNTIL_LOST).then_some(ChannelLoss::Unreachable)
    }

    pub(crate) fn handle_notice(&mut self) {
        self.silent_ticks = Some(0);
    }

    /// Lets no silence count while notices may wait behind data. Returns whether they are late.
    pub(crate) fn excuse_silence(&mut self) -> bool {
        self.silent_ticks = self.silent_ticks.map(|ticks| ticks.min(TICKS_UNTIL_LATE));
        self.silent_ticks == Some(TICKS_UNTIL_LATE)
    }

    /// `alive` is the live incarnation of the other node, as this node's state has it.
    pub(crate) fn handle_tick(&mut self, alive: Option<Incarnation>) -> Option<ChannelLoss> {
        self.silent_ticks = self.silent_ticks.map(|ticks| ticks + 1);
        self.ended_ticks = if alive == Some(self.incarnation) { 0 } else { self.ended_ticks + 1 };
        if self.ended_ticks > self.grace_ticks {
            Some(ChannelLoss::NodeEnded)
        } else {
            (self.silent_ticks >= Some(TICKS_UNTIL_LOST)).then_some(ChannelLoss::Silent)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn router_waits_one_tick_longer_for_an_ended_node_than_an_agent() {
        assert_eq!(Liveness::of_router(7).handle_tick(Some(8)), Some(ChannelLoss::NodeEnded));
        let mut agent = Liveness::of_agent(7);
        let losses = [None, Some(7), None, None].map(|alive| agent.handle_tick(alive));
        assert_eq!(losses, [None, None, None, Some(ChannelLoss::NodeEnded)]);
    }

    #[test]
    fn router_gives_up_a_node_that_it_hears_but_cannot_reach() {
        let mut agent = Liveness::of_agent(7);
        let loss = |tick| Some((tick, agent.handle_link(false, false)?));
        assert_eq!((1..100).find_map(loss), Some((TICKS_UNTIL_LOST, ChannelLoss::Unreachable)));
        let loss = |tick| Some((tick, agent.handle_link(true, true)?));
        assert_eq!((1..100).find_map(loss), Some((TICKS_AFTER_TAKEN_OUT, ChannelLoss::TakenOut)));
    }

    #[test]
    fn silence_behind_data_does_not_end_a_channel() {
        let mut agent = Liveness::of_agent(7);
        for tick in 0..2 * TICKS_UNTIL_LOST {
            assert_eq!(agent.excuse_silence(), tick >= TICKS_UNTIL_LATE);
            assert_eq!(agent.handle_tick(Some(7)), None);
        }
    }

    #[test]
    fn silence_counts_from_the_last_notice_and_not_before_the_first() {
        let mut router = Liveness::of_router(7);
        assert!((0..2 * TICKS_UNTIL_LOST).all(|_| router.handle_tick(Some(7)).is_none()));
        for _ in 0..2 {
            router.handle_notice();
            assert!((1..TICKS_UNTIL_LOST).all(|_| router.handle_tick(Some(7)).is_none()));
        }
        assert_eq!(router.handle_tick(Some(7)), Some(ChannelLoss::Silent));
    }
}
