//! The frames that end the asks of a worker.

use serde::{Deserialize, Serialize};

use super::cores::outgoing::answered;
use crate::apps::services::gateway::protocol::Frames;

/// An ask that a task answers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum TaskAsk {
    Fetch(u64),
    Other(u64),
}

impl TaskAsk {
    /// The frame that ends the ask as incomplete.
    pub(super) fn failure(self) -> Frames {
        match self {
            Self::Fetch(ask) => Frames::one("sockets", format_args!("{ask},[],false")),
            Self::Other(ask) => answered(ask, false),
        }
    }
}
