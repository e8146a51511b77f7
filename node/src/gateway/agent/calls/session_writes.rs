//! Merges the writes of one session in a worker's message into one change.
//!
//! Each change makes every node copy the whole session. Without this, 2,000 writes of one key each
//! take 314 MiB on a node.

use std::collections::VecDeque;

use serde_json::Value;

use crate::gateway::agent::cores::action_order::StepNumber;
use crate::gateway::agent::link::Link;
use crate::gateway::protocol::{Json, SocketAction, WorkerCommand, WorkerFrame, WorkerReply};
use crate::state::{SessionEdit, SocketId};

#[derive(Default)]
pub(crate) struct SessionWrites {
    /// The socket and the step of the last write, and the size of that socket's pending writes.
    last: Option<(SocketId, StepNumber, usize)>,
}

impl SessionWrites {
    /// If `frame` is a session write, it takes over the later ones. It stops before the session
    /// could exceed its limit, because the state would then refuse all of them.
    pub(crate) fn merge(
        &mut self,
        link: &Link,
        frame: &mut WorkerFrame,
        later: &mut VecDeque<WorkerFrame>,
    ) {
        let Some((socket, edit)) = write_of(link, frame) else { return };
        let pending =
            self.last.filter(|(id, step, _)| *id == socket && link.pending.order.has(*step));
        let mut bytes = pending.map_or(0, |(.., bytes)| bytes) + size_of_entries(&edit.set);
        let mut stored = None;
        for next in later.iter_mut().filter(|it| !ignores_sessions(it)) {
            let Some((_, more)) = write_of(link, next).filter(|(id, _)| *id == socket) else {
                break;
            };
            let stored = *stored.get_or_insert_with(|| stored_bytes(link, socket));
            let replaced = more.set.keys().filter_map(|key| edit.set.get_key_value(key));
            let merged =
                (bytes + size_of_entries(&more.set)).saturating_sub(size_of_entries(replaced));
            if stored + merged > link.gateway.io.max_session_bytes() {
                break;
            }
            bytes = merged;
            edit.append(std::mem::take(more));
            next.command = Some(WorkerCommand::Merged);
        }
        self.last = Some((socket, link.pending.order.last() + 1, bytes));
    }
}

/// The size of these entries in the JSON of a session, each with its colon and a comma.
fn size_of_entries<'a>(entries: impl IntoIterator<Item = (&'a String, &'a Value)>) -> usize {
    entries.into_iter().map(|entry| Json(entry).to_string().len() - 1).sum()
}

fn stored_bytes(link: &Link, socket: SocketId) -> usize {
    let raft = link.cluster.raft();
    raft.read_state(|state| {
        state.socket(socket).map_or(0, |it| state.session_text(it.session()).len())
    })
}

/// The router carries out the writes for a socket that is not connected, and outdated calls are skipped.
fn write_of<'a>(
    link: &Link,
    frame: &'a mut WorkerFrame,
) -> Option<(SocketId, &'a mut SessionEdit)> {
    let (id, edit) = match frame.command.as_mut()? {
        WorkerCommand::Socket(number, SocketAction::SetSession(edit)) => {
            (link.sockets.get(*number).filter(|it| it.phase().is_connected())?.id, edit)
        }
        WorkerCommand::Selected(to, SocketAction::SetSession(edit)) => {
            (to.rooms.first()?.parse().ok()?, edit)
        }
        _ => return None,
    };
    (!(1..=link.session.outdated).contains(&frame.call)).then_some((id, &mut **edit))
}

/// Whether a session write may overtake this frame.
fn ignores_sessions(frame: &WorkerFrame) -> bool {
    match &frame.command {
        Some(WorkerCommand::Selected(to, _)) if to.filter.is_some() => false,
        Some(WorkerCommand::Socket(_, action) | WorkerCommand::Selected(_, action)) => {
            matches!(action, SocketAction::Emit { .. } | SocketAction::Rooms { .. })
        }
        Some(WorkerCommand::Reply(_, WorkerReply::Ack(..) | WorkerReply::Data(_))) => true,
        _ => false,
    }
}
