//! Writes the long lists of a snapshot row by row, such as sockets, sessions and kept packets.
//!
//! As messages, all their rows together would take more memory than the state has for them. The
//! bytes are those of one whole message, because its fields follow each other by their numbers.

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_proto::state as proto;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len, message};

use super::fields::{HISTORIES, ONCE_KEYS, SESSIONS, SOCKETS, VALUE_CHANNELS, WINDOWS};
use super::kept_packets::{encode_socket, encode_value_channel, encode_window};
use super::packet_rows::PacketRow;
use crate::state::State;
use crate::state::recovery::packets::RecoveryWindow;
use crate::state::sockets::SocketScope;

impl State {
    /// `parts` have the other fields of the snapshot: those before the sockets, before the
    /// windows, before the idempotency keys, and the rest.
    pub(super) fn encode_with_long_lists(
        &self,
        parts: [proto::Snapshot; 4],
        scopes: &BTreeMap<Arc<SocketScope>, u32>,
    ) -> Vec<u8> {
        let windows = self.windows.iter().map(|(name, window)| WindowWriter::new(name, window));
        let windows: Vec<_> = windows.collect();
        let len = parts.iter().map(Message::encoded_len).sum::<usize>()
            + rows_len(SOCKETS, self.encode_sockets(scopes))
            + rows_len(SESSIONS, self.encode_sessions())
            + windows.iter().map(WindowWriter::field_len).sum::<usize>()
            + rows_len(ONCE_KEYS, self.encode_once_keys());
        let mut out = Vec::with_capacity(len);
        let [head, counts, middle, tail] = parts;
        append(&mut out, head);
        append_rows(&mut out, SOCKETS, self.encode_sockets(scopes));
        append_rows(&mut out, SESSIONS, self.encode_sessions());
        append(&mut out, counts);
        windows.into_iter().for_each(|window| window.write(&mut out));
        append(&mut out, middle);
        append_rows(&mut out, ONCE_KEYS, self.encode_once_keys());
        append(&mut out, tail);
        out
    }
}

struct WindowWriter<'a> {
    window: &'a RecoveryWindow,
    parts: [proto::Window; 3],
    len: usize,
}

impl<'a> WindowWriter<'a> {
    fn new(namespace: &str, window: &'a RecoveryWindow) -> Self {
        let parts = encode_window(namespace, window);
        let len = parts.iter().map(Message::encoded_len).sum::<usize>()
            + window.packets().map(|packet| PacketRow::new(packet).len()).sum::<usize>()
            + rows_len(HISTORIES, window.sockets().map(|(id, it)| encode_socket(id, it)))
            + rows_len(VALUE_CHANNELS, window.values.channels().map(encode_value_channel));
        Self { window, parts, len }
    }

    fn field_len(&self) -> usize {
        key_len(WINDOWS) + encoded_len_varint(self.len as u64) + self.len
    }

    fn write(self, out: &mut Vec<u8>) {
        encode_key(WINDOWS, WireType::LengthDelimited, out);
        encode_varint(self.len as u64, out);
        let Self { window, parts: [head, middle, tail], .. } = self;
        append(out, head);
        window.packets().for_each(|packet| PacketRow::new(packet).write(out));
        append_rows(out, HISTORIES, window.sockets().map(|(id, it)| encode_socket(id, it)));
        append(out, middle);
        append_rows(out, VALUE_CHANNELS, window.values.channels().map(encode_value_channel));
        append(out, tail);
    }
}

fn rows_len(field: u32, rows: impl Iterator<Item = impl Message>) -> usize {
    rows.map(|row| message::encoded_len(field, &row)).sum()
}

fn append_rows(out: &mut Vec<u8>, field: u32, rows: impl Iterator<Item = impl Message>) {
    rows.for_each(|row| message::encode(field, &row, out));
}

fn append(out: &mut Vec<u8>, part: impl Message) {
    part.encode(out).expect("a Vec grows as needed");
}
