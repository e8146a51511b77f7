//! Encodes and decodes notices as messages of `gateway.proto`.

use bytestring::ByteString;
use flotilla_proto::gateway as proto;
use prost::Message as _;
use proto::notice::Content;
use proto::update::Kind;

use super::between_nodes::{ChannelId, Ends, Notice, NoticeContent, RecoveredSocket};
use super::from_worker::Abilities;
use super::router_numbers::{ConnectionNumber, SocketNumber};
use super::to_worker::AgentUpdate;
use crate::adapter::EarlyChange;
use crate::protocol::socketio::Payload;
use crate::state::{AddressedNotice, CallerLink, Owner, RoomAction};

impl Notice {
    pub(crate) fn encode(&self) -> Payload {
        let text = self.text.as_bytes().clone();
        let ChannelId { node, agent, slot } = self.channel;
        let message = proto::Notice {
            node,
            agent,
            slot,
            received: self.received,
            text,
            attachments: self.attachments.clone(),
            content: Some(content_to_wire(&self.content)),
        };
        AddressedNotice::payload(message.encode_to_vec().into())
    }

    pub(crate) fn decode(payload: &Payload) -> Option<Self> {
        let message = AddressedNotice::message_of(payload)?;
        let proto::Notice { node, agent, slot, received, text, attachments, content } =
            proto::Notice::decode(message.clone()).ok()?;
        let notice =
            Self::new(ChannelId { node, agent, slot }, received, content_from_wire(content?)?);
        Some(notice.with(ByteString::try_from(text).ok()?, attachments))
    }
}

fn content_to_wire(content: &NoticeContent) -> Content {
    match *content {
        NoticeContent::Offer { incarnation, abilities, ref namespaces, resumes } => {
            Content::Offer(proto::Offer {
                incarnation,
                checks_requests: abilities.checks_requests,
                answers_requests: abilities.answers_requests,
                takes_presence: true,
                kept_adapter: abilities.kept_adapter,
                admits: true,
                reconnects: abilities.reconnects,
                separate_sessions: abilities.separate_sessions,
                only_emits: abilities.only_emits,
                namespaces: namespaces.clone(),
                resumes,
            })
        }
        NoticeContent::Frames { number, count, ref updates, losses } => {
            let updates = updates.iter().map(update_to_wire).collect();
            Content::Frames(proto::Frames { number, count: count as u64, updates, losses })
        }
        NoticeContent::Part { number, is_last } => Content::Part(proto::Part { number, is_last }),
        NoticeContent::Replaced => Content::Replaced(proto::Empty {}),
        NoticeContent::Replies {
            number,
            is_last,
            needs_confirmation,
            has_failed,
            acks_may_pass,
        } => Content::Replies(proto::Replies {
            number,
            is_last,
            needs_confirmation,
            has_failed,
            acks_may_pass,
        }),
        NoticeContent::Ack { socket, ack } => Content::Ack(proto::Ack { socket: socket.0, ack }),
        NoticeContent::EarlyRooms { number, socket, ref rooms, change } => {
            Content::EarlyRooms(proto::EarlyRooms {
                number,
                socket: socket.0,
                rooms: rooms.iter().map(ByteString::to_string).collect(),
                joins: change.action == RoomAction::Join,
                after_index: change.after_index,
                exempt_sender: change.exempt_sender,
                process: change.link.process,
                link: change.link.number,
            })
        }
        NoticeContent::EarlyRoomsEnd(number) => Content::EarlyRoomsEnd(number),
        NoticeContent::Heartbeat => Content::Heartbeat(proto::Empty {}),
        NoticeContent::OtherConnections(count) => Content::OtherConnections(count as u64),
        NoticeContent::Closed => Content::Closed(proto::Empty {}),
        NoticeContent::EndsQuery(ref ends) => Content::EndsQuery(ends_to_wire(ends)),
        NoticeContent::EndsReply(ref ends) => Content::EndsReply(ends_to_wire(ends)),
    }
}

