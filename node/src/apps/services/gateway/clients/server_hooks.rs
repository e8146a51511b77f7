//! Connects the router to the server: middleware, handlers, and the checks that ask a worker.

use std::future::ready;
use std::sync::{Arc, Weak};

use http::Extensions;
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::routing::{Item, MAX_LOST_WORKERS};
use super::{VerdictSender, WorkerId, WorkerQuestion};
use crate::apps::services::gateway::Gateway;
use crate::apps::services::gateway::protocol::{ConnectionNumber, Json, SocketNumber};
use crate::server::{
    ConnectError, EventError, Forbidden, Handshake, HandshakeDetails, Io, NamespaceHandle,
    ParentNamespace, Reason, RoomEvent, Socket,
};

/// Marks a handshake that no worker could check. A worker then checks it at each CONNECT.
#[derive(Clone)]
struct Unchecked;

/// `None` if the worker allows the handshake or namespace. Otherwise the message of its refusal.
type RefusalMessage = Option<String>;

/// The error for a client that no worker can serve. The retry time is random, so that the refused
/// clients do not return together.
fn no_backend() -> ConnectError {
    let retry_after_ms = 1000 + crate::random::number() % 1000;
    ConnectError::with_data(
        "no backend",
        json!({"code": "NoBackend", "retry_after_ms": retry_after_ms}),
    )
}

/// Adds the parent that creates a namespace only if a worker says that it exists.
pub(crate) fn add_parent(io: &Io, gateway: Weak<Gateway>) -> ParentNamespace {
    io.try_of_when(move |name, auth| {
        let gateway = gateway.upgrade();
        let auth = if auth.is_null() { json!({}) } else { auth };
        let question = WorkerQuestion::Namespace(format!("{},{auth}", Json(name)).into());
        async move { Ok(gateway.ok_or_else(no_backend)?.verdict(question).await?.is_none()) }
    })
}

fn request_question(handshake: &Handshake) -> WorkerQuestion {
    let HandshakeDetails { url, headers, address, .. } =
        HandshakeDetails::new(handshake, Value::Null);
    let request = json!({"url": url, "method": "GET", "headers": headers, "address": address});
    WorkerQuestion::Request(request.to_string().into())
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
        namespace.on_disconnect(move |socket: Socket, Reason(reason): Reason| {
            let mut router = gateway.router();
            if let Some(number) = router.number_of(&socket) {
                router.handle_disconnected(number, reason);
            }
            ready(())
        });
        let gateway = self.clone();
        namespace
            .0
            .adapter
            .on_session_change(move |socket| gateway.router().handle_session(socket));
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

    async fn check_handshake(
        self: Arc<Self>,
        handshake: Handshake,
    ) -> Result<Extensions, Forbidden> {
        let mut extensions = Extensions::new();
        let worker = self.router().choose_worker();
        let verdict = match worker {
            Some(worker) if !self.checks_requests(worker) => Ok(None),
            Some(_) => self.verdict(request_question(&handshake)).await,
            None => Err(no_backend()),
        };
        match verdict {
            Ok(None) => {}
            Ok(Some(message)) => {
                return Err(Forbidden { message: (!message.is_empty()).then_some(message) });
            }
            Err(error) if worker.is_some() => return Err(error.message.into()),
            Err(_no_backend) => drop(extensions.insert(Unchecked)),
        }
        Ok(extensions)
    }

    fn checks_requests(&self, worker: WorkerId) -> bool {
        self.router().workers.get(&worker).is_none_or(|worker| worker.checks_requests)
    }

    /// Asks any worker to allow a handshake or a namespace. Asks another if the worker is lost.
    async fn verdict(&self, question: WorkerQuestion) -> Result<RefusalMessage, ConnectError> {
        let available = self.router().worker_available.clone();
        let asking = async {
            let mut lost_workers = 0;
            while lost_workers < MAX_LOST_WORKERS {
                let changed = available.notified();
                let worker = self.router().choose_worker();
                let Some(worker) = worker else {
                    changed.await;
                    continue;
                };
                if matches!(question, WorkerQuestion::Request(_)) && !self.checks_requests(worker) {
                    return Ok(None);
                }
                let (sender, answer) = oneshot::channel();
                self.router().ask(worker, question.clone(), Some(sender));
                if let Ok(text) = answer.await {
                    // A malformed verdict refuses.
                    return Ok(serde_json::from_str(&text).unwrap_or_else(|_| Some(String::new())));
                }
                lost_workers += 1;
            }
            Err(no_backend())
        };
        timeout(self.config.no_worker_timeout, asking).await.map_err(|_elapsed| no_backend())?
    }

    /// The middleware: waits for the verdict of the worker's middleware.
    async fn admit(self: Arc<Self>, socket: Socket) -> Result<(), ConnectError> {
        let handshake = socket.handshake();
        if handshake.extensions.get::<Unchecked>().is_some()
            && let Some(message) = self.verdict(request_question(handshake)).await?
        {
            return Err(ConnectError::new(message));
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
        let verdict = loop {
            match timeout(self.config.no_worker_timeout, &mut answer).await {
                Ok(Ok(verdict)) => break verdict,
                // Slow middleware is no reason to refuse a client.
                Err(_)
                    if socket.recipient().is_connecting()
                        && !self.router().lacks_worker(number) => {}
                Ok(Err(_)) | Err(_) => break Err(no_backend()),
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
        let (number, new_connection) = self.router().add_socket(socket, middleware);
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
