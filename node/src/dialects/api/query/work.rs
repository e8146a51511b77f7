//! Limits the time that the match of a query can take.

use std::cell::Cell;

/// The number of steps that the match of a query has left. Looking at a value takes one step;
/// looking at a text takes more, in proportion to its length.
///
/// The duration of a match depends on the query, which comes from one client, and on the value,
/// which can come from another client. Every step takes some tens of nanoseconds.
///
/// One step covers 32 bytes of text. A regular expression takes 8 steps for each byte, or 64 if its
/// compiled form exceeds 8 KiB. For one emit, a query has about a million steps, and all queries of
/// a node 16 million. After that, each further query has 256. A query that runs out counts as not
/// matched, and in `flotilla_api_queries_given_up_total`. A node evaluates equal queries once for
/// each emit.
#[derive(Debug)]
pub struct Work(Cell<usize>);

/// The number of bytes of a text that one step copies or compares.
const BYTES_PER_STEP: usize = 32;

impl Work {
    pub fn new(steps: usize) -> Self {
        Self(Cell::new(steps))
    }

    /// Returns the number of steps that are left. If it is 0, there were too few steps, and the
    /// result of the match is meaningless.
    pub fn left(&self) -> usize {
        self.0.get()
    }

    pub(super) fn is_spent(&self) -> bool {
        self.left() == 0
    }

    /// Uses up some steps. Returns `false` if none are left after that.
    pub(super) fn spend(&self, steps: usize) -> bool {
        self.0.set(self.left().saturating_sub(steps));
        !self.is_spent()
    }

    /// Uses up the steps for reading a whole text of this length.
    pub(super) fn spend_bytes(&self, bytes: usize) -> bool {
        self.spend(1 + bytes / BYTES_PER_STEP)
    }
}
