//! Connects a client to a namespace: finds its session, runs the middleware, and registers the
//! socket with the cluster. `base/connect_gate.rs` decides when it may.
//!
//! Without a quorum, the node retries the session lookup and the registration for 3 s each. An
//! attempt that has begun may take longer. Then the node closes the connection, so that the client
//! tries another node.
//!
//! A provisional socket, whose CONNECT has been answered already,
//! stays connected instead: the node proposes it again five times a second until the cluster
//! commits it. Until then, the socket cannot join rooms.

use std::fmt::Display;
use std::future::ready;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::time::Instant;
use tracing::{debug, error};

use super::login::{Login, log_in, start_over_if_outdated};
use crate::adapter::{Claim, ConnectSession, Encoded, Phase, RefusedConnect};
use crate::metrics::{self, RecoveryRefusal};
use crate::protocol::engineio::{DISCONNECTS_TARGET, Revision, ServerCause};
use crate::protocol::socketio::Payload;
use crate::protocol::socketio::codec::Kind;
use crate::raft::Receipt;
use crate::server::base::connect_error::ConnectError;
use crate::server::base::connect_gate::{Arrival, Turn};
use crate::server::base::session_store::sessions::NoSession;
use crate::server::base::socketio2_clients;
use crate::server::objects::handler_call::BoxMiddleware;
use crate::server::objects::server_object::Io;
use crate::server::objects::socket_object::Socket;
use crate::state::{ClaimRefusal, Outcome, Rooms};
use crate::util::errors::ErrorKind;

/// How long a CONNECT waits for a quorum before the node closes the connection.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);

/// The pause between two attempts to propose a CONNECT.
const CONNECT_RETRY: Duration = Duration::from_millis(200);

/// Connects or rejects the client of `socket`. If it connects, the namespace's delivery task
/// answers the CONNECT. `token` is the session token from the client's `auth`.
pub(in crate::server) async fn connect(
    socket: Socket,
    arrival: Arrival,
    token: Result<Option<String>, NoSession>,
    mut middleware: Vec<BoxMiddleware>,
    mut claim: Option<Claim>,
) {
    let io = socket.io();
    let mut turn = io.0.connect_gate.turn(arrival);
    let mut login = None;
    let tokens = io.tokens().filter(|it| it.checks(socket.namespace_name(), socket.credentials()));
    if let Some(tokens) = tokens {
        let needs_session = claim.is_none() || !middleware.is_empty();
        // Boxed, so that a CONNECT without a token does not pay for the size of this future.
        let logging_in =
            Box::pin(log_in(&socket, tokens, needs_session, enter(&mut turn, &socket)));
        let Some(mut accepted) = logging_in.await else { return };
        if let Some(error) = accepted.failure() {
            return close_unregistered(&socket, error);
        }
        if let Some(claim) = &mut claim {
            accepted.bind(&socket, claim);
        }
        login = Some(accepted);
    } else if !enter(&mut turn, &socket).await {
        return;
    }
    // Middleware must not see the id of another client's socket. A worker would end that socket.
    if !middleware.is_empty() && claim.is_some_and(|claim| socket.adapter().is_foreign(&claim)) {
        return refuse_recovery(&socket, RecoveryRefusal::OtherClaims);
    }
    if claim.is_some()
        && !socket.adapter().requires_check()
        && let Some(checker) = socket.namespace_inner().recovery_checker()
    {
        middleware.push(Arc::new(move |socket| checker.clone().prepare(socket)));
    }
    let checks =
        async { choose_session(&socket, token).await && run_middleware(&socket, middleware).await };
    let written = async {
        if let Some(login) = &mut login {
            login.written().await;
        }
    };
    if turn.aside(checks, written).await {
        register_socket(&socket, turn, claim, login).await;
    }
}

/// Waits for the gate. Returns false if the socket has ended.
async fn enter(turn: &mut Turn<'_>, socket: &Socket) -> bool {
    turn.enter(|| socket.recipient().phase().is_ending()).await
}

