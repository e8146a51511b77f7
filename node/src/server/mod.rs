//! The Socket.IO server API for applications.
//!
//! [`Io`] is the server, a [`NamespaceHandle`] is a namespace, and a [`Socket`] is one client in
//! one namespace. An [`Operator`] selects the sockets for a call.
//!
//! `emit`, `join`, `leave` and similar calls act when you call them, in the order of the calls.
//! They return a future. Await it to learn the outcome, or drop it.
//!
//! A [`TypedEvent`] lets the compiler check the payload and the ack of an event.
//!
//! # From Socket.IO for Node.js
//!
//! Most calls keep their names, in snake case. Properties become methods. These differ:
//!
//! | Socket.IO | Flotilla |
//! | --- | --- |
//! | `io.of(/regex/)`, `io.of(fn)` | [`Io::of_pattern`], [`Io::of_when`] |
//! | `io._nsps`, `io.on("new_namespace")` | [`Io::namespaces`], [`Io::on_new_namespace`] |
//! | `use` | [`NamespaceHandle::guard`], [`Socket::with`]; for all namespaces [`Io::guard`] |
//! | `on("connection")`, `once("connection")` | [`NamespaceHandle::on_connect`], [`NamespaceHandle::on_connect_once`] |
//! | `socket.on("event")` | [`NamespaceHandle::on`] for all sockets, [`Socket::on`] for one |
//! | `on("disconnecting")`, `on("disconnect")`, `on("error")` | [`Socket::on_disconnecting`], [`Socket::on_disconnect`], [`Socket::on_error`]; the same of a namespace |
//! | `prependListener`, `prependOnceListener` | [`Socket::prepend`], [`Socket::prepend_once`] |
//! | `off("event", f)`, `removeAllListeners("event")` | [`Socket::remove_listener`] with the id that `on` has returned, [`Socket::off`] |
//! | `offAny(f)`, `offAnyOutgoing(f)` | [`Socket::remove_listener`] |
//! | `listenerCount`, `rawListeners`, `setMaxListeners` | [`Socket::listeners`]. Their number has no limit |
//! | `socket.nsp`, `socket.connected` | [`Socket::namespace`], [`Socket::is_connected`] |
//! | `socket.handshake`, `socket.request` | [`Socket::handshake_details`], [`Socket::handshake`] |
//! | `socket.data.x = …` | [`Socket::update_data`] |
//! | `socket.request.session` | [`Socket::session`] |
//! | `socket.client`, `conn.writeBuffer.length` | [`Socket::conn`], [`Conn::queued`] |
//! | `conn.on("upgrade")`, `"close"`, `"heartbeat"` | [`Conn::on_upgrade`], [`Conn::on_close`], [`Conn::on_heartbeat`] |
//! | `emit("e", a, b)`, `write`, `in` | `emit("e", (a, b))`, [`Socket::send`], [`Operator::within`] |
//! | `emit` with a callback, `emitWithAck` | [`Socket::emit_with_ack`] and [`AckEmit::answer`] |
//! | `err.responses` | [`AckError::Partial`] |
//! | `io.on("event")` for server-side events | [`NamespaceHandle::on_server_event`] |
//! | `fetchSockets` | [`Operator::fetch_sockets`]; with handshake and data [`Operator::fetch_details`] |
//! | `adapter.rooms`, `adapter.on("join-room")` | [`NamespaceHandle::rooms`], [`NamespaceHandle::on_room_event`] |
//! | `io.engine.use`, `io.engine.on(…)` | `with` and `on_…` of [`Io::engine`] |
//! | `allowRequest`, a function as `cors.origin` | `allow_request` and `allow_origin` of [`Io::engine`] |
//!
//! # The code
//!
//! Read the code in this order. Each step uses only the earlier ones.
//!
//! 1. `auth/` verifies and signs tokens. `base/`: errors, settings, lists of listeners, session tokens and pending session writes
//! 2. `objects/`: the data of the server, a namespace, a socket and the call of a handler
//! 3. `broadcast/`: selects sockets on all nodes, and emits to them
//! 4. `session/`: reads and writes the session of a client
//! 5. `handlers/`: turns a function into a handler, runs it, and sends its ack
//! 6. `socket/`: the methods of a socket
//! 7. `namespace/`: creates namespaces, and defines their methods
//! 8. `io.rs`: starts the server. `single_task.rs` runs a task on one node
//! 9. `connection/`: turns the packets of a client into calls of its handlers

