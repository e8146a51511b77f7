//! Remembers how long the members take to answer heartbeats and votes. It does no I/O, and time is
//! an argument.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::state::NodeId;

/// A member is slow only if all its replies are slow for this long, and at least this many.
const WINDOW: Duration = Duration::from_secs(3);
const MIN_REPLIES: u32 = 3;

#[derive(Debug, Default)]
pub(crate) struct ReplyTimes(BTreeMap<NodeId, Row>);

#[derive(Debug, Default)]
struct Row {
    /// When the newest heartbeat that has a reply was sent.
    confirmed: Option<Instant>,
    /// When openraft last got a reply to a heartbeat that the member had not answered yet.
    credited: Option<Instant>,
    window: Option<Window>,
    /// The shortest round trip of the last complete window, and when that ended.
    measured: Option<(Duration, Instant)>,
}

#[derive(Clone, Copy, Debug)]
struct Window {
    start: Instant,
    replies: u32,
    shortest: Duration,
}

impl ReplyTimes {
    /// Notes the reply to a request that was `sent` then.
    pub(super) fn note_reply(&mut self, node: NodeId, sent: Instant, now: Instant) {
        let row = self.0.entry(node).or_default();
        let new = Window { start: now, replies: 0, shortest: Duration::MAX };
        let window = row.window.get_or_insert(new);
        window.replies += 1;
        window.shortest = window.shortest.min(now - sent);
        if now >= window.start + WINDOW && window.replies >= MIN_REPLIES {
            row.measured = Some((window.shortest, now));
            row.window = None;
        }
    }

    /// Notes the reply to a heartbeat that was `sent` then.
    pub(super) fn note_confirmed(&mut self, node: NodeId, sent: Instant, now: Instant) {
        self.note_reply(node, sent, now);
        self.0.entry(node).or_default().confirmed = Some(sent);
    }

    /// Notes that openraft will take its present heartbeat for answered, although it is not.
    pub(super) fn note_credited(&mut self, node: NodeId, now: Instant) {
        self.0.entry(node).or_default().credited = Some(now);
    }

    /// How long ago this leader has sent a request that `node` has confirmed. `reported` is the
    /// figure of openraft, which is too small after a credit. Read it after `now`.
    pub(crate) fn confirmation_age(
        &self,
        node: NodeId,
        reported: Duration,
        now: Instant,
    ) -> Duration {
        match self.0.get(&node) {
            Some(row) if row.credited.is_some_and(|credited| reported >= now - credited) => {
                row.confirmed.map_or(Duration::MAX, |sent| now - sent)
            }
            Some(_) | None => reported,
        }
    }

    /// Whether all recent replies of `node` took longer than `limit`.
    pub(crate) fn is_slower_than(&self, node: NodeId, limit: Duration, now: Instant) -> bool {
        let measured = self.0.get(&node).and_then(|row| row.measured);
        measured.is_some_and(|(shortest, end)| shortest > limit && now < end + 2 * WINDOW)
    }

    pub(crate) fn keep_only(&mut self, is_member: impl Fn(&NodeId) -> bool) {
        self.0.retain(|node, _| is_member(node));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn late_reply_confirms_only_the_heartbeat_that_it_answers() {
        let (mut times, start) = (ReplyTimes::default(), Instant::now());
        times.note_confirmed(2, start, start + 200 * MS);
        times.note_credited(2, start + 200 * MS);
        times.note_credited(4, start + 200 * MS);
        let now = start + 300 * MS;
        assert_eq!(times.confirmation_age(2, 140 * MS, now), 300 * MS);
        assert_eq!(times.confirmation_age(2, 50 * MS, now), 50 * MS, "a newer reply was in time");
        assert_eq!(times.confirmation_age(3, 140 * MS, now), 140 * MS);
        assert_eq!(times.confirmation_age(4, 140 * MS, now), Duration::MAX);
    }

    #[test]
    fn member_is_slow_only_while_all_its_replies_are() {
        let (mut times, start) = (ReplyTimes::default(), Instant::now());
        for (node, quick) in [(2, None), (3, Some(2))] {
            for second in 0..4_u32 {
                let now = start + (second + 1) * 1000 * MS;
                times.note_reply(
                    node,
                    now - if quick == Some(second) { MS } else { 400 * MS },
                    now,
                );
            }
        }
        let is_slow =
            |node, after: u32| times.is_slower_than(node, 300 * MS, start + after * WINDOW);
        assert_eq!([is_slow(2, 2), is_slow(3, 2), is_slow(2, 4)], [true, false, false]);
    }
}
