//! Remembers which peers lag, from the results of `namespace/lag_checks.rs`. It does no I/O, and
//! time is an argument.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::state::NodeId;

/// The time between two checks of a peer.
const CHECK_PAUSE: Duration = Duration::from_millis(250);

/// The same while this node is slow itself, because a check adds to the load of its links.
const LONG_CHECK_PAUSE: Duration = Duration::from_secs(1);

/// After so many prompt answers in a row, a peer no longer lags.
const PROMPT_ANSWERS: u8 = 4;

/// How long a late packet is remembered.
const MEMORY: Duration = Duration::from_secs(5);

/// What a check has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Finding {
    Prompt,
    /// The peer is much slower than another one.
    Lagging,
    /// The peer is slow, but no other is faster. So this node may be the cause.
    AllSlow,
}

#[derive(Debug, Default)]
pub(super) struct PeerLags(BTreeMap<NodeId, PeerLag>);

#[derive(Debug, Default)]
pub(super) struct PeerLag {
    /// The peer lags unless this is 0.
    missing_prompt_answers: u8,
    is_checking: bool,
    next_check: Option<Instant>,
    /// When a probe to the peer was last seen to be late.
    late_at: Option<Instant>,
    /// When this node last waited long for a marker of the peer.
    awaited_at: Option<Instant>,
}

impl PeerLags {
    pub(super) fn of(&mut self, node: NodeId) -> &mut PeerLag {
        self.0.entry(node).or_default()
    }
}

impl PeerLag {
    pub(super) fn is_lagging(&self) -> bool {
        self.missing_prompt_answers > 0
    }

    /// Whether packets to the peer are late. If those from the peer are, so are its answers to
    /// probes, which then show nothing.
    pub(super) fn is_late(&self, now: Instant) -> bool {
        let is_recent = |time: Option<Instant>| time.is_some_and(|time| now < time + MEMORY);
        is_recent(self.late_at) && !is_recent(self.awaited_at)
    }

    /// Returns whether a check is due. If so, the caller must end it.
    pub(super) fn begin_check(&mut self, now: Instant) -> bool {
        let is_due = !self.is_checking && self.next_check.is_none_or(|next| now >= next);
        self.is_checking |= is_due;
        is_due
    }

    pub(super) fn note_finding(&mut self, finding: Finding) {
        // When the peer has recovered, its late packets must not count against this node.
        if finding == Finding::Prompt && self.missing_prompt_answers == 1 {
            self.late_at = None;
        }
        self.missing_prompt_answers = match finding {
            Finding::Prompt => self.missing_prompt_answers.saturating_sub(1),
            Finding::Lagging => PROMPT_ANSWERS,
            Finding::AllSlow => 0,
        };
    }

    pub(super) fn end_check(&mut self, finding: Finding, now: Instant) {
        let pause = if finding == Finding::AllSlow { LONG_CHECK_PAUSE } else { CHECK_PAUSE };
        self.is_checking = false;
        self.next_check = Some(now + pause);
    }

    pub(super) fn note_late_probe(&mut self, now: Instant) {
        self.late_at = Some(now);
    }

    pub(super) fn note_late_marker(&mut self, now: Instant) {
        self.awaited_at = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::Finding::*;
    use super::*;

    #[test]
    fn lag_ends_after_several_prompt_answers_or_when_all_are_slow() {
        let mut lag = PeerLag::default();
        let lags = [Lagging, Prompt, Prompt, Prompt, Prompt, Lagging, AllSlow].map(|finding| {
            lag.note_finding(finding);
            lag.is_lagging()
        });
        assert_eq!(lags, [true, true, true, true, false, true, false]);
    }

    #[test]
    fn checks_neither_overlap_nor_follow_each_other_at_once() {
        let mut lag = PeerLag::default();
        let now = Instant::now();
        assert!(lag.begin_check(now) && !lag.begin_check(now + MEMORY));
        lag.end_check(Lagging, now);
        assert!(!lag.begin_check(now) && lag.begin_check(now + CHECK_PAUSE));
    }

    #[test]
    fn node_that_receives_slowly_blames_no_peer() {
        let mut lag = PeerLag::default();
        let now = Instant::now();
        lag.note_late_probe(now);
        assert!(lag.is_late(now) && !lag.is_late(now + MEMORY));
        lag.note_late_marker(now);
        assert!(!lag.is_late(now));
    }
}
