//! Reads the sizes of the tables that can fill slowly, for a scrape or for `flotilla status`.

use super::admin_view::AdminView;
use crate::metrics::{self, Table, TableUsage};
use crate::state::MAX_REVOCATIONS;
use crate::util::{limits, system};

/// Lists the tables that this node has.
pub(super) fn usage(node: &AdminView) -> Vec<TableUsage> {
    let raft = &node.backbone.raft;
    let view = raft.view();
    let now_ms = raft.cluster_time_ms();
    let presence = &view.presence().queue;
    let (data_bytes, max_data_bytes) = view.fullest_detached_data();
    let (copy_bytes, max_copy_bytes) = view.fullest_data_copies();
    let (snapshot_bytes, max_snapshot_bytes) = raft.snapshot_usage();
    let mut tables = vec![
        Table::SESSIONS.usage(view.sessions_bytes(), node.max_session_bytes),
        Table::IDEMPOTENCY_KEYS
            .usage(view.live_once_keys(now_ms) as u64, node.max_idempotency_keys.into()),
        Table::PRESENCE_EVENTS.usage(presence.len() as u64, presence.capacity()),
        Table::DETACHED_DATA.usage(data_bytes, max_data_bytes),
        Table::DATA_COPIES.usage(copy_bytes, max_copy_bytes),
        Table::SNAPSHOT.usage(snapshot_bytes, max_snapshot_bytes),
    ];
    if node.has_client_port && system::open_file_limit().is_some() {
        // Where the system does not count open files cheaply, the clients are most of them.
        let connections = node.transport.connection_count() as u64;
        let files = metrics::open_file_count().unwrap_or(connections);
        tables.push(Table::OPEN_FILES.usage(files, limits::max_files_with_clients()));
    }
    tables.push(Table::REVOCATIONS.usage(view.revocations_len() as u64, MAX_REVOCATIONS as u64));
    let revoked_logins = view.revoked_logins_len() as u64;
    tables.push(Table::REVOKED_LOGINS.usage(revoked_logins, MAX_REVOCATIONS as u64));
    tables.extend(node.gateway.iter().map(|it| it.awaited_acks_usage()));
    // Further tables go above this line.
    tables
}
