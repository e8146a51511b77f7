//! The difference between two texts, as copies from the old text and insertions.
//!
//! This is delta encoding by block matching, as in xdelta. Its time is linear in both texts.

use serde::{Deserialize, Serialize};

/// The old text is indexed in blocks of this size. A shorter match would save nothing.
const BLOCK: usize = 16;

/// The most that a piece takes in a message, without its insertion.
const PIECE_BYTES: usize = 24;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct TextPatch(pub(crate) Vec<PatchPiece>);

/// An insertion, and then the start and the length of a copy from the old text, in bytes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct PatchPiece(pub(crate) String, pub(crate) u32, pub(crate) u32);

impl TextPatch {
    /// Returns `None` unless the patch is at most half as large as `new`.
    pub(crate) fn between(old: &str, new: &str) -> Option<Self> {
        u32::try_from(old.len()).ok()?;
        let (from, to) = (old.as_bytes(), new.as_bytes());
        let prefix = common_prefix(from, to);
        let suffix = common_suffix(&from[prefix..], &to[prefix..]);
        let end = to.len() - suffix;
        // Only the changed middle is indexed, so a single small change costs no index.
        let mut blocks = foldhash::HashMap::default();
        let (middle, _rest) = from[prefix..from.len() - suffix].as_chunks::<BLOCK>();
        for (number, block) in middle.iter().enumerate() {
            blocks.entry(block.as_slice()).or_insert(prefix + number * BLOCK);
        }

        let mut writer = PatchWriter { new, written: 0, pieces: Vec::new() };
        writer.copy(0, 0, prefix);
        let mut at = prefix;
        while at + BLOCK <= end && !blocks.is_empty() {
            let Some(&start) = blocks.get(&to[at..at + BLOCK]) else {
                at += 1;
                continue;
            };
            let before = common_suffix(&from[..start], &to[writer.written..at]);
            let after = common_prefix(&from[start..], &to[at..end]);
            writer.copy(at - before, start - before, before + after);
            at += after;
        }
        writer.copy(end, from.len() - suffix, suffix);
        Some(writer.finish()).filter(|patch| patch.max_bytes() <= new.len() / 2)
    }

    /// Returns `None` if the patch does not fit `old`, or if the result is longer than `max_len`.
    pub(crate) fn apply(&self, old: &str, max_len: usize) -> Option<String> {
        let lengths = self.0.iter().map(|PatchPiece(insert, _, len)| insert.len() + *len as usize);
        let total = Some(lengths.sum()).filter(|total| *total <= max_len)?;
        let mut new = String::with_capacity(total);
        for PatchPiece(insert, start, len) in &self.0 {
            new.push_str(insert);
            new.push_str(old.get(*start as usize..)?.get(..*len as usize)?);
        }
        Some(new)
    }

    /// An upper bound of its size in a log entry.
    pub(crate) fn max_bytes(&self) -> usize {
        self.0.iter().map(|PatchPiece(insert, ..)| insert.len() + PIECE_BYTES).sum()
    }
}

struct PatchWriter<'a> {
    new: &'a str,
    /// The pieces produce the new text up to this position.
    written: usize,
    pieces: Vec<PatchPiece>,
}

impl PatchWriter<'_> {
    /// Records that `len` bytes at `at` in the new text equal those at `start` in the old one.
    fn copy(&mut self, at: usize, start: usize, len: usize) {
        // Two different characters can share their first or their last bytes.
        let mut boundaries = (at..=at + len).filter(|at| self.new.is_char_boundary(*at));
        let (Some(first), Some(last)) = (boundaries.next(), boundaries.next_back()) else { return };
        let insert = self.new[self.written..first].to_owned();
        self.pieces.push(PatchPiece(insert, (start + first - at) as u32, (last - first) as u32));
        self.written = last;
    }

    fn finish(mut self) -> TextPatch {
        if self.written < self.new.len() {
            self.pieces.push(PatchPiece(self.new[self.written..].to_owned(), 0, 0));
        }
        TextPatch(self.pieces)
    }
}

/// Compares whole blocks first, which is several times faster than single bytes.
fn common_prefix(one: &[u8], other: &[u8]) -> usize {
    let blocks = one.as_chunks::<BLOCK>().0.iter().zip(other.as_chunks::<BLOCK>().0);
    let skipped = BLOCK * blocks.take_while(|(one, other)| one == other).count();
    let bytes = one[skipped..].iter().zip(&other[skipped..]);
    skipped + bytes.take_while(|(one, other)| one == other).count()
}

fn common_suffix(one: &[u8], other: &[u8]) -> usize {
    let blocks = one.rchunks_exact(BLOCK).zip(other.rchunks_exact(BLOCK));
    let skipped = BLOCK * blocks.take_while(|(one, other)| one == other).count();
    let bytes = one.iter().rev().skip(skipped).zip(other.iter().rev().skip(skipped));
    skipped + bytes.take_while(|(one, other)| one == other).count()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn changes_at_both_ends_and_in_the_middle_give_a_small_patch() {
        let half = |from: u32| (from..from + 250).map(|n| format!("{n},")).collect::<String>();
        let text = |n: u32| {
            format!(r#"{{"a":{n},"b":"{}","c":{n},"d":"{}","e":{n}}}"#, half(100), half(500))
        };
        let (old, new) = (text(99), text(100));
        let patch = TextPatch::between(&old, &new).unwrap();
        assert!(patch.max_bytes() < 120, "{patch:?}");
        assert_eq!(patch.apply(&old, new.len()), Some(new.clone()));
        assert_eq!(patch.apply(&old, new.len() - 1), None);
        assert_eq!(patch.apply(&old[..1000], usize::MAX), None);
        assert_eq!(TextPatch::between(&half(100), &"x".repeat(1000)), None);
    }

    proptest! {
        /// These characters share their first bytes, or their last ones.
        #[test]
        fn patch_turns_the_old_text_into_the_new_one(
            shared in prop::collection::vec("[aä¤ö\u{1f408}\u{1f409}\u{1f448}]{100,200}", 1..5),
            edits in prop::collection::vec(("[ä¤ö\u{1f408}\u{1f448}]{0,2}", "[ä¤ö\u{1f409}]{0,2}"), 5),
        ) {
            let (mut old, mut new) = (String::new(), String::new());
            for (part, (removed, added)) in shared.iter().zip(&edits) {
                old += &format!("{removed}{part}{removed}");
                new += &format!("{added}{part}{added}");
            }
            let patch = TextPatch::between(&old, &new).unwrap();
            prop_assert_eq!(patch.apply(&old, usize::MAX), Some(new));
        }
    }
}