fn content_from_wire(content: Content) -> Option<NoticeContent> {
    Some(match content {
        Content::Offer(offer) => NoticeContent::Offer {
            incarnation: offer.incarnation,
            abilities: Abilities {
                checks_requests: offer.checks_requests,
                answers_requests: offer.answers_requests,
                kept_adapter: offer.kept_adapter,
                reconnects: offer.reconnects,
                separate_sessions: offer.separate_sessions,
                only_emits: offer.only_emits,
            },
            namespaces: offer.namespaces,
            resumes: offer.resumes,
        },
        Content::Frames(proto::Frames { number, count, updates, losses }) => {
            let updates = updates.into_iter().map(update_from_wire).collect::<Option<_>>()?;
            NoticeContent::Frames { number, count: count.try_into().ok()?, updates, losses }
        }
        Content::Part(proto::Part { number, is_last }) => NoticeContent::Part { number, is_last },
        Content::Replaced(_) => NoticeContent::Replaced,
        Content::Replies(proto::Replies {
            number,
            is_last,
            needs_confirmation,
            has_failed,
            acks_may_pass,
        }) => NoticeContent::Replies {
            number,
            is_last,
            needs_confirmation,
            has_failed,
            acks_may_pass,
        },
        Content::Ack(proto::Ack { socket, ack }) => {
            NoticeContent::Ack { socket: SocketNumber(socket), ack }
        }
        Content::EarlyRooms(early) => NoticeContent::EarlyRooms {
            number: early.number,
            socket: SocketNumber(early.socket),
            rooms: early.rooms.into_iter().map(ByteString::from).collect(),
            change: EarlyChange {
                action: if early.joins { RoomAction::Join } else { RoomAction::Leave },
                after_index: early.after_index,
                exempt_sender: early.exempt_sender,
                link: CallerLink { process: early.process, number: early.link },
            },
        },
        Content::EarlyRoomsEnd(number) => NoticeContent::EarlyRoomsEnd(number),
        Content::Heartbeat(_) => NoticeContent::Heartbeat,
        Content::OtherConnections(count) => NoticeContent::OtherConnections(count.try_into().ok()?),
        Content::Closed(_) => NoticeContent::Closed,
        Content::EndsQuery(ends) => NoticeContent::EndsQuery(ends_from_wire(ends)?),
        Content::EndsReply(ends) => NoticeContent::EndsReply(ends_from_wire(ends)?),
    })
}

fn ends_to_wire(ends: &Ends) -> proto::Ends {
    let (Owner { node, incarnation }, sockets) = match ends {
        Ends::OfSockets(sockets) => (Owner { node: 0, incarnation: 0 }, &sockets[..]),
        Ends::OfNode(owner) => (*owner, &[][..]),
        Ends::Claimed(owner, sockets) => (*owner, &sockets[..]),
    };
    let sockets = sockets.iter().map(|socket| proto::RecoveredSocket {
        id: socket.id.to_vec().into(),
        claimed_at: socket.claimed_at,
    });
    proto::Ends { node, incarnation, sockets: sockets.collect() }
}

fn ends_from_wire(proto::Ends { node, incarnation, sockets }: proto::Ends) -> Option<Ends> {
    let sockets = sockets.iter().map(|socket| {
        Some(RecoveredSocket { id: socket.id[..].try_into().ok()?, claimed_at: socket.claimed_at })
    });
    Some(match sockets.collect::<Option<Vec<_>>>()? {
        sockets if incarnation == 0 => Ends::OfSockets(sockets),
        sockets if sockets.is_empty() => Ends::OfNode(Owner { node, incarnation }),
        sockets => Ends::Claimed(Owner { node, incarnation }, sockets),
    })
}

fn update_to_wire(update: &AgentUpdate) -> proto::Update {
    let texts = |rooms: &[ByteString]| rooms.iter().map(ByteString::to_string).collect();
    let kind = match update {
        AgentUpdate::Socket {
            socket,
            connection,
            id,
            namespace,
            rooms,
            claimed_at,
            copy_claim,
        } => Kind::Socket(proto::Socket {
            socket: socket.0,
            connection: connection.0,
            id: id.clone(),
            namespace: namespace.clone(),
            rooms: texts(rooms),
            claimed_at: *claimed_at,
            copy_claim: *copy_claim,
        }),
        AgentUpdate::Connected(socket) => Kind::Connected(socket.0),
        AgentUpdate::Disconnected(socket) => Kind::Disconnected(socket.0),
        AgentUpdate::Closed(connection) => Kind::Closed(connection.0),
        AgentUpdate::Room { socket, room, is_member } => Kind::Room(proto::Room {
            socket: socket.0,
            room: room.to_string(),
            is_member: *is_member,
        }),
        AgentUpdate::Rooms { socket, rooms } => {
            Kind::Rooms(proto::Rooms { socket: socket.0, rooms: texts(rooms) })
        }
        AgentUpdate::Drained => Kind::Drained(proto::Empty {}),
        AgentUpdate::Released => Kind::Released(proto::Empty {}),
    };
    proto::Update { kind: Some(kind) }
}

