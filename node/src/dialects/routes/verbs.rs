//! The actions that a route can take for a request: express.io's `req.io`.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll};

use serde::Serialize;
use serde_json::Value;

use super::Routes;
use super::request::{IncomingEvent, Request};
use super::route_error::RouteError;
use super::router::{BoxRoute, Outcome, boxed, check_name};
use crate::protocol::socketio::to_payload;
use crate::server::{Agreed, EmitError, IntoRooms, Operator, Socket};
use crate::util::lock::Lock as _;

/// The actions for one request.
///
/// Methods that need a socket return an error if the request came by HTTP. [`emit`](Self::emit),
/// [`join`](Self::join), [`leave`](Self::leave) and [`disconnect`](Self::disconnect) also answer
/// the request with this error, unless it has already been answered.
#[derive(Clone, Copy, Debug)]
pub struct RequestIo<'a> {
    request: &'a Request,
}

impl<'a> RequestIo<'a> {
    pub(super) fn new(request: &'a Request) -> Self {
        Self { request }
    }

    /// Sends an event to this client; a tuple is several arguments.
    pub fn emit(&self, event: &str, args: impl Serialize) -> Receipt {
        self.act("io().emit()", |socket| socket.emit(event, args))
    }

    /// Answers the request. Only the first answer is sent.
    ///
    /// | The request came from | The answer is |
    /// | --- | --- |
    /// | a socket | the ack, if the client asked for one; a tuple is several arguments |
    /// | HTTP | a response with the argument as JSON, or with a status and JSON in any order |
    ///
    /// If the arguments cannot be converted to JSON, the request fails.
    pub fn respond(&self, args: impl Serialize) {
        let encoded = to_payload(None, &args).map_err(|error| EmitError::Encode(error).into());
        if let Err(failed) = encoded.and_then(|args| self.request.respond(&args)) {
            self.request.fail(&failed);
        }
    }

    /// Sends an event to all other clients, on all nodes. For an HTTP request, sends it to all
    /// clients.
    pub fn broadcast(&self, event: &str, args: impl Serialize) -> Agreed {
        self.others().emit(event, args)
    }

    /// Selects the other clients in a room, on all nodes. For an HTTP request, selects all clients
    /// in the room.
    pub fn room(&self, room: impl IntoRooms) -> Room {
        Room::new(self.others().to(room))
    }

    fn others(&self) -> Operator {
        match self.request.socket() {
            Ok(socket) => socket.broadcast(),
            Err(_by_http) => self.request.routes().namespace().operator(),
        }
    }

    /// Adds this client to one or several rooms.
    pub fn join(&self, room: impl IntoRooms) -> Receipt {
        self.act("io().join()", |socket| socket.join(room))
    }

    pub fn leave(&self, room: impl IntoRooms) -> Receipt {
        self.act("io().leave()", |socket| socket.leave(room))
    }

    /// Closes this client's connection, after the events that were emitted before have been sent.
    pub fn disconnect(&self) -> Receipt {
        self.act("io().disconnect()", |socket| socket.disconnect(true))
    }

    /// Runs another route for the same request, with the same data, session and ack.
    ///
    /// Returns the error of the other route, if it fails. Also fails if there is no such route, or
    /// if the request has already been forwarded 16 times.
    pub async fn route(&self, name: &str) -> Result<(), RouteError> {
        let (route, request) = self.request.forwarded(name)?;
        request.run(route).await
    }

    /// Adds a route for events of this socket only. It runs after the application's route with the
    /// same name, if there is one. It replaces an earlier route of the socket with this name.
    pub fn on<F, Fut>(&self, event: &str, route: F) -> Result<(), RouteError>
    where
        F: Fn(Request) -> Fut + Send + Sync + 'static,
        Fut: Future<Output: Outcome> + Send + 'static,
    {
        let socket = self.request.socket_for("io().on()")?;
        check_name(event)?;
        self.bind(socket, event, boxed(route));
        Ok(())
    }

