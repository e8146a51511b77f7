//! Carries out a worker's *calls*: its emits, joins, leaves, disconnects and session writes. Each
//! takes effect once, and in the worker's order.
//!
//! 1. `incoming.rs` holds the frames of the worker's message until their turn has come. A message
//!    with only local replies first waits in `held_replies.rs`.
//! 2. `order.rs` decides whether a call waits, goes through the log, goes direct or fails.
//! 3. `execute.rs` passes the call to the adapter. `entry.rs` adds its link and sequence number.
//! 4. `pending_changes.rs` holds the steps that must follow its commit, such as acks.
//! 5. `session.rs` tells the worker which calls are committed, and which ones it must resend.

pub(super) mod data_with_rooms;
pub(super) mod entry;
pub(super) mod execute;
pub(super) mod held_replies;
pub(super) mod incoming;
pub(super) mod order;
pub(super) mod packet_check;
pub(super) mod pending_changes;
pub(super) mod room_changes;
pub(super) mod session;
pub(super) mod used_namespace;
