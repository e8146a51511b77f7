//! Reports handlers for event names that Socket.IO reserves, because they would never run.

use tracing::error;

use crate::server::broadcast::operator::check_name;
use crate::server::objects::server_object::Io;
use crate::util::limits::WarningLimit;

/// Names that cannot be used for server-side events, as in Socket.IO.
pub(in crate::server) const SERVER_EVENTS: [&str; 3] = ["connect", "connection", "new_namespace"];

/// Checks the name of a namespace's handler.
#[track_caller]
pub(in crate::server) fn check_namespace_event(io: Option<Io>, event: &str) {
    if event == "connection" || check_name(event).is_err() {
        report(io.is_some_and(|io| io.is_starting()), event);
    }
}

/// Checks the name of a socket's handler. As in Socket.IO, `connection` is an ordinary event here.
pub(in crate::server) fn check_socket_event(event: &str) {
    if check_name(event).is_err() {
        report(false, event);
    }
}

#[track_caller]
pub(in crate::server) fn check_server_event(io: Option<Io>, event: &str) {
    if SERVER_EVENTS.contains(&event) {
        report(io.is_some_and(|io| io.is_starting()), event);
    }
}

#[track_caller]
fn report(is_starting: bool, event: &str) {
    static ERRORS: WarningLimit = WarningLimit::new();
    let fix = match event {
        "connect" | "connection" => "call on_connect of the namespace instead",
        "disconnect" => "call on_disconnect instead",
        "disconnecting" => "call on_disconnecting instead",
        "new_namespace" => "call Io::on_new_namespace instead",
        "connect_error" => "only clients receive it; reject a client with guard",
        _ => "choose another name",
    };
    assert!(!is_starting, "the event name {event:?} is reserved; {fix}");
    if ERRORS.admit(event) {
        error!(event, fix, "a handler was registered for a reserved event name");
    }
}
