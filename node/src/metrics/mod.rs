//! The metrics: each is declared once in a file below, with the macros of `declare.rs`.

mod declare;
pub(crate) mod events;
mod gauges;
mod instruments;
mod node_metrics;
pub(crate) mod presence_metrics;
mod process;
pub(crate) mod push_metrics;
mod tables;
pub(crate) mod waits;
pub(crate) mod worker_metrics;

use declare::Metric;

pub use declare::Sample;
pub(crate) use gauges::NodeGauges;
#[cfg(test)]
pub(crate) use gauges::RAFT_ROLES;
pub use instruments::Counter;
pub(crate) use instruments::Delays;
pub use node_metrics::*;
pub(crate) use process::{open_file_count, set_certificate_expiry};
pub(crate) use tables::{Table, TableUsage};

/// All counters, with their present totals.
pub fn counters() -> Vec<Sample<u64>> {
    let parts = [
        read_counters(),
        worker_metrics::read_counters(),
        push_metrics::read_counters(),
        presence_metrics::read_counters(),
    ];
    parts.into_iter().flatten().flat_map(Metric::samples).collect()
}

/// Writes `gauges` and the metrics of the process in the text format of Prometheus. The exporter's
/// library cannot do it: its counters are whole numbers, and it never forgets a value.
pub(crate) fn write_gauges(gauges: &NodeGauges, text: &mut String) {
    for metric in gauges.read().into_iter().map(|(_, metric)| metric).chain(process::read()) {
        let Metric { name, help, .. } = metric;
        let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
        *text += &format!("# HELP {name} {help}\n# TYPE {name} {kind}\n");
        for Sample { label, value, .. } in metric.samples() {
            let label = label.map(|(label, text)| format!("{{{label}=\"{text}\"}}"));
            *text += &format!("{name}{} {value}\n", label.unwrap_or_default());
        }
        text.push('\n');
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use ::metrics::Unit;

    use super::*;

    fn total(name: &str, label: (&'static str, &str)) -> Option<u64> {
        let label = Some((label.0, label.1.to_owned()));
        let mut samples = counters().into_iter();
        samples.find(|sample| sample.name == name && sample.label == label).map(|found| found.value)
    }

    #[test]
    fn protocol_errors_are_counted_by_kind() {
        protocol_error("illegal test");
        protocol_error("illegal test");
        assert_eq!(total("flotilla_protocol_errors_total", ("kind", "illegal_test")), Some(2));
    }

    #[test]
    fn names_follow_the_conventions() {
        for sample in counters() {
            assert!(sample.name.ends_with("_total"), "{}", sample.name);
            let in_bytes = sample.name.contains("_bytes");
            assert_eq!(in_bytes, sample.unit == Unit::Bytes, "{}", sample.name);
        }
        for (_, Metric { name, .. }) in NodeGauges::default().read() {
            assert!(!name.ends_with("_total"), "{name}");
        }
        for (name, _, _) in histograms() {
            assert!(name.ends_with("_seconds"), "{name}");
        }
    }

    #[test]
    fn no_series_is_declared_twice() {
        let mut seen = BTreeSet::new();
        for Sample { name, label, .. } in counters() {
            assert!(seen.insert((name, label.clone())), "{name} {label:?}");
        }
        for (_, Metric { name, .. }) in NodeGauges::default().read() {
            assert!(seen.insert((name, None)), "{name}");
        }
    }

    #[test]
    fn gauges_have_labels_and_fractions() {
        let members = vec![("voter", 3.0)];
        let gauges = NodeGauges { members, window_coverage: 0.25, ..NodeGauges::default() };
        set_certificate_expiry("test", 1_900_000_000);
        let mut text = String::new();
        write_gauges(&gauges, &mut text);
        for line in [
            "flotilla_members{role=\"voter\"} 3",
            "flotilla_recovery_window_coverage_ratio 0.25",
            "flotilla_certificate_expiry_timestamp_seconds{setting=\"test\"} 1900000000",
            "# TYPE process_cpu_seconds_total counter",
        ] {
            assert!(text.lines().any(|written| written == line), "{line} in\n{text}");
        }
    }
}
