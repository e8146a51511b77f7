//! Holds the frames of a worker's message, and reads the facts on which the next one may wait.

use std::collections::VecDeque;

use bytestring::ByteString;

use super::order::{self, Call, Fact};
use crate::gateway::agent::cores::action_order::Mark;
use crate::gateway::agent::link::Link;
use crate::gateway::protocol::{
    RouterSlot, SocketAction, SocketNumber, WorkerCommand, WorkerFrame, WorkerReply,
};
use crate::state::{CallKey, MANY_SOCKETS, SocketId, State, Target};

/// The changes of a message with more frames do not fit into one log entry anyway.
const LONG_MESSAGE: usize = 4096;

/// This many joins take about as long as a slice.
const CHANGES_AT_ONCE: usize = 512;

#[derive(Default)]
pub(crate) struct Incoming {
    /// The frames of the worker's last message that are not carried out yet.
    pub(crate) frames: VecDeque<WorkerFrame>,
    /// Whether a sliced call from an earlier link of the worker still runs.
    pub(crate) follows_sliced_call: bool,
    /// Whether the changes of the last message wait for those of the next one.
    pub(crate) is_deferred: bool,
}

impl Incoming {
    /// Whether the next frame must wait for pending changes.
    pub(crate) fn must_wait(
        &self,
        link: &Link,
        command: &WorkerCommand,
        own_slot: RouterSlot,
    ) -> bool {
        let (call, socket, selection) = match command {
            WorkerCommand::Socket(number, action) => (call_of(action), Some(*number), None),
            WorkerCommand::Selected(selection, action) => (call_of(action), None, Some(selection)),
            WorkerCommand::Reply(number, WorkerReply::CheckEmit(_)) => {
                (Call::CheckEmit, Some(SocketNumber(*number)), None)
            }
            WorkerCommand::Gap => (Call::Disconnect, None, None),
            WorkerCommand::Release | WorkerCommand::Reply(_, WorkerReply::Close { .. }) => {
                (Call::Close, None, None)
            }
            _ => return false,
        };
        order::must_wait(call, |fact| match (fact, socket, selection) {
            (Fact::StepPending, ..) => !link.pending.is_empty(),
            (Fact::SlicedCallPending, ..) => self.has_sliced_call(link),
            (Fact::ChangePending, ..) => link.pending.order.awaits(Mark::BeforeDirect),
            (Fact::PacketPending, Some(number), _) => has_logged_packet_for(link, number),
            (Fact::PacketPending, _, Some(it)) => {
                has_logged_packet_in(link, &it.namespace, &it.rooms)
            }
            (Fact::DirectNamespace, Some(number), _) => {
                link.sockets.get(number).is_some_and(|it| it.namespace.is_direct())
            }
            (Fact::DirectNamespace, _, Some(it)) => {
                link.gateway.use_namespace(&it.namespace).is_direct()
            }
            (Fact::OwnSocket, Some(number), _) => number.slot() == own_slot,
            // Before a call for a selection, a Node.js worker sends one frame for each own socket.
            (Fact::LongMessage, Some(_), _) => {
                self.frames.len() > LONG_MESSAGE && link.pending.len() >= CHANGES_AT_ONCE
            }
            _ => false,
        })
    }

    /// Whether all frames wait for a sliced call. Without a quorum, only further calls do.
    pub(crate) fn is_held(&self, link: &Link) -> bool {
        self.has_sliced_call(link) && link.outage.waits_for_quorum()
    }

    fn has_sliced_call(&self, link: &Link) -> bool {
        link.pending.has_sliced_call() || self.follows_sliced_call
    }

    /// The link must be listed, so that the state of this node has all calls of the earlier ones.
    pub(crate) fn check_sliced_call(&mut self, link: &Link) {
        let key = CallKey::of_process(link.process);
        self.follows_sliced_call =
            link.cluster.raft().read_state(|state| state.running_call_with(key).is_some());
    }
}

pub(crate) fn call_of(action: &SocketAction) -> Call {
    match action {
        SocketAction::Emit { flags, .. } => Call::Emit(*flags),
        SocketAction::Rooms { .. } => Call::Rooms,
        SocketAction::Disconnect { .. } => Call::Disconnect,
        SocketAction::SetSession(_) => Call::SessionWrite,
    }
}

pub(crate) fn has_logged_packet_for(link: &Link, number: SocketNumber) -> bool {
    let Some(socket) = link.sockets.get(number) else { return false };
    let raft = link.cluster.raft();
    // The agent knows of pending joins, and the state of those that others have made.
    link.pending.order.has_packets()
        && (socket.rooms.all().iter().any(|room| link.pending.order.has_packet_for(room))
            || raft.read_state(|state| is_recipient(link, state, socket.id)))
}

pub(crate) fn has_logged_packet_in(link: &Link, namespace: &str, rooms: &[ByteString]) -> bool {
    if !link.pending.order.has_packets() {
        return false;
    }
    // A pending join of a socket of this node is not in the state yet.
    if rooms.is_empty()
        || link.pending.order.awaits(Mark::RoomChange)
        || rooms.iter().any(|room| link.pending.order.has_packet_for(room))
    {
        return true;
    }
    let target = Target { rooms: rooms.iter().cloned().collect(), ..Target::default() };
    link.cluster.raft().read_state(|state| {
        let members = || state.selected(namespace, &target).into_iter();
        state.selection_cost(namespace, &target) >= MANY_SOCKETS
            || members().any(|socket| is_recipient(link, state, socket.id()))
    })
}

/// Whether a logged packet names the socket or one of its committed rooms.
fn is_recipient(link: &Link, state: &State, socket: SocketId) -> bool {
    let is_named = |room: &str| link.pending.order.has_packet_for(room);
    is_named(socket.as_str()) || state.socket(socket).is_some_and(|row| row.rooms().any(is_named))
}
