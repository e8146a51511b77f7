//! Encodes and decodes the recovery windows, for snapshots.

use std::sync::Arc;

use bytes::Bytes;
use flotilla_proto::state as proto;
use prost::Message;
use serde_json::{Map, Value};

use super::fields::{HISTORIES, PACKETS, VALUE_CHANNELS, decode_without, for_each_row};
use super::packet_rows::decode_packet;
use super::{DecodeError, bits};
use crate::state::State;
use crate::state::change::RecoveryTerms;
use crate::state::change::id::SocketBits;
use crate::state::change::log_position::{EmptySpan, LogPosition};
use crate::state::change::session_value::SessionValue;
use crate::state::change::target::SessionFilter;
use crate::state::recovery::channel::{Evicted, PacketChannel};
use crate::state::recovery::data_copy::DataCopy;
use crate::state::recovery::disconnects::KeptDisconnect;
use crate::state::recovery::packets::RecoveryWindow;
use crate::state::recovery::room_intervals::RoomInterval;
use crate::state::recovery::socket_history::SocketHistory;
use crate::state::recovery::socket_rights::SocketRights;
use crate::state::recovery::value_rooms::{ValueRoom, WindowKeys};

impl State {
    pub(in crate::state) fn encode_window_keys(&self) -> Vec<proto::WindowKey> {
        let key = |(name, since): &(Box<str>, LogPosition)| proto::WindowKey {
            name: name.to_string(),
            since: Some(encode_position(*since)),
        };
        self.window_keys.0.iter().map(key).collect()
    }

    /// Must come before the windows, which file their packets by these keys.
    pub(in crate::state) fn restore_window_keys(&mut self, keys: Vec<proto::WindowKey>) {
        let keys = keys.into_iter().map(|key| (key.name.into(), decode_position(key.since)));
        self.window_keys = WindowKeys(keys.collect());
    }

    pub(in crate::state) fn restore_window(&mut self, bytes: &Bytes) -> Result<(), DecodeError> {
        let window: proto::Window = decode_without(bytes, &[PACKETS, HISTORIES, VALUE_CHANNELS])?;
        let terms = RecoveryTerms { max_age_ms: window.max_age_ms, max_bytes: window.max_bytes };
        let keys = self.window_keys.clone();
        let mut restored = RecoveryWindow::restored(terms, keys, window.latest_ms, window.first);
        for_each_row(bytes, PACKETS, |row| {
            decode_packet(row).map(|packet| restored.restore_packet(packet))
        })?;
        for_each_row(bytes, HISTORIES, |row| {
            let socket = proto::KeptSocket::decode(row)?;
            let id = bits(&socket.id)?;
            if self.sockets.get(&id).is_none() {
                return Err(DecodeError::Invalid("packets are kept for an unknown socket"));
            }
            decode_socket(socket).map(|history| restored.enter(id, history))
        })?;
        for channel in window.channels {
            let (since, evicted) =
                (decode_position(channel.since), decode_evicted(channel.evicted)?);
            restored.restore_channel(&channel.room, since, evicted);
        }
        for_each_row(bytes, VALUE_CHANNELS, |row| {
            let proto::ValueChannel { room, since, evicted } = Message::decode(row)?;
            let since = decode_position(since);
            decode_evicted(evicted).map(|it| restored.values.restore_channel(room, since, it))
        })?;
        for disconnect in window.disconnects {
            let (id, disconnect) = decode_disconnect(disconnect)?;
            restored.disconnects.insert(id, disconnect);
        }
        let evictions = [decode_evicted(window.all)?, decode_evicted(window.filtered)?];
        restored.restore_general_evictions(evictions);
        restored.is_shared = window.is_shared;
        let namespace = window.namespace.into();
        self.shared_windows.measure(&namespace, Some(&restored));
        self.windows.insert(namespace, Arc::new(restored));
        Ok(())
    }
}

