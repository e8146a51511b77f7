//! Manages who belongs to the cluster, who votes, and who is alive.
//!
//! - `raft_shared` is the state that all these tasks work on.
//! - `discovery` asks other nodes who they are, and notices mistakes of operators.
//! - `bootstrap` finds or forms the cluster; `forming` makes the decisions.
//! - `waiting` tells operators why a node has no cluster yet.
//! - `member` is what every node does: it registers, renews its lease, and leaves.
//! - `leader` is what the leader does: it grants leases, declares nodes dead, and chooses the
//!   voters.
//! - `health` takes this node out of service, while the other nodes can serve its clients.
//! - `leader_watch` follows who leads. `quorum_watch` tells a draining node which voters answer.
//! - `operator_commands` lists the members, and removes one that is gone for good.
//!
//! `node/admin_view.rs` says why a node is not ready. `node/health.rs` closes the connections of a
//! node that is out of service, and `node/operations.rs` collects the facts for `flotilla status`.

mod bootstrap;
pub(super) mod campaign_pause;
pub(super) mod discovery;
mod forming;
pub(super) mod health;
pub(super) mod leader;
pub(super) mod leader_watch;
pub(super) mod member;
pub(super) mod operator_commands;
pub(super) mod quorum_watch;
pub(super) mod raft_shared;
mod waiting;

pub(crate) use bootstrap::pledge;
pub(crate) use discovery::peer_discovery::{meet, note_misdirected_call};
pub(crate) use leader::join_requests::join;
pub(crate) use leader::leader_state::LeaderState;
pub use leader::leader_state::SessionLimit;
pub(crate) use leader::voters_task::remove_member;
pub(crate) use leader::{renew, run_leader_tasks};
pub(crate) use member::duplicate_names::duplicate_names;
pub(crate) use member::leave_notice::{ask_for_successor, is_removed, report_exit, still_votes};
pub(crate) use member::member_state::MemberState;
pub(crate) use member::registration::run_member_tasks;
pub(crate) use waiting::wait_reasons::WaitReasons;
