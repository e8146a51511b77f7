//! Carries packets between clients and their [`ConnectionHandler`]s, over HTTP long-polling and
//! WebSockets.
//!
//! `http/listener.rs` accepts streams on the node's own port. `embedding/layer.rs` gets requests
//! from the HTTP server of an application. Both pass each request to `http/routes.rs`, which finds
//! out who answers it:
//!
//! 1. `http/cors.rs` checks the origin.
//! 2. `relay/` passes the request on if another node owns the connection.
//! 3. The hooks of the application run (`embedding/engine_hooks.rs`).
//! 4. The request opens a connection, or goes to the task of an existing one (`connection/`).
//! 5. `http/answer.rs` completes the response, or writes the official server's answer to a refused
//!    request.
//!
//! An upgraded stream is taken out of HTTP (`websocket::into_stream`).

mod connection;
mod connection_handler;
pub(crate) mod embedding;
mod http;
mod outbox_memory_limit;
mod polling;
mod relay;
mod shutdown;
mod websocket;

pub use connection_handler::{Accept, Admitted, ConnectionHandler, Denied, Handshake, Refusal};
pub use embedding::either_response::{EitherBody, EitherFuture};
pub use embedding::engine_hooks::{
    ConnectionError, Engine, ErrorContext, Exchange, Forbidden, Halt,
};
pub use embedding::layer::{EngineLayer, EngineService, NotFound};
pub use embedding::pages::Pages;
pub(crate) use http::cookie::{cookie_pairs, decode_cookie, write_cookie};
pub use http::listener::Transport;
pub use http::stream::idle_timer::KEEP_ALIVE;
pub use shutdown::pacing::Pace;

/// The name in version 0.1.0.
#[doc(hidden)]
pub use connection_handler::ConnectionHandler as Client;
