//! Adds an offset to an event, as its last argument. An event with its offset is *stamped*.

use std::borrow::Cow;
use std::ops::Deref;
use std::sync::MutexGuard;

use super::Recovery;
use super::claim::{Claim, offset_text, part_offset_text};
use crate::adapter::local::Local;
use crate::adapter::packets::projection::Part;
use crate::protocol::socketio::Payload;
use crate::raft::Raft;
use crate::state::LogPosition;

/// Adds the offsets of one namespace. Without recovery, it leaves all packets as they are.
#[derive(Clone, Copy)]
pub(in crate::adapter) struct Stamper<'a> {
    recovery: Option<&'a Recovery>,
    /// Says whether there are orphaned sockets.
    local: &'a Local,
    /// Has the cluster's id.
    raft: &'a Raft,
}

/// A packet with its offset. For a direct packet, it keeps `Recovery::delivered` locked until it
/// is dropped.
pub(in crate::adapter) struct Stamped<'a> {
    payload: Cow<'a, Payload>,
    _delivered: Option<MutexGuard<'a, LogPosition>>,
}

impl Deref for Stamped<'_> {
    type Target = Payload;

    fn deref(&self) -> &Payload {
        &self.payload
    }
}

/// Adds offsets to the parts of one packet. For a direct packet, it keeps `Recovery::delivered`
/// locked until it is dropped.
pub(in crate::adapter) struct PartStamper<'a> {
    stamper: Stamper<'a>,
    offset: Offset<'a>,
}

impl PartStamper<'_> {
    /// `is_last`: after this part, the client has the whole packet.
    pub(in crate::adapter) fn of_part<'p>(
        &self,
        part: &'p Part,
        is_last: bool,
    ) -> Cow<'p, Payload> {
        let stamper = self.stamper;
        let payload = &part.payload;
        match &self.offset {
            Offset::Replicated(position) if is_last => {
                Cow::Owned(stamper.with_offset(payload, *position))
            }
            Offset::Replicated(position) => {
                let offset = part_offset_text(stamper.cluster_id(), *position, part.key);
                Cow::Owned(with_text_argument(payload, &offset))
            }
            Offset::Direct(position) if ends_in_text(payload) => {
                Cow::Owned(stamper.with_delivered_offset(payload, **position))
            }
            Offset::Direct(_) | Offset::Omitted => Cow::Borrowed(payload),
        }
    }
}

enum Offset<'a> {
    /// The namespace has no recovery.
    Omitted,
    Replicated(LogPosition),
    /// A direct packet repeats the current offset, so that the client's position does not change.
    Direct(MutexGuard<'a, LogPosition>),
}

impl<'a> Stamper<'a> {
    pub(in crate::adapter) fn new(
        recovery: Option<&'a Recovery>,
        local: &'a Local,
        raft: &'a Raft,
    ) -> Self {
        Self { recovery, local, raft }
    }

    /// For the parts of a packet at this position in the log, or (`None`) of a direct packet.
    pub(in crate::adapter) fn for_parts(self, position: Option<LogPosition>) -> PartStamper<'a> {
        let offset = match (self.recovery, position) {
            (None, _) => Offset::Omitted,
            (Some(_), Some(position)) => Offset::Replicated(position),
            (Some(recovery), None) => Offset::Direct(recovery.delivered()),
        };
        PartStamper { stamper: self, offset }
    }

    /// Stamps the packet at this position in the log, or (`None`) a direct packet. A direct packet
    /// needs an offset only if it ends with a text, which the client would mistake for an offset.
    pub(in crate::adapter) fn stamp(
        self,
        position: Option<LogPosition>,
        payload: &'a Payload,
    ) -> Stamped<'a> {
        match (self.recovery, position) {
            (Some(_), Some(position)) => {
                let payload = Cow::Owned(self.with_offset(payload, position));
                Stamped { payload, _delivered: None }
            }
            (Some(recovery), None) if ends_in_text(payload) => {
                let delivered = recovery.delivered();
                let payload = Cow::Owned(self.with_delivered_offset(payload, *delivered));
                Stamped { payload, _delivered: Some(delivered) }
            }
            _ => Stamped { payload: Cow::Borrowed(payload), _delivered: None },
        }
    }

    /// Stamps an event that is sent before the CONNECT, if it ends with a text. The event gets the
    /// offset that the client has sent in `auth`, so that the client's position does not change.
    pub(super) fn stamp_early(&self, payload: Payload, auth: Option<&str>) -> Payload {
        if self.recovery.is_none() || !ends_in_text(&payload) {
            return payload;
        }
        let claim = auth.and_then(|auth| Claim::parse(auth, self.cluster_id()));
        match claim {
            Some(claim) => with_text_argument(&payload, &claim.sent_offset(self.cluster_id())),
            None => self.with_offset(&payload, LogPosition::default()),
        }
    }

    /// Gives an event as many arguments as a stamped one, and leaves the client's position as it is.
    pub(in crate::adapter) fn with_null_offset(&self, payload: Payload) -> Payload {
        if self.recovery.is_some() { with_argument(&payload, "null") } else { payload }
    }

    /// Whether a client with a notice would take the event's own last argument for a `null` offset,
    /// and hide it from its handlers. Such a client gets the event [`padded`](Self::padded).
    pub(in crate::adapter) fn needs_padding(
        &self,
        position: Option<LogPosition>,
        payload: &Payload,
    ) -> bool {
        self.recovery.is_some() && position.is_none() && ends_with(payload, "null")
    }

    pub(in crate::adapter) fn padded(&self, payload: &Payload) -> Payload {
        self.with_null_offset(payload.clone())
    }

    pub(super) fn with_offset(&self, payload: &Payload, position: LogPosition) -> Payload {
        with_text_argument(payload, &offset_text(self.cluster_id(), position))
    }

    /// Adds the current offset to a direct packet. While there are orphaned sockets, `delivered`
    /// is not correct for all recipients. Then the additional argument is `null`, which clients do
    /// not take for an offset.
    fn with_delivered_offset(&self, payload: &Payload, delivered: LogPosition) -> Payload {
        if self.local.has_orphaned() {
            with_argument(payload, "null")
        } else {
            self.with_offset(payload, delivered)
        }
    }

    /// The node knows the cluster's id before it applies the first change, so the default is never
    /// used.
    pub(super) fn cluster_id(&self) -> u64 {
        self.raft.cluster_id().unwrap_or_default()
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
    ends_with(payload, "\"")
}

/// Whether the JSON of the last element ends with `suffix`.
fn ends_with(payload: &Payload, suffix: &str) -> bool {
    let text = payload.json.trim_end();
    text.strip_suffix(']').is_some_and(|rest| rest.trim_end().ends_with(suffix))
}

#[cfg(test)]
mod tests {
    use super::*;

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
