//! Rebuilds the index of a log from its files, and detects damage.

use std::fs::File;
use std::{fs, io};

use bytes::Bytes;
use tracing::warn;

use super::open_log::{OpenLog, next_index};
use crate::metrics;
use crate::raft::storage::log::files::{MAGIC, later_format, path_of};
use crate::raft::storage::log::record;
use crate::raft::storage::log::record::{ReadResult, Record, damaged, of_later_version};

/// What a log does if it finds a bad record while it opens.
#[derive(Clone, Copy, Debug)]
pub(crate) enum OnDamage {
    /// Fails, unless a power cut explains the record. The entries up to `mark` were synced, and so
    /// was a vote of `term`.
    Refuse { mark: Option<u64>, term: u64 },
    /// Ends before the record, and leaves the damaged file as it is. Such a log is only for reading.
    Stop,
}

impl OpenLog {
    /// Reads all files. A half-written record at the end of the last file is dropped.
    pub(super) fn replay(&mut self, on_damage: OnDamage) -> io::Result<()> {
        let (mark, term) = match on_damage {
            OnDamage::Refuse { mark, term } => (mark, term),
            OnDamage::Stop => (None, 0),
        };
        let error = match self.replay_files(mark, term) {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => error,
            result => return result,
        };
        let damage = match self.state.last {
            Some(id) => format!("{error}, after entry {} of term {}", id.index, id.leader_id.term),
            None => error.to_string(),
        };
        if let OnDamage::Stop = on_damage {
            self.damage = Some(damage);
            return Ok(());
        }
        Err(damaged(format!(
            "{damage}. If no other node has the data, `flotilla recover` keeps what precedes this"
        )))
    }

    fn replay_files(&mut self, mark: Option<u64>, term: u64) -> io::Result<()> {
        let numbers = self.files.clone();
        for (nth, number) in numbers.iter().enumerate() {
            if nth > 0 && numbers[nth - 1] + 1 != *number {
                return Err(damaged("a file of the log is missing"));
            }
            let bytes = Bytes::from(fs::read(path_of(&self.directory, *number))?);
            let is_last = nth + 1 == numbers.len();
            let replayed = self.replay_file(*number, &bytes, nth == 0);
            if is_last && self.state.vote.map_or(0, |vote| vote.leader_id.term) < term {
                replayed?;
                // The node could vote twice in that term.
                return Err(damaged(format!("the vote of term {term} is missing")));
            }
            match replayed {
                Ok(()) if self.open_bytes == bytes.len() as u64 => {}
                Ok(()) if is_last => self.drop_tail(&bytes)?,
                Ok(()) => return Err(damaged("a file of the log ends too early")),
                Err(_) if is_last && self.is_torn(&bytes, mark) => self.drop_tail(&bytes)?,
                Err(error) => return Err(error),
            }
        }
        let after_last = next_index(self.state.last);
        let first = self.rows.front().map_or(after_last, |row| row.id.index);
        // The first entry of a log may have any index.
        let is_whole = self.files[0] == 0 && self.state.purged.is_none();
        if is_whole || first == next_index(self.state.purged) {
            Ok(())
        } else {
            Err(damaged("entries are missing"))
        }
    }

    /// Whether the bad record at `open_bytes` is a write that a power cut has interrupted.
    fn is_torn(&self, file: &[u8], mark: Option<u64>) -> bool {
        let Some(hole) = record::unwritten_part(file, self.open_bytes as usize) else {
            return false;
        };
        match mark {
            Some(mark) => next_index(self.state.last) > mark,
            // A disk may write later sectors first. But without a mark, they may be synced data.
            None => file[hole..].iter().all(|byte| *byte == 0),
        }
    }

    /// Ends the last file, which has this content, at `open_bytes`.
    fn drop_tail(&mut self, content: &[u8]) -> io::Result<()> {
        let file =
            File::options().write(true).open(path_of(&self.directory, self.open_number()))?;
        file.set_len(self.open_bytes)?;
        file.sync_all()?;
        // Zeros alone are space that was prepared for records.
        if let Some(last) = content[self.open_bytes as usize..].iter().rposition(|byte| *byte != 0)
        {
            metrics::TORN_WRITES.add(1);
            warn!(
                bytes = last + 1,
                "dropped a half-written record at the end of the log, as a crash leaves it"
            );
        }
        if self.open_bytes == 0 {
            self.put_head();
        }
        Ok(())
    }

    /// Sets `open_bytes` to the end of the last good record, even if it fails.
    fn replay_file(&mut self, number: u64, bytes: &Bytes, first: bool) -> io::Result<()> {
        self.open_bytes = 0;
        if let Some(format) = later_format(bytes) {
            return Err(of_later_version(format_args!("a file of format {format}")));
        }
        if !bytes.starts_with(MAGIC) {
            return Err(damaged("a file of the log has wrong magic bytes"));
        }
        let mut at = MAGIC.len();
        while at < bytes.len() {
            let ReadResult::Record(record, len) = record::read(&bytes.slice(at..))? else { break };
            let begins = at == MAGIC.len();
            match record {
                Record::State(state) if begins && first => self.state = state,
                Record::State(state) if begins => {
                    if (state.purged, state.last) != (self.state.purged, self.state.last) {
                        return Err(damaged("a file of the log does not follow the one before"));
                    }
                }
                Record::State(_) => return Err(damaged("a file of the log has a second head")),
                _ if begins => return Err(damaged("a file of the log has no head")),
                Record::Entry(entry) => {
                    self.add(entry, number, at as u64, len)?;
                    self.evict(number);
                }
                Record::TruncatedAfter(last) => self.forget_after(last),
                Record::PurgedUpto(upto) => self.forget_upto(upto),
                Record::Committed(id) => self.state.committed = Some(id),
                Record::Vote(vote) => self.state.vote = Some(vote),
            }
            at += len;
            self.open_bytes = at as u64;
        }
        Ok(())
    }
}
