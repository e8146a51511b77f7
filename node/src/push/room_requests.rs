//! Carries out the `join` and `leave` of clients, and retries them after a temporary failure.
//!
//! The first attempts are proposed in the order of their events, without waiting for each other. A
//! retry could overtake a later request for the same room, so it proposes what the client has asked
//! for last.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use tokio::sync::oneshot;

use crate::server::auth::MayJoin;
use crate::server::{Ack, Data, EmitError, EventFailure, ExtractError, RetryWindow, Socket};
use crate::state::{RoomAction, SocketId};
use crate::util::lock::Lock as _;

/// The rooms of this node's sockets with a request that may still be retried.
#[derive(Default)]
pub(super) struct RoomRequests(Mutex<HashMap<(SocketId, String), OpenRoom>>);

struct OpenRoom {
    last_action: RoomAction,
    requests: usize,
}

/// Counts a request as open, until it is dropped.
struct OpenRequest<'a> {
    requests: &'a RoomRequests,
    key: (SocketId, String),
}

/// A request that has failed for now, with its ack.
type Unfinished = (EventFailure, Ack);

impl RoomRequests {
    /// The handler. Its first poll takes the request's place in the order of its socket.
    pub(super) async fn handle(
        self: Arc<Self>,
        socket: Socket,
        action: RoomAction,
        room: Result<Data<String>, ExtractError>,
        mut ack: Ack,
    ) {
        let room = match room {
            Ok(Data(room)) => room,
            Err(error) => {
                return EventFailure::permanent("BadRequest", error.to_string()).send(&socket, ack);
            }
        };
        if !socket.waits_out_failures() {
            let attempt = |may_join: &_| propose(&socket, may_join, &room, action, ack, None);
            return socket.with_may_join(attempt).await;
        }
        let request = self.open(socket.id(), &room, action);
        let mut window = RetryWindow::open();
        let mut first_action = Some(action);
        loop {
            let (retry, unfinished) = oneshot::channel();
            let attempt = |may_join: &_| {
                let action = first_action.take().unwrap_or_else(|| request.last_action());
                propose(&socket, may_join, &room, action, ack, Some(retry));
            };
            socket.with_may_join(attempt).await;
            let Ok((failure, unsent)) = unfinished.await else { return };
            if !window.pause_for_quorum(&socket).await {
                return failure.send(&socket, unsent);
            }
            ack = unsent;
        }
    }

    fn open(&self, socket: SocketId, room: &str, action: RoomAction) -> OpenRequest<'_> {
        let key = (socket, room.to_owned());
        let mut rooms = self.0.locked_despite_panics();
        let open =
            rooms.entry(key.clone()).or_insert(OpenRoom { last_action: action, requests: 0 });
        open.last_action = action;
        open.requests += 1;
        OpenRequest { requests: self, key }
    }
}

impl OpenRequest<'_> {
    fn last_action(&self) -> RoomAction {
        self.requests.0.locked_despite_panics()[&self.key].last_action
    }
}

impl Drop for OpenRequest<'_> {
    fn drop(&mut self) {
        let mut rooms = self.requests.0.locked_despite_panics();
        let Some(open) = rooms.get_mut(&self.key) else { return };
        open.requests -= 1;
        if open.requests == 0 {
            rooms.remove(&self.key);
        }
    }
}

/// Makes one attempt, and sends the ack. A temporary failure goes to `retry`, if there is one.
fn propose(
    socket: &Socket,
    may_join: &MayJoin,
    room: &str,
    action: RoomAction,
    ack: Ack,
    retry: Option<oneshot::Sender<Unfinished>>,
) {
    let requester = socket.clone();
    let finish = move |result: Result<(), EventFailure>| match (result, retry) {
        (Ok(()), _) => ack.send(()).expect("nothing is JSON"),
        // The handler is gone only if the node stops.
        (Err(failure), Some(retry)) if failure.is_temporary => drop(retry.send((failure, ack))),
        (Err(failure), _) => failure.send(&requester, ack),
    };
    let change = match (check(socket, may_join, room), action) {
        (Ok(()), RoomAction::Join) => socket.join(room),
        (Ok(()), RoomAction::Leave) => socket.leave(room),
        (Err(refusal), RoomAction::Join) => {
            return finish(confirm(socket, room, refusal));
        }
        (Err(refusal), _) => return finish(Err(refusal)),
    };
    change.then(move |changed| finish(changed.map_err(|error| failure_of(&error))));
}

/// Succeeds if the server has put the socket into the room. This proposes no join, which could
/// undo a concurrent `leave` of the backend.
fn confirm(socket: &Socket, room: &str, refusal: EventFailure) -> Result<(), EventFailure> {
    // Without a lease, this node may have missed a join or a leave.
    if socket.cluster().raft().lease_left().is_zero() {
        return Err(failure_of(&EmitError::NoQuorum));
    }
    if socket.adapter().confirm_room(socket.id(), room) { Ok(()) } else { Err(refusal) }
}

fn check(socket: &Socket, may_join: &MayJoin, room: &str) -> Result<(), EventFailure> {
    let raft = socket.cluster().raft();
    let is_socket =
        || room.parse().is_ok_and(|id| raft.read_state(|state| state.socket(id).is_some()));
    let is_of_watchers = socket.cluster().is_room_of_watchers(room);
    if may_join.allows(room, is_of_watchers, is_socket) {
        return Ok(());
    }
    let hint = if is_of_watchers { "; a prefix for it must begin with presence:" } else { "" };
    let message = format!("the may_join of the token does not have this room{hint}");
    Err(EventFailure::permanent("Forbidden", message))
}

/// `Gone` is temporary too: a node that was declared dead must reclaim the socket first.
fn failure_of(error: &EmitError) -> EventFailure {
    let is_temporary = matches!(error, EmitError::Gone) || error.kind().is_temporary();
    EventFailure { code: error.as_str(), message: error.to_string(), is_temporary }
}
