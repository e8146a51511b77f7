//! What every node does as a member: register, renew its lease, and leave.

pub(super) mod duplicate_names;
pub(super) mod lease_renewal;
pub(super) mod leave_notice;
pub(super) mod member_state;
mod own_lease;
pub(super) mod registration;
pub(in crate::raft) mod role;
pub(in crate::raft) mod status;
