//! Carries out a worker's emits, joins, leaves and disconnects, in its order and only once.

pub(super) mod data_with_rooms;
pub(super) mod incoming;
pub(super) mod last_changes;
pub(super) mod numbered_calls;
pub(super) mod packet_check;
pub(super) mod pending_changes;
pub(super) mod repeated_calls;
pub(super) mod room_changes;
pub(super) mod used_namespace;
pub(super) mod waiting_removals;
pub(super) mod worker_actions;
