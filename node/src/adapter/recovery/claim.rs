//! Writes and parses the `pid` and the offset with which a client claims its socket.

use std::borrow::Cow;

use serde::Deserialize;

use crate::adapter::local::connecting::{PidBinding, stored_pid};
use crate::state::{ClaimKey, EmptySpan, LogPosition, Pid, SocketId};
use crate::util::random;

/// A client's request to recover its socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    pub socket: SocketId,
    pub(super) pid: Pid,
    /// The position of the last packet that the client has completely. The start of the log if the
    /// client has none, because no packet before the socket's connect was for it.
    pub(super) offset: LogPosition,
    /// Like `offset`, but after the time in which the socket's node had no packet for it.
    pub(super) resume_after: LogPosition,
    /// The next packet, if the client has received only some parts of it, and the key of the last
    /// part that it has.
    pub(super) partial_packet: Option<(LogPosition, u32)>,
    /// Identifies the client's new connection.
    pub key: ClaimKey,
    pub(crate) binding: Option<PidBinding>,
}

impl Claim {
    /// Returns `None` if the client sent no `pid`, or values that did not come from this cluster.
    pub(super) fn parse(auth: &str, cluster: u64) -> Option<Self> {
        let fields: AuthFields<'_> = serde_json::from_str(auth).ok()?;
        let (socket, pid) = parse_pid(&fields.pid)?;
        let (position, part) = match fields.offset {
            Some(text) => parse_offset(&text, cluster)?,
            None => (LogPosition::default(), None),
        };
        // The client may have missed the remaining parts of this packet.
        let offset = if part.is_some() { position.before() } else { position };
        let partial_packet = part.map(|part| (position, part));
        // The key must not be 0 (`NO_CLAIM`), which stands for the socket's first connection.
        Some(Self {
            socket,
            pid,
            offset,
            resume_after: offset,
            partial_packet,
            key: random::number().max(1),
            binding: None,
        })
    }

    /// `spans` are those of the node that still has the socket.
    pub(crate) fn skip(&mut self, spans: &[EmptySpan]) {
        self.resume_after = EmptySpan::skip(spans, self.offset);
    }

    pub(super) fn stored_pid(&self) -> Pid {
        stored_pid(self.pid, self.binding)
    }

    /// The offset that the client has sent.
    pub(super) fn sent_offset(&self, cluster: u64) -> String {
        claimed_offset_text(cluster, self.offset, self.partial_packet)
    }
}

/// The text from which [`Claim::parse`] gets these two values.
pub(super) fn claimed_offset_text(
    cluster: u64,
    offset: LogPosition,
    partial_packet: Option<(LogPosition, u32)>,
) -> String {
    match partial_packet {
        Some((position, key)) => part_offset_text(cluster, position, key),
        None => offset_text(cluster, offset),
    }
}

/// The recovery fields in the payload of a CONNECT.
#[derive(Deserialize)]
struct AuthFields<'a> {
    #[serde(borrow)]
    pid: Cow<'a, str>,
    #[serde(borrow, default)]
    offset: Option<Cow<'a, str>>,
}

/// The `pid` that clients get. It contains the socket's id, so that any node can find the socket,
/// and a secret that proves that the client owns it.
pub(in crate::adapter) fn pid_text(socket: SocketId, pid: Pid) -> String {
    format!("{socket}{pid}")
}

fn parse_pid(text: &str) -> Option<(SocketId, Pid)> {
    let (socket, pid) = text.split_at_checked(20)?;
    Some((socket.parse().ok()?, pid.parse().ok()?))
}

/// An offset contains the cluster's id, because a client may connect to another cluster later.
pub(super) fn offset_text(cluster: u64, LogPosition { index, position }: LogPosition) -> String {
    format!("{cluster:x}-{index:x}-{position:x}")
}

/// The offset for a client that has the packet's parts up to the one with this key.
pub(super) fn part_offset_text(cluster: u64, position: LogPosition, key: u32) -> String {
    format!("{}-{key:x}", offset_text(cluster, position))
}

fn parse_offset(text: &str, cluster: u64) -> Option<(LogPosition, Option<u32>)> {
    let mut parts = text.split('-');
    let mut part = || u64::from_str_radix(parts.next()?, 16).ok();
    let (of, index, position) = (part()?, part()?, part()?);
    let position = LogPosition { index, position: position.try_into().ok()? };
    let part = match parts.next() {
        Some(key) => Some(u32::from_str_radix(key, 16).ok()?),
        None => None,
    };
    (of == cluster && parts.next().is_none()).then_some((position, part))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offset_is_read_as_it_was_written_and_only_by_its_own_cluster() {
        let position = LogPosition { index: 1 << 41, position: 17 };
        let text = offset_text(0xabc, position);
        assert_eq!(parse_offset(&text, 0xabc), Some((position, None)));
        let part = part_offset_text(0xabc, position, 0xf00d);
        assert_eq!(parse_offset(&part, 0xabc), Some((position, Some(0xf00d))));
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
        let position = LogPosition { index: 7, position: 2 };
        let [text, offset] = [pid_text(socket, pid), offset_text(1, position)];
        let parse = |auth: &str| Claim::parse(auth, 1).map(|claim| (claim.socket, claim.offset));
        let auth = format!(r#"{{"token":[1],"pid":"{text}","offset":"{offset}"}}"#);
        assert_eq!(parse(&auth), Some((socket, position)));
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
}
