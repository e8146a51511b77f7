//! Writes the longest lists of a snapshot row by row: kept packets, and idempotency keys.
//!
//! As messages, all their rows together would take more memory than the state has for them. The
//! bytes are those of one whole message, because its fields follow each other by their numbers.

use flotilla_proto::state as proto;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len, message};

use super::kept_packets::{encode_packet, encode_window};
use crate::state::State;
use crate::state::recovery::packets::RecoveryWindow;

// The numbers of `Snapshot.windows`, `Snapshot.once_keys` and `Window.packets`.
const WINDOWS: u32 = 8;
const ONCE_KEYS: u32 = 12;
const PACKETS: u32 = 6;

impl State {
    /// `parts` have the other fields of the snapshot: those before the windows, those between the
    /// windows and the idempotency keys, and the rest.
    pub(super) fn encode_with_long_lists(&self, parts: [proto::Snapshot; 3]) -> Vec<u8> {
        let windows = self.windows.iter().map(|(name, window)| WindowWriter::new(name, window));
        let windows: Vec<_> = windows.collect();
        let len = parts.iter().map(Message::encoded_len).sum::<usize>()
            + windows.iter().map(WindowWriter::field_len).sum::<usize>()
            + rows_len(ONCE_KEYS, self.encode_once_keys());
        let mut out = Vec::with_capacity(len);
        let [head, middle, tail] = parts;
        append(&mut out, head);
        windows.into_iter().for_each(|window| window.write(&mut out));
        append(&mut out, middle);
        self.encode_once_keys().for_each(|key| message::encode(ONCE_KEYS, &key, &mut out));
        append(&mut out, tail);
        out
    }
}

struct WindowWriter<'a> {
    window: &'a RecoveryWindow,
    /// The fields before the packets, and those after them.
    parts: [proto::Window; 2],
    len: usize,
}

impl<'a> WindowWriter<'a> {
    fn new(namespace: &str, window: &'a RecoveryWindow) -> Self {
        let parts = encode_window(namespace, window);
        let len = parts.iter().map(Message::encoded_len).sum::<usize>()
            + rows_len(PACKETS, window.packets().map(|packet| encode_packet(packet)));
        Self { window, parts, len }
    }

    fn field_len(&self) -> usize {
        key_len(WINDOWS) + encoded_len_varint(self.len as u64) + self.len
    }

    fn write(self, out: &mut Vec<u8>) {
        encode_key(WINDOWS, WireType::LengthDelimited, out);
        encode_varint(self.len as u64, out);
        let [head, tail] = self.parts;
        append(out, head);
        for packet in self.window.packets() {
            message::encode(PACKETS, &encode_packet(packet), out);
        }
        append(out, tail);
    }
}

fn rows_len(field: u32, rows: impl Iterator<Item = impl Message>) -> usize {
    rows.map(|row| message::encoded_len(field, &row)).sum()
}

fn append(out: &mut Vec<u8>, part: impl Message) {
    part.encode(out).expect("a Vec grows as needed");
}
