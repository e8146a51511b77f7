//! Rebuilds the index of a log from its files, and detects damage.

use std::fs::File;
use std::{fs, io};

use bytes::Bytes;

use super::open_log::{OpenLog, next_index};
use crate::raft::storage::log::files::{MAGIC, later_format, path_of};
use crate::raft::storage::log::record;
use crate::raft::storage::log::record::{ReadResult, Record, damaged, of_later_version};

impl OpenLog {
    /// Reads all files. A record that was cut off at the end of the last file is dropped.
    pub(super) fn replay(&mut self) -> io::Result<()> {
        let numbers = self.files.clone();
        for (nth, number) in numbers.iter().enumerate() {
            if nth > 0 && numbers[nth - 1] + 1 != *number {
                return Err(damaged("a file of the log is missing"));
            }
            let bytes = Bytes::from(fs::read(path_of(&self.directory, *number))?);
            let len = self.replay_file(*number, &bytes, nth == 0)?;
            self.open_bytes = len;
            if len == bytes.len() as u64 {
                continue;
            }
            if nth + 1 < numbers.len() {
                return Err(damaged("a file of the log ends too early"));
            }
            let file = File::options().write(true).open(path_of(&self.directory, *number))?;
            file.set_len(len)?;
            file.sync_all()?;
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

    /// Returns the length of the file up to the end of its last complete record.
    fn replay_file(&mut self, number: u64, bytes: &Bytes, first: bool) -> io::Result<u64> {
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
        }
        Ok(at as u64)
    }
}
