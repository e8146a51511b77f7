//! Reads the header of HAProxy's PROXY protocol, versions 1 and 2, which tells the client's address
//! before the first byte of HTTP or TLS.
//!
//! The port for clients never guesses whether a header is present. A proxy in TCP mode that sends no header
//! passes on one that a client has forged. So the addresses in `listen.proxy_protocol` must send
//! one, and all others must not. `engine.trust_proxy` cannot be that list: it trusts
//! `X-Forwarded-For`, which a proxy in TCP mode passes on from the client, too.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;
use std::time::Duration;

use proxy_header::{ParseConfig, ProxyHeader};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tracing::warn;

use crate::metrics;
use crate::util::lock::Lock as _;

/// How the headers of versions 1 and 2 begin.
const SIGNATURES: [&[u8]; 2] = [b"PROXY ", b"\r\n\r\n\0\r\nQUIT\n"];

const NEEDS_HEADER: &[u8] = b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\n\
    Connection: close\r\n\r\nThis port needs a valid header of the PROXY protocol\n";

/// What a proxy tells of its client.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ProxiedClient {
    /// `None` for a stream of the proxy itself, such as a health check.
    pub(super) address: Option<SocketAddr>,
    /// The client uses TLS with the proxy. Only version 2 can tell this.
    pub(super) is_secure: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Parsed {
    /// The header has this many bytes.
    Header(ProxiedClient, usize),
    Incomplete,
    Missing,
    Invalid,
}

fn parse(bytes: &[u8]) -> Parsed {
    let may_be = |signature: &&[u8]| bytes.iter().zip(*signature).all(|(a, b)| a == b);
    if !SIGNATURES.iter().any(may_be) {
        return Parsed::Missing;
    }
    match ProxyHeader::parse(bytes, ParseConfig::default()) {
        Ok((header, len)) => {
            let source = header.proxied_address().map(|addresses| addresses.source);
            let address = source.map(|from| SocketAddr::new(from.ip().to_canonical(), from.port()));
            let is_secure = header.ssl().is_some_and(|ssl| ssl.client_ssl());
            Parsed::Header(ProxiedClient { address, is_secure }, len)
        }
        Err(proxy_header::Error::BufferTooShort) if !is_whole_version_2(bytes) => {
            Parsed::Incomplete
        }
        Err(_) => Parsed::Invalid,
    }
}

/// Whether all bytes have come that a header of version 2 announces. The parser asks for more if
/// these are too few for its addresses.
fn is_whole_version_2(bytes: &[u8]) -> bool {
    let Some([_, _, high, low, content @ ..]) = bytes.strip_prefix(SIGNATURES[1]) else {
        return false;
    };
    content.len() >= usize::from(u16::from_be_bytes([*high, *low]))
}

/// Takes the header out of the stream, and no byte more. A header has at most 64 KiB.
pub(super) async fn read_header(
    stream: &mut TcpStream,
    proxy: IpAddr,
) -> io::Result<ProxiedClient> {
    let (mut header, mut chunk) = (Vec::new(), vec![0; 2048]);
    loop {
        let len = stream.peek(&mut chunk).await?;
        if len == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let taken = header.len();
        header.extend_from_slice(&chunk[..len]);
        let parsed = parse(&header);
        let end = if let Parsed::Header(_, end) = parsed { end } else { header.len() };
        stream.read_exact(&mut chunk[..end - taken]).await?;
        match parsed {
            Parsed::Header(client, _) => return Ok(client),
            Parsed::Incomplete => continue,
            Parsed::Missing if MISSING.is_due() => warn!(
                %proxy,
                "connection without a PROXY protocol header rejected; let the proxy send one \
                 (HAProxy: send-proxy-v2), or remove its address from listen.proxy_protocol"
            ),
            Parsed::Invalid if INVALID.is_due() => warn!(
                %proxy,
                "invalid PROXY protocol header rejected; let the proxy send version 1 or 2 \
                 (HAProxy: send-proxy-v2)"
            ),
            Parsed::Missing | Parsed::Invalid => {}
        }
        metrics::PROTOCOL_ERRORS.http.add(1);
        stream.write_all(NEEDS_HEADER).await?;
        stream.shutdown().await?;
        return Err(io::ErrorKind::InvalidData.into());
    }
}

/// Reads past a header, if the stream has one, for a port that does not use its contents. Returns
/// whether it had one, and the bytes that were read and are no part of it.
pub(crate) async fn skip_proxy_header(stream: &mut TcpStream) -> io::Result<(bool, Vec<u8>)> {
    let mut bytes = Vec::with_capacity(512);
    while stream.read_buf(&mut bytes).await? > 0 {
        match parse(&bytes) {
            Parsed::Header(_, end) => return Ok((true, bytes.split_off(end))),
            Parsed::Missing | Parsed::Invalid => return Ok((false, bytes)),
            Parsed::Incomplete => {}
        }
    }
    Err(io::ErrorKind::UnexpectedEof.into())
}

