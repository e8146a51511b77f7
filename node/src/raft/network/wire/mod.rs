//! Converts our types to protobuf messages (`raft.proto`) and back.

mod change;
mod change_size;
mod entry;
mod presence;
mod proposal;

pub(crate) use change::{
    notice_from_wire, notice_to_wire, target as target_from_wire, target_to_wire,
};
pub(crate) use change_size::max_change_wire_bytes;
pub(crate) use entry::{
    append_from_wire, append_reply_from_wire, append_reply_to_wire, append_to_wire,
    member_from_wire, member_to_wire, membership_from_wire, membership_to_wire, meta_from_wire,
    meta_to_wire, transfer_from_wire, transfer_to_wire, vote_from_wire, vote_reply_from_wire,
    vote_reply_to_wire, vote_request_from_wire, vote_request_to_wire, vote_to_wire,
};
pub(crate) use proposal::{
    decode_change, decode_proposal, decode_with_markers, encode_change, encode_proposal,
    encode_with_markers,
};

use crate::state::FeatureLevel;

/// A message that no node of this version would send.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum WireError {
    #[error("the message is not valid protobuf")]
    Malformed,
    #[error("{0} is missing")]
    Missing(&'static str),
    #[error("{0} is not valid")]
    Invalid(&'static str),
    #[error(
        "change {0} is not known to this version of Flotilla: start the later one that wrote it"
    )]
    UnknownChange(u32),
    #[error(
        "the cluster has feature level {0}, this version of Flotilla knows {latest}: start a later one",
        latest = FeatureLevel::LATEST
    )]
    FeatureLevel(FeatureLevel),
}

impl WireError {
    /// Whether a later version wrote the message, so that it is not damaged.
    fn is_of_later_version(self) -> bool {
        matches!(self, Self::UnknownChange(_) | Self::FeatureLevel(_))
    }
}

impl From<WireError> for std::io::Error {
    fn from(error: WireError) -> Self {
        let kind = if error.is_of_later_version() {
            std::io::ErrorKind::Unsupported
        } else {
            std::io::ErrorKind::InvalidData
        };
        Self::new(kind, error)
    }
}

impl From<WireError> for tonic::Status {
    fn from(error: WireError) -> Self {
        if error.is_of_later_version() {
            Self::failed_precondition(error.to_string())
        } else {
            Self::invalid_argument(error.to_string())
        }
    }
}
