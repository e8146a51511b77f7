//! Tells an observer what happens to this node's sockets, for the command `watch`.
//!
//! While nothing is observed, each hook costs one relaxed load for a packet.

use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use bytestring::ByteString;

use super::local::recipient::Recipient;
use super::packets::emit_flags::EmitFlags;
use super::packets::outbox::Pushed;
use crate::metrics::RecoveryRefusal;
use crate::protocol::socketio::Payload;
use crate::state::{Namespace, NodeId, Packet, SessionValue, SocketId, Target};

/// A change of what a target can select a socket by.
#[derive(Clone, Copy)]
pub(crate) enum SocketChange<'a> {
    Connected { rooms: &'a [ByteString], session: Option<&'a SessionValue>, is_recovered: bool },
    Joined(&'a [ByteString]),
    Left(&'a [ByteString]),
    Session(&'a SessionValue),
}

#[derive(Clone, Copy)]
pub(crate) enum Activity<'a> {
    /// An event of the client, with its ack id.
    Event(&'a Payload, Option<u64>),
    /// Why no handler gets an event of the client.
    EventDropped(&'a Payload, &'static str),
    /// The name of an event of the client, and what kept the application from handling it.
    EventProblem(&'a str, EventProblem<'a>),
    /// The id, the pieces of the JSON text, and the attachments of an ack for the client.
    Ack(u64, &'a [&'a str], &'a [Bytes]),
    ClientAck(u64, &'a Payload),
    Replayed(&'a Payload),
    /// The reason that handlers see, and the cause if the whole connection has ended.
    Disconnected(&'static str, Option<&'a dyn Display>),
}

/// `Rejected` and `Failed` describe the application's error, or have an empty string.
#[derive(Clone, Copy)]
pub(crate) enum EventProblem<'a> {
    NoListener,
    /// The middleware of the socket has rejected the event.
    Rejected(&'a str),
    Failed(&'a str),
    /// With a sentence that says why no handler completes the event.
    Dropped(&'a str),
    /// The event waits, because its connection has no worker.
    NoWorker,
}

impl EventProblem<'_> {
    /// In place of the error of a decoder, which quotes the client's data.
    pub(crate) const BAD_ARGUMENTS: Self =
        Self::Failed("the arguments do not match the handler's parameters");
}

/// A CONNECT or a recovery that was refused.
#[derive(Clone, Copy)]
pub(crate) struct RefusedConnect<'a> {
    pub(crate) namespace: &'a str,
    pub(crate) socket: Option<SocketId>,
    pub(crate) auth: Option<&'a str>,
    /// Only the recovery was refused, and the client gets a new socket.
    pub(crate) is_recovery: bool,
    pub(crate) reason: &'a str,
}

impl<'a> RefusedConnect<'a> {
    pub(crate) fn new(namespace: &'a str, auth: Option<&'a str>, reason: &'a str) -> Self {
        Self { namespace, socket: None, auth, is_recovery: false, reason }
    }

    pub(crate) fn recovery(
        namespace: &'a str,
        socket: SocketId,
        auth: Option<&'a str>,
        reason: RecoveryRefusal,
    ) -> Self {
        Self { namespace, socket: Some(socket), auth, is_recovery: true, reason: reason.as_str() }
    }
}

pub(crate) enum EmitOutcome {
    /// This node has applied all changes that come before the packet.
    Committed,
    Direct(DirectEmit),
    Failed(String),
}

pub(crate) struct DirectEmit {
    /// The matching sockets on this node, whose joins need not be committed yet.
    pub(crate) local: Vec<SocketId>,
    /// The other nodes that get the packet.
    pub(crate) peers: Vec<NodeId>,
    pub(crate) flags: EmitFlags,
}

pub(crate) type FinishEmit = Box<dyn FnOnce(EmitOutcome) + Send + Sync>;

/// The hooks run under the locks of an adapter. They may read the replicated state, but must not
/// wait or call the adapter.
pub(crate) trait Observer: Send + Sync {
    fn handle_change(
        &self,
        namespace: &Namespace,
        socket: &Arc<Recipient>,
        change: SocketChange<'_>,
    );

    /// `namespace` is `None` only for the panic of a handler.
    fn handle_activity(&self, namespace: Option<&str>, socket: SocketId, activity: Activity<'_>);

    /// A worker's handler has failed after the node had forgotten its socket.
    fn handle_late_failure(&self, event: &str, error: &str);

    fn handle_refusal(&self, refused: RefusedConnect<'_>);

    /// A packet was pushed to the outboxes of these sockets.
    fn handle_delivery(
        &self,
        sockets: &[(SocketId, Pushed)],
        target: Option<&Target>,
        event: &Payload,
        ack_id: Option<u64>,
        is_volatile: bool,
    );

    /// This node is about to send a packet. Returns `None` if the outcome is of no interest.
    /// `replicated` is the whole packet, unless it is direct.
    fn begin_emit(
        self: Arc<Self>,
        namespace: &Namespace,
        target: &Target,
        event: &Payload,
        replicated: Option<&Packet>,
    ) -> Option<FinishEmit>;
}

#[derive(Default)]
pub(crate) struct ObserverSlot {
    is_active: AtomicBool,
    observer: OnceLock<Weak<dyn Observer>>,
}

impl ObserverSlot {
    /// Only the first call counts.
    pub(crate) fn set(&self, observer: Weak<dyn Observer>) {
        self.observer.get_or_init(|| observer);
    }

    pub(crate) fn set_active(&self, is_active: bool) {
        self.is_active.store(is_active, Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn active(&self) -> Option<Arc<dyn Observer>> {
        if self.is_active() { self.get() } else { None }
    }

    /// Calls `hook` if the observer is active.
    #[inline]
    pub(crate) fn tell(&self, hook: impl FnOnce(&dyn Observer)) {
        if self.is_active()
            && let Some(observer) = self.get()
        {
            hook(&*observer);
        }
    }

    #[inline]
    pub(crate) fn begin_emit(
        &self,
        namespace: &Namespace,
        target: &Target,
        event: &Payload,
        replicated: Option<&Packet>,
    ) -> Option<FinishEmit> {
        self.active()?.begin_emit(namespace, target, event, replicated)
    }

    #[cold]
    pub(crate) fn get(&self) -> Option<Arc<dyn Observer>> {
        self.observer.get()?.upgrade()
    }
}
