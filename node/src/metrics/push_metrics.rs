//! The counters of push and of tokens.

use ::metrics::Unit;

use super::{Counter, Sample};

/// Declares an enum whose variants are the values of a label, each with its counter.
macro_rules! counted {
    ($(#[$doc:meta])* $name:ident { $($variant:ident: $label:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum $name {
            $($variant,)*
        }

        impl $name {
            pub(crate) const ALL: &[Self] = &[$(Self::$variant),*];

            pub(crate) fn as_str(self) -> &'static str {
                [$($label),*][self as usize]
            }

            pub(crate) fn counter(self) -> &'static Counter {
                static COUNTERS: [Counter; $name::ALL.len()] = [const { Counter::new() }; $name::ALL.len()];
                &COUNTERS[self as usize]
            }

            fn rows() -> Vec<(&'static str, &'static Counter)> {
                Self::ALL.iter().map(|value| (value.as_str(), value.counter())).collect()
            }
        }
    };
}

counted! {
    /// The calls of push, by their paths.
    CallName {
        Emit: "emit",
        Ask: "ask",
        Join: "join",
        Leave: "leave",
        Disconnect: "disconnect",
        SetSession: "set_session",
        Sockets: "sockets",
        Batch: "batch",
        Token: "token",
    }
}

counted! {
    /// The `code` of a call that has failed.
    ErrorCode {
        BadRequest: "BadRequest",
        BadTarget: "BadTarget",
        NotReplicated: "NotReplicated",
        BadKey: "BadKey",
        Forbidden: "Forbidden",
        UnknownCall: "UnknownCall",
        UnknownNamespace: "UnknownNamespace",
        BadMethod: "BadMethod",
        SlowBody: "SlowBody",
        KeyReused: "KeyReused",
        TooLarge: "TooLarge",
        Overloaded: "Overloaded",
        TooManyKeys: "TooManyKeys",
        NoQuorum: "NoQuorum",
        Draining: "Draining",
        Upgrading: "Upgrading",
        Timeout: "Timeout",
    }
}

counted! {
    /// What has become of the token of a CONNECT. For a refusal, this is the code that the client
    /// gets.
    TokenOutcome {
        Accepted: "Accepted",
        NoToken: "NoToken",
        BadToken: "BadToken",
        TokenExpired: "TokenExpired",
        OtherUser: "OtherUser",
        NoKeys: "NoKeys",
    }
}

pub(crate) struct JwksLoads {
    pub(crate) loaded: Counter,
    pub(crate) failed: Counter,
}

pub(crate) static JWKS_LOADS: JwksLoads =
    JwksLoads { loaded: Counter::new(), failed: Counter::new() };
pub(crate) static REPEATS: Counter = Counter::new();
pub(crate) static FILTER_HINTS: Counter = Counter::new();
pub(crate) static TOKEN_EXPIRIES: Counter = Counter::new();

pub(super) fn samples() -> impl Iterator<Item = Sample<u64>> {
    let loads = vec![("loaded", &JWKS_LOADS.loaded), ("failed", &JWKS_LOADS.failed)];
    let plain = |counter| vec![("", counter)];
    let metrics = [
        (
            "flotilla_push_calls_total",
            "Calls of push that have succeeded.",
            "call",
            CallName::rows(),
        ),
        (
            "flotilla_push_errors_total",
            "Calls of push that have failed.",
            "code",
            ErrorCode::rows(),
        ),
        (
            "flotilla_push_repeats_total",
            "Calls that had happened already, by their idempotency key.",
            "",
            plain(&REPEATS),
        ),
        (
            "flotilla_push_filter_hints_total",
            "Calls whose session filter had a number for a text, or the reverse.",
            "",
            plain(&FILTER_HINTS),
        ),
        ("flotilla_tokens_total", "CONNECTs that needed a token.", "outcome", TokenOutcome::rows()),
        (
            "flotilla_token_expiries_total",
            "Connections that were closed because their token expired.",
            "",
            plain(&TOKEN_EXPIRIES),
        ),
        ("flotilla_jwks_loads_total", "Attempts to load the keys of auth.jwks.", "outcome", loads),
    ];
    metrics.into_iter().flat_map(|(name, help, label, rows)| {
        rows.into_iter().map(move |(value, counter)| Sample {
            name,
            unit: Unit::Count,
            help,
            label: (!label.is_empty()).then(|| (label, value.to_owned())),
            value: counter.total(),
        })
    })
}
