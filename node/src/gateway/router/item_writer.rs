//! Turns the queued items of a worker into frames for it, and into updates for its agent.

use std::mem::replace;

use serde_json::json;

use super::core::{Facts as _, Item, KeptRequest, Router, Stage, WorkerId, WorkerQuestion};
use super::socket_handle::{SocketHandles, outbox_size};
use crate::gateway::protocol::{
    AgentUpdate, ConnectionNumber, FrameBatch, Frames, Json, RouterSlot, SocketNumber,
    names_for_worker, push_outbox_report,
};
use crate::server::Socket;

pub(super) struct ItemWriter<'a> {
    pub(super) batch: &'a mut FrameBatch,
    pub(super) id: WorkerId,
    pub(super) slot: RouterSlot,
    pub(super) router: &'a mut Router,
    pub(super) sockets: &'a mut SocketHandles,
}

impl ItemWriter<'_> {
    /// Some items need no frame.
    pub(super) fn write(&mut self, of: Option<ConnectionNumber>, item: &Item) -> Option<()> {
        let (FrameBatch { frames, updates, .. }, slot) = (&mut *self.batch, self.slot);
        let connection = of.map(|number| number.with_slot(slot));
        match item {
            Item::Event { socket, payload, ack, .. } => {
                let (socket, args, count) =
                    (socket.with_slot(slot), &payload.json, payload.attachments.len());
                frames.push("event", format_args!("{socket},{args},{count},{ack}"));
                frames.attach(&payload.attachments);
            }
            Item::Connect(socket, stage, _) => self.connect(*socket, of?, *stage)?,
            Item::Connected(socket) => {
                frames.push("connected", format_args!("{}", socket.with_slot(slot)));
                updates.push(AgentUpdate::Connected(socket.with_slot(slot)));
            }
            Item::Admitted(socket) => {
                frames.push("admitted", format_args!("{}", socket.with_slot(slot)))
            }
            Item::Answer { request, payload } => {
                let count = payload.attachments.len();
                frames.push("answer", format_args!("{request},{},{count}", payload.json));
                frames.attach(&payload.attachments);
            }
            Item::Error(socket, message) => {
                frames.push("error", format_args!("{},{}", socket.with_slot(slot), Json(message)))
            }
            &Item::Room(socket, ref room, is_member) => {
                let socket = socket.with_slot(slot);
                updates.push(AgentUpdate::Room { socket, room: room.clone(), is_member });
            }
            Item::Rooms(socket) | Item::Session(socket) if !self.sockets.is_connected(*socket) => {}
            Item::Rooms(socket) => {
                let rooms = self.sockets.get(socket)?.rooms();
                updates.push(AgentUpdate::Rooms { socket: socket.with_slot(slot), rooms });
            }
            Item::Session(socket) => {
                let handle = self.sockets.get_mut(socket)?;
                let (session, revision) = handle.socket.session().text();
                if replace(&mut handle.session_revision, revision) != revision {
                    frames.push("session", format_args!("{},{session}", socket.with_slot(slot)));
                }
            }
            Item::Disconnected(socket, reason) => {
                let rooms = self.sockets.get(socket).and_then(|it| it.last_rooms.as_deref());
                let socket = socket.with_slot(slot);
                frames.push("disconnected", format_args!("{socket},{}", Json(reason)));
                updates.extend(rooms.map(|it| AgentUpdate::Rooms { socket, rooms: it.to_vec() }));
                updates.push(AgentUpdate::Disconnected(socket));
            }
            Item::Outbox(socket) => {
                let size = outbox_size(self.sockets, &self.router.table, *socket);
                let watches = &mut self.router.workers.get_mut(self.id)?.outbox_watches;
                let mark = watches.take_report(*socket, size)?;
                push_outbox_report(frames, socket.with_slot(slot), mark, size);
            }
            Item::Upgraded => {
                frames.push("upgraded", format_args!("{},\"websocket\"", connection?))
            }
            Item::Closed(reason) => {
                frames.push("closed", format_args!("{},{}", connection?, Json(reason)));
                updates.push(AgentUpdate::Closed(connection?));
            }
            Item::Question { number, question } => {
                write_question(frames, number.map_or(0, |number| number + slot), question)
            }
            Item::AgentUpdate(update) => updates.push((**update).clone()),
            Item::AwaitEnd(_) | Item::Announce(_) => {}
        }
        Some(())
    }

    fn connect(&mut self, number: SocketNumber, of: ConnectionNumber, stage: Stage) -> Option<()> {
        let worker = self.router.workers.get(self.id)?;
        let claimed_at = self.router.table.socket(number)?.details().claimed_at;
        let handle = self.sockets.get_mut(&number)?;
        let socket = &handle.socket;
        let (session, revision) = socket.session().text();
        handle.session_revision = revision;
        let (handshake, conn) = (socket.handshake_details(), socket.conn());
        let mut details = json!({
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
            "remote": worker.queue.is_remote,
            "epoch": self.router.table.connection(of)?.epoch,
        });
        if let Some(request) = socket.handshake().extensions.get::<KeptRequest>() {
            details["request_id"] = (*request.id).into();
        }
        let number = number.with_slot(self.slot);
        let connection = of.with_slot(self.slot);
        let (id, namespace) = (socket.id().to_string(), socket.namespace_name().to_owned());
        let rooms = match &handle.rooms_at_end {
            _ if stage == Stage::Admitting => Vec::new(),
            Some(last) => last.to_vec(),
            None => handle.rooms(),
        };
        let login = login_of(socket);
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
        let copy_claim = handle.copies_data.then(|| socket.recipient().claim);
        let socket = number;
        let update = AgentUpdate::Socket {
            socket,
            connection,
            id,
            namespace,
            rooms,
            claimed_at,
            copy_claim,
        };
        self.batch.updates.push(update);
        if stage != Stage::Admitting {
            self.batch.updates.push(AgentUpdate::Connected(number));
        }
        Some(())
    }
}

/// The last element of `connect`, with its comma.
fn login_of(socket: &Socket) -> String {
    let check = if socket.adapter().requires_check() { "required" } else { "optional" };
    let session = socket.session_id().to_string();
    let mut login = if socket.recipient().is_held() {
        json!({ "check": check, "holds_emits": true, "session": session })
    } else {
        json!({ "check": null, "session": session })
    };
    // While an operator turns recovery on, the `welcome` of the worker's node may not show it.
    if socket.adapter().recovery().is_some() {
        login["recovery"] = true.into();
        login["claim"] = socket.recipient().claim.to_string().into();
    }
    format!(",{login}")
}

fn write_question(frames: &mut Frames, number: u64, question: &WorkerQuestion) {
    match question {
        WorkerQuestion::Handshake(text) | WorkerQuestion::OtherRequest(text) => {
            frames.push("request", format_args!("{number},{text}"))
        }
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
