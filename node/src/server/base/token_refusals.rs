//! What a client gets for a token that does not let it in.

use serde_json::json;

use super::connect_error::ConnectError;
use crate::adapter::Outbox;
use crate::protocol::engineio::ServerCause;
use crate::server::auth::TokenRefusal;

/// Counts a refusal, and returns the error for the client. If the token may be right, closes the
/// connection instead: the official client tries again after a close, but never after an error.
pub(in crate::server) fn refuse(refusal: &TokenRefusal, outbox: &Outbox) -> Option<ConnectError> {
    let outcome = refusal.outcome();
    outcome.counter().add(1);
    let cause = match refusal {
        TokenRefusal::NoKeys | TokenRefusal::UnknownKey => ServerCause::TokenKeysUnavailable,
        TokenRefusal::TooEarly => ServerCause::TokenTooEarly,
        TokenRefusal::Missing
        | TokenRefusal::Bad(_)
        | TokenRefusal::Expired
        | TokenRefusal::Revoked
        | TokenRefusal::LoginRevoked
        | TokenRefusal::Older
        | TokenRefusal::OtherUser => {
            let data = json!({"code": outcome.as_str()});
            return Some(ConnectError::with_data(refusal.to_string(), data));
        }
    };
    outbox.close_because(cause);
    None
}
