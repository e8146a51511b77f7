//! Refuses new connections while the node is not ready, or while clients open more than the
//! operator allows (section `[limits]`).

use std::net::SocketAddr;
use std::sync::Mutex;

use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::Full;
use tokio::time::Instant;

use super::build_handshake::client_address;
use crate::limits::{ConnectionRates, ExceededRate, RateLimits};
use crate::metrics;
use crate::transport::Transport;
use crate::transport::connection_handler::Refusal;
use crate::transport::embedding::engine_hooks::Forbidden;
use crate::transport::http::answer::RefusedRequest;

impl Transport {
    /// Limits how many connections clients may open in a second. Only the first call with a limit
    /// has an effect.
    pub fn limit_connections(&self, limits: &RateLimits) {
        if let Some(rates) = ConnectionRates::new(limits) {
            let _ = self.connection_rates.set(Mutex::new(rates));
        }
    }

    /// Counts a new connection. If it would exceed a limit, returns that limit. A connection that
    /// the node's limit refuses still counts for its address.
    pub(super) fn check_connection_rate<B>(
        &self,
        request: &Request<B>,
        peer: SocketAddr,
    ) -> Result<(), ExceededRate> {
        let Some(rates) = self.connection_rates.get() else { return Ok(()) };
        let address = client_address(&self.config.trust_proxy, request.headers(), peer);
        let mut rates = rates.lock().expect("nothing panics while it counts");
        rates.admit(address.ip(), Instant::now())
    }
}

/// Answers a handshake that exceeds a limit. If it is the limit of this node, a load balancer can
/// try another one.
#[allow(clippy::result_large_err, reason = "the error becomes the response at once")]
pub(super) fn refuse_rate_limited(
    exceeded: ExceededRate,
) -> Result<Response<Full<Bytes>>, RefusedRequest> {
    match exceeded {
        ExceededRate::Node => {
            metrics::RATE_LIMITED.connections.add(1);
            Ok(unavailable("too many new connections (limits.connection_rate)".to_owned()))
        }
        ExceededRate::Address => {
            metrics::RATE_LIMITED.addresses.add(1);
            let message = "too many new connections from this address (limits.address_rate)";
            Err(Forbidden::from(message).into())
        }
    }
}

/// Answers 503, so that a load balancer tries another node.
pub(super) fn refuse_for_now(refusal: Refusal) -> Response<Full<Bytes>> {
    let counters = &metrics::HANDSHAKES_REFUSED;
    match refusal {
        Refusal::Draining => counters.draining.add(1),
        Refusal::NoQuorum => counters.no_quorum.add(1),
    }
    unavailable(refusal.to_string())
}

/// A response with status 503.
fn unavailable(reason: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::from(reason));
    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=UTF-8"));
    headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}
