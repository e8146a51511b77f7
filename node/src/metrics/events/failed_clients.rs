//! Tells whether the failures of one event name hit several clients, or come from a single one.
//!
//! A client is an open connection, or a public address. Ended connections do not count, because one
//! client that reconnects in a loop would look like many.

use std::collections::{BTreeMap, VecDeque};

use tokio::time::Instant;

use super::recent_share::{MIN_AFFECTED, Share};
use super::sender::{EndedSockets, Sender, count_clients};
use super::visitor::PublicAddress;

const MAX_ENTRIES: usize = 256;

/// The failures of one socket between two collections.
#[derive(Clone, Copy)]
pub(super) struct Failures {
    /// `None` once the socket has ended.
    pub(super) sender: Option<Sender>,
    pub(super) address: Option<PublicAddress>,
    pub(super) count: u64,
}

#[derive(Default)]
pub(super) struct FailedClients(VecDeque<(Instant, Failures)>);

impl FailedClients {
    pub(super) fn update(&mut self, new: &[Failures], ended: &EndedSockets, now: Instant) {
        // One entry for each address, so that a client in a loop does not push out its own past.
        let mut of_ended = BTreeMap::<Option<PublicAddress>, u64>::new();
        for failures in new.iter().take(MAX_ENTRIES) {
            if failures.sender.is_some_and(|sender| !ended.contains(&sender.socket)) {
                self.0.push_back((now, *failures));
            } else {
                *of_ended.entry(failures.address).or_default() += failures.count;
            }
        }
        let entry = |(address, count)| (now, Failures { sender: None, address, count });
        self.0.extend(of_ended.into_iter().map(entry));
        self.0.drain(..self.0.len().saturating_sub(MAX_ENTRIES));
        for (_, failures) in &mut self.0 {
            failures.sender.take_if(|sender| ended.contains(&sender.socket));
        }
    }

    /// The clients with failures in `share`.
    pub(super) fn count(&self, share: &Share, min_percent: u64) -> u64 {
        let connections = self.count_by(share, min_percent, |it| Some(it.sender?.connection));
        count_clients(connections, self.count_by(share, min_percent, |it| it.address))
    }

    /// If the share is below `min_percent` without the worst client, only that client can count. So
    /// one client cannot turn the rare failures of others into an incident.
    fn count_by<Client: Ord>(
        &self,
        share: &Share,
        min_percent: u64,
        client_of: impl Fn(&Failures) -> Option<Client>,
    ) -> u64 {
        let mut by_client = BTreeMap::<Option<Client>, u64>::new();
        for (_, failures) in self.0.iter().filter(|(at, _)| *at >= share.since) {
            *by_client.entry(client_of(failures)).or_default() += failures.count;
        }
        let of_unknown = by_client.remove(&None).unwrap_or(0);
        let of_worst = by_client.values().copied().max().unwrap_or(0);
        let excused = of_unknown + of_worst;
        let affected = share.affected.saturating_sub(excused);
        let is_general =
            affected > 0 && affected * 100 >= share.total.saturating_sub(excused) * min_percent;
        if is_general { by_client.len() as u64 } else { u64::from(of_worst >= MIN_AFFECTED) }
    }
}
