//! Turns the queued items of a worker into frames for it, and into updates for its agent.

use std::mem::replace;

use bytestring::ByteString;
use serde_json::{Value, json};

use super::outbox_watches::OutboxWatches;
use super::routing::{Item, Stage};
use super::{RoutedConnection, RoutedSocket, WorkerQuestion};
use crate::apps::services::gateway::FastMap;
use crate::apps::services::gateway::protocol::{
    AgentUpdate, ConnectionNumber, FrameBatch, Frames, Json, RouterSlot, SocketNumber,
    names_for_worker, push_outbox_report,
};
use crate::server::Socket;

pub(super) struct ItemWriter<'a> {
    pub(super) batch: &'a mut FrameBatch,
    pub(super) slot: RouterSlot,
    pub(super) is_remote: bool,
    /// `admits` of the hello.
    pub(super) admits: bool,
    pub(super) sockets: &'a mut FastMap<SocketNumber, RoutedSocket>,
    pub(super) connections: &'a FastMap<ConnectionNumber, RoutedConnection>,
    pub(super) watches: &'a mut OutboxWatches,
}

impl ItemWriter<'_> {
    /// Some items need no frame.
    pub(super) fn write(&mut self, connection: ConnectionNumber, item: &Item) {
        let (FrameBatch { frames, updates, .. }, slot) = (&mut *self.batch, self.slot);
        match item {
            Item::Event { socket, payload, ack, .. } => {
                let (socket, args, count) =
                    (socket.with_slot(slot), &payload.json, payload.attachments.len());
                frames.push("event", format_args!("{socket},{args},{count},{ack}"));
                frames.attach(&payload.attachments);
            }
            Item::Connect(socket, stage, _) => self.connect(*socket, connection, *stage),
            Item::Connected(socket) => {
                frames.push("connected", format_args!("{}", socket.with_slot(slot)));
                updates.push(AgentUpdate::Connected(socket.with_slot(slot)));
            }
            Item::Answer { ask, payload } => {
                let count = payload.attachments.len();
                frames.push("answer", format_args!("{ask},{},{count}", payload.json));
                frames.attach(&payload.attachments);
            }
            Item::Error(socket, message) => {
                frames.push("error", format_args!("{},{}", socket.with_slot(slot), Json(message)))
            }
            &Item::Room(socket, ref room, is_member) => updates.push(AgentUpdate::Room {
                socket: socket.with_slot(slot),
                room: room.clone(),
                is_member,
            }),
            Item::Rooms(socket) => {
                let Some(routed) = self.sockets.get_mut(socket) else { return };
                routed.has_stale_rooms = false;
                if routed.is_connected() {
                    updates.push(AgentUpdate::Rooms {
                        socket: socket.with_slot(slot),
                        rooms: rooms(&routed.socket),
                    });
                }
            }
            Item::Session(socket) => {
                let Some(routed) = self.sockets.get_mut(socket) else { return };
                routed.has_stale_session = false;
                let (session, revision) = routed.socket.session().text();
                if routed.is_connected()
                    && replace(&mut routed.session_revision, revision) != revision
                {
                    frames.push("session", format_args!("{},{session}", socket.with_slot(slot)));
                }
            }
            Item::Disconnected(socket, reason) => {
                frames.push(
                    "disconnected",
                    format_args!("{},{}", socket.with_slot(slot), Json(reason)),
                );
                if let Some(rooms) =
                    self.sockets.get(socket).and_then(|it| it.last_rooms.as_deref())
                {
                    updates.push(AgentUpdate::Rooms {
                        socket: socket.with_slot(slot),
                        rooms: rooms.to_vec(),
                    });
                }
                updates.push(AgentUpdate::Disconnected(socket.with_slot(slot)));
            }
            Item::Outbox(socket) => {
                let size = self.sockets.get(socket).and_then(RoutedSocket::outbox_size);
                let Some(mark) = self.watches.take_report(*socket, size) else { return };
                push_outbox_report(frames, socket.with_slot(slot), mark, size);
            }
            Item::Upgraded => frames.push("upgraded", format_args!("{connection},\"websocket\"")),
            Item::Closed(reason) => {
                frames.push("closed", format_args!("{connection},{}", Json(reason)));
                updates.push(AgentUpdate::Closed(connection));
            }
            Item::Question { number, question } => {
                write_question(frames, number.map_or(0, |number| number + slot), question)
            }
            Item::AwaitEnd(_) | Item::Announce(_) | Item::AgentUpdate(_) => {}
        }
    }

    fn connect(&mut self, number: SocketNumber, connection: ConnectionNumber, stage: Stage) {
        let Some(routed) = self.sockets.get_mut(&number) else { return };
        let epoch = self.connections.get(&routed.connection).and_then(|routed| routed.epoch);
        let RoutedSocket { socket, session_revision, claimed_at, rooms_at_end, .. } = routed;
        let (session, revision) = socket.session().text();
        *session_revision = revision;
        let (handshake, conn) = (socket.handshake_details(), socket.conn());
        let details = json!({
            "id": conn.id(),
            "protocol": conn.protocol(),
            "transport": conn.transport().as_str(),
            "address": handshake.address,
            "port": socket.handshake().address.port(),
            "secure": handshake.secure,
            "issued": handshake.issued,
            "url": handshake.url,
            "headers": handshake.headers,
            "query": handshake.query,
            "remote": self.is_remote,
            "epoch": epoch,
        });
        let number = number.with_slot(self.slot);
        let (id, namespace) = (socket.id().to_string(), socket.namespace_name().to_owned());
        let rooms = match rooms_at_end {
            _ if stage == Stage::Asking => Vec::new(),
            Some(last) => last.to_vec(),
            None => rooms(socket),
        };
        let login = if self.admits { format!(",{}", login_of(socket)) } else { String::new() };
        self.batch.frames.push(
            "connect",
            format_args!(
                "{number},{connection},\"{id}\",{},{},{},{details},{},{},{session}{login}",
                Json(&namespace),
                stage as u8,
                handshake.auth,
                Json(names_for_worker(&rooms)),
                socket.data_text()
            ),
        );
        self.batch.updates.push(AgentUpdate::Socket {
            socket: number,
            connection,
            id,
            namespace,
            rooms,
            claimed_at: *claimed_at,
        });
        if stage != Stage::Asking {
            self.batch.updates.push(AgentUpdate::Connected(number));
        }
    }
}

/// The last element of `connect`.
fn login_of(socket: &Socket) -> Value {
    let check = if socket.adapter().requires_check() { "required" } else { "optional" };
    let session = socket.session_id().to_string();
    if socket.recipient().is_held() {
        json!({ "check": check, "holds_emits": true, "session": session })
    } else {
        json!({ "check": null, "session": session })
    }
}

fn write_question(frames: &mut Frames, number: u64, question: &WorkerQuestion) {
    match question {
        WorkerQuestion::Request(text) => frames.push("request", format_args!("{number},{text}")),
        WorkerQuestion::Namespace(text) => {
            frames.push("namespace", format_args!("{number},{text}"))
        }
        WorkerQuestion::Presence(text) => frames.push("presence", format_args!("{number},{text}")),
        WorkerQuestion::Forwarded(frame) => frames.push_text(frame),
        WorkerQuestion::ServerEvent(text) => {
            frames.push("server_event", format_args!("{text},{number}"))
        }
    }
}

/// The rooms of a socket, without the one that is named after its id.
fn rooms(socket: &Socket) -> Vec<ByteString> {
    socket.adapter().rooms_as_called(socket.id())
}
