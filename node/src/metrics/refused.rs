//! Counts refused clients: handshakes of Engine.IO, and CONNECTs of Socket.IO. Also counts
//! connections and events that exceeded a rate.

use ::metrics::Unit;

use super::{Counter, Sample};

/// Handshakes that were answered with 503, so that a load balancer tries another node.
pub static HANDSHAKES_REFUSED: HandshakesRefused = HandshakesRefused::new();

/// Counts handshakes that the node could not accept at the moment, by reason.
pub struct HandshakesRefused {
    pub draining: Counter,
    pub no_quorum: Counter,
}

impl HandshakesRefused {
    const fn new() -> Self {
        Self { draining: Counter::new(), no_quorum: Counter::new() }
    }
}

/// CONNECTs that were refused.
pub static CONNECTS_REFUSED: ConnectsRefused = ConnectsRefused::new();

/// Counts refused CONNECTs of Socket.IO, by reason.
pub struct ConnectsRefused {
    /// The namespace does not exist.
    pub invalid_namespace: Counter,
    /// A middleware rejected the client, or panicked.
    pub middleware: Counter,
    /// The client needs a session, and sent none or an invalid one.
    pub session: Counter,
    /// The node could not commit the socket, look up its session, or find the parent of its
    /// namespace.
    pub unavailable: Counter,
}

impl ConnectsRefused {
    const fn new() -> Self {
        Self {
            invalid_namespace: Counter::new(),
            middleware: Counter::new(),
            session: Counter::new(),
            unavailable: Counter::new(),
        }
    }
}

/// Connections and events that exceeded a rate of the section `[limits]`.
pub static RATE_LIMITED: RateLimited = RateLimited::new();

/// Counts refused connections and events, by the limit that they would have exceeded.
pub struct RateLimited {
    /// Connections beyond `limits.connection_rate`.
    pub connections: Counter,
    /// Connections beyond `limits.address_rate`.
    pub addresses: Counter,
    /// Events beyond `limits.event_rate`.
    pub events: Counter,
}

impl RateLimited {
    const fn new() -> Self {
        Self { connections: Counter::new(), addresses: Counter::new(), events: Counter::new() }
    }
}

/// How often a client has reached a limit that protects the other clients.
pub(crate) static CLIENT_LIMITS: ClientLimits = ClientLimits {
    pauses: Counter::new(),
    events_refused: Counter::new(),
    long_room_names: Counter::new(),
    large_sessions: Counter::new(),
    all_sessions: Counter::new(),
};

pub(crate) struct ClientLimits {
    pub(crate) pauses: Counter,
    pub(crate) events_refused: Counter,
    pub(crate) long_room_names: Counter,
    pub(crate) large_sessions: Counter,
    pub(crate) all_sessions: Counter,
}

/// Samples of all counters in this file.
pub(super) fn samples() -> impl Iterator<Item = Sample<u64>> {
    let HandshakesRefused { draining, no_quorum } = &HANDSHAKES_REFUSED;
    let handshakes = [("draining", draining), ("no_quorum", no_quorum)].map(|row| {
        sample("flotilla_handshakes_refused_total", "Handshakes that were answered 503.", row)
    });
    let ConnectsRefused { invalid_namespace, middleware, session, unavailable } = &CONNECTS_REFUSED;
    let connects = [
        ("invalid_namespace", invalid_namespace),
        ("middleware", middleware),
        ("session", session),
        ("unavailable", unavailable),
    ];
    let help = "Clients that were not let into a namespace.";
    let connects = connects.map(|row| sample("flotilla_connects_refused_total", help, row));
    let ClientLimits { pauses, events_refused, long_room_names, large_sessions, all_sessions } =
        &CLIENT_LIMITS;
    let limits = [
        ("handlers_paused", pauses),
        ("handlers_refused", events_refused),
        ("room_name", long_room_names),
        ("session_bytes", large_sessions),
        ("session_total_bytes", all_sessions),
    ];
    let help = "Times that a client reached a limit that protects the other clients.";
    let limits = limits.map(|row| sample("flotilla_client_limits_total", help, row));
    handshakes.into_iter().chain(connects).chain(rate_limited()).chain(limits)
}

fn rate_limited() -> impl Iterator<Item = Sample<u64>> {
    let RateLimited { connections, addresses, events } = &RATE_LIMITED;
    let rows =
        [("connection_rate", connections), ("address_rate", addresses), ("event_rate", events)];
    rows.into_iter().map(|(limit, counter)| Sample {
        name: "flotilla_rate_limited_total",
        unit: Unit::Count,
        help: "Connections and events that were refused because they came too fast.",
        label: Some(("limit", limit.to_owned())),
        value: counter.total(),
    })
}

fn sample(
    name: &'static str,
    help: &'static str,
    (reason, counter): (&str, &Counter),
) -> Sample<u64> {
    Sample {
        name,
        unit: Unit::Count,
        help,
        label: Some(("reason", reason.to_owned())),
        value: counter.total(),
    }
}
