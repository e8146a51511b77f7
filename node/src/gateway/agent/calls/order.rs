//! Decides whether a worker's call waits, goes through the log, skips it or fails.
//!
//! This is a core without I/O. It asks for each fact only when the decision depends on it, because
//! some facts take a lock. The table in the test shows every case.

use crate::adapter::EmitFlags;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Call {
    Emit(EmitFlags),
    /// A join or a leave.
    Rooms,
    Disconnect,
    SessionWrite,
    /// An emit from the check of a recovered socket. The client's router sends it.
    CheckEmit,
    /// A `close` or a `release`. The routers carry these out.
    Close,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fact {
    /// The namespace has direct delivery.
    DirectNamespace,
    /// The call is for one socket, whose client is at this node.
    OwnSocket,
    /// Any earlier step of the worker is pending.
    StepPending,
    /// The call's message has only local replies, and has waited: see `held_replies.rs`.
    RepliesReleased,
    /// An earlier change is pending that can affect who gets a direct packet.
    ChangePending,
    /// An earlier packet for one of the same clients is not committed yet.
    PacketPending,
    /// The call is for one socket and part of a long message, and many changes are pending.
    LongMessage,
    /// An earlier call for many sockets has not finished its last slice.
    SlicedCallPending,
    /// The quorum has been lost for so long that replies go on without it: see `cores/outage.rs`.
    NoQuorum,
    /// A leave or a disconnect for the target's rooms waits for the quorum.
    RemovalWaits,
    /// Too many volatile packets wait in the log: see `cores/volatile_order.rs`.
    VolatileBacklog,
    /// Every packet for the changed rooms is direct, and comes to this node.
    RoomsAreDirect,
    /// The target has so many sockets that the change needs slices.
    ManySockets,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    Log,
    LogInSlices,
    /// Through the log, but recovery does not keep the packet.
    LogVolatile,
    /// Through the log. The direct packets that reach this node see the change immediately.
    LogOwnRooms {
        holds_replies: bool,
    },
    /// Straight to the outbox of a client at this node. The call keeps its sequence number.
    LocalReply,
    Direct,
    /// The packet only counts as dropped.
    Drop,
    /// The worker gets the warning `NoQuorum`.
    Fail,
}

/// Whether the call, and all frames behind it, must wait for pending changes. A call could
/// overtake them if it bypasses the log, or if they are applied in slices.
#[inline]
pub(crate) fn must_wait(call: Call, holds: impl Fn(Fact) -> bool) -> bool {
    match call {
        Call::Close => holds(Fact::StepPending),
        _ if holds(Fact::SlicedCallPending) => true,
        Call::Emit(flags) => {
            (flags.direct && holds(Fact::PacketPending))
                || (holds(Fact::ChangePending) && (flags.direct || holds(Fact::DirectNamespace)))
        }
        Call::Rooms | Call::Disconnect => holds(Fact::LongMessage),
        Call::SessionWrite => false,
        Call::CheckEmit => holds(Fact::OwnSocket) && holds(Fact::PacketPending),
    }
}

/// The route of a call that need not wait.
#[inline]
pub(crate) fn route(call: Call, mut holds: impl FnMut(Fact) -> bool) -> Route {
    match call {
        Call::Emit(flags) => {
            let is_direct = flags.direct || holds(Fact::DirectNamespace);
            if !is_direct && !flags.volatile {
                return if holds(Fact::RepliesReleased) { Route::LocalReply } else { Route::Log };
            }
            let would_overtake = !is_direct
                && !holds(Fact::NoQuorum)
                && (holds(Fact::ChangePending) || holds(Fact::PacketPending));
            match would_overtake {
                true if holds(Fact::VolatileBacklog) => Route::Drop,
                true => Route::LogVolatile,
                false if !holds(Fact::RemovalWaits) => Route::Direct,
                false if flags.volatile => Route::Drop,
                false => Route::Fail,
            }
        }
        Call::Rooms if holds(Fact::OwnSocket) => {
            Route::LogOwnRooms { holds_replies: !holds(Fact::RoomsAreDirect) }
        }
        Call::Rooms | Call::Disconnect if holds(Fact::ManySockets) => Route::LogInSlices,
        Call::Rooms | Call::Disconnect | Call::SessionWrite => Route::Log,
        Call::CheckEmit | Call::Close => Route::Direct,
    }
}

#[cfg(test)]
mod tests {
    use super::Fact::*;
    use super::Route::*;
    use super::*;

    const PLAIN: EmitFlags =
        EmitFlags { direct: false, volatile: false, local: false, uncompressed: false };
    const EMIT: Call = Call::Emit(PLAIN);
    const DIRECT: Call = Call::Emit(EmitFlags { direct: true, ..PLAIN });
    const VOLATILE: Call = Call::Emit(EmitFlags { volatile: true, ..PLAIN });
    const WAITS: Option<Route> = None;

    /// Each row has a call, the facts that hold, and the result.
    #[rustfmt::skip]
    const TABLE: &[(Call, &[Fact], Option<Route>)] = &[
        (EMIT, &[], Some(Log)),
        (EMIT, &[OwnSocket, ChangePending, PacketPending, LongMessage], Some(Log)),
        (EMIT, &[OwnSocket, RepliesReleased], Some(LocalReply)),
        (EMIT, &[NoQuorum, RemovalWaits], Some(Log)),
        (EMIT, &[NoQuorum, SlicedCallPending], WAITS),
        (EMIT, &[DirectNamespace, PacketPending], Some(Direct)),
        (EMIT, &[DirectNamespace, ChangePending], WAITS),
        (EMIT, &[DirectNamespace, NoQuorum], Some(Direct)),
        (EMIT, &[DirectNamespace, NoQuorum, RemovalWaits], Some(Fail)),
        (DIRECT, &[StepPending], Some(Direct)),
        (DIRECT, &[PacketPending], WAITS),
        (DIRECT, &[ChangePending], WAITS),
        (DIRECT, &[NoQuorum], Some(Direct)),
        (DIRECT, &[NoQuorum, RemovalWaits], Some(Fail)),
        (VOLATILE, &[VolatileBacklog], Some(Direct)),
        (VOLATILE, &[PacketPending], Some(LogVolatile)),
        (VOLATILE, &[ChangePending], Some(LogVolatile)),
        (VOLATILE, &[ChangePending, VolatileBacklog], Some(Drop)),
        (VOLATILE, &[NoQuorum, ChangePending, PacketPending], Some(Direct)),
        (VOLATILE, &[NoQuorum, RemovalWaits], Some(Drop)),
        (VOLATILE, &[DirectNamespace, PacketPending], Some(Direct)),
        (VOLATILE, &[DirectNamespace, ChangePending], WAITS),
        (Call::Rooms, &[DirectNamespace, ChangePending, PacketPending], Some(Log)),
        (Call::Rooms, &[NoQuorum], Some(Log)),
        (Call::Rooms, &[NoQuorum, SlicedCallPending], WAITS),
        (Call::Rooms, &[ManySockets], Some(LogInSlices)),
        (Call::Rooms, &[LongMessage], WAITS),
        (Call::Rooms, &[OwnSocket], Some(LogOwnRooms { holds_replies: true })),
        (Call::Rooms, &[OwnSocket, RoomsAreDirect], Some(LogOwnRooms { holds_replies: false })),
        (Call::Disconnect, &[DirectNamespace, OwnSocket, PacketPending], Some(Log)),
        (Call::Disconnect, &[NoQuorum], Some(Log)),
        (Call::Disconnect, &[ManySockets], Some(LogInSlices)),
        (Call::Disconnect, &[LongMessage], WAITS),
        (Call::SessionWrite, &[DirectNamespace, ChangePending, LongMessage], Some(Log)),
        (Call::SessionWrite, &[NoQuorum], Some(Log)),
        (Call::CheckEmit, &[PacketPending], Some(Direct)),
        (Call::CheckEmit, &[OwnSocket, PacketPending], WAITS),
        (Call::Close, &[NoQuorum, SlicedCallPending], Some(Direct)),
        (Call::Close, &[StepPending], WAITS),
    ];

    #[test]
    fn each_call_takes_the_route_of_its_row() {
        for (call, facts, expected) in TABLE {
            let holds = |fact| facts.contains(&fact);
            let decided = (!must_wait(*call, holds)).then(|| route(*call, holds));
            assert_eq!(decided, *expected, "{call:?} with {facts:?}");
        }
    }
}