/// Warns if a header stands where HTTP or TLS must begin. These then refuse the stream.
pub(super) fn warn_of_unexpected_header(first_bytes: &[u8], address: IpAddr) {
    if SIGNATURES.iter().any(|signature| first_bytes.starts_with(signature)) && UNEXPECTED.is_due()
    {
        warn!(
            %address,
            "unexpected PROXY protocol header rejected; if this address is your load balancer, \
             add it to listen.proxy_protocol"
        );
    }
}

/// The shortest time between two equal warnings. Each client and each health check causes one.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

static MISSING: Warning = Warning::new();
static INVALID: Warning = Warning::new();
static UNEXPECTED: Warning = Warning::new();

/// When a warning was last written.
struct Warning(Mutex<Option<Instant>>);

impl Warning {
    const fn new() -> Self {
        Self(Mutex::new(None))
    }

    fn is_due(&self) -> bool {
        let mut last = self.0.locked();
        let is_due = last.is_none_or(|last| last.elapsed() >= WARNING_INTERVAL);
        if is_due {
            *last = Some(Instant::now());
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn version_2(command: u8, family: u8, content: &[u8]) -> Vec<u8> {
        [SIGNATURES[1], &[command, family], &(content.len() as u16).to_be_bytes(), content].concat()
    }

    #[test]
    fn header_is_complete_exactly_at_its_last_byte() {
        let addresses = [203, 0, 113, 7, 10, 0, 0, 1, 0, 99, 0, 80];
        let with_tls = [&addresses[..], &[0xea, 0, 1, 7], &[0x20, 0, 5, 1, 0, 0, 0, 0]].concat();
        for (header, address, is_secure) in [
            (b"PROXY TCP4 203.0.113.7 10.0.0.1 99 80\r\n".to_vec(), "203.0.113.7:99", false),
            (b"PROXY TCP6 2001:db8::7 ::1 99 80\r\n".to_vec(), "[2001:db8::7]:99", false),
            (b"PROXY TCP6 ::ffff:203.0.113.7 ::1 99 80\r\n".to_vec(), "203.0.113.7:99", false),
            (b"PROXY UNKNOWN\r\n".to_vec(), "", false),
            (version_2(0x21, 0x11, &addresses), "203.0.113.7:99", false),
            (version_2(0x21, 0x11, &with_tls), "203.0.113.7:99", true),
            (version_2(0x20, 0, &[]), "", false),
            (version_2(0x20, 0x11, &addresses), "", false),
        ] {
            for len in 0..header.len() {
                assert_eq!(parse(&header[..len]), Parsed::Incomplete, "{len} of {header:?}");
            }
            let client = ProxiedClient { address: address.parse().ok(), is_secure };
            let with_request = [&header[..], b"GET /"].concat();
            assert_eq!(parse(&with_request), Parsed::Header(client, header.len()));
        }
    }

    #[test]
    fn other_bytes_are_refused_without_a_wait() {
        for bytes in [&b"G"[..], b"PO", b"\x16\x03\x01", b"\r\nGET"] {
            assert_eq!(parse(bytes), Parsed::Missing, "{bytes:?}");
        }
        for bytes in [
            b"PROXY TCP4 2001:db8::7 10.0.0.1 99 80\r\n".to_vec(),
            b"PROXY TCP4 203.0.113.7 10.0.0.1 65536 80\r\n".to_vec(),
            [&b"PROXY UNKNOWN"[..], &[b' '; 100]].concat(),
            version_2(0x31, 0, &[]),
            version_2(0x21, 0x11, &[0; 4]),
        ] {
            assert_eq!(parse(&bytes), Parsed::Invalid, "{bytes:?}");
        }
    }

    proptest! {
        #[test]
        fn header_never_ends_beyond_the_bytes(
            text in "PROXY (TCP4 |TCP6 |UNKNOWN)?[0-9.: \r\n]{0,40}",
            family in prop::sample::select(&[0_u8, 0x11, 0x21, 0x31][..]),
            content in proptest::collection::vec(prop_oneof![0..6_u8, Just(0x20)], 0..250),
        ) {
            for bytes in [text.into_bytes(), version_2(0x21, family, &content)] {
                prop_assert!(!matches!(parse(&bytes), Parsed::Header(_, len) if len > bytes.len()));
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn warning_is_repeated_only_after_the_interval() {
        let warning = Warning::new();
        assert!(warning.is_due() && !warning.is_due());
        tokio::time::advance(WARNING_INTERVAL).await;
        assert!(warning.is_due() && !warning.is_due());
    }
}
