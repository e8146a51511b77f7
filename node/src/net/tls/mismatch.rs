//! Finds out whether calls to a node fail because it encrypts in another way than this one.
//!
//! The failed call does not show that. A node closes a stream that it does not understand, and so
//! does a proxy in front of a node that is down. Only an answer of the other node counts here.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::node_tls::{NOT_ENCRYPTED, reason, tls_error};
use super::{HANDSHAKE_RECORD, NodeTls};
use crate::net::dns;

/// A record of TLS with an empty ClientHello. A server answers with an alert (RFC 8446, section
/// 6).
const EMPTY_HELLO: &[u8] = &[HANDSHAKE_RECORD, 3, 1, 0, 4, 1, 0, 0, 0];
const ALERT_RECORD: u8 = 21;

/// The preface of HTTP/2. A server answers with a frame of settings (RFC 9113, section 3.4).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const SETTINGS_FRAME: u8 = 4;

const ENCRYPTED: &str =
    "the other node encrypts: set cluster.secret or cluster.tls on this node to match it";

/// What an operator can do, if the node at `address` does not fit the settings `own`.
pub(in crate::net) async fn find_mismatch(own: Option<NodeTls>, address: String) -> Option<String> {
    let stream = dns::connect(&address).await.ok()?;
    let Some(tls) = own else {
        let [record, ..] = exchange(stream, EMPTY_HELLO).await.ok()?;
        return (record == ALERT_RECORD).then(|| ENCRYPTED.to_owned());
    };
    // The other node refuses a certificate only after this side has finished the handshake.
    let error = async { exchange(tls.handshake(stream).await?, PREFACE).await }.await.err()?;
    if tls_error(&error).is_some() {
        return Some(reason(&error));
    }
    if tls.allows_plain() {
        return None;
    }
    let [.., frame] = exchange(dns::connect(&address).await.ok()?, PREFACE).await.ok()?;
    (frame == SETTINGS_FRAME).then(|| NOT_ENCRYPTED.to_owned())
}

/// Sends `bytes`, and returns the beginning of the answer.
async fn exchange(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    bytes: &[u8],
) -> io::Result<[u8; 4]> {
    stream.write_all(bytes).await?;
    stream.flush().await?;
    let mut answer = [0; 4];
    stream.read_exact(&mut answer).await?;
    Ok(answer)
}
