//! Tracks the joins and leaves of a worker, and tells it when they have taken effect on all nodes.

use std::collections::BTreeSet;
use std::sync::Arc;

use tracing::warn;

use super::cores::action_order::{Mark, StepNumber};
use super::cores::known_rooms::KnownRooms;
use super::cores::open_requests::TaskRequest;
use super::cores::outgoing::answered;
use super::link::Link;
use super::pending_changes::{ActionTarget, PendingStep, RoomChange};
use super::requests::Requests;
use super::used_namespace::UsedNamespace;
use super::warnings::Refused;
use crate::apps::services::gateway::protocol::{Frames, Json, name_for_worker};
use crate::server::ErrorKind;

/// A confirmation waits this many times `cluster.lease` for other nodes, plus the stall grace. The
/// cluster declares a silent node dead before that, even if it must elect a leader first.
pub(super) const LEASES: u32 = 3;

/// The released log target, which the filters of users may name.
const LOG_TARGET: &str = "flotilla::apps::services::gateway::workers::room_asks";

/// The warning for one failed call names this many of its leaves.
const MAX_NAMED_LEAVES: usize = 100;

/// Handles a `sockets_join` or `sockets_leave` without rooms, which is a barrier for the earlier
/// ones.
pub(super) fn confirm_earlier_changes(link: &mut Link, namespace: &str, request: u64) {
    let namespace = link.gateway.use_namespace(namespace);
    let after = link.pending.order.finished();
    link.pending.push(None, PendingStep::Barrier { request, namespace, after });
    link.pending.order.mark(Mark::Barrier);
}

pub(super) fn finish_barrier(
    link: &mut Link,
    requests: &mut Requests,
    request: u64,
    namespace: Arc<UsedNamespace>,
    after: StepNumber,
) {
    match link.pending.order.take_rooms_failure(after) {
        Some(error) => fail_request(link, request, error, ""),
        None => confirm_after_peers(link, requests, request, namespace),
    }
}

/// This node has applied the change, or the change has failed.
pub(super) fn finish_rooms(
    link: &mut Link,
    requests: &mut Requests,
    change: RoomChange,
    result: Result<(), ErrorKind>,
) {
    let RoomChange { request, target, .. } = change;
    if result.is_ok() && request == 0 {
        return;
    }
    match result.and_then(|()| check_socket(link, target)) {
        Ok(()) => confirm_after_peers(link, requests, request, change.namespace),
        Err(ErrorKind::Gone) => link.outgoing.end_request(request, false),
        Err(error) => {
            link.pending.order.fail_rooms(error, request != 0);
            // A removed user must not count as a member while the leave is on its way.
            let will_leave = change.is_delayed && !change.left.is_empty();
            let undone = if will_leave { String::new() } else { restore_rooms(link, &change) };
            fail_request(link, request, error, &undone);
        }
    }
}

fn fail_request(link: &mut Link, request: u64, error: ErrorKind, details: &str) {
    link.warn_of_action(Refused::Request(request), error, details);
    link.outgoing.end_request(request, false);
}

fn confirm_after_peers(
    link: &mut Link,
    requests: &mut Requests,
    request: u64,
    namespace: Arc<UsedNamespace>,
) {
    let problem = Json("a join or leave is committed, but a node has not confirmed it in time");
    let code = Json(ErrorKind::Timeout.as_str());
    let mut failed = Frames::one("warning", format_args!("{problem},{code},{request},0"));
    failed.append(answered(request, false));
    let limit = link.gateway.node.lease * LEASES + link.gateway.stall_grace();
    requests.spawn(link, TaskRequest::Other(request), limit, failed, async move {
        namespace.adapter.wait_for_peers().await;
        Some(answered(request, true))
    });
}

/// A change for the socket of another node succeeds even if that socket has ended.
fn check_socket(link: &Link, target: ActionTarget) -> Result<(), ErrorKind> {
    let ActionTarget::Socket(number) = target else { return Ok(()) };
    let id = link.sockets.get(number).ok_or(ErrorKind::Gone)?.id;
    link.cluster.raft().read_state(|state| state.socket(id).map(drop).ok_or(ErrorKind::Gone))
}

/// Tells the worker which rooms its sockets really have, after a change has failed. Returns
/// the leaves that this undoes, as the end of a warning.
fn restore_rooms(link: &mut Link, change: &RoomChange) -> String {
    let adapter = &change.namespace.adapter;
    let state = adapter.view();
    let selected = change.selected.iter().flat_map(|it| state.selected(adapter.name(), it));
    let mut ids: BTreeSet<_> = selected.map(|socket| socket.id()).collect();
    let numbers: Vec<_> = if let ActionTarget::Socket(number) = change.target {
        vec![number]
    } else {
        let own = link.sockets.iter().filter(|(_, socket)| ids.contains(&socket.id));
        own.map(|(number, _)| *number).collect()
    };
    for number in numbers {
        let Some(row) = link.sockets.get(number).and_then(|it| state.socket(it.id)) else {
            continue;
        };
        ids.insert(row.id());
        // This node's router has reported the pending calls already, and is silent at their
        // commit. Other routers report the commit.
        let rooms = KnownRooms::new(adapter.rooms_as_called(row.id()));
        link.sockets.reset_rooms(number, |known| *known = rooms);
    }
    let leaves = ids.iter().flat_map(|id| change.left.iter().map(move |room| (*id, room)));
    let mut undone = leaves.filter(|(id, room)| adapter.is_in_room_as_called(*id, room));
    let mut details = String::new();
    for (socket, room) in undone.by_ref().take(MAX_NAMED_LEAVES) {
        let room = name_for_worker(room);
        warn!(target: LOG_TARGET, worker = link.hello.name, %socket, room, "a leave has failed; the socket stays in the room");
        details += &format!("; socket {socket} stays in room {room:?}");
    }
    if let more @ 1.. = undone.count() {
        details += &format!("; {more} more leaves are undone");
    }
    details
}
