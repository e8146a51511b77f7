//! A Socket.IO packet as the server receives it.

use std::collections::BTreeSet;

use bytes::Bytes;
use bytestring::ByteString;

use super::{Elements, Payload, ProtocolError, json};

/// The most placeholders in a packet in which several refer to the same attachment.
const MAX_PLACEHOLDERS_WITH_REPEATS: usize = 10;

/// One packet, without its attachments. The protocol has seven packet types. Here the binary types
/// are events and acks with attachments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Packet {
    Connect {
        namespace: ByteString,
        /// A JSON object.
        auth: Option<ByteString>,
    },
    Disconnect {
        namespace: ByteString,
    },
    Event(Body),
    Ack(Body),
    ConnectError {
        namespace: ByteString,
        /// A JSON object or string.
        error: Option<ByteString>,
    },
}

/// The content of an event or ack. Its attachments follow in separate messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Body {
    pub namespace: ByteString,
    pub id: Option<u64>,
    /// A checked JSON array. If there are attachments, all placeholder numbers are valid.
    json: ByteString,
    /// The number of attachments that follow.
    attachments: usize,
    /// The length of the array.
    elements: usize,
}

impl Body {
    /// Checks that the text is a JSON array, and that each placeholder refers to one of the
    /// attachments. Several may refer to the same one only if there are at most ten placeholders.
    pub fn parse(
        namespace: ByteString,
        id: Option<u64>,
        json: ByteString,
        attachments: usize,
    ) -> Result<Self, ProtocolError> {
        let elements = json::check_and_count(&json)?;
        if !json.trim_ascii_start().starts_with('[') {
            return Err(ProtocolError::InvalidPayload);
        }
        check_placeholders(&json, attachments)?;
        Ok(Self { namespace, id, json, attachments, elements })
    }

    /// Takes JSON that a parser of ours has produced, without checking it again.
    pub(super) fn checked(
        namespace: ByteString,
        id: Option<u64>,
        json: ByteString,
        attachments: usize,
    ) -> Self {
        debug_assert!(Self::parse(namespace.clone(), id, json.clone(), attachments).is_ok());
        let elements = Elements::of(&json).count();
        Self { namespace, id, json, attachments, elements }
    }

    /// The number of attachments that follow.
    pub fn attachments(&self) -> usize {
        self.attachments
    }

    /// The length of the JSON array.
    pub(crate) fn element_count(&self) -> usize {
        self.elements
    }

    /// The JSON array with its brackets.
    pub fn json(&self) -> &str {
        &self.json
    }

    /// Combines the JSON with all its attachments.
    pub(crate) fn into_payload(self, attachments: Vec<Bytes>) -> Payload {
        debug_assert_eq!(attachments.len(), self.attachments, "all attachments have arrived");
        Payload { json: self.json, attachments }
    }
}

/// Checks that the placeholders in a JSON text refer to attachments, and that there are not too
/// many.
///
/// In msgpack and in a [`Value`](serde_json::Value), the bytes of the attachment take the place of
/// each placeholder. With one attachment and thousands of placeholders for it, a client could
/// exhaust the memory. Official clients send one placeholder for each attachment.
pub(super) fn check_placeholders(text: &str, attachments: usize) -> Result<(), ProtocolError> {
    // Without attachments an object that looks like a placeholder is an object.
    if attachments == 0 {
        return Ok(());
    }
    let found = json::placeholders(text)?;
    if found.iter().any(|placeholder| placeholder.number >= attachments) {
        return Err(ProtocolError::IllegalPlaceholder);
    }
    let is_distinct = || {
        let used: BTreeSet<usize> = found.iter().map(|placeholder| placeholder.number).collect();
        used.len() == found.len()
    };
    if found.len() > MAX_PLACEHOLDERS_WITH_REPEATS && !is_distinct() {
        return Err(ProtocolError::TooManyAttachments);
    }
    Ok(())
}
