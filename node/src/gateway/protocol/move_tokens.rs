//! The two strings that a worker carries from one node to the other when it moves its link.

use std::fmt;
use std::str::FromStr;

use crate::state::NodeId;

/// From the old node to the new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MoveTicket {
    pub(crate) agent: u64,
    /// The new node must have fewer workers than this.
    pub(crate) limit: usize,
}

impl MoveTicket {
    /// The limit for a return to the preferred node.
    pub(crate) const ONLY_PREFERRED: usize = 0;
    const ANY_NODE: usize = u32::MAX as usize;

    /// Whether the old node stops, and no node has taken the worker at the first attempt.
    pub(crate) fn is_last_resort(self) -> bool {
        self.limit >= Self::ANY_NODE
    }
}

/// From the new node to the old one: names the link that waits there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ArrivalToken {
    pub(crate) node: NodeId,
    pub(crate) id: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct InvalidToken;

fn parse_pair<A: FromStr, B: FromStr>(text: &str) -> Result<(A, B), InvalidToken> {
    let (first, second) = text.split_once('.').ok_or(InvalidToken)?;
    first.parse().ok().zip(second.parse().ok()).ok_or(InvalidToken)
}

impl fmt::Display for MoveTicket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.agent, self.limit.min(Self::ANY_NODE))
    }
}

impl FromStr for MoveTicket {
    type Err = InvalidToken;

    fn from_str(text: &str) -> Result<Self, InvalidToken> {
        parse_pair(text).map(|(agent, limit)| Self { agent, limit })
    }
}

impl fmt::Display for ArrivalToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.node, self.id)
    }
}

impl FromStr for ArrivalToken {
    type Err = InvalidToken;

    fn from_str(text: &str) -> Result<Self, InvalidToken> {
        parse_pair(text).map(|(node, id)| Self { node, id })
    }
}
