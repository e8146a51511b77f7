//! Connection state recovery: a client that lost its connection gets its socket back, with the
//! packets that it missed.
//!
//! The protocol is that of the official server: the CONNECT contains a `pid`, and each event an
//! offset as its last argument. A client that connects again sends both back.
//!
//! 1. The replicated state keeps the recent packets of the namespace with their targets: the
//!    *window*. It also records when each socket was in which room: its *stays*.
//! 2. A connection is lost, or its node dies. The socket is *detached*: it has no owner, but stays
//!    in its rooms.
//! 3. The client connects to any node, which proposes its *claim*.
//! 4. At the claim's position in the log, the state gives the socket to that node. It finds the
//!    *backlog*: the packets after the client's offset that were for the socket. If some of them
//!    have left the window, it refuses the claim, and the client gets a new socket.
//! 5. The delivery task *replays* the backlog, and then answers the CONNECT. If a worker checks
//!    the client, both wait for its verdict (`checked_socket.rs`).
//!
//! A node can be declared dead while its clients are still connected. Its sockets are then
//! *orphaned*, and the node *reclaims* them: it proposes the claims itself.
//!
//! This folder has the half that acts on connections. The replicated half, which does no I/O, is
//! in `state/recovery/`. `state/apply/socket_claims.rs` applies claims and reclaims.
//!
//! | Term | Here | In `state/recovery/` |
//! | --- | --- | --- |
//! | offset: the log position up to which a client has received all packets | `offsets.rs` | |
//! | part: one of the packets that a projector makes of a packet | `part_marks.rs` | |
//! | window, stays | | `packets.rs`, `window_packet.rs`, `channel.rs`, `socket_history.rs` |
//! | shared limit of the windows | `WindowLimit` | `shared_windows.rs` |
//! | detach | `recover_socket.rs` | `mod.rs` |
//! | claim | `claim.rs`, `recover_socket.rs` | |
//! | notice: tells a client its `pid` in an event | `notice.rs`, `../local/deferred_events.rs` | |
//! | backlog, replay | `recover_socket.rs`, `replay_cache.rs` | `claim_backlog.rs`, `missed_packets.rs` |
//! | value room: stands for a session key and its value | | `value_rooms.rs` |
//! | empty span: a part of the log without packets for a socket | `../local/sent_packets.rs` | `socket_history.rs` |
//! | kept disconnect: waits for a client that was away | `recover_socket.rs` | `disconnects.rs` |
//! | copy of `socket.data`: outlives the socket's node | `last_data.rs` | `data_copy.rs` |
//! | orphaned, reclaim | `recover_socket.rs` | |
//! | departed: ended while it had no owner | | `departures.rs` |
//!
//! Each claim has a random key, which then identifies the connection that has the socket
//! (`Recipient::claim`). So a late change of an old connection cannot end a recovered socket.
//!
//! `namespace/` is built on `claim.rs`, `offsets.rs` and `part_marks.rs`. `recover_socket.rs`,
//! `checked_socket.rs` and `notice.rs` are built on `namespace/`.

mod checked_socket;
pub(super) mod claim;
mod last_data;
pub(super) mod notice;
pub(super) mod offsets;
pub(super) mod part_marks;
pub(super) mod recover_socket;
pub(super) mod replay_cache;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use serde::Deserialize;
use tokio::time::Instant;

use super::local::sent_packets::Progress;
use crate::state::{LogPosition, RecoveryTerms, Target};
use crate::util::lock::Lock as _;
use replay_cache::ReplayCache;

/// Settings for the connection state recovery of a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RecoveryConfig {
    /// How long a client may be away, and how long packets are kept for it.
    #[serde(with = "humantime_serde")]
    pub max_age: Duration,
    /// Limit for the size of all kept packets. Each one counts as its texts and attachments, plus
    /// 320 bytes.
    pub max_bytes: u64,
    /// Whether middleware is skipped for a client that recovers its socket, so that a banned user
    /// can return. Unlike on the official server, the default is `false`.
    pub skip_middlewares: bool,
}

impl Default for RecoveryConfig {
    fn default() -> Self {
        Self { max_age: Duration::from_secs(120), max_bytes: 16 << 20, skip_middlewares: false }
    }
}

/// What the `max_bytes` of a namespace limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WindowLimit {
    /// The window of this namespace.
    Own,
    /// The windows of all namespaces that have their recovery from the setting `[recovery]`.
    Shared,
}

/// The recovery of one namespace on this node.
pub(super) struct Recovery {
    pub(super) config: RecoveryConfig,
    pub(super) limit: WindowLimit,
    /// The log position up to which the delivery task has delivered. The delivery task holds the
    /// lock while it handles a change. A thread that adds an offset to a direct packet holds the
    /// lock until the packet is queued, so that the offset is still correct then.
    delivered: Mutex<LogPosition>,
    /// See [`Progress::last_inexact`]. No other lock is taken under this one.
    last_inexact: Mutex<LogPosition>,
    /// Whether a retry of `Adapter::reclaim_sockets` is scheduled.
    pub(super) is_retry_scheduled: AtomicBool,
    /// The frames of packets that were replayed recently.
    replays: Arc<ReplayCache>,
}

impl Recovery {
    pub(super) fn new(config: RecoveryConfig, limit: WindowLimit) -> Self {
        let replays = Arc::new(ReplayCache::new(config.max_bytes));
        let is_retry_scheduled = AtomicBool::new(false);
        let (delivered, last_inexact) = Default::default();
        Self { config, limit, delivered, last_inexact, is_retry_scheduled, replays }
    }

    pub(super) fn progress(&self, position: LogPosition) -> Progress {
        let last_inexact = *self.last_inexact.locked();
        Progress { position, last_inexact, now: Instant::now(), max_age: self.config.max_age }
    }

    /// The delivery task has finished the packet at `position`.
    pub(super) fn note_target(&self, target: &Target, position: LogPosition) {
        if !target.is_exact_in_window() {
            self.note_inexact(position);
        }
    }

    /// The same, if the packet is known to be inexact.
    pub(super) fn note_inexact(&self, position: LogPosition) {
        *self.last_inexact.locked() = position;
    }

    pub(super) fn terms(&self) -> RecoveryTerms {
        RecoveryTerms {
            max_age_ms: self.config.max_age.as_millis().try_into().unwrap_or(u64::MAX),
            max_bytes: self.config.max_bytes,
        }
    }

    /// Called before the delivery task handles the change at `position`. The task keeps the
    /// returned guard until it has finished.
    pub(super) fn advance_delivered(&self, position: LogPosition) -> MutexGuard<'_, LogPosition> {
        let mut delivered = self.delivered();
        *delivered = position;
        delivered
    }

    pub(super) fn delivered(&self) -> MutexGuard<'_, LogPosition> {
        self.delivered.locked()
    }
}
