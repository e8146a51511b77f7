//! Connection state recovery: a client that lost its connection gets its socket back, with the
//! packets that it missed.
//!
//! The protocol is that of the official server: the CONNECT contains a `pid`, and each event an
//! offset as its last argument. A client that connects again sends both back.
//!
//! The replicated state keeps the packets of the namespace with their targets, and remembers which
//! rooms each socket was in and when. A client that comes back causes a [`SocketClaim`]. At the
//! claim's position in the log, the state determines which packets the socket has missed. So the
//! client can come back to any node.
//!
//! This module reads the `pid` and offset of clients, adds offsets to packets, and queues the
//! missed packets before the CONNECT.

pub(super) mod reclaim;
pub(super) mod replays;

use std::borrow::Cow;
use std::ops::Deref;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use serde::Deserialize;

use super::local::phase::Phase;
use super::local::recipient::Recipient;
use super::namespace::Adapter;
use super::new_sockets::Connecting;
use super::packets::encoded::Encoded;
use super::packets::projection::{OutgoingEvents, Part};
use crate::engineio::{CloseReason, Revision};
use crate::metrics;
use crate::raft::Receipt;
use crate::random;
use crate::socketio::Payload;
use crate::socketio::codec::Kind;
use crate::state::{
    Backlog, Change, KeptPacket, LogPosition, NodeId, Pid, Recovered, RecoveryTerms, SocketClaim,
    SocketId,
};
use replays::ReplayCache;

/// Settings for the connection state recovery of a namespace. Where the official server has the
/// same setting, the default is the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RecoveryConfig {
    /// How long a client may be away, and how long packets are kept for it.
    #[serde(with = "humantime_serde")]
    pub max_age: Duration,
    /// Limit for the size of all kept packets. Each one counts as its text and 320 bytes.
    pub max_bytes: u64,
    /// Whether middleware is skipped for a client that recovers its socket.
    pub skip_middlewares: bool,
}

impl Default for RecoveryConfig {
    fn default() -> Self {
        Self { max_age: Duration::from_secs(120), max_bytes: 16 << 20, skip_middlewares: true }
    }
}

/// The recovery of one namespace on this node.
pub(super) struct Recovery {
    config: RecoveryConfig,
    /// The log position up to which the delivery task has delivered. The delivery task holds the
    /// lock while it handles a change. A direct packet holds it until it is queued, so that the
    /// offset which it contains is correct.
    delivered: Mutex<LogPosition>,
    /// Whether a retry of [`reclaim_sockets`](Adapter::reclaim_sockets) is scheduled.
    pub(super) is_retry_scheduled: AtomicBool,
    /// The frames of packets that were replayed recently.
    replays: Arc<ReplayCache>,
}

impl Recovery {
    pub(super) fn new(config: RecoveryConfig) -> Self {
        let replays = Arc::new(ReplayCache::new(config.max_bytes));
        let is_retry_scheduled = AtomicBool::new(false);
        Self { config, delivered: Mutex::default(), is_retry_scheduled, replays }
    }

    pub(super) fn terms(&self) -> RecoveryTerms {
        RecoveryTerms {
            max_age_ms: self.config.max_age.as_millis().try_into().unwrap_or(u64::MAX),
            max_bytes: self.config.max_bytes,
        }
    }

    pub(super) fn delivered(&self) -> MutexGuard<'_, LogPosition> {
        self.delivered.lock().expect("nothing panics while it queues packets")
    }
}

/// A client's request to recover its socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    pub socket: SocketId,
    pid: Pid,
    /// The position of the last packet that the client has completely. The start of the log if the
    /// client has none, because no packet before the socket's connect was for it.
    offset: LogPosition,
    /// The next packet, if the client has received only some parts of it, and the key of the last
    /// part that it has.
    partial_packet: Option<(LogPosition, u32)>,
    /// Identifies the client's new connection.
    pub key: u64,
}

/// The recovery fields in the payload of a CONNECT.
#[derive(Deserialize)]
struct AuthFields<'a> {
    #[serde(borrow)]
    pid: Cow<'a, str>,
    #[serde(borrow, default)]
    offset: Option<Cow<'a, str>>,
}

