//! Applies committed entries to the replicated state, and hands their effects to this process.

pub(super) mod apply_outputs;
pub(super) mod call_waiters;
pub(super) mod compaction;
pub(super) mod delivery_batch;
pub(super) mod effect_batch;
pub(super) mod in_flight_waiters;
pub(super) mod log_history;
pub(super) mod own_packets;
pub(super) mod own_registration;
pub(super) mod packet_states;
pub(super) mod recent_reconnects;
pub(super) mod state_machine;
pub(super) mod view;
