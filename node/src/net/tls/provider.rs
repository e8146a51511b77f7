//! The cryptography of all TLS connections.

use tokio_rustls::rustls::crypto::{CryptoProvider, ring};

/// ring has no post-quantum key exchange. It is small, and also signs and verifies tokens.
#[expect(deprecated, reason = "the other provider is a much larger C library")]
pub(in crate::net) fn provider() -> CryptoProvider {
    ring::default_provider()
}
