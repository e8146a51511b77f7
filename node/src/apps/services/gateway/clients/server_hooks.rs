//! Connects the router to the server: middleware, handlers, and the checks that ask a worker.

use std::future::ready;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::Extensions;
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::routing::{Item, MAX_LOST_WORKERS};
use super::{VerdictSender, WorkerId, WorkerQuestion};
use crate::apps::services::gateway::Gateway;
use crate::apps::services::gateway::protocol::{
    ConnectionNumber, Json, OLDEST_CLAIM, SocketNumber,
};
use crate::compatibility::Behaviour;
use crate::engineio::ServerCause;
use crate::metrics::worker_metrics::CLIENTS_TURNED_AWAY;
use crate::server::{
    ConnectError, EventError, Forbidden, Handshake, HandshakeDetails, Io, NamespaceHandle,
    NoWorker, ParentNamespace, Reason, RecoveryChecker, RoomEvent, Socket,
};
use crate::transport::HandshakeRefusal;

/// Marks a handshake that no worker could check. A worker then checks it at each CONNECT.
#[derive(Clone)]
struct Unchecked;

/// `None` if the worker allows the handshake or namespace. Otherwise the message of its refusal.
type RefusalMessage = Option<String>;

/// What a client reads in the 503 if no worker can serve it.
const NO_BACKEND: &str = "no backend";

/// A question that has failed is repeated after this pause, so that it cannot spin.
const ASK_AGAIN_PAUSE: Duration = Duration::from_millis(200);

/// Closes the connection of a client that no worker takes. Official clients try again after that,
/// but never after a CONNECT_ERROR. The returned error does not reach the client: a closed outbox
/// takes no packets.
fn turn_away(socket: &Socket) -> ConnectError {
    CLIENTS_TURNED_AWAY.add(1);
    if !socket.io().cluster().has(Behaviour::RetryWithoutWorker) {
        return NoWorker::refusal();
    }
    socket.conn().close_because(ServerCause::NoWorker);
    ConnectError::new(NO_BACKEND)
}

/// Adds the parent that creates a namespace only if a worker says that it exists.
pub(crate) fn add_parent(io: &Io, gateway: Weak<Gateway>) -> ParentNamespace {
    io.try_of_when(move |name, auth| {
        let gateway = gateway.upgrade();
        let auth = if auth.is_null() { json!({}) } else { auth };
        let question = WorkerQuestion::Namespace(format!("{},{auth}", Json(name)).into());
        async move {
            if let Some(gateway) = gateway
                && let Ok(refusal) = gateway.verdict(question).await
            {
                return Ok(refusal.is_none());
            }
            sleep(ASK_AGAIN_PAUSE).await;
            Err(NoWorker)
        }
    })
}

fn request_question(handshake: &Handshake) -> WorkerQuestion {
    let HandshakeDetails { url, headers, address, secure, .. } =
        HandshakeDetails::new(handshake, Value::Null);
    let request = json!({
        "url": url,
        "method": "GET",
        "headers": headers,
        "address": address,
        "port": handshake.address.port(),
        "secure": secure,
    });
    WorkerQuestion::Request(request.to_string().into())
}

/// Whether a client waits for a worker without a limit. A close would also end its other sockets.
fn must_stay(socket: &Socket) -> bool {
    socket.cluster().has(Behaviour::RetryWithoutWorker) && socket.conn().has_connected_socket()
}

impl RecoveryChecker for Gateway {
    fn prepare(self: Arc<Self>, socket: Socket) -> BoxFuture<'static, Result<(), ConnectError>> {
        Box::pin(async move {
            if !self.router().any_worker_admits() {
                return Ok(());
            }
            socket.recipient().hold_packets();
            self.check_late_handshake(&socket).await
        })
    }

    fn check(self: Arc<Self>, socket: &Socket) {
        let (number, _) = self.add_socket(socket, None);
        self.router().announce_checks_beside(number);
    }

    fn handle_end(&self, socket: &Socket, reason: &'static str) {
        let mut router = self.router();
        if let Some(number) = router.number_of(socket) {
            router.handle_disconnected(number, reason);
        }
    }
}

