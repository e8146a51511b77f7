//! Writes the result of a worker's `fetch`, part by part.

use std::fmt::{Display, Write as _};
use std::sync::Arc;

use tokio::sync::{Mutex, mpsc};
use tokio::time::Instant;

use crate::adapter::Adapter;
use crate::gateway::agent::cores::open_requests::TaskResponse;
use crate::gateway::protocol::{Frames, Json, name_for_worker};
use crate::server::{Details, DetailsReader};
use crate::state::{MANY_SOCKETS, NodeId, SessionId, SocketId, SocketView, State, Target};

/// A frame `sockets_part` ends with the row that reaches this size.
const PART_BYTES: usize = 128 << 10;

pub(crate) struct Fetch {
    pub(crate) request: u64,
    pub(crate) target: Target,
    pub(crate) adapter: Arc<Adapter>,
    /// Takes the frames `sockets_part`.
    pub(crate) parts: mpsc::Sender<TaskResponse>,
    pub(crate) large_fetch: Arc<Mutex<()>>,
    /// When the application stops waiting.
    pub(crate) deadline: Option<Instant>,
}

/// A socket as it was when it was selected.
struct Selected {
    id: SocketId,
    node: NodeId,
    session: SessionId,
    rooms_json: Box<str>,
}

impl Fetch {
    /// Returns the frame `sockets`. `None` stands for an incomplete one without rows.
    pub(crate) async fn run(self) -> Option<Frames> {
        let (request, adapter, target) = (self.request, self.adapter.clone(), self.target.clone());
        let is_large = adapter.view().selection_cost(adapter.name(), &target) >= MANY_SOCKETS;
        let select = move || select(&adapter.view(), adapter.name(), &target);
        let (_permit, selected) = if is_large {
            (Some(self.large_fetch.lock().await), tokio::task::spawn_blocking(select).await.ok()?)
        } else {
            (None, select())
        };
        let (mut reader, mut rest) =
            (DetailsReader::patient(self.adapter.clone(), self.deadline), selected.into_iter());
        let (mut rows, mut is_complete) = (String::new(), true);
        while rest.len() > 0 {
            // The worker will discard the rows, and ask again.
            if !is_complete {
                return None;
            }
            let part = reader.next_part(rest.as_slice(), |socket| (socket.id, socket.node)).await;
            let state = self.adapter.view();
            for (details, socket) in part.into_iter().zip(&mut rest) {
                match details {
                    Details::Local(it) => {
                        socket.write(&mut rows, &state, Json(&it.handshake), Json(&it.data))
                    }
                    Details::Remote { handshake, data } => {
                        socket.write(&mut rows, &state, handshake, data)
                    }
                    Details::Disconnected => {}
                    Details::Unknown => is_complete &= self.may_leave_out(&socket, &state),
                }
                if rows.len() >= PART_BYTES {
                    let frame = Frames::one("sockets_part", format_args!("{request},[{rows}]"));
                    self.parts.send((frame, None)).await.ok()?;
                    rows.clear();
                }
            }
        }
        Some(Frames::one("sockets", format_args!("{request},[{rows}],{is_complete}")))
    }

    /// After the stall grace, no time is left for the worker to ask again after the death of a node.
    fn may_leave_out(&self, socket: &Selected, state: &State) -> bool {
        let cluster = self.adapter.cluster();
        let has_moved = state.socket(socket.id).is_some_and(|it| it.owner().node != socket.node);
        let is_gone = state.alive(socket.node).is_none()
            || self.deadline.is_some_and(|it| cluster.must_skip(socket.node, it));
        is_gone && !has_moved
    }
}

fn select(state: &State, namespace: &str, target: &Target) -> Vec<Selected> {
    let sockets = state.selected(namespace, target).into_iter();
    sockets.filter(|socket| !socket.is_detached()).map(Selected::new).collect()
}

impl Selected {
    fn new(socket: SocketView<'_>) -> Self {
        let id = socket.id();
        let mut rooms: Vec<_> = socket.rooms().map(name_for_worker).collect();
        rooms.insert(0, id.as_str());
        let rooms_json = Json(rooms).to_string().into();
        Self { id, node: socket.owner().node, session: socket.session(), rooms_json }
    }

    fn write(&self, rows: &mut String, state: &State, handshake: impl Display, data: impl Display) {
        let (id, rooms, session) = (self.id, &self.rooms_json, state.session_text(self.session));
        let comma = if rows.is_empty() { "" } else { "," };
        write!(rows, r#"{comma}{{"id":"{id}","handshake":{handshake},"rooms":{rooms},"data":{data},"session":{session}}}"#)
            .expect("the details of a socket are plain values");
    }
}
