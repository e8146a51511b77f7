//! Ends the sockets that their clients can no longer recover, and removes expired packets.

use std::sync::Arc;

use crate::state::State;
use crate::state::change::feature_level::FeatureLevel;
use crate::state::change::id::SocketBits;
use crate::state::change::outcome::Outcome;
use crate::state::change::{ChangeContext, Namespace, Owner};
use crate::state::recovery::departures::Departure;

impl State {
    /// How many packets, and how many sockets, one `WindowExpired` removes at most. If more have
    /// expired, the leader proposes another one.
    pub(in crate::state) fn max_expired(&self) -> (usize, usize) {
        if self.feature_level >= FeatureLevel::FOURTH { (2_000, 200) } else { (10_000, 10_000) }
    }

    /// Ends a socket that its client can no longer recover.
    pub(super) fn end_unrecoverable(
        &mut self,
        id: &SocketBits,
        stamp_ms: u64,
        departure: Departure,
    ) {
        let node = self.history(id).map(|history| history.node);
        if let Some(row) = self.remove_socket(id) {
            // If the socket has an owner, the owner runs its disconnect handlers.
            if let (Some(node), Owner::NOBODY) = (node, row.scope.owner) {
                self.record_departed_if_hooked(id, &row, node, departure, stamp_ms);
            }
            let session = row.session;
            self.note_end(id, row, stamp_ms);
            self.leave_session(&session, id, stamp_ms);
        }
    }

    /// Removes packets, detached sockets and disconnects that are older than the window. The
    /// timestamp of the leader's proposal decides.
    pub(super) fn window_expired(
        &mut self,
        context: ChangeContext,
        namespace: &Namespace,
    ) -> Outcome {
        let (max_packets, max_sockets) = self.max_expired();
        let Some(window) = self.windows.get_mut(namespace) else { return Outcome::Applied };
        let sockets = &self.sockets;
        let has_members = |room: &str| sockets.room(namespace, room).is_some();
        let window = Arc::make_mut(window);
        window.evict_overdue(context.stamp_ms, max_packets, has_members);
        window.disconnects.expire(window.terms.max_age_ms, context.stamp_ms, max_packets);
        let overdue: Vec<_> = window.overdue(context.stamp_ms).take(max_sockets).collect();
        for id in overdue {
            self.end_unrecoverable(&id, context.stamp_ms, Departure::WindowEnded);
        }
        self.forget_unused_window(namespace);
        Outcome::Applied
    }
}