/// Gives the socket the session that `token` names. Without a token, or if that session does not
/// exist, the socket keeps the session of its connection. Returns false if the client was
/// rejected.
async fn choose_session(socket: &Socket, token: Result<Option<String>, NoSession>) -> bool {
    let io = socket.io();
    let found = match (token, io.sessions()) {
        (Ok(Some(token)), Some(sessions)) => {
            let is_waiting = || socket.recipient().phase() == Phase::Connecting;
            find_with_retries(|| sessions.find(&io, &token), is_waiting).await
        }
        (Ok(_), _) => Ok(None),
        (Err(missing), _) => Err(missing),
    };
    match found {
        Ok(Some(session_ref)) => socket.set_requested_session(session_ref),
        Ok(None) => {}
        Err(NoSession::Unavailable(error)) => {
            metrics::CONNECTS_REFUSED.unavailable.add(1);
            let sid = &socket.handshake().sid;
            debug!(target: DISCONNECTS_TARGET, %sid, socket = %socket.id(), %error, "session could not be looked up");
            socket.recipient().outbox.close_because(ServerCause::SessionUnavailable);
            return false;
        }
        Err(refused @ (NoSession::Bad(_) | NoSession::Missing)) => {
            let code =
                if matches!(refused, NoSession::Missing) { "NoSession" } else { "BadSession" };
            let data = serde_json::json!({"code": code});
            metrics::CONNECTS_REFUSED.session.add(1);
            reject(socket, &ConnectError::with_data(refused.to_string(), data));
            return false;
        }
    }
    let is_new = socket.session_ref().is_some_and(|session| session.max_age_to_create().is_some());
    if is_new && !socket.recovered() && io.check_new_session(socket.session_id()).is_err() {
        metrics::CONNECTS_REFUSED.session.add(1);
        // Other sessions will end, so the client must try again.
        socket.recipient().outbox.close_because(ServerCause::SessionsFull);
        return false;
    }
    true
}

/// Looks up a session. Repeats this while there is no quorum and the client `is_waiting`, for up
/// to [`QUORUM_TIMEOUT`].
async fn find_with_retries<T, F>(
    find: impl Fn() -> F,
    is_waiting: impl Fn() -> bool,
) -> Result<T, NoSession>
where
    F: Future<Output = Result<T, NoSession>>,
{
    let deadline = Instant::now() + QUORUM_TIMEOUT;
    loop {
        match find().await {
            Err(NoSession::Unavailable(error))
                if is_temporary(error) && is_waiting() && Instant::now() < deadline =>
            {
                tokio::time::sleep(CONNECT_RETRY).await;
            }
            found => return found,
        }
    }
}

/// Runs the middleware in order. Returns false if the client was rejected, or has left.
async fn run_middleware(socket: &Socket, middleware: Vec<BoxMiddleware>) -> bool {
    // The gateway measures the middleware of workers, and can name the worker.
    let runs_here = !middleware.is_empty() && socket.namespace_inner().recovery_checker().is_none();
    let cluster = socket.cluster();
    let _running =
        runs_here.then(|| (cluster.handler_waits.start_timer(), cluster.handlers.token()));
    for run in middleware {
        let result = AssertUnwindSafe(async { run(socket.clone()).await }).catch_unwind().await;
        let result = result.unwrap_or_else(|_panic| {
            error!(socket = %socket.id(), "middleware panicked");
            Err(ConnectError::new("internal server error"))
        });
        if let Err(error) = result {
            metrics::CONNECTS_REFUSED.middleware.add(1);
            reject(socket, &error);
            return false;
        }
        if !socket.recipient().is_connecting() {
            return false;
        }
    }
    true
}

/// Proposes the socket, or the claim for its recovery, until the cluster decides. Closes the
/// connection if the cluster cannot decide in time.
async fn register_socket(
    socket: &Socket,
    mut turn: Turn<'_>,
    mut claim: Option<Claim>,
    mut login: Option<Login>,
) {
    let adapter = socket.adapter();
    if claim.is_some() && !socket.recipient().is_recoverable() {
        return refuse_recovery(socket, RecoveryRefusal::UnknownSocket);
    }
    let rooms = if let Some(claim) = &mut claim {
        let found = turn.aside(socket.find_previous_socket(claim), ready(())).await;
        if let Err(reason) = found {
            return refuse_recovery(socket, reason);
        }
        Rooms::new()
    } else {
        socket.take_middleware_rooms().joined
    };
    if !socket.namespace_inner().handlers().connect.is_empty() {
        socket.recipient().hold_connect();
    }
    let deadline = Instant::now() + QUORUM_TIMEOUT;
    while enter(&mut turn, socket).await {
        if claim.is_none() && start_over_if_outdated(socket, &rooms) {
            return;
        }
        if let Some(login) = &mut login {
            login.repair(socket);
        }
        let result = propose_socket(socket, claim.as_ref(), &rooms, login.as_ref()).await;
        turn.leave();
        match result {
            Ok(Outcome::Refused(ClaimRefusal::OtherPid))
                if login.as_mut().is_some_and(Login::extend_claim) => {}
            Ok(outcome @ (Outcome::UnknownSocket | Outcome::Refused(_))) if claim.is_some() => {
                return refuse_recovery(socket, refusal_reason(&outcome));
            }
            // The outbox cannot hold what the client has missed, or the client has left.
            Ok(_) if claim.is_some() && socket.recipient().phase() >= Phase::NotRecovered => return,
            // `SocketExists` means that an earlier attempt was committed, too.
            Ok(outcome) => {
                // The change has created the session. A later write must not create it again.
                socket.session_ref().into_iter().for_each(|session_ref| session_ref.set_created());
                if let Some(login) = login {
                    login.finish(socket, &outcome).await;
                }
                // A call may have come just before the socket or its session in the log.
                if claim.is_none() {
                    start_over_if_outdated(socket, &rooms);
                }
                return;
            }
            // The client has left.
            Err(_) if socket.recipient().phase().is_ending() => return,
            Err(error) => {
                let is_accepted = error != ErrorKind::Draining
                    && adapter.accept_without_commit(socket.recipient());
                match after_failure(error, is_accepted, Instant::now() >= deadline) {
                    AfterFailure::LeaveToDelivery => return,
                    AfterFailure::Retry => tokio::time::sleep(CONNECT_RETRY).await,
                    AfterFailure::Close => return close_unregistered(socket, error),
                }
            }
        }
    }
}