/// A window without its long lists: the fields before the packets, before the value channels, and
/// the rest.
pub(super) fn encode_window(namespace: &str, window: &RecoveryWindow) -> [proto::Window; 3] {
    let [all, filtered] = window.general_evictions();
    let head = proto::Window {
        namespace: namespace.to_owned(),
        max_age_ms: window.terms.max_age_ms,
        max_bytes: window.terms.max_bytes,
        latest_ms: window.latest_ms(),
        first: window.first(),
        ..proto::Window::default()
    };
    let middle = proto::Window {
        all: Some(encode_evicted(&all)),
        filtered: Some(encode_evicted(&filtered)),
        channels: window.channels().map(|(room, channel)| encode_channel(room, channel)).collect(),
        ..proto::Window::default()
    };
    let tail = proto::Window {
        disconnects: window.disconnects.iter().map(encode_disconnect).collect(),
        is_shared: window.is_shared,
        ..proto::Window::default()
    };
    [head, middle, tail]
}

pub(super) fn encode_position(position: LogPosition) -> proto::Place {
    proto::Place { index: position.index, position: position.position }
}

pub(super) fn decode_position(position: Option<proto::Place>) -> LogPosition {
    let position = position.unwrap_or_default();
    LogPosition { index: position.index, position: position.position }
}

pub(super) fn encode_filter(filter: &SessionFilter) -> String {
    let object: Map<_, _> = filter.pairs().iter().cloned().collect();
    Value::Object(object).to_string()
}

pub(super) fn decode_filter(
    text: &str,
    is_exact: bool,
    has_user_twin: bool,
) -> Result<SessionFilter, DecodeError> {
    let value = serde_json::from_str::<Value>(text).ok();
    let filter = value.and_then(|value| SessionFilter::try_from(value).ok());
    Ok(filter
        .ok_or(DecodeError::Invalid("a filter is not valid"))?
        .exact(is_exact)
        .with_user_twin(has_user_twin))
}

pub(super) fn encode_socket(id: &SocketBits, history: &SocketHistory) -> proto::KeptSocket {
    proto::KeptSocket {
        id: Bytes::copy_from_slice(id),
        claim: history.claim,
        start: Some(encode_position(history.start)),
        detached_ms: history.detached_ms,
        data: history.data.as_deref().map(str::to_owned),
        copy: history.copy.as_ref().map(|copy| proto::DataCopy {
            text: copy.text.as_deref().map(str::to_owned),
            rooms_index: copy.rooms_index,
            version: copy.version,
            last_of: copy.last_of,
        }),
        node: history.node,
        lost: Some(encode_position(history.incomplete_until)),
        is_over: history.is_disconnected,
        rights: history.rights.required.to_vec(),
        rights_from_calls: history.rights.from_calls.to_vec(),
        must_reconnect: history.rights.must_reconnect,
        must_show_token: history.rights.must_show_token,
        unconfirmed_rooms: history.rights.unconfirmed_rooms.to_vec(),
        stays: history.intervals.iter().map(encode_interval).collect(),
        value_stays: history.value_intervals.iter().map(encode_value_interval).collect(),
        empty_spans: history.empty_spans.iter().map(encode_span).collect(),
        versions: history
            .versions
            .iter()
            .map(|(until, value)| proto::Version {
                until: Some(encode_position(*until)),
                value: value.as_ref().map(|value| value.text().to_string()),
            })
            .collect(),
    }
}

fn decode_socket(socket: proto::KeptSocket) -> Result<SocketHistory, DecodeError> {
    let version = |version: proto::Version| {
        Ok((decode_position(version.until), decode_session(version.value)?))
    };
    Ok(SocketHistory {
        claim: socket.claim,
        start: decode_position(socket.start),
        detached_ms: socket.detached_ms,
        data: socket.data.map(Arc::from),
        copy: socket.copy.map(|proto::DataCopy { text, rooms_index, version, last_of }| {
            Box::new(DataCopy { text: text.map(Arc::from), version, rooms_index, last_of })
        }),
        node: socket.node,
        incomplete_until: decode_position(socket.lost),
        is_disconnected: socket.is_over,
        rights: SocketRights {
            required: socket.rights.into(),
            from_calls: socket.rights_from_calls.into(),
            must_reconnect: socket.must_reconnect,
            must_show_token: socket.must_show_token,
            unconfirmed_rooms: socket.unconfirmed_rooms.into(),
        },
        intervals: socket.stays.into_iter().map(decode_interval).collect(),
        value_intervals: socket.value_stays.into_iter().map(decode_value_interval).collect(),
        empty_spans: socket.empty_spans.into_iter().map(decode_span).collect(),
        versions: socket.versions.into_iter().map(version).collect::<Result<_, DecodeError>>()?,
    })
}

