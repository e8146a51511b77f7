//! The counters of push and of tokens.

use super::declare::declare_counters;
use super::instruments::Counter;

declare_counters! {
    /// Calls that have succeeded, by their name, such as `emit`. A batch counts once.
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
    /// Calls that have failed, by the code of the error.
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
    /// Calls that changed nothing, because their `Idempotency-Key` was known.
    "flotilla_push_repeats_total" { pub(crate) static REPEATS; }
    /// Calls whose session filter had a number for a text, the reverse, or a very large number.
    "flotilla_push_filter_hints_total" { pub(crate) static FILTER_HINTS; }
    /// Tokens that clients have shown: `Accepted`, `Renewed` on a connection, or the code of the
    /// refusal. With these the client tries again: `NoKeys` (the JWKS cannot be loaded),
    /// `UnknownKey` (it lacks the key so far), `TooEarly` (`nbf`).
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
    /// Events of clients that met a temporary failure: `waited` (for the rate limit, a quorum or a
    /// key), `no_ack` (given up without the ack that the client wants).
    "flotilla_temporary_failures_total" by outcome {
        pub(crate) static TEMPORARY_FAILURES: TemporaryFailures { waited, no_ack }
    }
    /// Events that clients have published to each other: `Sent`, or the code of the refusal.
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