/// The client then gets a new socket.
fn refuse_recovery(socket: &Socket, reason: RecoveryRefusal) {
    reason.counter().add(1);
    let refused =
        RefusedConnect::recovery(socket.namespace_name(), socket.id(), socket.raw_auth(), reason);
    socket.cluster().observer.tell(|observer| observer.handle_refusal(refused));
    debug!(socket = %socket.id(), reason = reason.as_str(), "recovery refused");
    if socket.adapter().refuse_claim(socket.recipient()) {
        socket.recipient().outbox.nudge();
    }
}

fn refusal_reason(outcome: &Outcome) -> RecoveryRefusal {
    let Outcome::Refused(refusal) = outcome else { return RecoveryRefusal::UnknownSocket };
    match refusal {
        ClaimRefusal::OtherPid => RecoveryRefusal::OtherClaims,
        ClaimRefusal::Disconnected => RecoveryRefusal::Disconnected,
        ClaimRefusal::Evicted => RecoveryRefusal::Evicted,
        ClaimRefusal::UnindexedFilter => RecoveryRefusal::UnindexedFilter,
        ClaimRefusal::History => RecoveryRefusal::History,
    }
}

/// Puts the data of a worker's middleware into the log entry of the new socket.
fn with_data_copy(socket: &Socket, connect: impl FnOnce() -> Receipt) -> Receipt {
    let adapter = socket.adapter();
    if !adapter.copies_data_of(socket.recipient()) {
        return connect();
    }
    adapter.cluster().raft().proposals().together(|| {
        let receipt = connect();
        adapter.propose_first_copy(socket.recipient(), Some((*socket.data_text()).into()));
        receipt
    })
}

fn propose_socket(
    socket: &Socket,
    claim: Option<&Claim>,
    rooms: &Rooms,
    login: Option<&Login>,
) -> Receipt {
    let adapter = socket.adapter();
    let recipient = socket.recipient().clone();
    let record = login.map(|login| login.record(socket));
    let receipt = match claim {
        Some(claim) => adapter.claim_with(recipient, claim, record),
        None => {
            let session_ref = socket.session_ref();
            let keep = session_ref.and_then(|session_ref| session_ref.max_age_to_create());
            let id = socket.session_id();
            let is_written = socket.io().pending_writes().has(id);
            let session = ConnectSession { id, keep, is_written };
            let binding = login.and_then(|login| login.binding(socket));
            with_data_copy(socket, || {
                adapter.connect_bound(recipient, session, rooms.clone(), binding, record)
            })
        }
    };
    // A deferrable change waits a few milliseconds for other changes. The flush spares the
    // handlers this delay.
    if socket.namespace_inner().has_lifecycle_handlers() {
        adapter.flush();
    }
    receipt
}

fn close_unregistered(socket: &Socket, error: ErrorKind) {
    metrics::CONNECTS_REFUSED.unavailable.add(1);
    let sid = &socket.handshake().sid;
    debug!(target: DISCONNECTS_TARGET, %sid, socket = %socket.id(), %error, "socket could not be registered");
    socket.recipient().outbox.close_because(ServerCause::SocketNotCommitted);
}

/// What to do after the proposal of a socket has failed.
#[derive(Debug, PartialEq)]
enum AfterFailure {
    /// The cluster may still commit the socket. The delivery task then handles it.
    LeaveToDelivery,
    Retry,
    Close,
}

