//! Opens and accepts the byte streams between nodes, which gRPC uses: TCP with or without TLS, or
//! a replacement that a test provides. Also binds all ports of a node, and has TLS for clients and
//! workers.

pub(crate) mod byte_stream;
pub(crate) mod dialer;
mod dns;
mod frame_cursor;
pub(crate) mod grpc_server;
mod http_client;
mod patience;
mod pending_connections;
mod port_guards;
mod progress;
mod tcp_listener;
mod tls;
mod watched_stream;

pub(crate) use byte_stream::{BoxedIo, ByteStream};
pub(crate) use dialer::Dialer;
pub(crate) use grpc_server::{Incoming, serve};
pub(crate) use grpc_server::{WINDOW, incoming_with_tls};
pub(crate) use http_client::send_request;
pub(crate) use http_client::{PooledClient, send_request_through};
pub(crate) use patience::Patience;
pub(crate) use port_guards::{Admission, GuardedAcceptor, bearer, http_server, relay_header};
pub(crate) use progress::Progress;
pub(crate) use tcp_listener::bind_cluster_port;
pub(crate) use tcp_listener::{Acceptor, listen_advice};
pub use tcp_listener::{ListenError, listen};
pub(crate) use tls::{
    Certificates, ClientTls, FileError, NodeTls, begins_with_tls, is_public_key, public_keys_in,
    read_secrets,
};
pub use tls::{ClusterSecret, ClusterTls, ListenTls};
