//! Starts the log, and exports the metrics for Prometheus.

mod line_queue;
#[cfg(test)]
mod manual_tests;
mod standard_error;
mod text_fields;
mod unique_keys;

use std::fmt::{self, Write as _};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::OnceLock;

use metrics::{Key, Label, Metadata, Recorder};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusRecorder};
use tokio::runtime::Handle;
use tracing::{Event, Subscriber, error};
use tracing_subscriber::filter::ParseError;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::{Context, SubscriberExt as _};
use tracing_subscriber::{EnvFilter, Layer};

use crate::config::{LogConfig, LogFormat};
use crate::dialects::routes::most_detailed_log_level;
use crate::metrics::events::EventMonitor;
use crate::metrics::{self as ours, Delays, NodeGauges, Sample};
use crate::server::Io;
use crate::util::errors::write_with_causes;
use crate::util::interim_log;
use standard_error::{QueuedStderr, Starter};
use text_fields::TextFields;
use unique_keys::UniqueKeys;

pub(crate) use standard_error::{
    flush_log, report_dropped_lines, unread_log_warning, write_last_line,
};

/// Why the log cannot start.
#[derive(thiserror::Error)]
pub enum LogError {
    #[error("log.filter must be a filter such as info or warn,flotilla::raft=debug")]
    Filter(#[from] ParseError),
    #[error("the process already has a logger; start only one, before the node")]
    Installed(#[from] tracing::subscriber::SetGlobalDefaultError),
}

impl fmt::Debug for LogError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_with_causes(self, f)
    }
}

/// The settings of the log, if a node has started it.
static STARTED_BY_NODE: OnceLock<LogConfig> = OnceLock::new();

/// Starts the log of the whole process, which goes to standard error.
///
/// A node starts the log too, unless the program has a logger. So a program needs this function
/// only to log before it starts a node, or from its own threads without [`Node::run`].
///
/// This log is synchronous: a thread that logs waits until standard error takes the line. The log
/// that a node or a [`Program`](crate::Program) starts has a queue, and outlasts a stalled reader.
///
/// [`Node::run`]: crate::node::Node::run
pub fn start_log(config: &LogConfig) -> Result<(), LogError> {
    if STARTED_BY_NODE.get() == Some(config) && interim_log::make_global() {
        standard_error::bypass_queue();
        return Ok(());
    }
    let subscriber = subscriber(config, std::io::stderr)?;
    Ok(tracing::subscriber::set_global_default(subscriber)?)
}

/// Like [`start_log`], but with the queue.
pub(crate) fn start_log_of_program(config: &LogConfig) -> Result<(), LogError> {
    if STARTED_BY_NODE.get() == Some(config) && interim_log::make_global() {
        return Ok(());
    }
    tracing::subscriber::set_global_default(subscriber(config, || QueuedStderr)?)?;
    standard_error::start_queue(Starter::Program);
    Ok(())
}

/// Starts the log for a node, unless the program has a logger already. The program may still set
/// its own logger later.
pub(crate) async fn start_log_of_node(config: &LogConfig) {
    // Unit tests start nodes too. Their log would hide the results.
    if cfg!(test) {
        return;
    }
    if !interim_log::thread_has_logger()
        && let Ok(subscriber) = subscriber(config, || QueuedStderr)
        && STARTED_BY_NODE.set(config.clone()).is_ok()
    {
        standard_error::start_queue(Starter::Node);
        interim_log::start(subscriber);
    }
    interim_log::use_on_this_thread();
    interim_log::use_on_runtime(&Handle::current()).await;
}

fn subscriber<W>(
    config: &LogConfig,
    writer: W,
) -> Result<Box<dyn Subscriber + Send + Sync>, ParseError>
where
    W: for<'a> MakeWriter<'a> + Send + Sync + 'static,
{
    let filter = EnvFilter::try_new(config.directives())?;
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_writer(writer);
    // The report of a failed write would panic if standard error is a terminal that was closed.
    let builder = builder.log_internal_errors(false);
    Ok(match config.format {
        // Colours help only in a terminal, and a log is mostly read from a file.
        LogFormat::Text => Box::new(
            builder.with_ansi(false).fmt_fields(TextFields).finish().with(ApplicationLevel),
        ),
        LogFormat::Json => {
            let builder = builder.json().flatten_event(true).map_event_format(UniqueKeys);
            Box::new(builder.finish().with(ApplicationLevel))
        }
    })
}

