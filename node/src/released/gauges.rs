//! The closed struct of gauges, and the functions that name it.

use crate::metrics::{NodeGauges, Sample};
use crate::telemetry::Exporter;

macro_rules! closed_gauges {
    ($($($field:ident)+: $kind:ty;)+) => {
        /// The gauges of version 0.1.1. `docs/metrics.md` explains them.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct Gauges {
            $($(pub $field: $kind,)+)+
        }

        const FIELDS: &[&str] = &[$($(stringify!($field),)+)+];

        fn open(closed: &Gauges) -> NodeGauges {
            NodeGauges { $($($field: closed.$field,)+)+ ..NodeGauges::default() }
        }
    };
}

closed_gauges! {
    connections outbox_bytes outbox_packets outbox_largest_bytes sockets rooms sessions raft_term: u64;
    raft_is_leader: bool;
    raft_role: Option<&'static str>;
    raft_commit_index raft_applied_index feature_level known_feature_level clock_difference_seconds
    namesakes peers_up peer_queue_bytes relays_to_owners relays_from_nodes detached_sockets
    window_packets window_bytes detached_data_bytes workers remote_workers worker_sockets
    worker_pending_frames worker_waiting_connections worker_paused_connections: u64;
}

impl Gauges {
    pub fn samples(&self) -> impl Iterator<Item = Sample<u64>> {
        let known = open(self).read().into_iter().filter(|(field, _)| FIELDS.contains(field));
        known.flat_map(|(_, metric)| metric.samples()).map(|sample| {
            let Sample { name, unit, help, label, value } = sample;
            Sample { name, unit, help, label, value: value as u64 }
        })
    }
}

impl Exporter {
    /// `gauges` is called for each scrape, and must be quick.
    pub fn new(gauges: impl Fn() -> Gauges + Send + Sync + 'static) -> Self {
        Self::of_node(move || open(&gauges()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closed_gauges_are_sampled_and_exported() {
        let gauges = Gauges { connections: 3, raft_role: Some("leader"), ..Gauges::default() };
        let set = gauges.samples().filter(|sample| sample.value > 0);
        let set: Vec<_> = set.map(|sample| (sample.name, sample.value)).collect();
        assert_eq!(set, [("flotilla_connections", 3), ("flotilla_raft_role", 1)]);
        // One for each of the 30 fields, but four for the role.
        assert_eq!(gauges.samples().count(), 33);
        assert!(Exporter::new(move || gauges).render().contains("\nflotilla_connections 3\n"));
    }
}
