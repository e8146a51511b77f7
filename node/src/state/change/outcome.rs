//! The result that the proposer of a change gets.

use bytestring::ByteString;

use super::Incarnation;

/// The result of one change. It is the same on every node.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    Applied,
    /// The change belongs to a call whose `Once` was refused.
    Skipped,
    /// The change comes from a link that its worker has replaced, and was skipped. Its receipt fails
    /// with `NoQuorum`, like that of any change that will never be applied.
    LinkReplaced,
    /// The node is registered. `last_seq` is the last applied change of its previous incarnation,
    /// or 0. Later changes of that incarnation will never be applied.
    Registered {
        incarnation: Incarnation,
        last_seq: u64,
    },
    /// The session was written and has this new revision.
    Written {
        revision: u64,
    },
    /// [`Change::SessionPut`](super::Change::SessionPut) found another revision than it expected.
    /// These are the current revision and value.
    Conflict {
        revision: u64,
        value: ByteString,
    },
    /// The value of a `SessionPut` is no JSON object, or is nested too deeply. The session keeps
    /// this revision and value.
    UnreadableSession {
        revision: u64,
        value: ByteString,
    },
    /// `SessionMerge` has left out a session that would exceed `max_bytes`.
    SessionTooLarge,
    /// `SessionMerge` has left out a session, because all together have `max_total_bytes`.
    SessionsFull,
    /// `SocketUp`: a socket with this id exists already.
    SocketExists,
    /// The change has not affected the socket. The causes:
    ///
    /// - The socket does not exist, or belongs to another node or connection.
    /// - `SocketDetached`, `SocketClaim`: the socket is not recoverable.
    /// - `SocketClaim`: the namespace or the offset is wrong.
    UnknownSocket,
    /// [`Change::Join`](super::Change::Join): the socket would be in more than
    /// [`MAX_ROOMS`](crate::state::MAX_ROOMS) rooms. It has joined none of them.
    TooManyRooms,
    /// `JoinMatching`: this many sockets would be in too many rooms, and have joined none. The
    /// other sockets have joined.
    JoinsFailed {
        sockets: usize,
    },
    /// The adapter has not proposed a join, because the name of a room is too long.
    RoomNameTooLong,
    /// [`Change::SessionTouch`](super::Change::SessionTouch) or
    /// [`Change::SessionDestroy`](super::Change::SessionDestroy): the session does not exist. For
    /// `SessionTouch`, an expired session counts as missing.
    UnknownSession,
    /// [`Change::SocketClaim`](super::Change::SocketClaim): the client cannot have this socket.
    Refused(ClaimRefusal),
    /// `Once`: an earlier call, with this digest, had the same key.
    KnownKey {
        digest: u64,
    },
    /// `Once`: the table of keys is full.
    TooManyKeys,
    /// `WorkerStep::Up`: workers of this other application are connected.
    OtherApplication(ByteString),
    /// `WorkerStep::Up`: workers of this other program are connected.
    OtherProgram(ByteString),
    /// `WorkerStep::Up`: workers with this other Redis channel are connected.
    OtherChannel(ByteString),
    /// `Login`: the token is revoked.
    Revoked,
}

/// Why the state has refused a claim for a socket that it knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimRefusal {
    /// The `pid` is wrong, or the client's token grants less. The socket is unchanged.
    OtherPid,
    /// The application has disconnected the socket.
    Disconnected,
    /// A packet that the socket may have missed is no longer kept. The socket has ended.
    Evicted,
    /// The same, for a packet whose filter has no key of the window.
    UnindexedFilter,
    /// The state no longer knows the rooms or the session that the socket had at a missed packet.
    /// The socket has ended.
    History,
}
