//! Decides whether a worker's next frame must wait, so that its program order holds.

use std::collections::VecDeque;

use bytestring::ByteString;

use super::used_namespace::UsedNamespace;
use crate::adapter::{Adapter, EmitFlags};
use crate::gateway::agent::cores::action_order::Mark;
use crate::gateway::agent::link::Link;
use crate::gateway::protocol::{
    RouterSlot, SocketAction, SocketNumber, WorkerCommand, WorkerFrame, WorkerReply, slot_of,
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
}

impl Incoming {
    /// Whether a frame would overtake pending changes, because it does not go through the log.
    /// Also paces a long message.
    pub(crate) fn must_wait(
        &self,
        link: &Link,
        command: &WorkerCommand,
        own_slot: RouterSlot,
    ) -> bool {
        let order = &link.pending.order;
        match command {
            WorkerCommand::Socket(
                _,
                SocketAction::Rooms { .. } | SocketAction::Disconnect { .. },
            ) => self.must_pace_message(link),
            WorkerCommand::Release | WorkerCommand::Reply(_, WorkerReply::Close { .. }) => {
                !link.pending.is_empty()
            }
            WorkerCommand::Reply(number, WorkerReply::CheckEmit(_)) => {
                slot_of(*number) == own_slot && has_logged_packet_for(link, SocketNumber(*number))
            }
            &WorkerCommand::Socket(number, SocketAction::Emit { flags, .. }) => {
                let socket = order.awaits(Mark::BeforeDirect).then(|| link.sockets.get(number));
                (flags.direct && has_logged_packet_for(link, number))
                    || socket.flatten().is_some_and(|it| waits_as_direct(&it.namespace, flags))
            }
            &WorkerCommand::Selected(ref to, SocketAction::Emit { flags, .. }) => {
                let namespace = || link.gateway.use_namespace(&to.namespace);
                (flags.direct && has_logged_packet_in(link, &to.namespace, &to.rooms))
                    || (order.awaits(Mark::BeforeDirect) && waits_as_direct(&namespace(), flags))
            }
            _ => false,
        }
    }

    /// Whether all frames wait for a sliced call.
    pub(crate) fn is_held(&self, link: &Link) -> bool {
        (link.pending.has_sliced_call() || self.follows_sliced_call) && can_overtake(link)
    }

    /// The link must be listed, so that the state of this node has all calls of the earlier ones.
    pub(crate) fn check_sliced_call(&mut self, link: &Link) {
        let key = CallKey::of_process(link.process);
        self.follows_sliced_call =
            link.cluster.raft().read_state(|state| state.running_call_with(key).is_some());
    }

    /// Before a call for a selection, a Node.js worker sends one frame for each of its own sockets.
    fn must_pace_message(&self, link: &Link) -> bool {
        self.frames.len() > LONG_MESSAGE && link.pending.len() >= CHANGES_AT_ONCE
    }
}

/// Without a quorum, later changes fail, and so overtake nothing. Acks must go on then.
fn can_overtake(link: &Link) -> bool {
    link.outage.waits_for_quorum() || !link.cluster.raft().proposals().is_fenced()
}

fn waits_as_direct(UsedNamespace { adapter, .. }: &UsedNamespace, flags: EmitFlags) -> bool {
    adapter.is_direct(flags) && !may_log_volatile(adapter, flags)
}

/// Whether this is a volatile emit that never waits: see `cores/volatile_order.rs`.
pub(crate) fn may_log_volatile(adapter: &Adapter, flags: EmitFlags) -> bool {
    flags.volatile && !adapter.is_direct(EmitFlags { volatile: false, ..flags })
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