impl Gateway {
    pub(crate) fn add_hooks(self: &Arc<Self>) {
        let gateway = self.clone();
        self.io.engine().check_handshake(Arc::new(move |handshake| {
            Box::pin(gateway.clone().check_handshake(handshake))
        }));
        let gateway = self.clone();
        self.io.on_new_namespace(move |namespace| {
            if namespace.is_child_of(&gateway.parent) {
                gateway.serve_namespace(&namespace);
            }
        });
        self.serve_namespace(&self.io.of("/"));
    }

    fn serve_namespace(self: &Arc<Self>, namespace: &NamespaceHandle) {
        let gateway = self.clone();
        namespace.with(move |socket| gateway.clone().admit(socket));
        namespace.0.set_recovery_checker(self.clone());
        let gateway = self.clone();
        namespace.on_connect(move |socket: Socket| {
            gateway.handle_connected(&socket);
            ready(())
        });
        let gateway = self.clone();
        namespace.set_sink(Arc::new(move |socket, ack_id, payload| {
            let (payload, now) = (payload.clone(), Instant::now());
            gateway.router().handle_event(socket, ack_id, payload, now);
        }));
        let gateway = self.clone();
        namespace.on_error(move |socket: Socket, error: EventError| {
            let mut router = gateway.router();
            if let Some(number) = router.number_of(&socket) {
                router.push_for(number, Item::Error(number, error.to_string()));
            }
            ready(())
        });
        let gateway = self.clone();
        namespace.on_disconnecting(move |socket: Socket| {
            gateway.router().handle_disconnecting(&socket);
            ready(())
        });
        let gateway = self.clone();
        namespace.on_disconnect(move |socket: Socket, Reason(reason): Reason| {
            gateway.handle_end(&socket, reason);
            ready(())
        });
        let gateway = self.clone();
        namespace
            .0
            .adapter
            .on_session_change(move |socket| gateway.router().handle_session(socket));
        let gateway = self.clone();
        namespace
            .0
            .adapter
            .on_last_rooms(move |socket, rooms| gateway.router().handle_last_rooms(socket, rooms));
        self.watch_rooms(namespace);
    }

    fn watch_rooms(self: &Arc<Self>, namespace: &NamespaceHandle) {
        let gateway = self.clone();
        let on_event = move |event| {
            let (socket, room, is_member) = match event {
                RoomEvent::Joined { room, socket } => (socket, room, true),
                RoomEvent::Left { room, socket } => (socket, room, false),
                RoomEvent::Created { .. } | RoomEvent::Deleted { .. } => return,
            };
            if room != socket.as_str() {
                gateway.router().handle_room(socket, Some((room, is_member)));
            }
        };
        let (gateway, watched) = (self.clone(), Arc::downgrade(&namespace.0));
        namespace.0.watch_rooms_and_drops(on_event, move || {
            let Some(namespace) = watched.upgrade().map(NamespaceHandle) else { return };
            for socket in namespace.sockets() {
                gateway.router().handle_room(socket.id(), None);
            }
        });
    }

