//! The position of a change in the log.

/// A position in the log: the index of an entry, and the number of a change within this entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LogPosition {
    pub(crate) index: u64,
    pub(crate) position: u32,
}

impl LogPosition {
    /// A position after all others.
    pub(crate) const END: Self = Self { index: u64::MAX, position: u32::MAX };

    /// The previous position. There may be no change at it.
    pub(crate) fn before(self) -> Self {
        match self.position.checked_sub(1) {
            Some(position) => Self { position, ..self },
            None if self.index == 0 => self,
            None => Self { index: self.index - 1, position: u32::MAX },
        }
    }

    /// The position of the change `seq` in the entry `index`. `first_seq` is the sequence number
    /// of the entry's first change.
    pub(crate) fn of(index: u64, first_seq: u64, seq: u64) -> Self {
        let position = seq.saturating_sub(first_seq).try_into().unwrap_or(u32::MAX);
        Self { index, position }
    }
}

/// A part of the log without a packet for a certain socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EmptySpan {
    /// The span begins after this position.
    pub(crate) after: LogPosition,
    /// The last position of the span.
    pub(crate) through: LogPosition,
}

impl EmptySpan {
    /// A client has all its packets up to `offset`. Returns the last position for which that is
    /// known to be true as well. `spans` must be in the order of the log.
    pub(crate) fn skip(spans: &[Self], offset: LogPosition) -> LogPosition {
        spans.iter().fold(offset, |offset, span| {
            if span.after <= offset { offset.max(span.through) } else { offset }
        })
    }
}
