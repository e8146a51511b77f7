//! Gives up the emits that wait for acks beyond the limit. `cores/open_requests.rs` chooses them.

use std::time::Duration;

use tokio::time::Instant;
use tracing::warn;

use super::Requests;
use super::awaited_acks::AwaitedAcks;
use crate::gateway::MAX_AWAITED_ACKS;
use crate::gateway::agent::cores::open_requests::{BATCH, Candidate, most_ignored};
use crate::gateway::agent::link::Link;
use crate::gateway::agent::warnings::{Refused, code};
use crate::metrics::ACKS_GIVEN_UP_WORKER;
use crate::util::limits::{WarningLimit, shorten};

static WARNINGS: WarningLimit = WarningLimit::new();

impl Requests {
    pub(crate) fn awaited_acks(&self) -> usize {
        self.sends.len() + self.emits.len()
    }

    /// Makes room for one more emit that waits for acks.
    pub(crate) fn limit_awaited_acks(&mut self, link: &mut Link) {
        if !self.open.must_give_up(self.awaited_acks()) {
            return;
        }
        let all = self.sends.iter_mut().chain(self.emits.iter_mut());
        let mut waiting: Vec<&mut AwaitedAcks> = all.filter(|it| it.since().is_some()).collect();
        let now = Instant::now();
        let candidates = waiting.iter().map(|it| Candidate {
            socket: it.socket(),
            age: it.since().map_or(Duration::ZERO, |since| now - since),
        });
        let count = (waiting.len() + BATCH).saturating_sub(MAX_AWAITED_ACKS);
        let chosen = most_ignored(&candidates.collect::<Vec<_>>(), count);
        let Some(&first) = chosen.first() else { return };
        let socket = waiting[first].socket().and_then(|number| link.sockets.get(number));
        let socket = socket.map(|socket| socket.id.to_string());
        chosen.iter().for_each(|index| waiting[*index].give_up());
        ACKS_GIVEN_UP_WORKER.add(chosen.len() as u64);
        if WARNINGS.admit(&link.id.to_string()) {
            let worker = shorten(&link.hello.name);
            warn!(
                worker,
                socket, "giving up the oldest acks that a worker's clients have not sent"
            );
            let problem = format!(
                "{MAX_AWAITED_ACKS} emits wait for acks of clients, so the node gives up the oldest \
                 ignored ones; emit with a timeout, or without a callback"
            );
            link.warn(Refused::Frame, code::ACKS_GIVEN_UP, &problem);
        }
    }
}
