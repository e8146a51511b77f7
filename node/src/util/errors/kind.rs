//! The causes for which a call can fail. Workers get their names as codes.
//!
//! `raft/base/failure_cause.rs` gives the causes of the proposal queue, and
//! `server/broadcast/receipts.rs` those of applied changes. `gateway/agent/warnings.rs` reports
//! them to workers.

/// Derives the text and the name of each kind from one table.
macro_rules! error_kinds {
    ($($(#[$doc:meta])* $kind:ident: $text:literal,)*) => {
        /// Why a call failed. Later versions add kinds.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
        #[non_exhaustive]
        pub enum ErrorKind {
            $($(#[$doc])* #[error($text)] $kind,)*
        }

        impl ErrorKind {
            /// The name of the variant.
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$kind => stringify!($kind),)*
                }
            }
        }
    };
}

error_kinds! {
    /// There is no majority of voting nodes, or this node cannot reach it.
    NoQuorum: "no quorum",
    /// The outcome is unknown. The change takes effect once or not at all, possibly later.
    Timeout: "timeout",
    /// This node is shutting down.
    Draining: "draining",
    /// This node has reached `raft.max_queued_changes` or `raft.max_queued_bytes`.
    QueueFull: "too many changes are waiting on this node",
    /// The change alone exceeds 16 MiB or `raft.max_queued_bytes`, so a retry fails too.
    ChangeTooLarge: "the change is too large to replicate",
    /// The socket has disconnected.
    Gone: "socket is gone",
    /// The socket would be in more than 4,096 rooms.
    TooManyRooms: "too many rooms",
    /// The name of a room has more than 4,096 bytes.
    RoomNameTooLong: "the name of a room is too long",
    /// The name of the event is reserved, for example `connect` or `disconnect`.
    Reserved: "reserved event name",
    /// The arguments, or the value for a session, cannot be written as JSON.
    Encode: "arguments cannot be encoded",
    /// The packet has more arguments than `socketio.max_elements` allows. The name of an event
    /// counts as an element, and so does the offset that recovery appends.
    TooManyElements: "the packet exceeds socketio.max_elements, which counts the arguments, the \
                      event's name and the offset of recovery; pass a long list as one argument",
    /// The packet has more binary values than `socketio.max_attachments`.
    TooManyAttachments: "the packet has more binary values than socketio.max_attachments",
    /// The packet has binary values, and more levels of nesting than `socketio.max_depth`.
    PacketTooDeep: "the packet has binary values, and is nested deeper than socketio.max_depth",
    /// The session filter is empty, or is not an object of strings, numbers, booleans and `null`.
    Filter: "invalid session filter",
    /// The session would be longer than `session.max_bytes`.
    SessionTooLarge: "the session would exceed session.max_bytes",
    /// All sessions together have reached `session.max_total_bytes`.
    SessionsFull: "the sessions of the cluster have reached session.max_total_bytes",
    /// The session would be nested too deeply.
    SessionTooDeep: "the session is nested too deep",
    /// The session has changed since it was read for `Session::save`.
    SessionConflict: "the session has changed",
    /// `Session::update` gave up after 1,000 tries, because others wrote first each time.
    SessionContended: "too many concurrent writes to the session",
    /// 200,000 writes to the session wait on this node, while it repeats refused ones.
    TooManySessionWrites: "too many writes are waiting for the session",
    /// The session was destroyed, or has expired.
    SessionOver: "the session is over",
    /// The function of `Session::update` panicked when it ran again.
    Panicked: "the session update function panicked",
    /// `members` got a room that `presence.rooms` lacks, no room, or more than rooms.
    BadTarget: "members accepts only rooms, and they must match the setting presence.rooms",
    /// The call needs a higher feature level, which the cluster gets when all nodes are upgraded.
    Upgrading: "the call needs a newer version on all nodes",
    /// The settings or the arguments do not allow this token or revocation, or a token is not valid.
    Token: "the token cannot be signed, verified or revoked",
}

impl ErrorKind {
    /// Whether the change will certainly never take effect.
    pub fn is_final(self) -> bool {
        self != Self::Timeout
    }

    /// Whether a retry of the call may succeed.
    pub fn is_temporary(self) -> bool {
        matches!(
            self,
            Self::NoQuorum
                | Self::Timeout
                | Self::Draining
                | Self::QueueFull
                | Self::SessionsFull
                | Self::SessionConflict
                | Self::SessionContended
                | Self::TooManySessionWrites
                | Self::Upgrading
        )
    }
}
