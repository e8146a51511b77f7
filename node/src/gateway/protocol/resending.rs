//! Makes a channel reliable and ordered. Its notices can get lost when the stream between two
//! nodes breaks, and can overtake one another because some go through the log.

use std::collections::{BTreeMap, VecDeque};

/// After this many ticks without a confirmation, messages are sent again. Each repeat that brings
/// none doubles the time, up to the maximum.
const TICKS_UNTIL_RESEND: u32 = 3;
const MAX_TICKS_UNTIL_RESEND: u32 = 12;

/// Messages that were repeated this often without any confirmation will never arrive. That takes
/// 28 s in which the peer is reachable and no data is under way.
const MAX_REPEATS: u32 = 6;

/// How many out-of-order messages are kept. Further ones are dropped, and their sender repeats
/// them.
const MAX_EARLY: usize = 16_384;

/// The messages that the other end has not confirmed. They are numbered from 0.
pub(crate) struct Unconfirmed<T> {
    first: u64,
    messages: VecDeque<T>,
    idle_ticks: u32,
    ticks_until_resend: u32,
    /// Since the last confirmation.
    repeats: u32,
}

impl<T> Unconfirmed<T> {
    pub(crate) fn new() -> Self {
        Self {
            first: 0,
            messages: VecDeque::new(),
            idle_ticks: 0,
            ticks_until_resend: TICKS_UNTIL_RESEND,
            repeats: 0,
        }
    }

    pub(crate) fn next_number(&self) -> u64 {
        self.first + self.messages.len() as u64
    }

    pub(crate) fn len(&self) -> usize {
        self.messages.len()
    }

    pub(crate) fn is_confirmed(&self, number: u64) -> bool {
        number < self.first
    }

    /// Whether further repeats are useless, so that the channel must end.
    pub(crate) fn is_stuck(&self) -> bool {
        self.repeats >= MAX_REPEATS
    }

    pub(crate) fn push(&mut self, message: T) {
        self.messages.push_back(message);
    }

    /// Forgets the messages from number `end` on. The other end must not have any of them.
    pub(crate) fn truncate(&mut self, end: u64) {
        self.messages.truncate(end.saturating_sub(self.first) as usize);
    }

    /// The other end has all messages before number `received`.
    pub(crate) fn confirm(&mut self, received: u64) {
        while self.first < received && self.messages.pop_front().is_some() {
            self.first += 1;
            (self.idle_ticks, self.ticks_until_resend) = (0, TICKS_UNTIL_RESEND);
            self.repeats = 0;
        }
    }

    /// The messages from number `start` on, with their numbers.
    pub(crate) fn since(&self, start: u64) -> impl Iterator<Item = (u64, &T)> {
        let start = start.clamp(self.first, self.next_number());
        (start..).zip(self.messages.range((start - self.first) as usize..))
    }

    pub(crate) fn since_mut(&mut self, start: u64) -> impl Iterator<Item = &mut T> {
        self.messages.iter_mut().skip(start.saturating_sub(self.first) as usize)
    }

    /// Begins the wait for a confirmation anew, because the messages or the confirmation are still
    /// on their way. A repeat would only wait behind them.
    pub(crate) fn postpone_resend(&mut self) {
        self.idle_ticks = 0;
    }

    /// Returns whether the messages must be sent again now.
    pub(crate) fn handle_tick(&mut self, is_reachable: bool) -> bool {
        if self.messages.is_empty() {
            return false;
        }
        self.idle_ticks += 1;
        if !is_reachable {
            self.ticks_until_resend = TICKS_UNTIL_RESEND;
        }
        let is_due = is_reachable && self.idle_ticks >= self.ticks_until_resend;
        if is_due {
            self.idle_ticks = 0;
            self.repeats += 1;
            self.ticks_until_resend = MAX_TICKS_UNTIL_RESEND.min(2 * self.ticks_until_resend);
        }
        is_due
    }
}

/// Puts received messages in order, and drops repeated ones.
pub(crate) struct InOrder<T> {
    received: u64,
    early: BTreeMap<u64, T>,
}

impl<T> InOrder<T> {
    pub(crate) fn new() -> Self {
        Self { received: 0, early: BTreeMap::new() }
    }

    /// How many messages have been taken.
    pub(crate) fn received(&self) -> u64 {
        self.received
    }

    pub(crate) fn insert(&mut self, number: u64, message: T) {
        if number == self.received || (number > self.received && self.early.len() < MAX_EARLY) {
            self.early.insert(number, message);
        }
    }

    pub(crate) fn pop(&mut self) -> Option<T> {
        self.early.remove(&self.received).inspect(|_| self.received += 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_message_is_sent_again_and_each_is_taken_once_in_order() {
        let (mut sender, mut receiver) = (Unconfirmed::new(), InOrder::new());
        "abc".chars().for_each(|message| sender.push(message));
        receiver.insert(2, 'c');
        receiver.insert(0, 'a');
        assert_eq!([receiver.pop(), receiver.pop()], [Some('a'), None]);
        sender.confirm(receiver.received());
        assert_eq!([(); 3].map(|()| sender.handle_tick(true)), [false, false, true]);
        receiver.insert(0, 'a');
        sender.since(0).for_each(|(number, message)| receiver.insert(number, *message));
        assert_eq!([(); 3].map(|()| receiver.pop()), [Some('b'), Some('c'), None]);
        sender.confirm(receiver.received());
        assert_eq!([(); 3].map(|()| sender.handle_tick(true)), [false; 3]);
        assert_eq!(sender.next_number(), 3);
    }

    #[test]
    fn sender_is_stuck_only_while_no_repeat_brings_a_confirmation() {
        let mut sender = Unconfirmed::new();
        "ab".chars().for_each(|message| sender.push(message));
        let is_stuck = |_tick: &u32| sender.handle_tick(true) && sender.is_stuck();
        assert_eq!((1..100).find(is_stuck), Some(57));
        sender.confirm(1);
        assert!(!sender.is_stuck());
    }

    #[test]
    fn repeats_become_rarer_and_wait_for_a_backlog() {
        let mut sender = Unconfirmed::new();
        sender.push('a');
        let repeats: Vec<_> = (1..=33).filter(|_| sender.handle_tick(true)).collect();
        assert_eq!(repeats, [3, 9, 21, 33]);
        for _ in 0..100 {
            sender.postpone_resend();
            assert!(!sender.handle_tick(true));
        }
        assert!((0..5).all(|_| !sender.handle_tick(false)));
        assert!(sender.handle_tick(true), "a new stream gets the messages at once");
    }
}