/// Compiles the examples on these pages as documentation tests.
#[cfg(doctest)]
mod guide {
    #[doc = include_str!("../../../docs/rust/handlers.md")]
    mod handlers {}
    #[doc = include_str!("../../../docs/rust/emits-and-rooms.md")]
    mod emitting {}
    #[doc = include_str!("../../../docs/rust/testing.md")]
    mod testing {}
}

pub(crate) mod auth;
mod base;
mod broadcast;
mod connection;
mod handlers;
mod io;
mod namespace;
mod objects;
mod session;
pub(crate) mod single_task;
mod socket;

pub use auth::VerifiedToken;
pub use base::connect_error::ConnectError;
pub(crate) use base::error;
pub use base::event_values::{Args, EventError, ExtractError, Reason};
pub use base::gone_socket::GoneSocket;
pub(crate) use base::handler_calls::withhold_ack;
pub use base::handshake_details::HandshakeDetails;
pub use base::listeners::ListenerId;
pub(crate) use base::parent_rule::NoWorker;
pub use base::presence::{PresenceEvent, PresenceEventKind, RoomMember};
pub(crate) use base::publish_rules::PublishRules;
pub(crate) use base::rejection;
pub(crate) use base::server_settings::Settings;
pub use base::session_store::config::{Secret, SessionConfig, SessionCookieConfig, SessionSource};
pub use base::session_store::session_results::{Reading, SessionError};
pub use broadcast::ack_emit::{AckEmit, AckError};
pub use broadcast::into_rooms::IntoRooms;
pub(crate) use broadcast::into_rooms::without_duplicates;
pub(crate) use broadcast::members::MemberLists;
pub use broadcast::operator::Operator;
pub(crate) use broadcast::operator::check_event;
pub use broadcast::receipts::{Agreed, EmitError};
pub use broadcast::remote_sockets::RemoteSocket;
pub(crate) use broadcast::room_names;
pub(crate) use broadcast::socket_details::{Details, DetailsReader};
pub use broadcast::socket_details::{FetchedSockets, SocketDetails};
pub use broadcast::typed_event::{EventFor, TypedAckEmit, TypedEvent};
pub(crate) use connection::event_failure::{EventFailure, RetryWindow};
pub use handlers::ack::Ack;
pub(crate) use handlers::disclosure::Disclosure;
pub use handlers::extract::{Auth, Data, EventName, FromContext, Transport};
pub(crate) use handlers::failure_ack::INTERNAL_ERROR;
pub use handlers::handler::{Handler, HandlerArgs, HandlerFn};
pub use handlers::handler_result::HandlerResult;
pub use handlers::typed_handler::{FitsPayload, TypedHandler, TypedResult};
pub(crate) use handlers::{guard, stored_values};
pub use namespace::dynamic::{InvalidPattern, ParentNamespace, ParentOperator};
pub(crate) use namespace::namespace_table::NamespaceGuard;
pub use objects::handler_call::{AckOnce, Context, Event, Occasion, ServerEvent};
pub use objects::namespace_object::NamespaceHandle;
pub(crate) use objects::namespace_object::RecoveryChecker;
pub use objects::server_object::Io;
pub use objects::socket_object::Socket;
pub use session::{Session, SessionLayer, SessionService, SessionUpdate};
pub use single_task::{TaskArgument, TaskResult};
pub(crate) use socket::companions::{Companion, SharedAck};
pub use socket::conn::Conn;

pub use crate::adapter::{OutboxSize, Part, Projector, RoomEvent};
pub use crate::protocol::engineio::RequestError;
pub use crate::raft::ProposeError;
pub use crate::state::{FilterError, InvalidId, NodeId, Rooms, SessionId, SocketId};
pub use crate::transport::{
    ConnectionError, Engine, ErrorContext, Exchange, Forbidden, Halt, Handshake,
};
pub(crate) use crate::util::errors::ErrorKind;
