//! Takes the new link of a worker that moves to this node. `link_moves.rs` explains the steps.

use std::future::poll_fn;
use std::task::Poll;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::agent_state::AgentState;
use crate::gateway::agent::cores::move_plan::ANSWER_TICKS;
use crate::gateway::agent::link::worker_stream::{StreamEnd, WorkerStream};
use crate::gateway::protocol::{ArrivalToken, Frames, Hello, MoveTicket, TICK};
use crate::gateway::{Arrival, Gateway};
use crate::util::lock::Lock as _;
use crate::util::ticks::every;

/// Keeps an [`Arrival`] listed, so that it counts as a worker until its agent runs.
pub(crate) struct ListedArrival<'a> {
    gateway: &'a Gateway,
    id: u64,
}

impl Drop for ListedArrival<'_> {
    fn drop(&mut self) {
        self.gateway.arrivals.locked().remove(&self.id);
    }
}

impl Gateway {
    /// Welcomes a worker with a ticket, unless this node has enough workers. A worker that prefers
    /// this node needs it to be steady instead. Returns the state of the worker's old agent.
    pub(crate) async fn receive_worker(
        &self,
        ticket: &str,
        hello: &Hello,
        stream: &mut WorkerStream,
    ) -> Result<(AgentState, ListedArrival<'_>), StreamEnd> {
        let ticket: MoveTicket = ticket.parse().map_err(|_| StreamEnd::UnknownTicket)?;
        if self.agents.locked().contains_key(&ticket.agent)
            || self.channel_of(ticket.agent).is_none()
        {
            return Err(StreamEnd::UnknownTicket);
        }
        let is_preferred = hello.preferred == Some(true);
        if is_preferred && !self.check_steady() && !ticket.is_last_resort() {
            return Err(StreamEnd::MoveFailed);
        }
        let id = crate::util::random::number();
        let (complete, state) = oneshot::channel();
        {
            let mut arrivals = self.arrivals.locked();
            let is_full = self.own_worker_count() + arrivals.len() >= ticket.limit;
            if (is_full && !is_preferred) || self.stopping.is_cancelled() {
                return Err(StreamEnd::EnoughWorkers);
            }
            arrivals.insert(id, Arrival { state: Vec::new(), complete });
        }
        let listed = ListedArrival { gateway: self, id };
        self.wait_for_workers_until(Instant::now() + TICK * ANSWER_TICKS);
        let mut welcome = self.welcome(ticket.agent, hello);
        let token = ArrivalToken { node: self.io.cluster().raft().node_id(), id };
        welcome["arrival"] = token.to_string().into();
        let welcome = Frames::one("welcome", format_args!("{welcome}"));
        let state = self.await_state(ticket.agent, hello, welcome, stream, state).await;
        let state = serde_json::from_slice(&state?).map_err(|_| StreamEnd::MoveFailed)?;
        Ok((state, listed))
    }

    async fn await_state(
        &self,
        agent: u64,
        hello: &Hello,
        mut welcome: Frames,
        stream: &mut WorkerStream,
        mut state: oneshot::Receiver<Vec<u8>>,
    ) -> Result<Vec<u8>, StreamEnd> {
        let mut pings = every(self.config.heartbeat());
        loop {
            let ended = poll_fn(|context| {
                // If the write fails, so does the read.
                let _: Poll<_> = stream.poll_write(context, &mut welcome);
                stream.poll_end_before_message(context)
            });
            tokio::select! {
                state = &mut state => return state.map_err(|_| StreamEnd::MoveFailed),
                end = ended => return Err(end),
                _ = pings.tick() => {
                    stream.ping(!stream.has_unread_message(), self.config.pings_until_lost(hello))?;
                    if self.channel_of(agent).is_none() {
                        return Err(StreamEnd::MoveFailed);
                    }
                }
            }
        }
    }

    /// Adds a part of the state that an old agent has sent. Returns false if its link has ended.
    pub(crate) fn add_state(&self, id: u64, part: &Bytes, is_last: bool) -> bool {
        let mut arrivals = self.arrivals.locked();
        let Some(arrival) = arrivals.get_mut(&id) else { return false };
        arrival.state.extend_from_slice(part);
        if !is_last {
            return true;
        }
        let complete = std::mem::replace(&mut arrival.complete, oneshot::channel().0);
        complete.send(std::mem::take(&mut arrival.state)).is_ok()
    }
}
