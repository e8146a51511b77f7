//! The real socket behind a number of the router: reads its facts, and performs its actions.

use std::mem::{replace, take};
use std::sync::Arc;

use bytestring::ByteString;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::debug;

use super::core::{Facts, SocketStep, SocketTable};
use super::dropped_events::{
    count_drop, discard, refuse_event, report_no_worker, report_unhandled,
};
use crate::adapter::{OutboxSize, Phase};
use crate::gateway::FastMap;
#[cfg(feature = "planted-bugs")]
use crate::gateway::planted::GatewayBug;
use crate::gateway::protocol::{SocketAction, SocketNumber};
use crate::gateway::room_limits::{exceeded_limit, log_disconnect};
use crate::protocol::engineio::ServerCause;
use crate::server::{ConnectError, Socket};
use crate::state::Incarnation;

/// Passes the verdict of a worker to the node's middleware. Dropping it refuses the client.
pub(super) type VerdictSender = oneshot::Sender<Result<(), ConnectError>>;

pub(super) type SocketHandles = FastMap<SocketNumber, SocketHandle>;

pub(super) struct SocketHandle {
    pub(super) socket: Socket,
    /// That of this node when the socket connected.
    incarnation: Incarnation,
    /// Set while the node's middleware waits for a verdict.
    middleware: Option<VerdictSender>,
    expects_acks: bool,
    /// Whether the CONNECT waits for the worker.
    holds_connect: bool,
    /// Whether its `socket.data` is copied to the replicated state.
    pub(super) copies_data: bool,
    /// The worker's last `data`, which is the base of the next patch from its agent.
    pub(super) reported_data: Option<Arc<str>>,
    /// The revision of the session that the worker has.
    pub(super) session_revision: u64,
    /// Its rooms when the application disconnected it.
    pub(super) last_rooms: Option<Box<[ByteString]>>,
    /// Its rooms when it ended, for a worker that gets the socket only afterwards.
    pub(super) rooms_at_end: Option<Box<[ByteString]>>,
}

impl Facts for SocketHandles {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn is_held(&self, socket: SocketNumber) -> bool {
        self.get(&socket).is_some_and(|handle| handle.socket.recipient().is_held())
    }

    fn is_connected(&self, number: SocketNumber) -> bool {
        let Some(SocketHandle { socket, .. }) = self.get(&number) else { return false };
        // The delivery task closes such a socket only when this node has registered again.
        if socket.adapter().recovery().is_none() && self.has_outlived_node(number) {
            return false;
        }
        let phase = socket.recipient().phase();
        phase == Phase::Connected || (phase == Phase::Provisional && socket.recovered())
    }

    fn has_outlived_node(&self, socket: SocketNumber) -> bool {
        self.get(&socket).is_some_and(|it| it.incarnation != incarnation_at(&it.socket))
    }

    fn is_superseded(&self, socket: SocketNumber) -> bool {
        let Some(SocketHandle { socket, .. }) = self.get(&socket) else { return false };
        socket.adapter().claim_holds_at(socket.recipient()).is_none()
    }
}

/// The present incarnation of the socket's node, or 0.
fn incarnation_at(socket: &Socket) -> Incarnation {
    socket.adapter().cluster().raft().incarnation().unwrap_or(0)
}

/// `None` once the socket has ended, or its connection closes.
pub(super) fn outbox_size(
    handles: &SocketHandles,
    table: &SocketTable,
    socket: SocketNumber,
) -> Option<OutboxSize> {
    let outbox = &handles.get(&socket)?.socket.recipient().outbox;
    // A slow client loses its packets when it is closed, so the size is read first.
    let size = outbox.size();
    (!table.socket(socket)?.progress.has_ended() && outbox.closing().is_none()).then_some(size)
}

impl SocketHandle {
    pub(super) fn new(
        socket: Socket,
        middleware: Option<VerdictSender>,
        copies_data: bool,
    ) -> Self {
        let (expects_acks, session_revision, last_rooms, rooms_at_end) = Default::default();
        Self {
            incarnation: incarnation_at(&socket),
            socket,
            middleware,
            expects_acks,
            holds_connect: false,
            copies_data,
            reported_data: None,
            session_revision,
            last_rooms,
            rooms_at_end,
        }
    }

    /// The rooms of the socket, without the one that is named after its id.
    pub(super) fn rooms(&self) -> Vec<ByteString> {
        self.socket.adapter().rooms_as_called(self.socket.id())
    }