/// Follows the setting `log level` of the routes dialect.
struct ApplicationLevel;

impl<S: Subscriber> Layer<S> for ApplicationLevel {
    fn event_enabled(&self, event: &Event<'_>, _context: Context<'_, S>) -> bool {
        *event.metadata().level() <= most_detailed_log_level()
    }
}

/// Renders all metrics in the text format of Prometheus.
///
/// The hot path counts in statics of its own, and each scrape copies them to the recorder. The
/// recorder is not installed for the whole process, because several nodes can run in one process,
/// each with its own exporter.
pub(crate) struct Exporter {
    recorder: PrometheusRecorder,
    gauges: Box<dyn Fn() -> NodeGauges + Send + Sync>,
    events: Box<dyn Fn() -> String + Send + Sync>,
    /// The server of a program that may have metrics of its own.
    application: Option<Io>,
}

const METADATA: Metadata<'static> =
    Metadata::new("flotilla", metrics::Level::INFO, Some("flotilla::metrics"));

impl Exporter {
    /// `gauges` is called for each scrape, and must be quick.
    pub(crate) fn of_node(gauges: impl Fn() -> NodeGauges + Send + Sync + 'static) -> Self {
        let recorder = PrometheusBuilder::new().build_recorder();
        for Sample { name, unit, help, .. } in ours::counters() {
            recorder.describe_counter(name.into(), Some(unit), help.into());
        }
        let events = Box::new(|| EventMonitor::default().render(tokio::time::Instant::now()));
        Self { recorder, gauges: Box::new(gauges), events, application: None }
    }

    pub(crate) fn with_events(self, events: impl Fn() -> String + Send + Sync + 'static) -> Self {
        Self { events: Box::new(events), ..self }
    }

    pub(crate) fn with_application(self, io: Io) -> Self {
        Self { application: Some(io), ..self }
    }

    pub(crate) fn render(&self) -> String {
        for sample in ours::counters() {
            let counter = self.recorder.register_counter(&key(&sample), &METADATA);
            counter.absolute(sample.value);
        }
        let mut text = self.recorder.handle().render();
        for (name, help, delays) in
            ours::histograms().into_iter().chain(ours::worker_metrics::histograms())
        {
            write_histogram(name, help, delays, &mut text);
        }
        text += &(self.events)();
        ours::write_gauges(&(self.gauges)(), &mut text);
        if let Some(io) = &self.application {
            write_own_metrics(io, &mut text);
        }
        text
    }
}

/// A panic in the program's code must not take the node's metrics away.
fn write_own_metrics(io: &Io, text: &mut String) {
    for render in io.own_metrics().iter() {
        match catch_unwind(AssertUnwindSafe(|| render())) {
            Ok(own) => text.extend(["\n", own.trim_end(), "\n"]),
            Err(_panic) => error!("the function passed to add_metrics panicked"),
        }
    }
}

fn key(sample: &Sample<u64>) -> Key {
    let labels = sample.label.iter().map(|(name, value)| Label::new(*name, value.clone()));
    Key::from_parts(sample.name, labels.collect::<Vec<_>>())
}

