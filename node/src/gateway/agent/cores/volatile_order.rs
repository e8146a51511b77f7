//! Chooses the way of a worker's volatile packet that must follow changes in the log.
//!
//! A direct packet would overtake these changes. If the agent held the packet back, the worker's
//! later emits would overtake it, or would have to wait. So the packet goes through the log too,
//! usually in the same entry. Recovery does not keep it.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use super::action_order::{ActionOrder, Mark, StepNumber};

/// The limits of the uncommitted volatile packets. Further ones are dropped. The agent stops
/// reading from its worker at twice these values.
const MAX_PACKETS: usize = 2048;
const MAX_BYTES: usize = 2 << 20;

/// When a volatile packet has waited this long for its commit, further ones are dropped. A
/// shorter time would drop packets whenever a busy cluster has a backlog.
const MAX_WAIT: Duration = Duration::from_secs(5);

/// In a dense stream, each packet follows the previous one into the log. This long after the
/// worker's last other action, packets are dropped for one commit. The stream is then direct again.
const MAX_CHAIN: Duration = Duration::from_millis(500);

struct Logged {
    step: StepNumber,
    bytes: usize,
    time: Instant,
}

#[derive(Default)]
pub(crate) struct VolatileOrder {
    uncommitted: VecDeque<Logged>,
    bytes: usize,
    /// The last action, as of the last volatile packet in the log.
    last_action: StepNumber,
    /// When a packet last followed another change than a volatile packet.
    chain_start: Option<Instant>,
}

impl VolatileOrder {
    /// Whether the next packet may go into the log. Otherwise it must be dropped.
    pub(crate) fn admits(&mut self, order: &ActionOrder, now: Instant) -> bool {
        while let Some(oldest) = self.uncommitted.front().filter(|it| !order.has(it.step)) {
            self.bytes -= oldest.bytes;
            self.uncommitted.pop_front();
        }
        if self.uncommitted.is_empty() || order.last_with(Mark::Action) != self.last_action {
            self.chain_start = Some(now);
        }
        self.uncommitted.len() < MAX_PACKETS
            && self.bytes < MAX_BYTES
            && self.uncommitted.front().is_none_or(|oldest| now - oldest.time < MAX_WAIT)
            && self.chain_start.is_none_or(|start| now - start < MAX_CHAIN)
    }

    /// The last step of `order` is a volatile packet of this size.
    pub(crate) fn note_logged(&mut self, order: &ActionOrder, bytes: usize, now: Instant) {
        self.uncommitted.push_back(Logged { step: order.last(), bytes, time: now });
        self.bytes += bytes;
        self.last_action = order.last_with(Mark::Action);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Agent {
        order: ActionOrder,
        volatile: VolatileOrder,
    }

    impl Agent {
        fn emit(&mut self) {
            self.order.push();
            self.order.mark(Mark::Action);
        }

        /// Returns whether the packet has gone into the log.
        fn emit_volatile(&mut self, bytes: usize, now: Instant) -> bool {
            let is_admitted = self.volatile.admits(&self.order, now);
            if is_admitted {
                self.emit();
                self.volatile.note_logged(&self.order, bytes, now);
            }
            is_admitted
        }

        fn commit_all_but(&mut self, open: u64) {
            while self.order.last() - self.order.finished() > open {
                self.order.pop();
            }
        }
    }

    #[test]
    fn packets_beyond_a_limit_are_dropped_until_the_commit() {
        let now = Instant::now();
        for (bytes, admitted) in [(1, MAX_PACKETS), (MAX_BYTES / 4, 4)] {
            let mut agent = Agent::default();
            agent.emit();
            let count = (0..2 * MAX_PACKETS).filter(|_| agent.emit_volatile(bytes, now)).count();
            assert_eq!(count, admitted);
            agent.commit_all_but(0);
            assert!(agent.emit_volatile(bytes, now));
        }
    }

    #[test]
    fn stalled_log_gets_no_more_packets() {
        let mut agent = Agent::default();
        let start = Instant::now();
        let admitted = [Duration::ZERO, MAX_WAIT / 2, MAX_WAIT].map(|waited| {
            agent.emit();
            agent.emit_volatile(1, start + waited)
        });
        assert_eq!(admitted, [true, true, false]);
    }

    #[test]
    fn dense_stream_leaves_the_log_unless_other_actions_go_on() {
        for (has_other_actions, admitted) in [(false, 10), (true, 100)] {
            let mut agent = Agent::default();
            let start = Instant::now();
            let count = (0..100).take_while(|step| {
                agent.commit_all_but(1);
                if has_other_actions {
                    agent.emit();
                }
                agent.emit_volatile(1, start + MAX_CHAIN / 10 * *step)
            });
            assert_eq!(count.count(), admitted);
        }
    }
}
