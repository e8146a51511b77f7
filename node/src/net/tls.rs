//! Encrypts and authenticates streams with TLS: between nodes, and from clients and workers.

#[cfg(test)]
mod certificate_tests;
mod certificates;
mod chain_status;
mod client_tls;
mod identity;
mod link_configs;
mod mismatch;
mod node_tls;
mod peer_failures;
mod pem_file;
mod pem_text;
pub(super) mod provider;
mod public_keys;
mod reloaded;
mod secret_keys;
#[cfg(test)]
mod tests;
mod tls_settings;
mod x509;

use std::io;

use tokio::net::TcpStream;

pub(crate) use certificates::Certificates;
use chain_status::ChainStatus;
pub(crate) use client_tls::ClientTls;
pub(super) use mismatch::find_mismatch;
pub(crate) use node_tls::NodeTls;
pub(crate) use pem_file::FileError;
pub(super) use pem_file::PemFile;
pub(crate) use public_keys::{is_public_key, public_keys_in};
pub(crate) use tls_settings::read_secrets;
pub use tls_settings::{ClusterSecret, ClusterTls, ListenTls};

/// The first byte of a TLS connection: the type of a record with a handshake (RFC 8446, section
/// 5.1). Neither HTTP/1.1 nor HTTP/2 begins with it.
const HANDSHAKE_RECORD: u8 = 22;

/// Waits for the first byte of a stream, and returns whether it belongs to TLS. The byte remains
/// in the stream.
pub(crate) async fn begins_with_tls(stream: &TcpStream) -> io::Result<bool> {
    let mut first = [0];
    let len = stream.peek(&mut first).await?;
    Ok(len == 1 && first == [HANDSHAKE_RECORD])
}
