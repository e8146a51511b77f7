//! Numbers the pending steps of a worker, and remembers which of them a later frame must wait for.
//!
//! An emit with the flag `direct` must not overtake packets in the log. While it waits, the agent
//! carries out no later frame. So it waits only for packets to its own recipients: otherwise a
//! worker that alternates between both deliveries would need one commit for each emit.

use std::collections::BTreeSet;

use bytestring::ByteString;

use crate::gateway::FastMap;
use crate::server::ErrorKind;
use crate::state::SocketId;

/// The sequence number of a step, counted from 1.
pub(crate) type StepNumber = u64;

/// The kinds of steps that hold others back.
#[derive(Clone, Copy)]
pub(crate) enum Mark {
    /// An action that waits for its commit. All later replies must follow it.
    Action,
    /// A reply for the router of this node.
    OwnReply,
    /// The sequence number of a `done` for another node. Only replies for other nodes follow it.
    RemoteDone,
    RoomChange,
    ServerEvent,
    Barrier,
    /// An action without a sequence number, which the worker does not resend.
    Unnumbered,
    /// A step that no direct emit may overtake.
    BeforeDirect,
}

/// A later barrier is most likely that of another handler, whose changes have not failed.
const UNREPORTED_TICKS: u32 = 6;

#[derive(Default)]
pub(crate) struct ActionOrder {
    last: StepNumber,
    finished: StepNumber,
    /// The last step with each [`Mark`].
    marked: [StepNumber; Mark::BeforeDirect as usize + 1],
    /// The last join or leave that has failed, with the cause.
    failed_rooms: Option<(StepNumber, ErrorKind)>,
    /// A failure of a join or a leave that no request has reported, with its age in ticks.
    unreported: Option<(ErrorKind, u32)>,
    /// No packet is recorded before the worker's first direct emit. Most workers have none.
    is_recording: bool,
    newest: StepNumber,
    /// The last packet to a whole namespace.
    to_all: StepNumber,
    /// The last packet to each room or socket id, in any namespace.
    to_rooms: FastMap<ByteString, StepNumber>,
    /// The sockets of other nodes with an ack in the replies that are not flushed yet.
    unsent_acks: BTreeSet<ByteString>,
}

impl ActionOrder {
    pub(crate) fn push(&mut self) {
        self.last += 1;
    }

    /// Finishes the oldest step.
    pub(crate) fn pop(&mut self) {
        self.finished += 1;
    }

    pub(crate) fn last(&self) -> StepNumber {
        self.last
    }

    pub(crate) fn finished(&self) -> StepNumber {
        self.finished
    }

    /// Marks the last step.
    pub(crate) fn mark(&mut self, mark: Mark) {
        self.marked[mark as usize] = self.last;
    }

    pub(crate) fn last_with(&self, mark: Mark) -> StepNumber {
        self.marked[mark as usize]
    }

    pub(crate) fn awaits(&self, mark: Mark) -> bool {
        self.has(self.last_with(mark))
    }

    /// Whether the replies for other nodes must follow a pending change.
    pub(crate) fn holds_remote_replies(&self) -> bool {
        self.awaits(Mark::Action) || self.awaits(Mark::RemoteDone)
    }

    /// Whether the step with this number is still pending.
    pub(crate) fn has(&self, step: StepNumber) -> bool {
        step > self.finished
    }

    /// The step that has just finished was a join or a leave, and has failed.
    pub(crate) fn fail_rooms(&mut self, error: ErrorKind, has_request: bool) {
        self.failed_rooms = Some((self.finished, error));
        if !has_request {
            self.unreported = Some((error, 0));
        }
    }

    /// The failure for a barrier: of a step behind `after`, or one since the previous barrier.
    pub(crate) fn take_rooms_failure(&mut self, after: StepNumber) -> Option<ErrorKind> {
        let awaited =
            self.failed_rooms.filter(|(failed, _)| *failed > after).map(|(_, error)| error);
        self.unreported.take().map(|(error, _)| error).or(awaited)
    }

    pub(crate) fn handle_tick(&mut self) {
        let aged = self.unreported.map(|(error, ticks)| (error, ticks + 1));
        self.unreported =
            aged.filter(|(_, ticks)| *ticks < UNREPORTED_TICKS || self.awaits(Mark::Barrier));
    }

    pub(crate) fn start_recording(&mut self) {
        self.is_recording |= !self.has(self.last);
    }