    /// A refused handshake is the best answer while there is no worker: the official client
    /// reports a `connect_error`, and also tries again. But a handshake names no namespace, so it
    /// must pass if this node serves any namespace without workers. It has no token either, so
    /// with tokens it passes until a client with a valid one has waited in vain.
    async fn check_handshake(
        self: Arc<Self>,
        handshake: Handshake,
    ) -> Result<Extensions, HandshakeRefusal> {
        let mut extensions = Extensions::new();
        let worker = self.router().available_worker();
        let has_waited = self.has_waited_in_vain.fetch_and(worker.is_none(), Ordering::Relaxed);
        let must_pass = || {
            (self.io.tokens().is_some() && !has_waited)
                || !self.io.cluster().has(Behaviour::RetryWithoutWorker)
                || !self.io.has_only_children_of(&self.parent)
        };
        match worker {
            Some(worker) if !self.checks_requests(worker) => return Ok(extensions),
            None if must_pass() => {
                extensions.insert(Unchecked);
                return Ok(extensions);
            }
            Some(_) | None => {}
        }
        match self.stopping.run_until_cancelled(self.verdict(request_question(&handshake))).await {
            Some(Ok(None)) => Ok(extensions),
            Some(Ok(Some(message))) => {
                let message = (!message.is_empty()).then_some(message);
                Err(HandshakeRefusal::Forbidden(Forbidden { message }))
            }
            Some(Err(NoWorker)) | None => {
                CLIENTS_TURNED_AWAY.add(1);
                Err(HandshakeRefusal::Unavailable(NO_BACKEND))
            }
        }
    }

    fn checks_requests(&self, worker: WorkerId) -> bool {
        self.router().workers.get(&worker).is_none_or(|worker| worker.abilities.checks_requests)
    }

    async fn wait_for_worker(&self) -> Result<WorkerId, NoWorker> {
        let available = self.router().worker_available.clone();
        let waiting = async {
            loop {
                let changed = available.notified();
                if let Some(worker) = self.router().available_worker() {
                    return worker;
                }
                changed.await;
            }
        };
        timeout(self.config.no_worker_timeout, waiting).await.map_err(|_elapsed| {
            self.note_wait_in_vain();
            NoWorker
        })
    }

    /// Asks any worker to allow a handshake or a namespace. Asks another if the worker is lost.
    /// A slow worker has as much time as for its middleware.
    async fn verdict(&self, question: WorkerQuestion) -> Result<RefusalMessage, NoWorker> {
        let asking = async {
            let mut lost_workers = 0;
            while lost_workers < MAX_LOST_WORKERS {
                let worker = self.wait_for_worker().await?;
                if matches!(question, WorkerQuestion::Request(_)) && !self.checks_requests(worker) {
                    return Ok(None);
                }
                let (sender, answer) = oneshot::channel();
                if !self.router().ask(worker, question.clone(), Some(sender)) {
                    sleep(ASK_AGAIN_PAUSE).await;
                } else if let Ok(text) = answer.await {
                    // A malformed verdict refuses.
                    return Ok(serde_json::from_str(&text).unwrap_or_else(|_| Some(String::new())));
                } else {
                    lost_workers += 1;
                }
            }
            Err(NoWorker)
        };
        let limit = self.config.no_worker_timeout + self.io.connect_timeout();
        timeout(limit, asking).await.unwrap_or(Err(NoWorker))
    }

    /// Lets a worker check the handshake of this socket, if it is [`Unchecked`].
    async fn check_late_handshake(&self, socket: &Socket) -> Result<(), ConnectError> {
        let refuses = !self.io.cluster().has(Behaviour::RetryWithoutWorker);
        let handshake = socket.handshake();
        while handshake.extensions.get::<Unchecked>().is_some()
            && socket.recipient().is_connecting()
        {
            match self.verdict(request_question(handshake)).await {
                Ok(None) => break,
                Ok(Some(message)) if refuses => return Err(ConnectError::new(message)),
                // The next handshake of the client gets this refusal, which does not stop it.
                Ok(Some(message)) => {
                    socket.conn().close_because(ServerCause::WorkerClosed);
                    return Err(ConnectError::new(message));
                }
                Err(NoWorker) if must_stay(socket) || socket.recipient().is_held() => {
                    sleep(ASK_AGAIN_PAUSE).await
                }
                Err(NoWorker) => return Err(turn_away(socket)),
            }
        }
        Ok(())
    }

