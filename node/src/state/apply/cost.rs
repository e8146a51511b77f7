//! Estimates how many sockets a proposal visits.

use crate::state::State;
use crate::state::change::Change;
use crate::state::change::login::user_hash;
use crate::state::lookup::select::MANY_SOCKETS;

impl State {
    /// Stops counting at [`MANY_SOCKETS`]. A socket counts once for each room that it
    /// joins or leaves. A bucket or a revocation counts like a socket. The result may differ
    /// between nodes, so it must not decide an outcome.
    pub(crate) fn visits(&self, changes: &[Change]) -> usize {
        // An earlier join may have filled the rooms that a later change selects.
        let (mut total, mut widest_join) = (0, 0);
        for change in changes {
            let visited =
                |namespace, target| self.selection_cost(namespace, target).max(widest_join);
            total += change.selection().map_or(0, |(_, target)| target.except.len() / 8);
            total += match change {
                Change::Join { rooms, .. } | Change::Leave { rooms, .. } => rooms.len() / 2,
                Change::JoinMatching { namespace, target, rooms } => {
                    widest_join = visited(namespace, target);
                    widest_join * rooms.len().max(1)
                }
                Change::LeaveMatching { namespace, target, rooms } => {
                    visited(namespace, target) * rooms.len().max(1)
                }
                Change::DisconnectMatching { namespace, target, .. }
                | Change::ReconnectMatching { namespace, target, .. } => visited(namespace, target),
                Change::SessionMerge(merge) if !merge.target.is_by_id() => {
                    visited(&merge.namespace, &merge.target)
                }
                Change::Revoke(revoke) => {
                    self.sockets.of_user(user_hash(&revoke.user)).take(MANY_SOCKETS).count()
                }
                Change::NextSlice { .. } => {
                    self.sliced_calls.first().map_or(0, |it| it.call.selection().1.rooms.len() / 4)
                }
                Change::WindowKeys(_) => self.sockets.len(),
                Change::PlaceBucket(_) => 1,
                Change::ReleaseBuckets { buckets, .. } => {
                    buckets.len() + self.workers.buckets.cleanup_cost()
                }
                Change::RevocationsExpired { .. } => self.revocations.expiry_cost(),
                _ => 0,
            };
            if total >= MANY_SOCKETS {
                break;
            }
        }
        total
    }
}