/// Writes a histogram in the text format of Prometheus. The exporter's library cannot do it: it
/// builds histograms from single values, but the hot path counts by bucket.
fn write_histogram(name: &str, help: &str, delays: &Delays, text: &mut String) {
    let totals = delays.totals();
    let mut count = 0;
    let mut write = |line: fmt::Arguments<'_>| {
        text.write_fmt(line).expect("writing to a string does not fail");
    };
    write(format_args!("# HELP {name} {help}\n# TYPE {name} histogram\n"));
    for (total, bound) in totals.iter().zip(Delays::BOUNDS_SECONDS) {
        count += total;
        write(format_args!("{name}_bucket{{le=\"{bound}\"}} {count}\n"));
    }
    count += totals.last().expect("the last bucket has no bound");
    write(format_args!("{name}_bucket{{le=\"+Inf\"}} {count}\n"));
    write(format_args!("{name}_sum {}\n{name}_count {count}\n\n", delays.sum_seconds()));
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::io;
    use std::sync::{Arc, Mutex};
    use std::time::Duration;

    use super::*;

    #[derive(Clone, Default)]
    struct Lines(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn logged(format: LogFormat, filter: &str) -> String {
        logged_by(format, filter, || {
            tracing::info!(peer = "n2", queued = 7, "peer is slow");
            tracing::debug!("not shown");
        })
    }

    fn logged_by(format: LogFormat, filter: &str, events: impl FnOnce()) -> String {
        let lines = Lines::default();
        let writer = lines.clone();
        let config = LogConfig { filter: filter.to_owned(), format };
        let subscriber = subscriber(&config, move || writer.clone()).unwrap();
        tracing::subscriber::with_default(subscriber, events);
        String::from_utf8(lines.0.lock().unwrap().clone()).unwrap()
    }

    #[test]
    fn text_log_is_a_line_for_each_event_that_passes_the_filter() {
        let log = logged(LogFormat::Text, "info");
        assert_eq!(log.lines().count(), 1);
        assert!(log.contains("INFO") && log.contains("peer is slow peer=\"n2\" queued=7"), "{log}");
        assert_eq!(logged(LogFormat::Text, "warn"), "");
    }

    #[test]
    fn text_in_any_kind_of_field_stays_in_its_line_and_its_field() {
        for end in ['\n', '\r', '\u{1b}', '\u{85}', '\u{2028}', '\u{202e}'] {
            let text = format!("/a{end}ERROR forged");
            let log = logged_by(LogFormat::Text, "info", || {
                let error = io::Error::other(text.clone());
                let error: &dyn std::error::Error = &error;
                let _entered = tracing::info_span!("span", %text).entered();
                tracing::info!(shown = %text, debugged = ?text, text, error, "about {text}");
            });
            assert_eq!(log.matches("ERROR forged").count(), 6, "{log}");
            assert!(!log.strip_suffix('\n').unwrap().contains(end), "{log:?}");
        }
        let log = logged_by(LogFormat::Text, "info", || {
            tracing::info!(a = %"/a peer=n3", b = %"/b?c=d", error = %"no such file", "seen");
        });
        assert!(log.ends_with("seen a=\"/a peer=n3\" b=/b?c=d error=no such file\n"), "{log}");
    }

    #[test]
    fn json_log_is_an_object_for_each_event() {
        let log: serde_json::Value =
            serde_json::from_str(&logged(LogFormat::Json, "info")).unwrap();
        assert_eq!((&log["message"], &log["peer"]), (&"peer is slow".into(), &"n2".into()));
        assert_eq!(log["queued"], 7);
    }

    #[test]
    fn field_with_the_name_of_a_key_of_the_format_is_renamed_only_in_json() {
        type Object = serde_json::Map<String, serde_json::Value>;
        let parsed = |log: &str| serde_json::from_str::<Object>(log).unwrap();
        let in_span = |format, event: fn()| {
            logged_by(format, "info", || tracing::info_span!("peer").in_scope(event))
        };
        let own = parsed(&in_span(LogFormat::Json, || tracing::error!("text")));
        let event = || {
            tracing::error!(
                timestamp = 9,
                level = 9,
                message = 9,
                target = 9,
                span = 9,
                spans = 9,
                "text"
            );
        };
        let log = in_span(LogFormat::Json, event);
        let line = parsed(&log);
        for (key, value) in &own {
            assert_eq!(log.matches(&format!("\"{key}\":")).count(), 1, "{log}");
            assert_eq!(line[&format!("field_{key}")], 9, "{log}");
            assert!(key == "timestamp" || line[key] == *value, "{log}");
        }
        assert!(in_span(LogFormat::Text, event).contains(" level=9 "));
    }

    #[test]
    fn wrong_filter_is_refused() {
        let config = LogConfig { filter: "a=loud".to_owned(), format: LogFormat::Text };
        assert!(subscriber(&config, io::sink).is_err());
    }

    #[test]
    fn scrape_shows_counters_and_gauges() {
        let exporter = Exporter::of_node(|| NodeGauges {
            connections: 3,
            raft_is_leader: true,
            raft_role: Some("candidate"),
            ..NodeGauges::default()
        });
        ours::EVENTS_REFUSED.add(5);
        let text = exporter.render();
        let value = |metric: &str| -> f64 {
            let line = text.lines().find(|line| line.split(' ').next() == Some(metric));
            let line = line.unwrap_or_else(|| panic!("{metric} is not in\n{text}"));
            line.rsplit(' ').next().unwrap().parse().unwrap()
        };
        assert_eq!(value("flotilla_connections"), 3.0);
        assert_eq!(value("flotilla_raft_is_leader"), 1.0);
        assert_eq!(value("flotilla_raft_role{role=\"candidate\"}"), 1.0);
        assert_eq!(value("flotilla_raft_role{role=\"leader\"}"), 0.0);
        assert!(value("flotilla_events_refused_total") >= 5.0);
        assert!(text.contains("# TYPE flotilla_drops_total counter"), "{text}");
        assert!(text.contains("flotilla_drops_total{reason=\"slow_consumer\"} "), "{text}");
        assert!(text.contains("# HELP flotilla_rooms Rooms with sockets. Cluster-wide."));
    }

    #[test]
    fn every_promised_metric_is_exported() {
        let text = Exporter::of_node(NodeGauges::default).render();
        for name in [
            "connections",
            "sockets",
            "rooms",
            "packets_received_total",
            "packets_sent_total",
            "encodes_total",
            "deliveries_total",
            "delivery_delay_seconds",
            "drops_total",
            "raft_term",
            "raft_is_leader",
            "raft_role",
            "namesakes",
            "raft_leader_changes_total",
            "raft_commit_index",
            "raft_applied_index",
            "raft_proposal_duration_seconds",
            "peers_up",
            "peer_messages_sent_total",
            "peer_messages_received_total",
            "peer_sent_bytes_total",
            "peer_queue_bytes",
            "received_bytes_total",
            "sent_bytes_total",
            "protocol_errors_total",
            "connects_refused_total",
            "client_streams_refused_total",
        ] {
            for head in ["TYPE", "HELP"] {
                let line = format!("# {head} flotilla_{name} ");
                assert_eq!(text.matches(&line).count(), 1, "{line} in\n{text}");
            }
        }
    }

    /// Returns the names of metrics in a text.
    fn named(text: &str) -> BTreeSet<&str> {
        let name = regex::Regex::new("(flotilla|process)_[a-z_]+").unwrap();
        let names = name.find_iter(text).map(|name| name.as_str());
        names.map(|name| name.strip_suffix("_bucket").unwrap_or(name)).collect()
    }

    #[test]
    fn documentation_and_alerts_name_existing_metrics() {
        let text = Exporter::of_node(NodeGauges::default).render();
        let heads = text.lines().filter_map(|line| line.strip_prefix("# TYPE "));
        let there: BTreeSet<&str> = heads.filter_map(|head| head.split(' ').next()).collect();
        let documented = named(include_str!("../../../../docs/reference/metrics.md"));
        assert_eq!(documented, there, "docs/reference/metrics.md and /metrics");
        let unknown = &named(include_str!("../../../../deploy/alerts.yml")) - &there;
        assert_eq!(unknown, BTreeSet::new(), "of deploy/alerts.yml");
    }

    #[test]
    fn histogram_counts_up_to_each_bound() {
        let delays = Delays::new();
        let millis = [1, 2, 50, 20_000];
        delays.record_all(millis.into_iter().map(Duration::from_millis));
        let mut text = String::new();
        write_histogram("h_seconds", "Help.", &delays, &mut text);
        assert!(text.contains("h_seconds_bucket{le=\"0.0005\"} 0\n"), "{text}");
        assert!(text.contains("h_seconds_bucket{le=\"0.0025\"} 2\n"), "{text}");
        assert!(text.contains("h_seconds_bucket{le=\"10\"} 3\n"), "{text}");
        assert!(text.contains("h_seconds_bucket{le=\"+Inf\"} 4\n"), "{text}");
        assert!(text.ends_with("h_seconds_sum 20.053\nh_seconds_count 4\n\n"), "{text}");
    }
}