    fn bind(&self, socket: &Socket, event: &str, route: BoxRoute) {
        let routes = SocketRoutes::of(socket);
        if !routes.insert(event, route) {
            return;
        }
        let state = self.request.state().clone();
        let name: Arc<str> = event.into();
        socket.on(event, move |event: IncomingEvent| {
            let (state, name, own) = (state.clone(), name.clone(), routes.find(&name));
            async move {
                if let Some(own) = own {
                    Request::of_event(state, name, event).serve(own).await;
                }
            }
        });
    }

    /// Stores a value with the socket. Later requests of the same socket can read it.
    pub fn set(&self, key: &str, value: impl Into<Value>) -> Result<(), RouteError> {
        let socket = self.request.socket_for("io().set()")?;
        socket.update_data(|data| data.insert(key.to_owned(), value.into()));
        Ok(())
    }

    /// Returns a value that was stored with the socket, or `None`.
    pub fn get(&self, key: &str) -> Result<Option<Value>, RouteError> {
        let socket = self.request.socket_for("io().get()")?;
        Ok(socket.data().get(key).cloned())
    }

    fn act(&self, verb: &'static str, act: impl FnOnce(&Socket) -> Agreed) -> Receipt {
        Receipt(match self.request.socket_for(verb) {
            Ok(socket) => Ok(act(socket)),
            Err(refused) => {
                self.request.fail(&refused);
                Err(Some(refused))
            }
        })
    }
}

/// The sockets of a room to which an event can be sent.
#[derive(Clone)]
pub struct Room(Operator);

impl Room {
    pub(super) fn new(operator: Operator) -> Self {
        Self(operator)
    }

    /// Sends an event to these sockets. A tuple is several arguments.
    pub fn broadcast(&self, event: &str, args: impl Serialize) -> Agreed {
        self.0.clone().emit(event, args)
    }
}

impl std::fmt::Debug for Room {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Room").finish_non_exhaustive()
    }
}

/// The result of an action, which was started when its method was called. Await it to learn
/// whether the action succeeded.
#[derive(Debug)]
pub struct Receipt(Result<Agreed, Option<RouteError>>);

impl Future for Receipt {
    type Output = Result<(), RouteError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut self.0 {
            Ok(agreed) => Pin::new(agreed).poll(context).map_err(RouteError::Emit),
            Err(refused) => Poll::Ready(Err(refused.take().expect("not polled after completion"))),
        }
    }
}

/// The routes of one socket. Its listeners own them, and its extension is only a weak reference.
/// So a route that owns the socket is dropped when the socket ends.
#[derive(Default)]
struct SocketRoutes(Mutex<HashMap<Box<str>, BoxRoute>>);

/// Locked while a socket gets its first route, so that two concurrent calls use the same map.
static CREATING: Mutex<()> = Mutex::new(());

impl SocketRoutes {
    fn of(socket: &Socket) -> Arc<Self> {
        let existing = || socket.extension::<Weak<Self>>()?.upgrade();
        if let Some(routes) = existing() {
            return routes;
        }
        let _guard = CREATING.locked_despite_panics();
        existing().unwrap_or_else(|| {
            let routes = Arc::new(Self::default());
            socket.set_extension(Arc::downgrade(&routes));
            routes
        })
    }

    /// Adds or replaces a route. Returns `true` if the name is new.
    fn insert(&self, name: &str, route: BoxRoute) -> bool {
        // A replaced route is dropped after the lock is free.
        let replaced = self.0.locked_despite_panics().insert(name.into(), route);
        replaced.is_none()
    }

    fn find(&self, name: &str) -> Option<BoxRoute> {
        self.0.locked_despite_panics().get(name).cloned()
    }
}

impl Request {
    /// Returns the actions for this request, such as `emit` and `respond`.
    pub fn io(&self) -> RequestIo<'_> {
        RequestIo::new(self)
    }
}

impl Routes {
    /// Selects all sockets of a room, on all nodes.
    pub fn room(&self, room: impl IntoRooms) -> Room {
        Room::new(self.namespace.to(room))
    }
}