    /// Records a packet to these rooms, or without rooms to a whole namespace.
    pub(crate) fn note_packet(&mut self, rooms: &[ByteString], step: StepNumber) {
        self.newest = step;
        if !self.is_recording {
            return;
        }
        // Before the map grows, drop the packets that have arrived.
        if self.to_rooms.len() + rooms.len() > self.to_rooms.capacity() {
            self.to_rooms.retain(|_, step| *step > self.finished);
            self.to_rooms.reserve(self.to_rooms.len());
        }
        if rooms.is_empty() {
            self.to_all = step;
        }
        // A room of a frame is a slice of its whole message, which must not stay in memory.
        self.to_rooms.extend(rooms.iter().map(|room| (ByteString::from(&**room), step)));
    }

    /// Records an ack that reaches its client with the last pending step.
    pub(crate) fn note_ack(&mut self, socket: SocketId) {
        if self.is_recording {
            self.note_packet(&[socket.as_str().into()], self.last);
        }
    }

    /// Records an ack for another node. Its way is decided when the replies are flushed.
    pub(crate) fn note_unsent_ack(&mut self, socket: SocketId) {
        if self.is_recording {
            self.unsent_acks.insert(socket.as_str().into());
        }
    }

    /// The replies for other nodes were sent, or have become pending steps.
    pub(crate) fn note_flush(&mut self) {
        while let Some(socket) = self.unsent_acks.pop_first() {
            if self.has(self.last) {
                self.note_packet(&[socket], self.last);
            }
        }
    }

    /// Whether a packet for any client may be on its way.
    pub(crate) fn has_packets(&self) -> bool {
        if !self.is_recording {
            return self.has(self.last);
        }
        self.has(self.newest) || (!self.unsent_acks.is_empty() && self.holds_remote_replies())
    }

    /// Whether a replicated emit of the worker waits for its commit.
    pub(crate) fn awaits_packet(&self) -> bool {
        self.has(self.newest)
    }

    /// Whether a packet for the members of this room may be on its way. A socket's id is a room.
    pub(crate) fn has_packet_for(&self, room: &str) -> bool {
        if !self.is_recording {
            return self.has(self.last);
        }
        self.has(self.to_all)
            || self.to_rooms.get(room).is_some_and(|step| self.has(*step))
            || (self.unsent_acks.contains(room) && self.holds_remote_replies())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn recording() -> ActionOrder {
        ActionOrder { is_recording: true, ..ActionOrder::default() }
    }

    #[test]
    fn barrier_reports_an_earlier_failure_unless_an_ask_has() {
        for has_request in [false, true] {
            let mut order = ActionOrder::default();
            order.push();
            order.pop();
            order.fail_rooms(ErrorKind::NoQuorum, has_request);
            assert_eq!(
                [1, 1, 0].map(|after| order.take_rooms_failure(after).is_some()),
                [!has_request, false, true]
            );
        }
    }

    #[test]
    fn failure_stays_for_a_barrier_that_waits() {
        let mut order = ActionOrder::default();
        order.fail_rooms(ErrorKind::NoQuorum, false);
        order.push();
        order.mark(Mark::Barrier);
        (0..UNREPORTED_TICKS).for_each(|_| order.handle_tick());
        assert!(order.take_rooms_failure(0).is_some());
    }

    #[test]
    fn barrier_reports_no_old_failure() {
        for ticks in [UNREPORTED_TICKS - 1, UNREPORTED_TICKS] {
            let mut order = ActionOrder::default();
            order.fail_rooms(ErrorKind::NoQuorum, false);
            (0..ticks).for_each(|_| order.handle_tick());
            assert_eq!(order.take_rooms_failure(0).is_some(), ticks < UNREPORTED_TICKS);
        }
    }

    #[test]
    fn only_the_recipients_of_a_pending_packet_wait() {
        let mut order = recording();
        order.push();
        order.note_packet(&["deck".into()], 1);
        assert!(order.has_packet_for("deck") && !order.has_packet_for("hold"));
        order.push();
        order.note_packet(&[], 2);
        assert!(order.has_packet_for("hold"));
        (0..2).for_each(|_| order.pop());
        assert!(!order.has_packets() && !order.has_packet_for("deck"));
    }

    #[test]
    fn first_direct_emit_waits_for_everything() {
        let mut order = ActionOrder::default();
        order.push();
        assert!(order.has_packet_for("deck"));
    }

    #[test]
    fn ack_for_another_node_counts_until_its_notice_is_committed() {
        let mut order = recording();
        let socket = SocketId::random();
        order.note_unsent_ack(socket);
        assert!(!order.has_packets(), "it will go over the stream");
        order.push();
        order.mark(Mark::Action);
        assert!(order.has_packet_for(socket.as_str()) && !order.awaits(Mark::RoomChange));
        order.push();
        order.note_flush();
        order.pop();
        assert!(order.has_packet_for(socket.as_str()) && !order.awaits(Mark::Action));
    }
}
