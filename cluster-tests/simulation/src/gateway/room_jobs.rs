//! Simulates the jobs that a handler starts after a join or a leave, and checks what they see.
//!
//! A job waits for the barrier, as a call of the HTTP API does. The rule is that it then sees each
//! change that had reached the worker's node before the job started, in reads and in all emits.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

use flotilla::internals::gateway::SimulatedGateway;
use flotilla::internals::random;
use flotilla::internals::transport::Accept as _;
use flotilla::server::Io;
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::{Setup, TICK, lock, now_ms};
use crate::faults::MAX_LATENCY;

/// The event that reaches its talker only if a job sees the old membership.
pub(super) const STALE: &str = "stale";

/// The prefixes of the rooms that a job checks after a join, and after a leave.
const JOINED: &str = "job joined";
const LEFT: &str = "job left";

/// One in this many events of a talker joins, and a later one leaves.
const EVENTS_PER_JOIN: u64 = 6;

struct RoomJob {
    room: String,
    talker: usize,
    is_join: bool,
    /// By then, the change has reached the worker's node.
    starts_ms: u64,
}

#[derive(Default)]
pub(super) struct RoomJobs {
    queue: Mutex<VecDeque<RoomJob>>,
    added: Notify,
}

/// The join or leave that the handler of a talker's event makes, if any.
pub(super) fn change_for(socket: u64, talker: &Value, event: u64) -> Option<Value> {
    let room = |prefix| format!("{prefix} {} {talker}", event / EVENTS_PER_JOIN);
    match event % EVENTS_PER_JOIN {
        1 => Some(json!(["join", socket, [room(JOINED), room(LEFT)]])),
        4 => Some(json!(["leave", socket, [room(LEFT)]])),
        _ => None,
    }
}

impl RoomJobs {
    /// Starts a job if a worker is writing a frame of [`change_for`] to its link.
    pub(super) fn note_written(&self, frame: &Value) {
        let is_join = frame[0] == "join";
        let prefix = if is_join { JOINED } else { LEFT };
        let Some(room) = frame[2][0].as_str().filter(|room| room.starts_with(prefix)) else {
            return;
        };
        let talker = room.rsplit(' ').next().and_then(|number| number.parse().ok());
        lock(&self.queue).push_back(RoomJob {
            room: room.to_owned(),
            talker: talker.expect("the name ends with the talker"),
            is_join,
            starts_ms: now_ms() + (MAX_LATENCY + TICK).as_millis() as u64,
        });
        self.added.notify_one();
    }

    async fn next(&self) -> RoomJob {
        loop {
            if let Some(job) = lock(&self.queue).pop_front() {
                return job;
            }
            self.added.notified().await;
        }
    }
}

/// Runs one job after the other at this node.
pub(super) async fn run(setup: &Setup, io: &Io, gateway: &SimulatedGateway) {
    loop {
        let RoomJob { room, talker, is_join, starts_ms } = setup.room_jobs.next().await;
        sleep(Duration::from_millis(starts_ms.saturating_sub(now_ms()))).await;
        gateway.pass_barrier("/").await;
        if io.ready().is_err() || !setup.journal.open_connections().contains(&talker) {
            continue;
        }
        if io.to(room.clone()).all_sockets().is_empty() == is_join {
            setup.journal.violate_if_calm(format!("a job read the old members of {room:?}"));
        }
        let stale = if is_join { io.to("all").except(room.clone()) } else { io.to(room.clone()) };
        let stale = if random::number().is_multiple_of(2) { stale.direct() } else { stale };
        drop(stale.emit(STALE, ((talker, 0), room)));
    }
}