impl Claim {
    /// Returns `None` if the client sent no `pid`, or values that did not come from this cluster.
    fn parse(auth: &str, cluster: u64) -> Option<Self> {
        let fields: AuthFields<'_> = serde_json::from_str(auth).ok()?;
        let (socket, pid) = parse_pid(&fields.pid)?;
        let (place, part) = match fields.offset {
            Some(text) => parse_offset(&text, cluster)?,
            None => (LogPosition::default(), None),
        };
        // The client may have missed the remaining parts of this packet.
        let offset = if part.is_some() { place.before() } else { place };
        let partial_packet = part.map(|part| (place, part));
        // 0 stands for the socket's first connection.
        Some(Self { socket, pid, offset, partial_packet, key: random::number().max(1) })
    }
}

/// The `pid` that clients get. It contains the socket's id, so that any node can find the socket,
/// and a secret that proves that the client owns it.
fn pid_text(socket: SocketId, pid: Pid) -> String {
    format!("{socket}{pid}")
}

fn parse_pid(text: &str) -> Option<(SocketId, Pid)> {
    let (socket, pid) = text.split_at_checked(20)?;
    Some((socket.parse().ok()?, pid.parse().ok()?))
}

/// An offset contains the cluster's id, because a client may connect to another cluster later.
fn offset_text(cluster: u64, LogPosition { index, position }: LogPosition) -> String {
    format!("{cluster:x}-{index:x}-{position:x}")
}

/// The offset for a client that has the packet's parts up to the one with this key.
fn part_offset_text(cluster: u64, place: LogPosition, key: u32) -> String {
    format!("{}-{key:x}", offset_text(cluster, place))
}

fn parse_offset(text: &str, cluster: u64) -> Option<(LogPosition, Option<u32>)> {
    let mut parts = text.split('-');
    let mut part = || u64::from_str_radix(parts.next()?, 16).ok();
    let (of, index, position) = (part()?, part()?, part()?);
    let place = LogPosition { index, position: position.try_into().ok()? };
    let part = match parts.next() {
        Some(key) => Some(u32::from_str_radix(key, 16).ok()?),
        None => None,
    };
    (of == cluster && parts.next().is_none()).then_some((place, part))
}

/// A packet with its offset. For a direct packet, it keeps [`Recovery::delivered`] locked until it
/// is dropped.
pub(super) struct Stamped<'a> {
    payload: Cow<'a, Payload>,
    _delivered: Option<MutexGuard<'a, LogPosition>>,
}

impl Deref for Stamped<'_> {
    type Target = Payload;

    fn deref(&self) -> &Payload {
        &self.payload
    }
}

/// Adds offsets to the parts of one packet. For a direct packet, it keeps [`Recovery::delivered`]
/// locked until it is dropped.
pub(super) struct Stamp<'a> {
    adapter: &'a Adapter,
    offset: Offset<'a>,
}

enum Offset<'a> {
    /// The namespace has no recovery.
    Omitted,
    Replicated(LogPosition),
    /// A direct packet repeats the current offset, so that the client's position does not change.
    Direct(MutexGuard<'a, LogPosition>),
}

impl Stamp<'_> {
    /// `is_last`: after this part, the client has the whole packet.
    pub(super) fn of_part<'p>(&self, part: &'p Part, is_last: bool) -> Cow<'p, Payload> {
        let adapter = self.adapter;
        let payload = &part.payload;
        match &self.offset {
            Offset::Replicated(place) if is_last => {
                Cow::Owned(adapter.with_offset(payload, *place))
            }
            Offset::Replicated(place) => {
                let offset = part_offset_text(adapter.cluster_id(), *place, part.key);
                Cow::Owned(with_text_argument(payload, &offset))
            }
            Offset::Direct(place) if ends_in_text(payload) => {
                Cow::Owned(adapter.with_delivered_offset(payload, **place))
            }
            Offset::Direct(_) | Offset::Omitted => Cow::Borrowed(payload),
        }
    }
}

