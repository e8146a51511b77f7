//! Bugs that a simulation can plant in its nodes, to show that its checks find them. Without the
//! feature `planted-bugs`, no node can have one.

use crate::state::{Effect, Effects, NodeId, Proposal};

/// A rule that a node breaks on purpose. Only a simulated node can have such a bug
/// (`MemoryDisk::with_planted_bug`): no setting enables one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlantedBug {
    /// The nodes apply a proposal again when it is repeated.
    NoDedup,
    /// A node that lost its lease continues as if it held the lease.
    NoFence,
    /// A node delivers its own packets when it proposes them, not when they are committed.
    DeliveryBeforeCommit,
    /// A recovered client does not get the first packet that it missed.
    ReplaySkipsFirst,
    /// A recovered client gets the last packet again that it already has.
    ReplayRepeatsLast,
    /// The old connection of a socket continues after another connection has claimed the socket.
    OldConnectionStays,
    /// A node reads its own pledge after it has asked the peers, not before.
    PledgeReadLate,
    /// A follower confirms the entries whose sync it delays, before that sync.
    ConfirmationBeforeSync,
}

/// The same for parcels (`ParcelSettings::bug`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ParcelBug {
    /// A ticket has only the hash of each packet's first room.
    FirstRoomOnly,
    /// Only the sender has a parcel.
    NoKeeper,
    /// The sockets of lost packets stay connected.
    LossIgnored,
}

/// The bug of this node, if there is one.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Planted(pub(in crate::raft) Option<PlantedBug>);

impl Planted {
    pub(crate) fn has(self, bug: PlantedBug) -> bool {
        cfg!(feature = "planted-bugs") && self.0 == Some(bug)
    }

    /// Whether the delivery task must not get this effect, for
    /// [`DeliveryBeforeCommit`](PlantedBug::DeliveryBeforeCommit) and
    /// [`OldConnectionStays`](PlantedBug::OldConnectionStays).
    pub(in crate::raft) fn hides(self, effect: &Effect, me: NodeId) -> bool {
        match effect {
            Effect::Packet(_, origin) => {
                self.has(PlantedBug::DeliveryBeforeCommit) && origin.node == me
            }
            Effect::SocketTaken { .. } => self.has(PlantedBug::OldConnectionStays),
            _ => false,
        }
    }

    /// Makes a repeated proposal look new, for [`NoDedup`](PlantedBug::NoDedup). `last_seq`
    /// returns the last sequence number of a node that was applied.
    pub(in crate::raft) fn renumber(
        self,
        proposal: &mut Proposal,
        last_seq: impl FnOnce(NodeId) -> Option<u64>,
    ) {
        if self.has(PlantedBug::NoDedup)
            && let Some(last_seq) = last_seq(proposal.node)
        {
            proposal.first_seq = last_seq + 1;
        }
    }

    /// Changes the first packet that a recovered client gets, for
    /// [`ReplaySkipsFirst`](PlantedBug::ReplaySkipsFirst) and
    /// [`ReplayRepeatsLast`](PlantedBug::ReplayRepeatsLast).
    pub(in crate::raft) fn shift_backlog(self, effects: &mut Effects) {
        let (skips, repeats) =
            (self.has(PlantedBug::ReplaySkipsFirst), self.has(PlantedBug::ReplayRepeatsLast));
        if !skips && !repeats {
            return;
        }
        for effect in effects {
            let Effect::SocketRecovered { recovered, .. } = effect else { continue };
            if skips {
                recovered.backlog.skip_first_packet();
            } else {
                recovered.backlog.repeat_previous_packet();
            }
        }
    }
}
