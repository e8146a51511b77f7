//! Decides whether one socket counts as a member of one room.
//!
//! Each member of a room has two memberships. When the application calls join, direct packets of
//! this node see the membership at once. Replicated packets see it only from the join's position
//! in the log on, because the delivery task applies joins and leaves in log order. So a replicated
//! packet reaches exactly the members at its own position. The exception is a worker's
//! uncommitted change: see `early_changes.rs`.

use crate::state::RoomAction;

/// Which membership decides whether a socket is in a room: the one for replicated packets
/// (`Replicated`), or the one for direct packets.
///
/// A join or leave counts for direct packets of this node as soon as it is called, and for
/// replicated packets from its position in the log on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plane {
    Replicated,
    Direct,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RoomMembership {
    pub(super) replicated: bool,
    pub(super) direct: bool,
    /// Whether the shard's `EarlyChanges` has a change of this membership.
    pub(super) has_early_change: bool,
    /// How many join and leave calls of this node have no answer yet. While there are any, the
    /// last call decides for direct packets.
    pending: u16,
}

impl RoomMembership {
    pub(super) fn counts(self, plane: Plane) -> bool {
        match plane {
            Plane::Replicated => self.replicated,
            Plane::Direct => self.direct,
        }
    }

    /// The application has called join or leave.
    pub(super) fn begin_call(&mut self, action: RoomAction) {
        self.direct = action == RoomAction::Join;
        self.pending = self.pending.saturating_add(1);
    }

    /// A call has succeeded or failed.
    pub(super) fn end_call(&mut self) {
        self.pending = self.pending.saturating_sub(1);
        if self.pending == 0 {
            self.direct = self.replicated;
        }
    }

    /// Applies a join or leave from the log. Direct packets see it only if no call is pending.
    pub(super) fn apply_committed(&mut self, action: RoomAction) {
        self.replicated = action == RoomAction::Join;
        if self.pending == 0 {
            self.direct = self.replicated;
        }
    }

    /// Whether the socket is in the room for any kind of packet.
    pub(super) fn is_member(self) -> bool {
        self.replicated || self.direct
    }

    /// Without a plane, the same as [`is_member`](Self::is_member).
    pub(super) fn is_member_in(self, plane: Option<Plane>) -> bool {
        plane.map_or_else(|| self.is_member(), |plane| self.counts(plane))
    }

    /// Whether the last call is a join, if any call has no answer yet.
    pub(super) fn pending_join(self) -> Option<bool> {
        (self.pending > 0).then_some(self.direct)
    }

    pub(super) fn is_unused(self) -> bool {
        !self.is_member() && self.pending == 0 && !self.has_early_change
    }
}