impl Adapter {
    /// For the parts of a packet at this position in the log, or (`None`) of a direct packet.
    pub(super) fn stamp(&self, place: Option<LogPosition>) -> Stamp<'_> {
        let offset = match (&self.recovery, place) {
            (None, _) => Offset::Omitted,
            (Some(_), Some(place)) => Offset::Replicated(place),
            (Some(recovery), None) => Offset::Direct(recovery.delivered()),
        };
        Stamp { adapter: self, offset }
    }

    /// The settings of the namespace's recovery, if it has one.
    pub fn recovery(&self) -> Option<&RecoveryConfig> {
        self.recovery.as_ref().map(|recovery| &recovery.config)
    }

    /// Reads which socket a client wants to recover from the payload of its CONNECT.
    pub fn claim_of(&self, auth: &str) -> Option<Claim> {
        self.recovery.as_ref()?;
        Claim::parse(auth, self.cluster_id())
    }

    /// The node that has the claimed socket, according to this node's view. `None` if the socket is
    /// detached or does not belong to the client.
    pub fn owner_of(&self, claim: &Claim) -> Option<NodeId> {
        let view = self.view();
        let socket = view.socket(claim.socket)?;
        let is_its = socket.pid() == claim.pid && *socket.namespace() == self.name;
        (is_its && !socket.is_detached()).then(|| socket.owner().node)
    }

    /// Proposes to recover a socket. When the claim is committed, the delivery task queues the
    /// missed packets and the CONNECT, and moves the socket to [`Phase::Connected`].
    pub fn claim(&self, recipient: Arc<Recipient>, claim: &Claim) -> Receipt {
        let change = SocketClaim {
            socket: claim.socket,
            pid: claim.pid,
            namespace: self.name.clone(),
            offset: claim.offset,
            key: claim.key,
            renews: false,
        };
        let Claim { pid, partial_packet, .. } = *claim;
        let connecting = Connecting { recipient, pid, partial_packet, session: None };
        self.propose_connecting(connecting, Change::SocketClaim(Box::new(change)), false)
    }

    /// The cluster has refused the recovery. Returns false if the client has left.
    pub fn refuse_claim(&self, recipient: &Recipient) -> bool {
        metrics::RECOVERIES.refused.add(1);
        self.connecting().remove(&(recipient.id, recipient.claim));
        recipient.advance(Phase::NotRecovered)
    }

    /// Handles the loss of a socket's connection. With recovery, the socket is detached together
    /// with its `socket.data`, and its client can come back. Otherwise the socket ends.
    pub fn lose_connection(&self, recipient: &Recipient) {
        let was_seen = match recipient.phase() {
            Phase::Connected => true,
            // The claim may still be committed. The client had this socket before.
            Phase::Connecting => recipient.claim != 0,
            // The application has disconnected the socket, but the connection ended before it could
            // act on that.
            _ => false,
        };
        // Clients of Engine.IO 3 get no `pid`.
        let may_return = was_seen && recipient.outbox.revision() == Revision::V4;
        if self.recovery.is_none() || !may_return {
            return self.leave_namespace(recipient);
        }
        let (socket, claim) = (recipient.id, recipient.claim);
        let data = recipient.handler().and_then(|handler| handler.data()).map(Into::into);
        self.end(recipient, Change::SocketDetached { socket, claim, data });
    }

    /// Another connection has claimed the socket. Closes the old connection, which is probably
    /// broken already.
    pub(super) fn handle_taken(&self, socket: &SocketId, claim: u64) {
        let Some(recipient) = self.local.get(socket) else { return };
        if recipient.claim == claim {
            self.local.remove_recipient(&recipient);
            tracing::debug!(%socket, "another connection has recovered the socket");
            recipient.outbox.close(CloseReason::ForcedServerClose);
        }
    }

    /// Connects a recovered socket: queues the missed packets, then the CONNECT. The client expects
    /// this order, which is that of the official server.
    pub(super) fn complete_recovery(&self, recovered: Recovered) -> OutgoingEvents {
        // The lock is held, so that the end of the connection is handled either before or after all
        // of this.
        let mut connecting = self.connecting();
        let Some(socket) = connecting.remove(&(recovered.socket, recovered.claim)) else {
            drop(connecting);
            // Either this node reclaims a socket that is still connected, or the client's new
            // connection has ended and has proposed that already.
            return self.complete_reclaim(recovered);
        };
        let Recovered { rooms, session, value, data, backlog, .. } = recovered;
        let recipient = &socket.recipient;
        // An old connection of this node may still have the socket, from before the cluster
        // declared the node dead.
        if let Some(before) = self.local.remove(&recipient.id) {
            tracing::debug!(socket = %before.id, "another connection has recovered the socket");
            before.outbox.close(CloseReason::ForcedServerClose);
        }
        metrics::RECOVERIES.recovered.add(1);
        let events = self.replay(recipient, &backlog, socket.partial_packet);
        recipient.set_session(session);
        if let Some(handler) = recipient.handler() {
            handler.restore(data.as_deref());
        }
        let connect = self.connect_packet(&socket);
        self.local.insert(socket.recipient, &rooms, value, |recipient| {
            recipient.advance(Phase::Connected);
            recipient.outbox.push_and_nudge(connect);
        });
        events
    }

    /// Queues the packets that a socket missed, and returns them if it has outgoing listeners.
    /// `partial_packet` is the packet of which the client has only some parts, and the key of the
    /// last part that it has.
    pub(super) fn replay(
        &self,
        recipient: &Arc<Recipient>,
        backlog: &Backlog,
        partial_packet: Option<(LogPosition, u32)>,
    ) -> OutgoingEvents {
        let missed = backlog.packets();
        metrics::RECOVERIES.replayed.add(missed.len() as u64);
        let has_listeners = recipient.has_outgoing_listeners();
        let mut events = OutgoingEvents::default();
        for packet in missed {
            let partial = partial_packet.filter(|(place, _)| *place == packet.place);
            let has = partial.map(|(_, key)| key);
            let Some(parts) = self.missed_parts(&packet, backlog, has) else {
                recipient.outbox.push(self.replay_frames(&packet));
                if has_listeners {
                    events.add(recipient, self.with_offset(&packet.payload, packet.place));
                }
                continue;
            };
            for part in parts {
                recipient.outbox.push(self.encode(Kind::Event, None, &part));
                if has_listeners {
                    events.add(recipient, part);
                }
            }
        }
        events
    }

    /// The frames of a missed packet with its offset, encoded once for all clients that missed it.
    fn replay_frames(&self, packet: &KeptPacket) -> Arc<Encoded> {
        let encode = || {
            let payload = self.with_offset(&packet.payload, packet.place);
            self.encode(Kind::Event, None, &payload).into_replay()
        };
        let Some(Recovery { replays, .. }) = &self.recovery else { return encode() };
        let frames = replays.frames(packet.place, encode);
        if replays.needs_expiry_task() {
            self.cluster.spawn(replays.clone().clear_when_idle());
        }
        frames
    }

    pub(super) fn connect_packet(&self, socket: &Connecting) -> Arc<Encoded> {
        let id = socket.recipient.id;
        let json = match (socket.recipient.outbox.revision(), &self.recovery) {
            // The client knows its id already, and its protocol has no payload here.
            (Revision::V3, _) => String::new(),
            (Revision::V4, None) => format!(r#"{{"sid":"{id}"}}"#),
            (Revision::V4, Some(_)) => {
                format!(r#"{{"sid":"{id}","pid":"{}"}}"#, pid_text(id, socket.pid))
            }
        };
        let payload = Payload { json: json.into(), attachments: Vec::new() };
        self.encode(Kind::Connect, None, &payload)
    }

    /// Called before the delivery task handles the change at `place`. The task keeps the returned
    /// guard until it has finished.
    pub(super) fn advance_delivered(
        &self,
        place: LogPosition,
    ) -> Option<MutexGuard<'_, LogPosition>> {
        let mut delivered = self.recovery.as_ref()?.delivered();
        *delivered = place;
        Some(delivered)
    }

    /// Adds the offset to a replicated packet. A packet that expects an ack gets none, because the
    /// client takes its last argument for the callback.
    pub(super) fn stamped_at<'a>(
        &self,
        place: LogPosition,
        payload: &'a Payload,
        wants_ack: bool,
    ) -> Stamped<'a> {
        let payload = if self.recovery.is_some() && !wants_ack {
            Cow::Owned(self.with_offset(payload, place))
        } else {
            Cow::Borrowed(payload)
        };
        Stamped { payload, _delivered: None }
    }

    /// Adds the current offset to a direct packet that ends with a text. Otherwise the client would
    /// take this text for an offset.
    pub(super) fn stamped_now<'a>(&'a self, payload: &'a Payload, wants_ack: bool) -> Stamped<'a> {
        match &self.recovery {
            Some(recovery) if !wants_ack && ends_in_text(payload) => {
                let delivered = recovery.delivered();
                let payload = Cow::Owned(self.with_delivered_offset(payload, *delivered));
                Stamped { payload, _delivered: Some(delivered) }
            }
            Some(_) | None => Stamped { payload: Cow::Borrowed(payload), _delivered: None },
        }
    }

    /// Adds an offset to an event that middleware sends before the CONNECT. The client gets the
    /// offset that it has sent, so that its position does not change.
    pub fn stamped_early(&self, payload: Payload, auth: Option<&str>) -> Payload {
        if self.recovery.is_none() || !ends_in_text(&payload) {
            return payload;
        }
        let claim = auth.and_then(|auth| self.claim_of(auth));
        self.with_offset(&payload, claim.map(|claim| claim.offset).unwrap_or_default())
    }

    fn with_offset(&self, payload: &Payload, place: LogPosition) -> Payload {
        with_text_argument(payload, &offset_text(self.cluster_id(), place))
    }

    /// Adds the current offset to a direct packet. While there are orphaned sockets, `delivered` is
    /// not correct for all recipients. Then the additional argument is `null`, which clients do not
    /// take for an offset.
    fn with_delivered_offset(&self, payload: &Payload, delivered: LogPosition) -> Payload {
        if self.local.has_orphaned() {
            with_argument(payload, "null")
        } else {
            self.with_offset(payload, delivered)
        }
    }

    /// The node knows the cluster's id before it applies the first change, so the default is never
    /// used.
    fn cluster_id(&self) -> u64 {
        self.cluster.raft().cluster_id().unwrap_or_default()
    }
}

