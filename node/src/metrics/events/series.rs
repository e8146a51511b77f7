//! Writes the metrics of events and logins in the text format of Prometheus.

use tokio::time::Instant;

use super::counts::{BOUNDS_MS, EventCounts};
use super::logins::Logins;
use super::profile::Symptom;

/// The label of all names that `metrics.events` does not list.
pub(crate) const OTHER_EVENTS: &str = "other";

/// The values for one value of the label.
#[derive(Clone, Default)]
pub(crate) struct EventSeries {
    /// Escaped for the text format.
    label: String,
    pub(super) counts: EventCounts,
    pub(super) awaited: u64,
    /// One entry for each name and symptom.
    pub(super) symptoms: Vec<Symptom>,
    /// The maximum over the names, because one client can use many of them.
    pub(super) failing_clients: u64,
    pub(super) clients_with_failures: u64,
    pub(super) stalled_clients: u64,
}

impl EventSeries {
    pub(crate) fn new(name: &str) -> Self {
        let label = name.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
        Self { label, ..Self::default() }
    }

    fn names_with(&self, symptom: Symptom) -> u64 {
        self.symptoms.iter().filter(|it| **it == symptom).count() as u64
    }
}

pub(crate) fn write_series(all: &[EventSeries], text: &mut String) {
    let mut write = |name: &str, help: &str, value: fn(&EventSeries) -> u64| {
        write_head(name, help, text);
        for series in all {
            *text += &format!("{name}{{event=\"{}\"}} {}\n", series.label, value(series));
        }
        text.push('\n');
    };
    write(
        "flotilla_events_total",
        "Events from this node's clients that were passed to the application.",
        |it| it.counts.events,
    );
    write(
        "flotilla_events_failed_total",
        "Events whose handler threw an exception, panicked or returned an error, or whose webhook \
         request failed.",
        |it| it.counts.failures,
    );
    write(
        "flotilla_event_acks_awaited",
        "Events for which a client is still waiting for an ack.",
        |it| it.awaited,
    );
    write(
        "flotilla_event_acks_overdue_total",
        "Acks that were still missing after both 10 s and twice their usual time. Only events \
         that are normally acknowledged count.",
        |it| it.counts.missed,
    );
    write(
        "flotilla_event_names_failing",
        "Number of event names whose handlers fail frequently.",
        |it| it.names_with(Symptom::Failing),
    );
    write(
        "flotilla_event_names_stalled",
        "Number of event names whose acks are frequently overdue.",
        |it| it.names_with(Symptom::MissingAcks),
    );
    write(
        "flotilla_event_names_slow",
        "Number of event names whose acks are much slower than usual.",
        |it| it.names_with(Symptom::SlowAcks),
    );
    write(
        "flotilla_event_clients_failing",
        "Clients affected by an event whose handler fails frequently.",
        |it| it.failing_clients,
    );
    write(
        "flotilla_event_clients_with_failures",
        "Clients affected by an event whose handler fails at least 5% of the time.",
        |it| it.clients_with_failures,
    );
    write(
        "flotilla_event_clients_stalled",
        "Clients affected by an event that used to be acknowledged reliably and no longer gets \
         any acks.",
        |it| it.stalled_clients,
    );
    write_histogram(all, text);
}

pub(super) fn write_logins(logins: &Logins, is_locked_out: bool, now: Instant, text: &mut String) {
    let mut write = |name: &str, help: &str, value: u64| {
        write_head(name, help, text);
        *text += &format!("{name} {value}\n\n");
    };
    write(
        "flotilla_logins_failing",
        "1 if connection attempts used to succeed and nearly all are now rejected, otherwise 0.",
        is_locked_out.into(),
    );
    write(
        "flotilla_connection_handlers_failed_total",
        "Times that a `connection` handler threw an exception, panicked or returned an error.",
        logins.total_failures,
    );
    write(
        "flotilla_connection_handlers_failing",
        "1 if `connection` handlers fail frequently, otherwise 0.",
        logins.failures(now).is_some().into(),
    );
}

fn write_head(name: &str, help: &str, text: &mut String) {
    let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
    *text += &format!("# HELP {name} {help}\n# TYPE {name} {kind}\n");
}

fn write_histogram(all: &[EventSeries], text: &mut String) {
    let name = "flotilla_event_ack_duration_seconds";
    let help =
        "Time from receiving an event until the application acknowledges it, labelled by `event`.";
    *text += &format!("# HELP {name} {help}\n# TYPE {name} histogram\n");
    for EventSeries { label, counts, .. } in all {
        let finite = BOUNDS_MS[..BOUNDS_MS.len() - 1].iter();
        let bounds = finite.map(|ms| (*ms as f64 / 1000.0).to_string()).chain(["+Inf".to_owned()]);
        let mut count = 0;
        for (bound, acks) in bounds.zip(counts.buckets) {
            count += acks;
            *text += &format!("{name}_bucket{{event=\"{label}\",le=\"{bound}\"}} {count}\n");
        }
        *text += &format!("{name}_sum{{event=\"{label}\"}} {}\n", counts.sum_micros as f64 / 1e6);
        *text += &format!("{name}_count{{event=\"{label}\"}} {count}\n");
    }
    text.push('\n');
}
