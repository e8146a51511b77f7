//! Connects the router to the server: middleware, handlers, and the check of a namespace.

use std::future::ready;
use std::sync::{Arc, Weak};

use futures_util::future::BoxFuture;
use serde_json::json;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::checking_worker::RETRY_PAUSE;
use super::core::{Facts, Item, Router, SocketStart, WorkerQuestion};
use super::handshake_check::NO_BACKEND;
use super::socket_handle::VerdictSender;
use crate::adapter::Activity;
#[cfg(feature = "planted-bugs")]
use crate::gateway::planted::GatewayBug;
use crate::gateway::protocol::{ConnectionNumber, Json, OLDEST_CLAIM, SocketNumber, Verdict};
use crate::gateway::{Gateway, Placement};
use crate::metrics::DROPS_EVENT_ENDED;
use crate::metrics::worker_metrics::CLIENTS_TURNED_AWAY;
use crate::protocol::engineio::ServerCause;
use crate::server::{
    ConnectError, EventError, Io, NamespaceHandle, NoWorker, ParentNamespace, Reason,
    RecoveryChecker, RoomEvent, Socket,
};
use crate::transport::PartialAccess;

/// Adds the parent that creates a namespace only if a worker says that it exists.
pub(crate) fn add_parent(io: &Io, gateway: Weak<Gateway>) -> ParentNamespace {
    io.add_built_in_parent(move |name, auth| {
        let gateway = gateway.upgrade();
        let auth = if auth.is_null() { json!({}) } else { auth };
        let question = WorkerQuestion::Namespace(format!("{},{auth}", Json(name)).into());
        async move {
            if let Some(gateway) = gateway
                && let wanted = gateway.active_or_any_worker()
                && let Ok(Some((verdict, _))) =
                    gateway.ask_worker(wanted, |_| Some(question.clone())).await
            {
                return Ok(Verdict::parse(&verdict) == Some(Verdict::Accepted));
            }
            sleep(RETRY_PAUSE).await;
            Err(NoWorker)
        }
    })
}

impl RecoveryChecker for Gateway {
    fn prepare(self: Arc<Self>, socket: Socket) -> BoxFuture<'static, Result<(), ConnectError>> {
        Box::pin(async move {
            if self.router().workers.unreleased().next().is_some() {
                socket.recipient().hold_packets();
            } else if socket.handshake().extensions.get() == Some(&PartialAccess::NotAdmittedYet) {
                // With `skip_middlewares`, a recovery does not wait for a worker.
                return Ok(());
            }
            self.require_admission(&socket).await
        })
    }

    fn check(self: Arc<Self>, socket: &Socket) {
        let (number, _) = self.add_socket(socket, None);
        self.route(|router, facts| router.announce_held(number, facts));
    }

    fn handle_ending(&self, socket: &Socket) {
        // This socket has run no `disconnecting` handler, but a worker may still get its `connect`.
        self.keep_rooms_at_end(socket);
    }

    fn handle_end(&self, socket: &Socket, reason: &'static str) {
        self.route_end(socket, reason);
    }
}

impl Gateway {
    /// Runs the router with the number of a socket. Returns false if the socket has none.
    fn route_for(
        &self,
        socket: &Socket,
        decide: impl FnOnce(&mut Router, SocketNumber, &dyn Facts),
    ) -> bool {
        self.route(|router, facts| {
            let number = router.table.with_claim(socket.id(), socket.recipient().claim);
            number.map(|number| decide(router, number, facts)).is_some()
        })
    }

    /// Keeps the rooms of an ending socket for a worker that gets the socket only afterwards. The
    /// replicated state may have removed the socket by then. Call this before `route_end`.
    fn keep_rooms_at_end(&self, socket: &Socket) {
        let mut shell = self.router();
        let number = shell.table.with_claim(socket.id(), socket.recipient().claim);
        if let Some(it) = number.and_then(|number| shell.sockets.get_mut(&number)) {
            it.rooms_at_end = it.last_rooms.clone().or_else(|| Some(it.rooms().into()));
        }
    }

    fn route_end(&self, socket: &Socket, reason: &'static str) {
        self.route_for(socket, |router, it, facts| router.handle_disconnected(it, reason, facts));
    }

