//! The decisions of the router, without sockets, channels or a clock.
//!
//! An [`Item`] first waits in the [`ConnectionQueue`] of its client, and then in a [`WorkerQueue`]
//! until the worker has handled it. [`SocketProgress`] decides how a worker learns of a socket.

mod connection_queue;
mod queue_item;
mod socket_progress;
mod worker_queue;

pub(super) use connection_queue::ConnectionQueue;
pub(crate) use queue_item::WorkerQuestion;
pub(super) use queue_item::{Item, Stage, payload_bytes};
pub(super) use socket_progress::{ConnectPhase, MAX_LOST_WORKERS, NeededFrame, SocketProgress};
pub(crate) use worker_queue::WorkerId;
pub(super) use worker_queue::{WorkerQueue, choose_worker};
