//! Tells the client's node of a worker's join or leave before its commit, so that an emit which the
//! handler causes elsewhere sees it. `adapter/local/early_changes.rs` has the rule.
//!
//! Another node gets two notices. The first goes directly, and begins the change. The second
//! follows the change in its log entry, and ends it there, also if the change had no effect.

use std::collections::VecDeque;
use std::time::Duration;

use super::channels::{Channels, notify};
use crate::adapter::EarlyChange;
use crate::gateway::agent::link::Link;
use crate::gateway::protocol::{
    Notice, NoticeContent, SocketAction, SocketNumber, WorkerCommand, WorkerFrame,
};
use crate::server::Agreed;
use crate::state::{FeatureLevel, RoomAction, Rooms};

/// A worker that owes a `done` sends it within this time, unless its handler blocks.
const WAIT_FOR_DONE: Duration = Duration::from_millis(50);

/// Without that, no message may follow at all. So only joins and leaves wait, and only briefly.
const WAIT_FOR_EFFECTS: Duration = Duration::from_millis(5);

impl Channels {
    /// Call this after the change is proposed, in its log entry, and before its step is added.
    pub(crate) fn count_early(
        &mut self,
        link: &Link,
        number: SocketNumber,
        rooms: Rooms,
        joins: bool,
        proposed: Agreed,
    ) -> Agreed {
        let Some(socket) = link.sockets.get(number) else { return proposed };
        let (adapter, raft) = (&socket.namespace.adapter, link.cluster.raft());
        if !proposed.is_pending() || socket.namespace.is_direct() {
            return proposed;
        }
        let Some(caller_link) = link.session.link else { return proposed };
        let change = EarlyChange {
            action: if joins { RoomAction::Join } else { RoomAction::Leave },
            after_index: raft.received_index(),
            exempt_sender: link.pending.may_have_packet().then(|| raft.node_id()),
            link: caller_link,
        };
        if number.slot() == self.routers.own_slot() {
            let early = adapter.count_early(socket.id, rooms, change);
            return proposed.inspect(move |_| drop(early));
        }
        if let Some(channel) = self.routers.get(number.slot())
            && raft.feature_level() >= FeatureLevel::TWELFTH
        {
            let (socket, number) = (number.without_slot(), link.pending.order.last() + 1);
            let end = Notice::new(channel.id(), 0, NoticeContent::EarlyRoomsEnd(number)).encode();
            let (namespace, persistence) = (adapter.name().clone(), Some(link.as_agent()));
            if link.cluster.propose_notice(channel.node(), namespace, end, persistence).is_pending()
            {
                let begin = NoticeContent::EarlyRooms { number, socket, rooms, change };
                notify(channel, &link.gateway, begin);
            }
        }
        proposed
    }
}

/// How long the changes of a message may wait for those of the next one. A worker writes
/// each join immediately, and the later effects of its handler should share its log entry.
pub(crate) fn wait_for_next_message(
    link: &Link,
    frames: &VecDeque<WorkerFrame>,
) -> Option<Duration> {
    let counts_early = |frame: &WorkerFrame| match &frame.command {
        Some(WorkerCommand::Socket(number, SocketAction::Rooms { rooms, request: 0, .. })) => {
            !rooms.is_empty()
                && link.sockets.get(*number).is_some_and(|it| !it.namespace.is_direct())
        }
        _ => false,
    };
    if !frames.back().is_some_and(counts_early) {
        return None;
    }
    if link.outgoing.unhandled() > 0 {
        return Some(WAIT_FOR_DONE);
    }
    frames.iter().all(counts_early).then_some(WAIT_FOR_EFFECTS)
}
