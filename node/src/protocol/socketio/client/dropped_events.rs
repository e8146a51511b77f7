//! Counts the events among the messages of a client whose connection has ended.

use crate::metrics;
use crate::protocol::engineio::Message;
use crate::protocol::socketio::{Decoder, Packet};

/// It keeps no packet, and may begin in the middle of one.
pub(crate) enum DroppedEvents {
    DefaultParser,
    OtherParser(Box<dyn Decoder>),
    /// A decoder gets no message after an error.
    Failed,
}

impl DroppedEvents {
    pub(crate) fn new(decoder: Option<Box<dyn Decoder>>) -> Self {
        decoder.map_or(Self::DefaultParser, Self::OtherParser)
    }

    pub(crate) fn count(&mut self, message: Message) {
        if self.is_event(message) {
            metrics::DROPS_EVENT_ENDED.add(1);
        }
    }

    fn is_event(&mut self, message: Message) -> bool {
        match self {
            // The types EVENT and BINARY_EVENT.
            Self::DefaultParser => {
                matches!(message, Message::Text(it) if it.starts_with(['2', '5']))
            }
            Self::OtherParser(decoder) => match decoder.decode(message) {
                Ok(decoded) => matches!(decoded, Some((Packet::Event(_), _))),
                Err(_) => {
                    *self = Self::Failed;
                    false
                }
            },
            Self::Failed => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::protocol::socketio::codec::Kind;
    use crate::protocol::socketio::{Msgpack, OutgoingPacket, Parser};

    #[test]
    fn event_counts_once_and_other_packets_do_not() {
        let mut dropped = DroppedEvents::new(None);
        for (text, is_event) in [("2[1]", true), ("51-[1]", true), ("31[]", false), ("1", false)] {
            assert_eq!(dropped.is_event(Message::Text(text.into())), is_event, "{text}");
        }
        assert!(!dropped.is_event(Message::Binary(Bytes::from("2"))));
    }

    #[test]
    fn other_parser_finds_events_until_its_first_error() {
        let encode = |kind| {
            let json = r#"["a"]"#;
            let packet =
                OutgoingPacket { kind, namespace: "/", id: Some(1), json, attachments: &[] };
            Msgpack.encode(&packet).remove(0)
        };
        let mut dropped = DroppedEvents::new(Some(Msgpack.decoder()));
        assert!(dropped.is_event(encode(Kind::Event)));
        assert!(!dropped.is_event(encode(Kind::Ack)));
        assert!(!dropped.is_event(Message::Binary(Bytes::from_static(&[0xc1]))));
        assert!(!dropped.is_event(encode(Kind::Event)));
    }
}
