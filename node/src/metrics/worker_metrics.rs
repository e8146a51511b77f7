//! The counters of the gateway.

use ::metrics::Unit;

use super::{Counter, Delays, Sample};

/// The time from reading an event until its worker reports it as done.
pub(crate) static DELAY: Delays = Delays::new();
pub(crate) static MOVES_RELEASED: Counter = Counter::new();
pub(crate) static MOVES_LOST: Counter = Counter::new();
pub(crate) static LINKS_REFUSED: Counter = Counter::new();
pub(crate) static FRAMES_REFUSED: Counter = Counter::new();
pub(crate) static ACKS_WITHHELD: Counter = Counter::new();

pub(crate) fn histogram() -> (&'static str, &'static str, &'static Delays) {
    (
        "flotilla_worker_delay_seconds",
        "From reading an event until its worker has handled it.",
        &DELAY,
    )
}

pub(super) fn samples() -> [Sample<u64>; 5] {
    let count = |name, help, counter: &Counter| Sample {
        name,
        unit: Unit::Count,
        help,
        label: None,
        value: counter.total(),
    };
    let moves = |reason: &str, counter| Sample {
        label: Some(("reason", reason.to_owned())),
        ..count("flotilla_worker_moves_total", "Connections taken from their worker.", counter)
    };
    [
        moves("released", &MOVES_RELEASED),
        moves("lost", &MOVES_LOST),
        count("flotilla_worker_links_refused_total", "Workers that were refused.", &LINKS_REFUSED),
        count(
            "flotilla_worker_frames_refused_total",
            "Frames of workers that were invalid, or could not be carried out.",
            &FRAMES_REFUSED,
        ),
        count(
            "flotilla_worker_acks_withheld_total",
            "Acks of workers that were not sent, because emits or joins before them had failed.",
            &ACKS_WITHHELD,
        ),
    ]
}
