//! Holds the CONNECT of a socket, and the packets behind it, until the joins and session writes of
//! its connect handlers have taken effect.
//!
//! The hold counts its *holders*: the connection's task until it has run the connect handlers, each
//! uncommitted change of these handlers, and the gateway until the worker has run its handlers.
//!
//! The last holder sends only the CONNECT. The connection's task sends the packets behind it in a
//! later write, because some clients lose a packet that arrives together with their CONNECT.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use super::held_packets::HeldPackets;
use crate::adapter::packets::encoded::Encoded;
use crate::adapter::packets::outbox::{Outbox, Pushed};
use crate::util::lock::Lock as _;

#[derive(Debug, Default)]
pub(super) struct ConnectHold {
    /// Written under the lock. Without a hold, a packet costs no lock.
    is_active: AtomicBool,
    /// `None` while active means that the hold was discarded. Only the outbox's lock may be taken
    /// under this one.
    held: Mutex<Option<Box<Held>>>,
}

#[derive(Debug, Default)]
struct Held {
    holders: u32,
    /// The CONNECT, with the missed packets of a recovered socket. `None` until the cluster has
    /// accepted the socket, and again once they are sent.
    answer: Option<Vec<Arc<Encoded>>>,
    is_answered: bool,
    later: HeldPackets,
}

impl Held {
    fn answer_if_released(&mut self, outbox: &Outbox) {
        if let Some(answer) = self.answer.take_if(|_| self.holders == 0) {
            answer.into_iter().for_each(|packet| _ = outbox.push_own(packet));
            self.is_answered = true;
            outbox.nudge();
        }
    }
}

impl ConnectHold {
    /// Begins the hold with one holder.
    pub(super) fn begin(&self) {
        let mut held = self.held.locked();
        *held = Some(Box::new(Held { holders: 1, ..Held::default() }));
        self.is_active.store(true, Ordering::Release);
    }

    #[inline]
    pub(super) fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Acquire)
    }

    /// Whether the hold has kept the CONNECT from the client so far.
    pub(super) fn is_unanswered(&self) -> bool {
        let held = self.held.locked();
        self.is_active() && held.as_ref().is_none_or(|held| !held.is_answered)
    }

    /// Returns false if the CONNECT is not held.
    pub(super) fn add_holder(&self) -> bool {
        let mut held = self.held.locked();
        held.as_mut().filter(|held| held.holders > 0).map(|held| held.holders += 1).is_some()
    }

    pub(super) fn remove_holder(&self, outbox: &Outbox) {
        if let Some(held) = &mut *self.held.locked() {
            held.holders = held.holders.saturating_sub(1);
            held.answer_if_released(outbox);
        }
    }

    /// Queues or holds the packets that accept the client. They follow the packets held so far.
    pub(super) fn answer(&self, packets: impl IntoIterator<Item = Arc<Encoded>>, outbox: &Outbox) {
        match &mut *self.held.locked() {
            Some(held) => {
                let earlier = held.later.take(outbox);
                held.answer.get_or_insert_default().extend(earlier.into_iter().chain(packets));
                held.answer_if_released(outbox);
            }
            None if self.is_active() => {}
            None => packets.into_iter().for_each(|packet| _ = outbox.push_own(packet)),
        }
    }

    #[cold]
    pub(super) fn push(&self, packet: Arc<Encoded>, outbox: &Outbox) -> Pushed {
        match &mut *self.held.locked() {
            Some(held) => held.later.push(packet, outbox),
            None if self.is_active() => Pushed::Dropped,
            None => outbox.push(packet),
        }
    }

    /// Ends the hold, and queues its packets. Unless `is_forced`, the CONNECT must have been sent.
    /// Returns whether this call has ended the hold.
    pub(super) fn finish(&self, is_forced: bool, outbox: &Outbox) -> bool {
        let mut guard = self.held.locked();
        let Some(mut held) = guard.take_if(|held| is_forced || held.is_answered) else {
            return false;
        };
        let later = held.later.take(outbox);
        for packet in held.answer.into_iter().flatten().chain(later) {
            outbox.push_overdue(packet);
        }
        self.is_active.store(false, Ordering::Release);
        true
    }

    /// Drops the held packets and all later ones. Returns whether there was a hold.
    pub(super) fn discard(&self, outbox: &Outbox) -> bool {
        self.held.locked().take().map(|mut held| held.later.clear(outbox)).is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;
    use crate::adapter::OutboxLimits;
    use crate::protocol::engineio::ServerCause;

    fn held_with_greeting() -> (ConnectHold, Outbox) {
        let (hold, outbox) = (ConnectHold::default(), Outbox::new(OutboxLimits::default()));
        hold.begin();
        hold.answer([Encoded::engine_text("40")], &outbox);
        hold.push(Encoded::engine_text(r#"42["hello"]"#), &outbox);
        (hold, outbox)
    }

    fn sent(outbox: &Outbox) -> Vec<usize> {
        let mut packets = VecDeque::new();
        outbox.take_pending(&mut packets);
        packets.iter().map(|packet| packet.frames().len()).collect()
    }

    #[test]
    fn last_holder_sends_the_connect_alone() {
        let (hold, outbox) = held_with_greeting();
        assert!(hold.add_holder());
        hold.remove_holder(&outbox);
        assert!(!hold.finish(false, &outbox) && sent(&outbox).is_empty());
        hold.remove_holder(&outbox);
        assert!(!hold.add_holder() && !hold.is_unanswered());
        assert_eq!(sent(&outbox), [4]);
        assert!(hold.finish(false, &outbox) && !hold.is_active());
        assert_eq!(sent(&outbox), [13]);
    }

    #[test]
    fn closing_connection_gets_the_packets_unless_they_were_discarded() {
        for (is_discarded, expected) in [(false, &[4, 13][..]), (true, &[])] {
            let (hold, outbox) = held_with_greeting();
            if is_discarded {
                hold.discard(&outbox);
            }
            outbox.close_because(ServerCause::WorkerClosed);
            hold.finish(true, &outbox);
            assert_eq!(sent(&outbox), expected);
        }
    }
}
