//! Builds the [`Handshake`] of a connection from its first request.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::time::{SystemTime, UNIX_EPOCH};

use http::{HeaderMap, Request};
use hyper::upgrade::OnUpgrade;

use crate::engineio::{Sid, TrustProxy};
use crate::transport::Transport;
use crate::transport::connection_handler::Handshake;
use crate::transport::embedding::layer::Secure;
use crate::transport::http::cookie::header_text;

impl Transport {
    pub(super) fn handshake<B>(
        &self,
        sid: Sid,
        request: &mut Request<B>,
        peer: SocketAddr,
    ) -> Handshake {
        // The upgrade belongs to the stream and stays in the request. The handshake lives longer
        // than the request.
        let on_upgrade = request.extensions_mut().remove::<OnUpgrade>();
        let mut extensions = std::mem::take(request.extensions_mut());
        if let Some(on_upgrade) = on_upgrade {
            request.extensions_mut().insert(on_upgrade);
        }
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let headers = request.headers().iter();
        let headers = headers
            .map(|(name, value)| (name.as_str().into(), header_text(value.as_bytes()).into()));
        let forwarded_proto = texts(request.headers(), "x-forwarded-proto");
        let is_stream_secure = extensions.remove::<Secure>().is_some();
        let trust = &self.config.trust_proxy;
        let scheme = forwarded_proto.last().map(|value| &**value);
        Handshake {
            sid: sid.as_str().into(),
            address: client_address(trust, request.headers(), peer),
            secure: trust.is_secure(peer.ip(), scheme, is_stream_secure),
            issued_ms: since_epoch.as_millis() as u64,
            url: request.uri().to_string().into(),
            headers: headers.collect(),
            extensions,
        }
    }
}

/// The address of the client behind the trusted proxies.
pub(super) fn client_address(
    trust: &TrustProxy,
    headers: &HeaderMap,
    peer: SocketAddr,
) -> SocketAddr {
    let forwarded_for = texts(headers, "x-forwarded-for");
    trust.client(peer, forwarded_for.iter().map(|value| &**value))
}

/// All values of a header, in order. A proxy may add its own value to one from the client, which
/// can have any bytes.
fn texts<'a>(headers: &'a HeaderMap, name: &str) -> Vec<Cow<'a, str>> {
    headers.get_all(name).iter().map(|value| header_text(value.as_bytes())).collect()
}
