//! Remembers between which log positions this node had no packet for a recoverable socket.
//!
//! A client's offset is that of its last packet, so a quiet client has an old one. The recovery
//! window has evicted many packets since, and of some it cannot tell who they were for: the
//! *inexact* ones (`Target::is_exact_in_window`). This node can tell. Its
//! [spans](EmptySpan) let a claim begin after these packets.

use std::time::Duration;

use tokio::time::Instant;

use crate::state::{EmptySpan, LogPosition};

/// A client needs only the span that begins at its offset, and the node does not know which
/// packets the client has got. So it keeps the longest spans, which most likely reach back beyond
/// the window.
const MAX_SPANS: usize = 8;

/// A point in the delivery of a namespace.
#[derive(Clone, Copy, Debug)]
pub(in crate::adapter) struct Progress {
    pub(in crate::adapter) position: LogPosition,
    /// The last inexact packet that the delivery task has finished.
    pub(in crate::adapter) last_inexact: LogPosition,
    pub(in crate::adapter) now: Instant,
    /// The window's `max_age`.
    pub(in crate::adapter) max_age: Duration,
}

/// The record of one socket. It allocates only if an inexact packet has passed the socket by.
#[derive(Debug, Default)]
pub(in crate::adapter) struct SentPackets {
    /// The last packet that was queued for the client.
    last: LogPosition,
    /// In the order of the log, each with the time of its end.
    spans: Vec<(EmptySpan, Instant)>,
    /// Whether an uncommitted leave has kept a packet from the client since `last`. The window
    /// does not know that, and would replay the packet.
    has_skipped: bool,
    /// Whether the client has got a packet because of a join that is still uncommitted. A recovery
    /// would omit that room's packets up to the commit.
    pub(in crate::adapter) has_early_packet: bool,
}

impl SentPackets {
    /// For a socket whose client has its packets up to `offset`.
    pub(in crate::adapter) fn after(offset: LogPosition) -> Self {
        Self { last: offset, ..Self::default() }
    }

    pub(super) fn note_skipped(&mut self) {
        self.has_skipped = true;
    }

    /// The socket gets the packet at this position.
    pub(super) fn note_packet(&mut self, packet: &Progress) {
        if std::mem::take(&mut self.has_skipped) || self.last < packet.last_inexact {
            self.add_span(packet.position.before(), packet);
        }
        self.last = packet.position;
    }

    /// The socket has got the packets that it had missed up to a claim. `replayed` has the first
    /// and the last of them. This node may not have seen the inexact packets of that time.
    pub(in crate::adapter) fn note_replay(
        &mut self,
        replayed: Option<(LogPosition, LogPosition)>,
        claim: &Progress,
    ) {
        if let Some((first, last)) = replayed {
            self.add_span(first.before(), claim);
            self.last = last;
        }
        self.add_span(claim.position, claim);
    }

    fn add_span(&mut self, through: LogPosition, progress: &Progress) {
        self.drop_old(progress);
        // A span that begins at the same packet is a part of the new one.
        self.spans.retain(|(span, _)| span.after != self.last);
        if self.spans.len() == MAX_SPANS {
            let length =
                |at: &usize| self.spans[*at].0.through.index - self.spans[*at].0.after.index;
            let shortest = (0..MAX_SPANS).min_by_key(length).expect("the range is not empty");
            self.spans.remove(shortest);
        }
        if self.last < through {
            self.spans.push((EmptySpan { after: self.last, through }, progress.now));
        }
    }

    /// A span is of no use once the window has evicted the packet that ends it. The leader evicts
    /// a little later than `max_age`.
    fn drop_old(&mut self, progress: &Progress) {
        let (last, max_age) = (self.last, progress.max_age.saturating_mul(2));
        self.spans.retain(|(span, ended)| span.after == last || progress.now - *ended < max_age);
    }

    /// The spans up to `delivered`, the position up to which the socket was served.
    pub(in crate::adapter) fn empty_spans(&mut self, delivered: &Progress) -> Box<[EmptySpan]> {
        self.drop_old(delivered);
        let open = EmptySpan { after: self.last, through: delivered.position };
        let open = (self.has_skipped || self.last < delivered.last_inexact).then_some(open);
        self.spans.iter().map(|(span, _)| *span).chain(open).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_AGE: Duration = Duration::from_secs(100);

    fn at(index: u64) -> LogPosition {
        LogPosition { index, position: 0 }
    }

    /// Each entry of the log takes a second, and the one before it was inexact.
    fn progress(start: Instant, index: u64) -> Progress {
        let now = start + Duration::from_secs(index);
        Progress { position: at(index), last_inexact: at(index - 1), now, max_age: MAX_AGE }
    }

    fn sent(start: Instant, packets: impl IntoIterator<Item = u64>) -> SentPackets {
        let mut sent = SentPackets::default();
        packets.into_iter().for_each(|index| sent.note_packet(&progress(start, index)));
        sent
    }

    #[test]
    fn claim_skips_to_the_first_packet_that_the_client_lacks() {
        let start = Instant::now();
        let spans = sent(start, [10, 20, 30]).empty_spans(&progress(start, 40));
        let skipped = [0, 10, 20, 30].map(|offset| EmptySpan::skip(&spans, at(offset)));
        assert_eq!(skipped, [at(10).before(), at(20).before(), at(30).before(), at(40)]);
    }

    #[test]
    fn long_silence_outlasts_a_burst_into_a_broken_connection() {
        let start = Instant::now();
        let mut sent = sent(start, [2].into_iter().chain((1000..1080).step_by(2)));
        let spans = sent.empty_spans(&progress(start, 1090));
        assert_eq!(spans.len(), MAX_SPANS + 1);
        assert_eq!(EmptySpan::skip(&spans, at(2)), at(1000).before());
    }

    #[test]
    fn spans_that_ended_before_the_window_make_room() {
        let start = Instant::now();
        let long_ago = (1..=MAX_SPANS as u64).map(|step| step * 10_000);
        let mut sent = sent(start, long_ago.chain([80_300, 80_302]));
        assert_eq!(sent.empty_spans(&progress(start, 80_303)).len(), 2);
    }

    #[test]
    fn claim_skips_a_packet_that_an_uncommitted_leave_has_kept_from_the_client() {
        let start = Instant::now();
        let exact = |index| Progress { last_inexact: at(0), ..progress(start, index) };
        let mut sent = SentPackets::after(at(5));
        sent.note_skipped();
        assert_eq!(EmptySpan::skip(&sent.empty_spans(&exact(9)), at(5)), at(9));
        sent.note_packet(&exact(10));
        assert_eq!(EmptySpan::skip(&sent.empty_spans(&exact(20)), at(5)), at(10).before());
    }

    #[test]
    fn nothing_is_recorded_without_inexact_packets() {
        let start = Instant::now();
        let exact = |index| Progress { last_inexact: at(0), ..progress(start, index) };
        let mut sent = SentPackets::default();
        (1..100).for_each(|index| sent.note_packet(&exact(index * 5)));
        assert!(sent.empty_spans(&exact(1000)).is_empty() && sent.spans.capacity() == 0);
    }

    #[test]
    fn recovered_socket_knows_the_time_before_its_claim() {
        let start = Instant::now();
        let unseen = |index| Progress { last_inexact: at(0), ..progress(start, index) };
        let mut sent = SentPackets::after(at(5));
        sent.note_replay(None, &unseen(50));
        let spans = sent.empty_spans(&unseen(5000));
        assert_eq!([4, 5].map(|offset| EmptySpan::skip(&spans, at(offset))), [at(4), at(50)]);
    }
}
