//! Reports a worker's join that exceeds a limit, for which the socket is disconnected.
//!
//! A worker's join returns before its result is known, so the handler acknowledges the client's
//! request anyway. A client that stayed connected would miss the emits to these rooms unnoticed.

use tracing::warn;

use crate::adapter::{Adapter, MAX_ROOM_NAME_BYTES};
use crate::server::ErrorKind;
use crate::state::{MAX_ROOM_NAMES_BYTES, SocketId, max_rooms};
use crate::util::limits::WarningLimit;

static WARNINGS: WarningLimit = WarningLimit::new();

/// Names the limit that a join with this error has exceeded. `None` for other errors.
pub(super) fn exceeded_limit(adapter: &Adapter, error: ErrorKind) -> Option<String> {
    Some(match error {
        ErrorKind::TooManyRooms => format!(
            "a socket can be in at most {} rooms, whose names have at most {} MiB in total",
            max_rooms(adapter.cluster().raft().feature_level()),
            MAX_ROOM_NAMES_BYTES >> 20
        ),
        ErrorKind::RoomNameTooLong => {
            format!("the name of a room can have at most {MAX_ROOM_NAME_BYTES} bytes")
        }
        ErrorKind::ChangeTooLarge => {
            "a join can have at most 16 MiB, or raft.max_queued_bytes if that is less".to_owned()
        }
        _ => return None,
    })
}

pub(super) fn log_disconnect(socket: SocketId, limit: &str) {
    if WARNINGS.admit("join") {
        warn!(%socket, limit, "disconnecting a socket, because its join exceeds a limit");
    }
}
