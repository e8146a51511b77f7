//! A list of texts that several readers follow, each with a cursor of its own. It keeps the newest
//! texts.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

/// How many texts are kept. A reader that asks twice a second misses none, unless very many
/// clients come and go.
const MAX_ENTRIES: usize = 10_000;

/// How long all kept texts may be together.
const MAX_BYTES: usize = 8 << 20;

#[derive(Debug)]
pub(crate) struct Journal {
    /// Keeps a reader from using the cursor of another journal.
    id: u64,
    /// How many texts were ever added.
    added: u64,
    entries: VecDeque<String>,
    bytes: usize,
}

/// How far a reader has come in a journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JournalCursor {
    journal: u64,
    read: u64,
}

impl Journal {
    /// Creates an empty journal. `id` must differ from that of every other journal.
    pub(crate) fn new(id: u64) -> Self {
        Self { id, added: 0, entries: VecDeque::new(), bytes: 0 }
    }

    pub(crate) fn push(&mut self, entry: String) {
        self.added += 1;
        self.bytes += entry.len();
        self.entries.push_back(entry);
        while self.entries.len() > MAX_ENTRIES || self.bytes > MAX_BYTES {
            let Some(oldest) = self.entries.pop_front() else { return };
            self.bytes -= oldest.len();
        }
    }

    /// The cursor of a reader that has read everything.
    pub(crate) fn end(&self) -> JournalCursor {
        JournalCursor { journal: self.id, read: self.added }
    }

    /// Whether the reader can continue: one of its cursors is for this journal, and all texts that
    /// it has not read are still here.
    pub(crate) fn can_continue(&self, cursors: &[JournalCursor]) -> bool {
        self.first_unread(cursors).is_some()
    }

    /// Returns what the reader has not read yet. `None` if it cannot continue.
    pub(crate) fn unread(&self, cursors: &[JournalCursor]) -> Option<Vec<String>> {
        let first = self.first_unread(cursors)?;
        Some(self.entries.range(first..).cloned().collect())
    }

    fn first_unread(&self, cursors: &[JournalCursor]) -> Option<usize> {
        let cursor = cursors.iter().find(|cursor| cursor.journal == self.id)?;
        let unread = usize::try_from(self.added.checked_sub(cursor.read)?).ok()?;
        self.entries.len().checked_sub(unread)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reader_gets_each_text_once() {
        let mut journal = Journal::new(1);
        journal.push("a".to_owned());
        let cursor = journal.end();
        assert_eq!(journal.unread(&[cursor]), Some(Vec::new()));
        journal.push("b".to_owned());
        journal.push("c".to_owned());
        let other = Journal::new(2).end();
        assert_eq!(journal.unread(&[other, cursor]), Some(vec!["b".to_owned(), "c".to_owned()]));
        assert_eq!(journal.unread(&[journal.end()]), Some(Vec::new()));
    }

    #[test]
    fn reader_that_missed_texts_or_has_another_journal_cannot_continue() {
        let mut journal = Journal::new(1);
        let start = journal.end();
        for _ in 0..MAX_ENTRIES {
            journal.push("a".to_owned());
        }
        assert!(journal.can_continue(&[start]));
        journal.push("a".to_owned());
        assert!(!journal.can_continue(&[start]));
        assert!(!journal.can_continue(&[]));
        assert!(!journal.can_continue(&[Journal::new(2).end()]));
    }

    #[test]
    fn long_texts_are_dropped_earlier() {
        let mut journal = Journal::new(1);
        let start = journal.end();
        for _ in 0..9 {
            journal.push("a".repeat(MAX_BYTES / 8));
        }
        assert!(!journal.can_continue(&[start]));
        assert_eq!((journal.entries.len(), journal.bytes), (8, MAX_BYTES));
    }
}