    pub(crate) fn add_hooks(self: &Arc<Self>) {
        self.io.engine().set_application(self.clone());
        let gateway = self.clone();
        self.io.on_new_namespace(move |namespace| {
            if namespace.is_child_of(&gateway.parent) {
                gateway.serve_namespace(&namespace);
            }
        });
        let gateway = self.clone();
        let serve = move |namespace: NamespaceHandle| gateway.serve_namespace(&namespace);
        // Only this call sets it.
        let _ = self.parent.0.late_child_hook.set(Arc::new(serve));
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
            let event = payload.clone();
            let now = Instant::now();
            if !gateway
                .route_for(socket, |router, it, _| router.handle_event(it, ack_id, event, now))
            {
                DROPS_EVENT_ENDED.add(1);
                socket.report(Activity::EventDropped(payload, "its socket had disconnected"));
            }
        }));
        let gateway = self.clone();
        namespace.on_error(move |socket: Socket, error: EventError| {
            let text = error.to_string();
            gateway.route_for(&socket, |router, it, _| router.push_for(it, Item::Error(it, text)));
            ready(())
        });
        let gateway = self.clone();
        namespace.on_disconnecting(move |socket: Socket| {
            gateway.keep_rooms_at_end(&socket);
            ready(())
        });
        let gateway = self.clone();
        namespace.on_disconnect(move |socket: Socket, Reason(reason): Reason| {
            gateway.route_end(&socket, reason);
            ready(())
        });
        let gateway = self.clone();
        namespace.0.adapter.on_session_change(move |id| {
            gateway.route(|router, _| {
                router.table.newest_with(id).map(|it| router.handle_session(it))
            });
        });
        let gateway = self.clone();
        // The reports of the last joins and leaves may reach `watch_rooms` too late.
        namespace.0.adapter.on_last_rooms(move |id, rooms| {
            let mut shell = gateway.router();
            if let Some(it) = shell.table.newest_with(id).and_then(|it| shell.sockets.get_mut(&it))
            {
                it.last_rooms = Some(rooms.into());
            }
        });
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
                let change = Some((room, is_member));
                gateway.route(|router, facts| router.handle_room(socket, change, facts));
            }
        };
        let (gateway, watched) = (self.clone(), Arc::downgrade(&namespace.0));
        namespace.0.watch_rooms_and_drops(on_event, move || {
            let Some(namespace) = watched.upgrade().map(NamespaceHandle) else { return };
            for socket in namespace.sockets() {
                gateway.route(|router, facts| router.handle_room(socket.id(), None, facts));
            }
        });
    }

    /// Closes the connection of a client that no worker takes. Official clients try again after that,
    /// but never after a CONNECT_ERROR. The returned error does not reach the client: a closed outbox
    /// takes no packets.
    pub(super) fn turn_away(&self, socket: &Socket) -> ConnectError {
        CLIENTS_TURNED_AWAY.add(1);
        socket.conn().close_because(ServerCause::NoWorker);
        ConnectError::new(NO_BACKEND)
    }

    /// Whether a client waits for a worker without a limit. A close would also end its other sockets.
    pub(super) fn must_stay(&self, socket: &Socket) -> bool {
        socket.conn().has_connected_socket()
    }

    /// Whether the required check of a recovery can follow the claim. That depends on the workers,
    /// so this waits for one.
    async fn checks_after_claim(&self, socket: &Socket) -> Result<bool, ConnectError> {
        while self.wait_for_worker().await.is_err() && socket.recipient().is_connecting() {
            if !self.must_stay(socket) {
                return Err(self.turn_away(socket));
            }
        }
        let has_ended =
            socket.auth_text().is_some_and(|auth| socket.adapter().has_missed_disconnect(&auth));
        let router = self.router();
        let mut abilities = router.workers.active().map(|worker| worker.abilities);
        // A worker with a kept adapter must check first, so that it can prevent the claim.
        Ok(!has_ended && abilities.all(|it| !it.kept_adapter))
    }

    /// The middleware: waits for the verdict of the worker's middleware.
    async fn admit(self: Arc<Self>, socket: Socket) -> Result<(), ConnectError> {
        self.require_admission(&socket).await?;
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
            self.route(|router, facts| router.handle_closed(connection, reason.as_str(), facts));
        }
        // Slow middleware is no reason to turn a client away, nor is a full worker or a moving key.
        let may_wait = || {
            let router = self.router();
            router.table.worker_of(number).is_some()
                || router.workers.available(Instant::now()).is_some()
                || self.must_stay(&socket)
        };
        let verdict = loop {
            match timeout(self.config.no_worker_timeout.max(RETRY_PAUSE), &mut answer).await {
                Ok(Ok(verdict)) => break verdict,
                // The client has left this namespace, and may still be in others.
                Ok(Err(_)) | Err(_) if !socket.recipient().is_connecting() => {
                    break Err(ConnectError::new(NO_BACKEND));
                }
                Err(_) if may_wait() => {}
                Ok(Err(_)) | Err(_) => {
                    self.note_wait_in_vain();
                    break Err(self.turn_away(&socket));
                }
            }
        };
        // The worker gets a recovered socket a second time, once its rooms and data are restored.
        if verdict.is_err() || socket.recovered() || !socket.recipient().is_connecting() {
            self.route(|router, facts| router.handle_disconnected(number, Reason::SERVER, facts));
        }
        verdict
    }

    fn handle_connected(self: &Arc<Self>, socket: &Socket) {
        let is_known = self.route_for(socket, |router, number, _| {
            // The worker has got a recovered socket as a connected one, for its check.
            if !socket.recovered() {
                router.handle_connected(number);
            }
        });
        if !is_known {
            self.add_socket(socket, None);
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
        let placement = self.config.placement.as_ref();
        let key = placement.and_then(|it| it.key_of(socket.namespace_name(), socket.handshake()));
        let awaits_ends = socket.recovered() && placement != Some(&Placement::Single);
        #[cfg(feature = "planted-bugs")]
        let awaits_ends = awaits_ends && !GatewayBug::ConnectsOvertakeEnds.is_planted();
        let start = if middleware.is_some() {
            SocketStart::InMiddleware
        } else if awaits_ends {
            self.route(|it, facts| it.ends.observe(&self.io.cluster().heard_peers(), facts.now()));
            SocketStart::AfterOlderEnds
        } else {
            SocketStart::Connected
        };
        let copies_data = socket.adapter().recovery().is_some();
        let (number, new_connection) =
            self.router().add_socket(socket, claimed_at, key, start, middleware, copies_data);
        if let Some(connection) = new_connection {
            let gateway = self.clone();
            socket.conn().on_upgrade(move || {
                gateway.route(|router, _| router.push(connection, Item::Upgraded));
                ready(())
            });
            let gateway = self.clone();
            socket.conn().on_close(move |Reason(reason): Reason| {
                gateway.route(|router, facts| router.handle_closed(connection, reason, facts));
                ready(())
            });
        }
        (number, new_connection)
    }
}
