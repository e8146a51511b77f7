//! Ends the sockets that their clients can no longer recover, and removes expired packets.

use std::sync::Arc;

use crate::state::State;
use crate::state::change::id::SocketBits;
use crate::state::change::outcome::Outcome;
use crate::state::change::{ChangeContext, Namespace, Owner};
use crate::state::recovery::departures::Departure;

/// The maximum number of packets, and of sockets, that one `WindowExpired` removes. If more have
/// expired, the leader proposes another one.
const MAX_EXPIRED: usize = 10_000;

impl State {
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
            self.leave_session(&row.session, id, stamp_ms);
        }
    }

    /// Removes packets, detached sockets and disconnects that are older than the window. The
    /// timestamp of the leader's proposal decides.
    pub(super) fn window_expired(
        &mut self,
        context: ChangeContext,
        namespace: &Namespace,
    ) -> Outcome {
        let Some(window) = self.windows.get_mut(namespace) else { return Outcome::Applied };
        let sockets = &self.sockets;
        let has_members = |room: &str| sockets.room(namespace, room).is_some();
        let window = Arc::make_mut(window);
        window.evict_overdue(context.stamp_ms, MAX_EXPIRED, has_members);
        window.disconnects.expire(window.terms.max_age_ms, context.stamp_ms, MAX_EXPIRED);
        let overdue: Vec<_> = window.overdue(context.stamp_ms).take(MAX_EXPIRED).collect();
        for id in overdue {
            self.end_unrecoverable(&id, context.stamp_ms, Departure::WindowEnded);
        }
        self.forget_unused_window(namespace);
        Outcome::Applied
    }
}
