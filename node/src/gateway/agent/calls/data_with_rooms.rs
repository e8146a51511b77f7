//! Puts changed `socket.data` into the log entry of its socket's join or leave.
//!
//! Applications keep the name of a room in `data`, so a recovered socket must have both or neither.
//! The client's node writes all other changes: see `server/socket/data_copies.rs`.

use std::collections::{BTreeSet, VecDeque};
use std::mem::take;
use std::time::Duration;

use bytestring::ByteString;
use tokio::time::Instant;

use crate::gateway::FastMap;
use crate::gateway::agent::calls::pending_changes::PendingStep;
use crate::gateway::agent::link::Link;
use crate::gateway::protocol::{
    SocketAction, SocketNumber, WorkerCommand, WorkerFrame, WorkerReply,
};
use crate::state::{Change, CopyData, NewData, SocketId, State};

/// After this time, the client's node has written the data.
const KEEP: Duration = Duration::from_secs(2);

struct RecentData {
    socket: SocketId,
    claim: u64,
    /// `None` if it cannot be stored.
    text: Option<ByteString>,
    reported_at: Instant,
    entry: u64,
}

#[derive(Default)]
pub(crate) struct DataWithRooms {
    /// A handler's data and its join can come in different messages.
    recent: FastMap<SocketNumber, RecentData>,
    /// The sockets that join or leave in the present entry.
    changed_rooms: BTreeSet<SocketNumber>,
    /// Counts the calls of [`finish_entry`](Self::finish_entry).
    entry: u64,
    /// The data in the rest of a message that needs several entries. A message is searched only
    /// once, because it can need an entry for each of its frames.
    upcoming: Option<FastMap<SocketNumber, UpcomingData>>,
}

#[derive(Default)]
struct UpcomingData {
    /// How many `data` frames of the socket are not carried out yet.
    frames: usize,
    last_text: Option<ByteString>,
}

impl DataWithRooms {
    pub(crate) fn handle_frame(&mut self, link: &mut Link, frame: &WorkerFrame) {
        match &frame.command {
            // Python sends a join at once, before its handler has stored the room. A join without
            // rooms completes it, so later acks follow this write as they follow the join.
            Some(WorkerCommand::Socket(number, SocketAction::Rooms { rooms, .. }))
                if rooms.is_empty() =>
            {
                let Some(write) = self.take_write(link, *number) else { return };
                let change = Change::CopyData(Box::new(write));
                let receipt = link.cluster.raft().proposals().persist(change, link.as_call(0));
                link.pending.push_action(receipt.into(), PendingStep::Action, None);
            }
            Some(WorkerCommand::Socket(number, SocketAction::Rooms { .. })) => {
                self.changed_rooms.extend(copied_socket(link, *number).map(|_| *number));
            }
            _ => {
                let Some((number, text)) = data_of(frame) else { return };
                if let Some(upcoming) = self.upcoming.as_mut().and_then(|it| it.get_mut(&number)) {
                    upcoming.frames = upcoming.frames.saturating_sub(1);
                }
                self.note_data(link, number, text);
            }
        }
    }

    fn note_data(&mut self, link: &Link, number: SocketNumber, text: Option<&ByteString>) {
        let Some((socket, claim)) = copied_socket(link, number) else { return };
        let text = text.filter(|text| text.len() <= link.gateway.config.max_data_bytes);
        // Copied, because a slice would keep the worker's whole message in memory.
        let text = text.map(|text| ByteString::from(&**text));
        let data =
            RecentData { socket, claim, text, reported_at: Instant::now(), entry: self.entry };
        self.recent.insert(number, data);
    }

    /// Proposes the data. `waiting` is the rest of a message that waits for this entry. No reply
    /// waits for these writes, and the client's node repairs one that fails.
    pub(crate) fn finish_entry(&mut self, link: &Link, waiting: &VecDeque<WorkerFrame>) {
        let sockets = take(&mut self.changed_rooms);
        if waiting.is_empty() {
            self.upcoming = None;
        } else if !sockets.is_empty() {
            let upcoming = self.upcoming.take().unwrap_or_else(|| upcoming_data(waiting));
            for number in &sockets {
                if let Some(data) = upcoming.get(number).filter(|data| data.frames > 0) {
                    self.note_data(link, *number, data.last_text.as_ref());
                }
            }
            self.upcoming = Some(upcoming);
        }
        for write in sockets.into_iter().filter_map(|number| self.take_write(link, number)) {
            let change = Change::CopyData(Box::new(write));
            let _ =
                link.cluster.raft().proposals().persist_without_receipt(change, link.as_call(0));
        }
        self.entry += 1;
    }

    fn take_write(&mut self, link: &Link, number: SocketNumber) -> Option<CopyData> {
        let RecentData { socket, claim, text, entry, .. } = self.recent.remove(&number)?;
        let is_written = |state: &State| {
            state.data_copy(socket).is_some_and(|copy| copy.text.as_deref() == text.as_deref())
        };
        if entry != self.entry && link.cluster.raft().read_state(is_written) {
            return None;
        }
        Some(CopyData { socket, claim, data: text.into(), read_at: None })
    }

    pub(crate) fn handle_tick(&mut self, now: Instant) {
        self.recent.retain(|_, data| now < data.reported_at + KEEP);
    }
}

/// Writes a `data` that names its socket. The state ignores it after a newer claim.
pub(crate) fn write_named_data(
    link: &Link,
    socket: SocketId,
    claim: Option<u64>,
    text: Option<ByteString>,
) {
    let Some(claim) = claim else { return };
    let text = text.filter(|text| text.len() <= link.gateway.config.max_data_bytes);
    let data = text.map_or(NewData::Dropped, NewData::Last);
    let write = Change::CopyData(CopyData { socket, claim, data, read_at: None }.into());
    let _ = link.cluster.raft().proposals().persist_without_receipt(write, link.as_call(0));
}

/// The id and the claim of a socket whose data is copied. The data of a new socket is in the entry
/// of its connect.
fn copied_socket(link: &Link, number: SocketNumber) -> Option<(SocketId, u64)> {
    match link.sockets.get(number) {
        Some(socket) => socket
            .copy_claim
            .filter(|_| socket.phase().is_connected())
            .map(|claim| (socket.id, claim)),
        None => {
            link.sockets.ended(number, &link.outgoing).and_then(|it| Some((it.id(), it.claim?)))
        }
    }
}

fn upcoming_data(frames: &VecDeque<WorkerFrame>) -> FastMap<SocketNumber, UpcomingData> {
    let mut upcoming = FastMap::<_, UpcomingData>::default();
    for (number, text) in frames.iter().filter_map(data_of) {
        let data = upcoming.entry(number).or_default();
        data.frames += 1;
        data.last_text = text.cloned();
    }
    upcoming
}

/// The socket and the text of a `data`. A `data_unsaved` has no text.
fn data_of(frame: &WorkerFrame) -> Option<(SocketNumber, Option<&ByteString>)> {
    let Some(WorkerCommand::Reply(number, reply)) = &frame.command else { return None };
    match reply {
        WorkerReply::Data(text) => Some((SocketNumber(*number), Some(text))),
        WorkerReply::DataUnsaved => Some((SocketNumber(*number), None)),
        _ => None,
    }
}