/// Adds a text as the last argument.
fn with_text_argument(payload: &Payload, offset: &str) -> Payload {
    with_argument(payload, &format!("\"{offset}\""))
}

/// Adds a last argument, which must be JSON.
fn with_argument(payload: &Payload, argument: &str) -> Payload {
    let text = payload.json.trim_end().strip_suffix(']').unwrap_or(&payload.json);
    Payload {
        json: [text, ",", argument, "]"].concat().into(),
        attachments: payload.attachments.clone(),
    }
}

/// Whether the last element is a text. This may be the event's name.
fn ends_in_text(payload: &Payload) -> bool {
    let text = payload.json.trim_end();
    text.strip_suffix(']').is_some_and(|rest| rest.trim_end().ends_with('"'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offset_is_read_as_it_was_written_and_only_by_its_own_cluster() {
        let place = LogPosition { index: 1 << 41, position: 17 };
        let text = offset_text(0xabc, place);
        assert_eq!(parse_offset(&text, 0xabc), Some((place, None)));
        let part = part_offset_text(0xabc, place, 0xf00d);
        assert_eq!(parse_offset(&part, 0xabc), Some((place, Some(0xf00d))));
        assert_eq!(parse_offset(&text, 0xabd), None);
        for text in [
            "",
            "abc",
            "abc-1",
            "abc-1-2-3-4",
            "abc-1-2-x",
            "abc-x-1",
            "abc-1-100000000",
            "abc--1-1",
        ] {
            assert_eq!(parse_offset(text, 0xabc), None, "{text}");
        }
    }

    #[test]
    fn claim_is_read_from_a_pid_and_an_optional_offset() {
        let (socket, pid) = (SocketId::random(), Pid::random());
        let place = LogPosition { index: 7, position: 2 };
        let [text, offset] = [pid_text(socket, pid), offset_text(1, place)];
        let parse = |auth: &str| Claim::parse(auth, 1).map(|claim| (claim.socket, claim.offset));
        let auth = format!(r#"{{"token":[1],"pid":"{text}","offset":"{offset}"}}"#);
        assert_eq!(parse(&auth), Some((socket, place)));
        let fresh = format!(r#"{{"pid":"{text}"}}"#);
        assert_eq!(parse(&fresh), Some((socket, LogPosition::default())));
    }

    #[test]
    fn values_from_outside_the_cluster_are_no_claim() {
        let text = pid_text(SocketId::random(), Pid::random());
        for auth in [
            "{}".to_owned(),
            r#"{"offset":"1-2-3"}"#.to_owned(),
            r#"{"pid":7,"offset":"1-2-3"}"#.to_owned(),
            r#"{"pid":"short"}"#.to_owned(),
            format!(r#"{{"pid":"{text}x"}}"#),
            format!(r#"{{"pid":"é{}"}}"#, &text[2..]),
            format!(r#"{{"pid":"{text}","offset":"hello"}}"#),
            format!(r#"{{"pid":"{text}","offset":5}}"#),
            format!(r#"{{"pid":"{text}","offset":"2-2-3"}}"#),
        ] {
            assert_eq!(Claim::parse(&auth, 1), None, "{auth}");
        }
    }

    #[test]
    fn only_a_text_at_the_end_can_be_taken_for_an_offset() {
        let ends =
            |json: &str| ends_in_text(&Payload { json: json.into(), attachments: Vec::new() });
        assert!(ends(r#"["tick","now"]"#) && ends(r#"["tick"]"#) && ends("[\"a\", \"b\" ] "));
        assert!(
            !ends(r#"["tick",1]"#) && !ends(r#"["tick",["a"]]"#) && !ends(r#"["t",{"a":"b"}]"#)
        );
    }
}
