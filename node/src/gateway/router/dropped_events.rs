//! Counts the events of clients that no handler gets, and tells `flotilla watch` the cause.

use tracing::warn;

use crate::adapter::{Activity, EventProblem};
use crate::gateway::protocol::{DropCause, DroppedEvent};
use crate::metrics::DROPS_EVENT_WORKER;
use crate::protocol::engineio::ServerCause;
use crate::protocol::socketio::Payload;
use crate::server::Socket;
use crate::util::limits::shorten;

pub(super) fn count_drop(socket: &Socket, event: &Payload, cause: &'static str) {
    DROPS_EVENT_WORKER.add(1);
    socket.report(Activity::EventDropped(event, cause));
}

/// Drops an event that no worker can take. The close tells the client so, and fails its ack.
pub(super) fn refuse_event(socket: &Socket, event: &Payload, cause: &'static str) {
    count_drop(socket, event, cause);
    let name = event.event_name().unwrap_or_default();
    let sid = &socket.handshake().sid;
    warn!(
        %sid,
        socket = %socket.id(),
        event = shorten(&name),
        cause,
        "dropped an event, and closed its connection"
    );
    socket.conn().close_because(ServerCause::Undeliverable);
}

pub(super) fn report_no_worker(socket: &Socket, event: &Payload) {
    let name = event.event_name().unwrap_or_default();
    socket.report(Activity::EventProblem(&name, EventProblem::NoWorker));
}

/// The worker's node has counted the event.
pub(super) fn report_unhandled(socket: &Socket, event: &DroppedEvent) {
    let problem = match event.cause {
        DropCause::NoListener => EventProblem::NoListener,
        DropCause::Rejected => EventProblem::Rejected(&event.detail),
        DropCause::HandlerFailed => EventProblem::Failed(&event.detail),
        DropCause::SocketEnded => EventProblem::Dropped("its worker had disconnected the socket"),
        DropCause::Cut => EventProblem::Dropped("its worker stopped while the handler ran"),
        DropCause::ConnectionFailed => return socket.report_failed_connection(&event.detail),
        DropCause::LoginFailed => return socket.report_failed_login(&event.detail),
        DropCause::Other => EventProblem::Dropped("its worker has dropped it"),
    };
    socket.report(Activity::EventProblem(&event.name, problem));
}

pub(super) fn discard(socket: &Socket, cause: &'static str) {
    let sid = &socket.handshake().sid;
    warn!(%sid, socket = %socket.id(), cause, "closed a connection that no worker can take");
    socket.recipient().set_recoverable(false);
    socket.conn().close_because(ServerCause::Undeliverable);
}
