//! The tables that can fill slowly, and how full they are.
//!
//! Each [`Table`] gets a row of `flotilla_table_usage_ratio`, a warning in `flotilla status`, and
//! the alert `FlotillaTableFillsUp`. `node/tables.rs` reads the sizes when an operator asks.

use super::declare::{GaugeValue, Rows};

/// `flotilla status` warns from this usage on. The alert in `deploy/alerts.yml` has the same value.
const WARNING_RATIO: f64 = 0.8;

/// A table with a limit, whose entries belong to more than one client.
#[derive(Debug)]
pub(crate) struct Table {
    /// The value of the label `table`. `docs/operations/runbook.md` has a row for each.
    label: &'static str,
    /// Whether all nodes have the same entries.
    is_replicated: bool,
    /// What the limit counts, in the plural.
    entries: &'static str,
    /// What a full table does, and a remedy that also works on a full table.
    advice: &'static str,
}

impl Table {
    pub(crate) const REVOCATIONS: Self = Self {
        label: "revocations",
        is_replicated: true,
        entries: "users with revoked tokens",
        advice: "At the limit, revoke fails. Set auth.max_lifetime, or lower it",
    };

    pub(crate) const REVOKED_LOGINS: Self = Self {
        label: "revoked_logins",
        is_replicated: true,
        entries: "revoked logins",
        advice: "At the limit, revoke fails for a login. Lower auth.max_lifetime",
    };

    pub(crate) const WORKER_ACKS: Self = Self {
        label: "worker_acks",
        is_replicated: false,
        entries: "emits of one worker that wait for acks",
        advice: "At the limit, the oldest ignored acks are given up. Emit with a timeout, or \
                 without a callback. A restart of the worker empties the table",
    };

    pub(crate) const SESSIONS: Self = Self {
        label: "sessions",
        is_replicated: true,
        entries: "bytes",
        advice: "At the limit, no session can be created or grow. Raise session.max_total_bytes \
                 on all nodes",
    };

    pub(crate) const IDEMPOTENCY_KEYS: Self = Self {
        label: "idempotency_keys",
        is_replicated: true,
        entries: "keys of the last 5 minutes",
        advice: "At the limit, calls with a new key fail. Raise push.max_keys, or put calls into \
                 batches",
    };

    pub(crate) const PRESENCE_EVENTS: Self = Self {
        label: "presence_events",
        is_replicated: true,
        entries: "unconfirmed events",
        advice: "At the limit, the backend misses whole visits. Repair the backend, so that it \
                 confirms the events",
    };

    pub(crate) const DETACHED_DATA: Self = Self {
        label: "detached_data",
        is_replicated: true,
        entries: "bytes of socket.data of offline clients in one namespace",
        advice: "At the limit, recovered sockets have empty data. Raise max_bytes in the \
                 recovery settings of the namespace",
    };

    pub(crate) const SNAPSHOT: Self = Self {
        label: "snapshot",
        is_replicated: true,
        entries: "bytes of the replicated state",
        advice: "Beyond the limit, a new or lagging node cannot catch up. Shrink the recovery \
                 windows or the sessions, or move clients to a second cluster",
    };

    pub(crate) const OPEN_FILES: Self = Self {
        label: "open_files",
        is_replicated: false,
        entries: "open files",
        advice: "At the limit, the node refuses new clients. Raise its limit of open files, or \
                 add a node and run flotilla rebalance",
    };

    pub(crate) const DATA_COPIES: Self = Self {
        label: "data_copies",
        is_replicated: true,
        entries: "bytes of copies of socket.data",
        advice: "At the limit, clients get new sockets after a node's crash. Raise max_bytes in \
                 the recovery settings",
    };

    // Further tables go above this line.

    pub(crate) fn usage(&'static self, used: u64, limit: u64) -> TableUsage {
        TableUsage { table: self, used, limit }
    }
}

/// How full a table is. Of several tables of one kind, such as one for each worker, the fullest.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TableUsage {
    table: &'static Table,
    used: u64,
    limit: u64,
}

impl TableUsage {
    pub(crate) fn is_replicated(&self) -> bool {
        self.table.is_replicated
    }

    /// Above 1 if the operator has lowered the limit. A limit of 0 turns its table off.
    fn ratio(&self) -> f64 {
        if self.limit == 0 { 0.0 } else { self.used as f64 / self.limit as f64 }
    }

    /// The sentence for `flotilla status`, if the table is nearly full. `node` has measured it.
    pub(crate) fn warning(&self, node: &str) -> Option<String> {
        let Self { table: Table { label, entries, advice, .. }, used, limit } = self;
        let place = if self.is_replicated() { "the cluster" } else { node };
        (self.ratio() >= WARNING_RATIO).then(|| {
            let percent = u128::from(*used) * 100 / u128::from(*limit);
            format!(
                "the table {label} of {place} is {percent} % full: {used} of {limit} {entries}. \
                 {advice}"
            )
        })
    }
}

impl GaugeValue for Vec<TableUsage> {
    fn rows(&self) -> Rows<f64> {
        self.iter().map(|usage| (usage.table.label, usage.ratio())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_warns_from_80_percent_on() {
        let warning = |used, limit| Table::REVOCATIONS.usage(used, limit).warning("n1");
        assert_eq!([warning(0, 1000), warning(799, 1000), warning(0, 0)], [None, None, None]);
        let start = "the table revocations of the cluster is 80 % full: 800 of 1000 users";
        assert!(warning(800, 1000).unwrap().starts_with(start));
        assert!(warning(1500, 1000).unwrap().contains(" 150 % full"));
    }
}