fn decode_session(text: Option<String>) -> Result<Option<Arc<SessionValue>>, DecodeError> {
    let parse = |text: String| {
        let value = SessionValue::parse(&text);
        value.map(Arc::new).ok_or(DecodeError::Invalid("a session is not a JSON object"))
    };
    text.map(parse).transpose()
}

fn encode_disconnect((id, kept): (&SocketBits, &Arc<KeptDisconnect>)) -> proto::KeptDisconnect {
    proto::KeptDisconnect {
        socket: Some(encode_socket(id, &kept.history)),
        pid: Bytes::copy_from_slice(&kept.pid),
        place: Some(encode_position(kept.position)),
        stamp_ms: kept.stamp_ms,
        session: kept.session.as_ref().map(|value| value.text().to_string()),
        is_unsent: kept.is_unsent,
    }
}

fn decode_disconnect(
    kept: proto::KeptDisconnect,
) -> Result<(SocketBits, KeptDisconnect), DecodeError> {
    let socket = kept.socket.ok_or(DecodeError::Invalid("a disconnect has no socket"))?;
    let id = bits(&socket.id)?;
    let disconnect = KeptDisconnect {
        pid: bits(&kept.pid)?,
        position: decode_position(kept.place),
        stamp_ms: kept.stamp_ms,
        history: Arc::new(decode_socket(socket)?),
        session: decode_session(kept.session)?,
        is_unsent: kept.is_unsent,
    };
    Ok((id, disconnect))
}

fn encode_span(span: &EmptySpan) -> proto::EmptySpan {
    let [after, through] = [span.after, span.through].map(encode_position).map(Some);
    proto::EmptySpan { after, through }
}

fn decode_span(span: proto::EmptySpan) -> EmptySpan {
    EmptySpan { after: decode_position(span.after), through: decode_position(span.through) }
}

fn encode_value_interval(interval: &RoomInterval<ValueRoom>) -> proto::ValueStay {
    proto::ValueStay {
        room: interval.room,
        joined: Some(encode_position(interval.joined)),
        left: (!interval.is_open()).then(|| encode_position(interval.left)),
        last: Some(encode_position(interval.last)),
    }
}

fn decode_value_interval(interval: proto::ValueStay) -> RoomInterval<ValueRoom> {
    RoomInterval {
        room: interval.room,
        joined: decode_position(interval.joined),
        left: interval.left.map_or(LogPosition::END, |left| decode_position(Some(left))),
        last: decode_position(interval.last),
    }
}

pub(super) fn encode_value_channel(
    (room, channel): (&ValueRoom, &PacketChannel),
) -> proto::ValueChannel {
    proto::ValueChannel {
        room: *room,
        since: Some(encode_position(channel.since)),
        evicted: Some(encode_evicted(&channel.evicted)),
    }
}

fn encode_interval(interval: &RoomInterval) -> proto::Stay {
    proto::Stay {
        room: interval.room.to_string(),
        joined: Some(encode_position(interval.joined)),
        left: (!interval.is_open()).then(|| encode_position(interval.left)),
        last: Some(encode_position(interval.last)),
    }
}

fn decode_interval(interval: proto::Stay) -> RoomInterval {
    RoomInterval {
        room: interval.room.into(),
        joined: decode_position(interval.joined),
        left: interval.left.map_or(LogPosition::END, |left| decode_position(Some(left))),
        last: decode_position(interval.last),
    }
}

fn encode_channel(room: &str, channel: &PacketChannel) -> proto::Channel {
    proto::Channel {
        room: room.to_owned(),
        since: Some(encode_position(channel.since)),
        evicted: Some(encode_evicted(&channel.evicted)),
    }
}

fn encode_evicted(evicted: &Evicted) -> proto::Evicted {
    proto::Evicted {
        last: Some(encode_position(evicted.last)),
        spared: evicted.excluded.as_ref().map(|id| Bytes::copy_from_slice(id)),
        before: Some(encode_position(evicted.last_for_excluded)),
    }
}

fn decode_evicted(evicted: Option<proto::Evicted>) -> Result<Evicted, DecodeError> {
    let evicted = evicted.unwrap_or_default();
    Ok(Evicted {
        last: decode_position(evicted.last),
        excluded: evicted.spared.as_deref().map(bits).transpose()?,
        last_for_excluded: decode_position(evicted.before),
    })
}
