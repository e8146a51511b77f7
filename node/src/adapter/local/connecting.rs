//! Sockets whose `SocketUp` or `SocketClaim` is proposed, but not yet committed.

use std::sync::Arc;

use foldhash::fast::FixedState;
use hashbrown::HashMap;
use sha2::{Digest as _, Sha256};

use super::recipient::Recipient;
use crate::state::{ClaimKey, LogPosition, Pid, SessionId, SocketId};

/// A hash of what a client must prove again to recover its socket, such as the claims of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PidBinding(pub(crate) [u8; 16]);

/// The `pid` that the replicated state has for a client's `pid`. With a binding it is a hash of
/// both, so that a claim with another binding finds no socket.
pub(in crate::adapter) fn stored_pid(pid: Pid, binding: Option<PidBinding>) -> Pid {
    let Some(PidBinding(binding)) = binding else { return pid };
    let hash = Sha256::new().chain_update(pid.as_bytes()).chain_update(binding).finalize();
    Pid::from_bits(*hash.first_chunk().expect("the hash has 32 bytes"))
}

/// A socket that the delivery task has not connected yet.
pub(in crate::adapter) struct Connecting {
    pub(in crate::adapter) recipient: Arc<Recipient>,
    /// The secret with which its client can recover the socket later.
    pub(in crate::adapter) pid: Pid,
    /// For a recovery: the offset that the client has sent.
    pub(in crate::adapter) offset: LogPosition,
    /// For a recovery: the packet of which the client has received only some parts, and the key of
    /// the last part that it has.
    pub(in crate::adapter) partial_packet: Option<(LogPosition, u32)>,
    /// For a recovery: the `socket.data` that the replicated state had before the claim.
    pub(in crate::adapter) kept_data: Option<Arc<str>>,
    /// Its session. `None` for a recovery, because the socket then keeps the session that it had.
    pub(in crate::adapter) session: Option<SessionId>,
}

impl Connecting {
    pub(in crate::adapter) fn new(recipient: Arc<Recipient>, session: SessionId) -> Self {
        Self {
            recipient,
            pid: Pid::random(),
            offset: LogPosition::default(),
            partial_packet: None,
            kept_data: None,
            session: Some(session),
        }
    }
}

/// Connecting sockets by socket id and claim key.
pub(in crate::adapter) type ConnectingMap = HashMap<(SocketId, ClaimKey), Connecting, FixedState>;
