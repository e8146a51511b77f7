//! The counters of push and of tokens.

use super::declare::declare_counters;
use super::instruments::Counter;

declare_counters! {
    /// Successful HTTP API calls, by call name, such as `emit`. A batch counts as one call.
    "flotilla_push_calls_total" by call {
        /// The calls of push, by their paths.
        enum CallName {
            Emit = "emit",
            Ask = "ask",
            Join = "join",
            Leave = "leave",
            Disconnect = "disconnect",
            SetSession = "set_session",
            Sockets = "sockets",
            Rooms = "rooms",
            Batch = "batch",
            Token = "token",
            Revoke = "revoke",
            Reconnect = "reconnect",
            Members = "members",
            ResetPresence = "reset_presence",
        }
    }
    /// Failed HTTP API calls, by error code.
    "flotilla_push_errors_total" by code {
        /// The `code` of a call that has failed.
        enum ErrorCode {
            BadRequest = "BadRequest",
            BadTarget = "BadTarget",
            NotReplicated = "NotReplicated",
            BadKey = "BadKey",
            Forbidden = "Forbidden",
            UnknownCall = "UnknownCall",
            UnknownNamespace = "UnknownNamespace",
            BadMethod = "BadMethod",
            SlowBody = "SlowBody",
            KeyReused = "KeyReused",
            OtherChannel = "OtherChannel",
            TooLarge = "TooLarge",
            Overloaded = "Overloaded",
            TooManyKeys = "TooManyKeys",
            TooManyRevocations = "TooManyRevocations",
            NoQuorum = "NoQuorum",
            Draining = "Draining",
            Upgrading = "Upgrading",
            Timeout = "Timeout",
        }
    }
    /// HTTP API calls that changed nothing because their `Idempotency-Key` had already been used.
    "flotilla_push_repeats_total" { pub(crate) static REPEATS; }
    /// HTTP API calls with a suspicious session filter: a number where sessions have a string, a
    /// string where they have a number, or a very large number.
    "flotilla_push_filter_hints_total" { pub(crate) static FILTER_HINTS; }
    /// Tokens presented by clients: `Accepted`, `Renewed` (on an open connection), or the error
    /// code of the rejection. Clients retry after `NoKeys` (the JWKS cannot be loaded),
    /// `UnknownKey` (the JWKS does not contain the key yet) and `TooEarly` (the `nbf` time is in
    /// the future).
    "flotilla_tokens_total" by outcome {
        /// What has become of a token. For a refusal, this is the code that the client gets.
        enum TokenOutcome {
            Accepted = "Accepted",
            Renewed = "Renewed",
            NoToken = "NoToken",
            BadToken = "BadToken",
            TokenExpired = "TokenExpired",
            TokenRevoked = "TokenRevoked",
            OtherUser = "OtherUser",
            OlderToken = "OlderToken",
            NoKeys = "NoKeys",
            UnknownKey = "UnknownKey",
            TooEarly = "TooEarly",
        }
    }
    /// Connections that were closed because their token expired.
    "flotilla_token_expiries_total" { pub(crate) static TOKEN_EXPIRIES; }
    /// Client events affected by a temporary failure: `waited` (the event waited for the rate
    /// limit, a quorum or a key), `no_ack` (the node gave up on the event without sending the
    /// requested ack).
    "flotilla_temporary_failures_total" by outcome {
        pub(crate) static TEMPORARY_FAILURES: TemporaryFailures { waited, no_ack }
    }
    /// Events that clients published to each other: `Sent`, or the error code of the rejection.
    "flotilla_published_events_total" by outcome {
        /// What has become of a `flotilla:publish`.
        enum PublishOutcome {
            Sent = "Sent",
            BadRequest = "BadRequest",
            Forbidden = "Forbidden",
            TooLarge = "TooLarge",
            RateLimited = "RateLimited",
            NoQuorum = "NoQuorum",
        }
    }
    /// Attempts to load `auth.jwks`: `loaded`, `failed`.
    "flotilla_jwks_loads_total" by outcome {
        pub(crate) static JWKS_LOADS: JwksLoads { loaded, failed }
    }
}
