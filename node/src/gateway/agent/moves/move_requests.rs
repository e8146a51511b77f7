//! Tells a worker to move its link or to stop, as `cores/move_plan.rs` decides.

use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use crate::gateway::agent::cores::link_phase::LinkStep;
use crate::gateway::agent::cores::move_plan::{ANSWER_TICKS, MovePlan, StopStep, WorkerCounts};
use crate::gateway::agent::link::Link;
use crate::gateway::agent::link::worker_stream::WorkerStream;
use crate::gateway::agent::requests::Requests;
use crate::gateway::agent::requests::awaited_acks::AwaitedAcks;
use crate::gateway::agent::routers::channels::Channels;
use crate::gateway::protocol::{ArrivalToken, LONGEST_CLOSE_DELAY, MoveTicket, TICK};

#[derive(Default)]
pub(crate) struct MoveRequests {
    pub(crate) plan: MovePlan,
    /// Kept during a move for spreading, so that the node does not give away too many workers.
    pub(crate) spreading_permit: Option<OwnedSemaphorePermit>,
}

impl MoveRequests {
    /// Called with each tick.
    pub(crate) fn check_move(
        &mut self,
        link: &mut Link,
        channels: &Channels,
        stream: &WorkerStream,
    ) {
        // The answer to `move` or `stopping` may wait behind the worker's events.
        if stream.is_heard() && !link.outgoing.wait().is_zero() {
            link.gateway.wait_for_busy_workers();
        } else {
            self.plan.handle_tick();
        }
        if link.gateway.stopping.is_cancelled() {
            return self.request_leave(link, channels);
        }
        if !may_move(link) || link.hello.preferred == Some(true) {
            return;
        }
        let counts = counts_for_spreading(link, channels);
        let limit = counts.as_ref().and_then(WorkerCounts::spreading_limit);
        if !self.plan.is_asked() {
            self.spreading_permit = None;
        }
        if self.plan.is_spreading_due(limit.is_some())
            && let Some(limit) = limit
            && let Ok(permit) = link.gateway.spreading_permit.clone().try_acquire_owned()
        {
            self.spreading_permit = Some(permit);
            self.plan.start_spreading();
            request_move(link, limit);
        }
        if link.hello.preferred == Some(false)
            && self.plan.starts_return(counts.is_some_and(|it| !it.others.is_empty()))
        {
            // This node may begin to stop before the answer.
            link.gateway.wait_for_workers_until(Instant::now() + TICK * ANSWER_TICKS);
            let ticket = MoveTicket { agent: link.id, limit: MoveTicket::ONLY_PREFERRED };
            link.outgoing.queue_frame("move", format_args!(r#""{ticket}","preferred""#));
        }
    }

    /// Takes the next step that gets the worker away from a node that stops.
    pub(crate) fn request_leave(&mut self, link: &mut Link, channels: &Channels) {
        if link.phase.is(LinkStep::Moving) {
            return;
        }
        let others = channels.routers.iter().map(|it| link.gateway.worker_count_at(it.node()));
        let counts =
            WorkerCounts { own: link.gateway.own_worker_count(), others: others.collect() };
        let counts = Some(&counts).filter(|it| may_move(link) && !it.others.is_empty());
        match self.plan.next_at_stop(counts) {
            StopStep::Wait => {}
            StopStep::Move(limit) => {
                link.gateway.wait_for_workers_until(Instant::now() + TICK * ANSWER_TICKS);
                request_move(link, limit);
            }
            StopStep::HandOver => {
                let clients = link.sockets.iter().len();
                // Some workers would drop a client's events during its delay.
                let longest = if link.hello.reads_after_close() {
                    LONGEST_CLOSE_DELAY
                } else {
                    Duration::ZERO
                };
                let window = link.gateway.node.drain_pace.window(clients).min(longest);
                link.phase.pace_closes(clients, window, Instant::now());
                link.outgoing.queue_frame("stopping", format_args!(""));
            }
        }
    }

    /// Whether `moved` must wait: until the node of this arrival has answered the offer, and until
    /// the delivery tasks have told each emit which nodes will answer it.
    pub(crate) fn must_delay_move(
        &self,
        channels: &Channels,
        requests: &Requests,
        target: ArrivalToken,
    ) -> bool {
        let mut awaited = requests.sends.iter().chain(&requests.emits);
        channels.routers.iter().any(|channel| channel.node() == target.node && !channel.is_open())
            || (self.plan.is_asked() && !awaited.all(AwaitedAcks::is_sent))
    }
}

/// A worker that only emits has no clients to keep, so it opens a new link instead.
fn may_move(link: &Link) -> bool {
    link.phase.stays() && !link.hello.only_emits
}

/// `None` while a node is out of reach, because a move would make all clients wait for it.
fn counts_for_spreading(link: &Link, channels: &Channels) -> Option<WorkerCounts> {
    let cluster = &link.cluster;
    let open = channels.routers.iter().filter(|channel| channel.is_open());
    let count_at = |node| cluster.is_connected_to(node).then(|| link.gateway.worker_count_at(node));
    let others = open.map(|channel| count_at(channel.node())).collect::<Option<_>>()?;
    Some(WorkerCounts { own: link.gateway.own_worker_count(), others })
}

fn request_move(link: &mut Link, limit: usize) {
    let ticket = MoveTicket { agent: link.id, limit };
    link.outgoing.queue_frame("move", format_args!("\"{ticket}\""));
}