    /// Whether the required check of a recovery can follow the claim. That depends on the workers,
    /// so this waits for one.
    async fn checks_after_claim(&self, socket: &Socket) -> Result<bool, ConnectError> {
        while self.wait_for_worker().await.is_err() && socket.recipient().is_connecting() {
            if !must_stay(socket) {
                return Err(turn_away(socket));
            }
        }
        let has_ended =
            socket.auth_text().is_some_and(|auth| socket.adapter().has_missed_disconnect(&auth));
        Ok(!has_ended && self.router().all_workers_admit())
    }

    /// The middleware: waits for the verdict of the worker's middleware.
    async fn admit(self: Arc<Self>, socket: Socket) -> Result<(), ConnectError> {
        self.check_late_handshake(&socket).await?;
        if socket.recovered() && self.checks_after_claim(&socket).await? {
            socket.recipient().hold_packets();
            return Ok(());
        }
        if !socket.recovered() {
            self.wait_for_silent_nodes().await;
        }
        if !socket.recipient().is_connecting() {
            return Ok(());
        }
        let (sender, mut answer) = oneshot::channel();
        let (number, new_connection) = self.add_socket(&socket, Some(sender));
        // Middleware may run outside of the connection's task. If the connection has closed
        // meanwhile, the close handler that was just added never runs.
        if let Some(connection) = new_connection
            && let Some(reason) = socket.recipient().outbox.closing()
        {
            self.router().handle_closed(connection, reason.as_str());
        }
        // Slow middleware is no reason to turn a client away, nor is a full worker or a moving key.
        let may_wait = || {
            let router = self.router();
            !router.lacks_worker(number)
                || router.available_worker().is_some()
                || must_stay(&socket)
        };
        let verdict = loop {
            match timeout(self.config.no_worker_timeout.max(ASK_AGAIN_PAUSE), &mut answer).await {
                Ok(Ok(verdict)) => break verdict,
                // The client has left this namespace, and may still be in others.
                Ok(Err(_)) | Err(_) if !socket.recipient().is_connecting() => {
                    break Err(ConnectError::new(NO_BACKEND));
                }
                Err(_) if may_wait() => {}
                Ok(Err(_)) | Err(_) => {
                    self.note_wait_in_vain();
                    break Err(turn_away(&socket));
                }
            }
        };
        // The worker gets a recovered socket a second time, once its rooms and data are restored.
        if verdict.is_err() || socket.recovered() || !socket.recipient().is_connecting() {
            self.router().handle_disconnected(number, Reason::SERVER);
        }
        verdict
    }

    fn handle_connected(self: &Arc<Self>, socket: &Socket) {
        let number = self.router().number_of(socket);
        match number {
            // The worker has got this socket for its check.
            Some(_) if socket.recovered() => {}
            Some(number) => self.router().handle_connected(number),
            None => {
                self.add_socket(socket, None);
            }
        }
    }

    fn add_socket(
        self: &Arc<Self>,
        socket: &Socket,
        middleware: Option<VerdictSender>,
    ) -> (SocketNumber, Option<ConnectionNumber>) {
        let claimed_at = match middleware {
            _ if !socket.recovered() => OLDEST_CLAIM,
            Some(_) => self.io.cluster().raft().applied_index(),
            None => socket.adapter().claim_holds_at(socket.recipient()).unwrap_or(OLDEST_CLAIM),
        };
        let has_claimed = socket.recovered() && middleware.is_none();
        let wait = has_claimed.then(|| self.recovery_wait(socket.id(), claimed_at)).flatten();
        let (number, new_connection) =
            self.router().add_socket(socket, claimed_at, middleware, wait);
        if let Some(connection) = new_connection {
            let gateway = self.clone();
            socket.conn().on_upgrade(move || {
                gateway.router().push(connection, Item::Upgraded);
                ready(())
            });
            let gateway = self.clone();
            socket.conn().on_close(move |Reason(reason): Reason| {
                gateway.router().handle_closed(connection, reason);
                ready(())
            });
        }
        (number, new_connection)
    }
}