    pub(super) fn perform(&mut self, step: SocketStep) {
        let socket = &self.socket;
        let recipient = socket.recipient();
        match step {
            SocketStep::ExpectAcks(new) => match (replace(&mut self.expects_acks, new), new) {
                (false, true) => recipient.outbox.expect_ack(),
                (true, false) => recipient.outbox.finish_ack(),
                _ => {}
            },
            SocketStep::SendAck(id, payload) => socket.answer_now(id, &payload),
            SocketStep::Decide(verdict) => {
                // The middleware would reject too late: the next frame may close the connection.
                let verdict = verdict.map_err(|it| *it).inspect_err(|error| socket.reject(error));
                // Sending fails if the client has left.
                drop(self.middleware.take().map(|middleware| middleware.send(verdict)));
            }
            SocketStep::CancelAdmission => self.middleware = None,
            SocketStep::Admit => recipient.admit(),
            #[cfg(feature = "planted-bugs")]
            SocketStep::HoldConnect if GatewayBug::ConnectPrecedesJoins.is_planted() => {}
            SocketStep::HoldConnect => {
                self.holds_connect = self.holds_connect || recipient.extend_connect_hold();
            }
            SocketStep::ReleaseConnect => {
                if take(&mut self.holds_connect) {
                    recipient.release_connect();
                }
            }
            SocketStep::FailConnect(cause) => {
                if take(&mut self.holds_connect) {
                    recipient.fail_connect(cause);
                }
            }
            SocketStep::FailCheck(refusal) => self.fail_check(refusal.as_deref()),
            SocketStep::Refuse(error) => {
                let sid = &socket.handshake().sid;
                debug!(%sid, socket = %socket.id(), %error, "a worker rejected a connected socket");
                socket.disconnect(false);
            }
            SocketStep::Act(action) => match *action {
                SocketAction::Emit { event, .. } => drop(socket.emit_with_checked_limits(event)),
                SocketAction::Rooms { rooms, joins: true, .. } => self.join_or_disconnect(rooms),
                SocketAction::Rooms { rooms, joins: false, .. } => drop(socket.leave(rooms)),
                SocketAction::Disconnect { close } => drop(socket.disconnect(close)),
                SocketAction::SetSession(edit) => socket.edit_session_early(*edit),
            },
            SocketStep::SetRecoverable(is_recoverable) => recipient.set_recoverable(is_recoverable),
            SocketStep::SeparateSession => socket.separate_session(),
            SocketStep::SetWorker(agent) => recipient.set_worker(agent),
            SocketStep::LeaveWorker(worker_stops) => {
                recipient.leave_worker(worker_stops);
                if socket.adapter().has_outdated_data(recipient) {
                    // The next worker gets the old data, and could report it as the newest.
                    recipient.set_recoverable(false);
                    if socket.is_connected() {
                        recipient.outbox.close_because(ServerCause::DataUnsaved);
                    }
                }
            }
            SocketStep::Discard(cause) => discard(socket, cause),
            SocketStep::RefuseEvent(event, cause) => refuse_event(socket, &event, cause),
            SocketStep::CountDrop(event, cause) => count_drop(socket, &event, cause),
            SocketStep::ReportNoWorker(event) => report_no_worker(socket, &event),
            SocketStep::ReportUnhandled(event) => report_unhandled(socket, &event),
        }
    }

    /// If the join exceeds a limit during middleware, the client is rejected instead.
    fn join_or_disconnect(&mut self, rooms: Vec<ByteString>) {
        let (joined, socket) = (self.socket.join(rooms), self.socket.clone());
        let middleware = self.middleware.take_if(|_| joined.is_refused());
        joined.then_detailed(move |result| {
            let error = result.err().map(|error| error.kind());
            let Some(limit) = error.and_then(|it| exceeded_limit(socket.adapter(), it)) else {
                return;
            };
            log_disconnect(socket.id(), &limit);
            let Some(middleware) = middleware else { return drop(socket.disconnect(false)) };
            let error = ConnectError::new(format!("a join has failed, because {limit}"));
            socket.reject(&error);
            drop(middleware.send(Err(error)));
        });
    }

    /// A refusal that follows the worker's `close` is ignored, so that the client tries again.
    fn fail_check(&self, refusal: Option<&ConnectError>) {
        let recipient = self.socket.recipient();
        match refusal {
            _ if recipient.phase().is_ending() || recipient.outbox.closing().is_some() => {}
            Some(error) => self.socket.refuse_held(error),
            None => recipient.outbox.close_because(ServerCause::WorkerClosed),
        }
    }
}