/// `is_accepted`: the socket continues without a commit. `is_late`: [`QUORUM_TIMEOUT`] has passed.
fn after_failure(error: ErrorKind, is_accepted: bool, is_late: bool) -> AfterFailure {
    if error == ErrorKind::Timeout && is_accepted {
        AfterFailure::LeaveToDelivery
    } else if is_temporary(error) && (is_accepted || !is_late) {
        AfterFailure::Retry
    } else {
        AfterFailure::Close
    }
}

/// Whether another attempt may succeed after this error.
fn is_temporary(error: ErrorKind) -> bool {
    !matches!(error, ErrorKind::Timeout | ErrorKind::Draining)
}

impl Socket {
    /// Rejects the client at once, while its middleware still waits.
    pub(crate) fn reject(&self, error: &ConnectError) {
        reject(self, error);
    }

    /// Refuses the client of a recovered socket whose packets are held.
    pub(crate) fn refuse_held(&self, error: &ConnectError) {
        metrics::CONNECTS_REFUSED.middleware.add(1);
        report_refusal(self, error);
        self.adapter().refuse_held(self.recipient(), error.to_json());
    }
}

/// Answers the CONNECT with an error.
fn reject(socket: &Socket, error: &ConnectError) {
    // The phase changes before the answer is sent, because the client may connect again at once.
    if socket.recipient().advance(Phase::Rejected) {
        report_refusal(socket, error);
        let outbox = &socket.recipient().outbox;
        let json = match outbox.revision() {
            Revision::V4 => error.to_json(),
            Revision::V3 => socketio2_clients::error_payload(error),
        };
        socket.recipient().send_deferred_events();
        outbox.push_and_nudge(connect_error(&socket.io(), socket.namespace_name(), json));
    }
}

fn report_refusal(socket: &Socket, error: &ConnectError) {
    log_refusal(&socket.handshake().sid, socket.namespace_name(), error);
    socket.report_refusal(&error.message);
}

/// The error's data stays out of the log, because middleware may put anything there.
pub(super) fn log_refusal(sid: &impl Display, namespace: &str, error: &ConnectError) {
    debug!(target: DISCONNECTS_TARGET, %sid, namespace, error = %error.message, "client refused");
}

/// Encodes a CONNECT_ERROR packet with the payload `json`.
pub(in crate::server) fn connect_error(io: &Io, namespace: &str, json: String) -> Arc<Encoded> {
    let payload = Payload { json: json.into(), attachments: Vec::new() };
    io.cluster().encoder().packet(Kind::ConnectError, namespace, None, &payload)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Fails the first `failures` attempts. The client leaves after `patience` attempts. Returns
    /// the result and the number of attempts.
    async fn find_after(failures: u32, patience: u32) -> (Result<u32, NoSession>, u32) {
        let attempts = Cell::new(0);
        let find = || {
            attempts.set(attempts.get() + 1);
            let fails = attempts.get() <= failures;
            async move { if fails { Err(ErrorKind::NoQuorum.into()) } else { Ok(7) } }
        };
        let found = find_with_retries(find, || attempts.get() <= patience).await;
        (found, attempts.get())
    }

    #[test]
    fn only_an_accepted_socket_outlasts_a_missing_quorum() {
        use AfterFailure::{Close, LeaveToDelivery, Retry};
        for error in [ErrorKind::NoQuorum, ErrorKind::QueueFull] {
            assert_eq!(after_failure(error, false, false), Retry);
            assert_eq!(after_failure(error, false, true), Close);
            assert_eq!(after_failure(error, true, true), Retry);
        }
        assert_eq!(after_failure(ErrorKind::Timeout, true, true), LeaveToDelivery);
        assert_eq!(after_failure(ErrorKind::Timeout, false, false), Close);
        assert_eq!(after_failure(ErrorKind::Draining, false, false), Close);
    }

    #[tokio::test(start_paused = true)]
    async fn connect_with_a_session_waits_a_few_seconds_for_a_quorum() {
        assert!(matches!(find_after(5, 100).await, (Ok(7), 6)));
        let (found, attempts) = find_after(100, 100).await;
        assert!(matches!(found, Err(NoSession::Unavailable(ErrorKind::NoQuorum))));
        let expected = 1 + QUORUM_TIMEOUT.as_millis() / CONNECT_RETRY.as_millis();
        assert_eq!(u128::from(attempts), expected);
        let (found, attempts) = find_after(100, 3).await;
        assert!(found.is_err() && attempts == 4, "the client left after {attempts} attempts");
    }
}