fn update_from_wire(update: proto::Update) -> Option<AgentUpdate> {
    let texts = |rooms: Vec<String>| rooms.into_iter().map(ByteString::from).collect();
    Some(match update.kind? {
        Kind::Socket(proto::Socket {
            socket,
            connection,
            id,
            namespace,
            rooms,
            claimed_at,
            copy_claim,
        }) => {
            let (socket, connection) = (SocketNumber(socket), ConnectionNumber(connection));
            AgentUpdate::Socket {
                socket,
                connection,
                id,
                namespace,
                rooms: texts(rooms),
                claimed_at,
                copy_claim,
            }
        }
        Kind::Connected(socket) => AgentUpdate::Connected(SocketNumber(socket)),
        Kind::Disconnected(socket) => AgentUpdate::Disconnected(SocketNumber(socket)),
        Kind::Closed(connection) => AgentUpdate::Closed(ConnectionNumber(connection)),
        Kind::Room(proto::Room { socket, room, is_member }) => {
            AgentUpdate::Room { socket: SocketNumber(socket), room: room.into(), is_member }
        }
        Kind::Rooms(proto::Rooms { socket, rooms }) => {
            AgentUpdate::Rooms { socket: SocketNumber(socket), rooms: texts(rooms) }
        }
        Kind::Drained(_) => AgentUpdate::Drained,
        Kind::Released(_) => AgentUpdate::Released,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notices_about_ends_survive_their_form() {
        let socket = RecoveredSocket { id: [7; 15], claimed_at: 9 };
        for content in [
            NoticeContent::EndsQuery(Ends::OfSockets(vec![socket])),
            NoticeContent::EndsReply(Ends::OfSockets(Vec::new())),
            NoticeContent::EndsReply(Ends::OfNode(Owner { node: 2, incarnation: 3 })),
        ] {
            let notice = Notice::new(ChannelId { node: 1, agent: 0, slot: 0 }, 0, content);
            assert_eq!(Notice::decode(&notice.encode()), Some(notice));
        }
    }

    #[test]
    fn notices_about_early_rooms_survive_their_form() {
        let link = CallerLink { process: 7, number: 3 };
        let change =
            EarlyChange { action: RoomAction::Leave, after_index: 9, exempt_sender: Some(0), link };
        let (socket, rooms) = (SocketNumber(1024), [ByteString::from("a")].into_iter().collect());
        let begin = NoticeContent::EarlyRooms { number: 4, socket, rooms, change };
        for content in [begin, NoticeContent::EarlyRoomsEnd(4)] {
            let notice = Notice::new(ChannelId { node: 1, agent: 2, slot: 3 }, 0, content);
            assert_eq!(Notice::decode(&notice.encode()), Some(notice));
        }
    }

    #[test]
    fn every_notice_survives_its_form() {
        let (socket, connection) = (SocketNumber(1025), ConnectionNumber(2049));
        let (id, namespace, rooms) = ("id".to_owned(), "/ü".to_owned(), vec!["a".into()]);
        let updates = vec![
            AgentUpdate::Socket {
                socket,
                connection,
                id,
                namespace,
                rooms: rooms.clone(),
                claimed_at: 9,
                copy_claim: Some(0),
            },
            AgentUpdate::Connected(socket),
            AgentUpdate::Disconnected(socket),
            AgentUpdate::Closed(connection),
            AgentUpdate::Room { socket, room: "b".into(), is_member: true },
            AgentUpdate::Rooms { socket, rooms },
            AgentUpdate::Drained,
            AgentUpdate::Released,
        ];
        for content in [
            NoticeContent::Offer {
                incarnation: 7,
                abilities: Abilities {
                    checks_requests: true,
                    answers_requests: true,
                    kept_adapter: true,
                    reconnects: true,
                    separate_sessions: true,
                    only_emits: true,
                },
                namespaces: vec!["/".to_owned()],
                resumes: true,
            },
            NoticeContent::Frames { number: 1, count: 2, updates, losses: 1 },
            NoticeContent::Part { number: 2, is_last: true },
            NoticeContent::Replaced,
            NoticeContent::Replies {
                number: 3,
                is_last: true,
                needs_confirmation: false,
                has_failed: true,
                acks_may_pass: true,
            },
            NoticeContent::Ack { socket, ack: 4 },
            NoticeContent::Heartbeat,
            NoticeContent::OtherConnections(0),
            NoticeContent::Closed,
        ] {
            let channel = ChannelId { node: 1 << 47, agent: u64::MAX, slot: 1 };
            let notice = Notice::new(channel, 5, content).with("[0]", vec!["bytes".into()]);
            assert_eq!(Notice::decode(&notice.encode()), Some(notice));
        }
    }
}
