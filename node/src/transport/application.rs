//! The interface through which the transport asks an application's own HTTP server about a request.
//! The gateway implements it for workers, and `http/ask_application.rs` uses it.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Extensions, HeaderMap, Method, Response};

use super::connection_handler::Handshake;
use super::connection_options::ConnectionOptions;
use super::embedding::engine_hooks::Forbidden;

pub(crate) trait ApplicationServer: Send + Sync {
    fn ask(self: Arc<Self>, question: Question) -> BoxFuture<'static, Answer>;
    /// Whether the node also serves namespaces without this application. A handshake names no
    /// namespace, so the application's refusal must then not keep the client out of those.
    fn has_other_namespaces(&self) -> bool;
}

/// A request that has no `sid`.
pub(crate) struct Question {
    pub(crate) kind: RequestKind,
    pub(crate) method: Method,
    /// Its `sid` is the one that the connection will get.
    pub(crate) handshake: Handshake,
    /// Whether the node's own settings allow the request's origin.
    pub(crate) is_origin_allowed: bool,
    /// The link of the worker that should answer, if it can.
    pub(crate) link: Option<u64>,
    /// Set if that worker has already run the request at its own port, and keeps it by this token.
    pub(crate) kept_as: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestKind {
    Handshake,
    Preflight,
    /// No options would let this request open a connection.
    Invalid,
}

pub(crate) enum Answer {
    /// The connection may open. Also the answer if no application can be asked, or needs to be.
    Admitted(Box<Admission>),
    Responded(Box<ApplicationResponse>),
    Forbidden(Forbidden),
    /// The response is 503, with this text.
    Unavailable(&'static str),
}

#[derive(Default)]
pub(crate) struct Admission {
    pub(crate) headers: HeaderMap,
    pub(crate) options: ConnectionOptions,
    /// For the connection's [`Handshake`].
    pub(crate) extensions: Extensions,
}

/// A response that opens no connection: a refusal, a redirect, or the answer to a preflight.
pub(crate) struct ApplicationResponse {
    pub(crate) response: Response<Bytes>,
    pub(crate) options: ConnectionOptions,
    /// Whether the refusal also applies to the node's other namespaces.
    pub(crate) is_for_all_namespaces: bool,
    /// The link of the worker that has responded.
    pub(crate) link: u64,
}

/// An extension of a handshake: with `engine.check_origin`, only the application allows the page's
/// origin. So the connection may enter only the application's namespaces.
#[derive(Clone, Copy)]
pub(crate) struct ForeignOrigin;

/// An extension of a handshake: the connection may enter only the node's other namespaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PartialAccess {
    /// The application has refused the client, for a reason that will last.
    RefusedByApplication,
    /// The application has not answered, or has failed for a reason that may pass. To enter its
    /// namespaces, the client must repeat its handshake.
    NotAdmittedYet,
}
