//! Turns the items in a worker's queue into frames.

use std::mem::replace;

use bytestring::ByteString;
use serde_json::json;

use super::routing::{Item, Stage};
use super::{RoutedSocket, Router, WorkerId, WorkerQuestion};
use crate::apps::gateway::fast_map::FastMap;
use crate::apps::gateway::protocol::{
    AgentUpdate, ConnectionNumber, FrameBatch, Frames, Json, OWN_SLOT, RouterSlot, SocketNumber,
    names_for_worker,
};
use crate::server::Socket;

/// A batch takes no more items at this size.
const BATCH_BYTES: usize = 256 << 10;
const BATCH_UPDATES: usize = 1024;

impl Router {
    /// Takes the items that the worker may get now. Wakes the caller again if more are ready.
    pub(crate) fn next_batch(&mut self, id: WorkerId) -> FrameBatch {
        let mut batch = FrameBatch::default();
        let Some(worker) = self.workers.get_mut(&id) else { return batch };
        let slot = worker.queue.slot;
        while let Some((connection, item)) = worker.queue.pop_unsent(&self.config) {
            if let Item::AgentUpdate(update) = item {
                batch.updates.push(*update);
                continue;
            }
            let before = batch.frames.count;
            let mut writer = ItemWriter { batch: &mut batch, slot, sockets: &mut self.sockets };
            // A question has no connection, and its frame does not use this number.
            writer.write(connection.unwrap_or(ConnectionNumber(0)).with_slot(slot), &item);
            if batch.frames.count > before {
                worker.queue.push_sent(connection, item);
            }
            if batch.frames.bytes() >= BATCH_BYTES || batch.updates.len() >= BATCH_UPDATES {
                worker.wake.notify_one();
                break;
            }
        }
        // Items without a frame leave the queue here. No `done` will come for them.
        self.resume_clients(id);
        batch
    }
}

struct ItemWriter<'a> {
    batch: &'a mut FrameBatch,
    slot: RouterSlot,
    sockets: &'a mut FastMap<SocketNumber, RoutedSocket>,
}

impl ItemWriter<'_> {
    fn write(&mut self, connection: ConnectionNumber, item: &Item) {
        let (FrameBatch { frames, updates }, slot) = (&mut *self.batch, self.slot);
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
                if routed.socket.is_connected() {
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
                if routed.socket.is_connected()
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
                updates.push(AgentUpdate::Disconnected(socket.with_slot(slot)));
            }
            Item::Upgraded => frames.push("upgraded", format_args!("{connection},\"websocket\"")),
            Item::Closed(reason) => {
                frames.push("closed", format_args!("{connection},{}", Json(reason)));
                updates.push(AgentUpdate::Closed(connection));
            }
            Item::Question { number, question } => {
                write_question(frames, number.map_or(0, |number| number + slot), question)
            }
            Item::Announce(_) | Item::AgentUpdate(_) => {}
        }
    }

    fn connect(&mut self, number: SocketNumber, connection: ConnectionNumber, stage: Stage) {
        let Some(RoutedSocket { socket, session_revision, .. }) = self.sockets.get_mut(&number)
        else {
            return;
        };
        let (session, revision) = socket.session().text();
        *session_revision = revision;
        let (handshake, conn) = (socket.handshake_details(), socket.conn());
        let details = json!({
            "id": conn.id(),
            "protocol": conn.protocol(),
            "transport": conn.transport().as_str(),
            "address": handshake.address,
            "secure": handshake.secure,
            "issued": handshake.issued,
            "url": handshake.url,
            "headers": handshake.headers,
            "query": handshake.query,
            "remote": self.slot != OWN_SLOT,
        });
        let number = number.with_slot(self.slot);
        let (id, namespace) = (socket.id().to_string(), socket.namespace_name().to_owned());
        let rooms = if stage == Stage::Asking { Vec::new() } else { rooms(socket) };
        self.batch.frames.push(
            "connect",
            format_args!(
                "{number},{connection},\"{id}\",{},{},{},{details},{},{},{session}",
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
        });
        if stage != Stage::Asking {
            self.batch.updates.push(AgentUpdate::Connected(number));
        }
    }
}

fn write_question(frames: &mut Frames, number: u64, question: &WorkerQuestion) {
    match question {
        WorkerQuestion::Request(text) => frames.push("request", format_args!("{number},{text}")),
        WorkerQuestion::Namespace(text) => {
            frames.push("namespace", format_args!("{number},{text}"))
        }
        WorkerQuestion::ServerEvent(text) => {
            frames.push("server_event", format_args!("{text},{number}"))
        }
    }
}

/// The rooms of a socket, without the one that is named after its id.
fn rooms(socket: &Socket) -> Vec<ByteString> {
    socket.rooms().split_off(1)
}
