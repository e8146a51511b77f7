//! Tracks the joins and leaves of a worker, and tells it when they have taken effect on all nodes.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::used_namespace::UsedNamespace;
use crate::gateway::agent::calls::pending_changes::{ActionTarget, PendingStep, RoomChange};
use crate::gateway::agent::cores::action_order::{Mark, StepNumber};
use crate::gateway::agent::cores::known_rooms::KnownRooms;
use crate::gateway::agent::cores::open_requests::TaskRequest;
use crate::gateway::agent::cores::outgoing::answered;
use crate::gateway::agent::link::Link;
use crate::gateway::agent::requests::Requests;
use crate::gateway::agent::warnings::Refused;
use crate::gateway::protocol::{Frames, Json};
use crate::gateway::room_limits::{exceeded_limit, log_disconnect};
use crate::server::{ErrorKind, IntoRooms as _};
use crate::state::Target;

/// A confirmation waits this many times `cluster.lease` for other nodes, plus the stall grace. The
/// cluster declares a silent node dead before that, even if it must elect a leader first.
pub(crate) const LEASES: u32 = 3;

/// Handles a `sockets_join` or `sockets_leave` without rooms, which is a barrier for the earlier
/// ones.
pub(crate) fn confirm_earlier_changes(link: &mut Link, namespace: &str, request: u64) {
    let namespace = link.gateway.use_namespace(namespace);
    let after = link.pending.order.finished();
    link.pending.push(None, PendingStep::Barrier { request, namespace, after });
    link.pending.order.mark(Mark::Barrier);
}

pub(crate) fn finish_barrier(
    link: &mut Link,
    requests: &mut Requests,
    request: u64,
    namespace: Arc<UsedNamespace>,
    after: StepNumber,
) {
    match link.pending.order.take_rooms_failure(after) {
        Some(error) => {
            link.warn_of_action(Refused::Request(request), error);
            link.outgoing.end_request(request, false);
        }
        None => confirm_after_peers(link, requests, request, namespace),
    }
}

/// This node has applied the change, or the change has failed.
pub(crate) fn finish_rooms(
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
            if change.left.is_empty() {
                undo_join(link, &change);
                report_failed_join(link, &change, error);
            } else {
                link.warn_of_action(Refused::Request(request), error);
            }
            link.outgoing.end_request(request, false);
        }
    }
}

/// Warns the worker, and disconnects the sockets that have exceeded a limit.
fn report_failed_join(link: &mut Link, change: &RoomChange, error: ErrorKind) {
    let adapter = &change.namespace.adapter;
    let sockets: Vec<_> = match (change.target, &change.selected) {
        (ActionTarget::Socket(number), _) => {
            Vec::from_iter(link.sockets.get(number).map(|it| it.id))
        }
        // The other selected sockets have joined.
        (ActionTarget::Selection, Some(target)) if error == ErrorKind::TooManyRooms => {
            let state = adapter.view();
            let ids = state.selected(adapter.name(), target).into_iter().map(|it| it.id());
            ids.filter(|id| state.exceeds_room_limit(*id, &change.joined)).collect()
        }
        (ActionTarget::Selection, _) => Vec::new(),
    };
    let Some(limit) = exceeded_limit(adapter, error).filter(|_| !sockets.is_empty()) else {
        return link.warn_of_action(Refused::Request(change.request), error);
    };
    link.warn_of_join_limit(change.request, error, &limit);
    for socket in sockets {
        log_disconnect(socket, &limit);
        drop(adapter.disconnect_matching(Target::by_id(socket.into_rooms()), false));
    }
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

/// Tells the worker which of their rooms its sockets really have, after a join has failed. This adds
/// no room, because a later leave may be pending.
fn undo_join(link: &mut Link, change: &RoomChange) {
    let adapter = &change.namespace.adapter;
    let state = adapter.view();
    let selected = change.selected.iter().flat_map(|it| state.selected(adapter.name(), it));
    let ids: BTreeSet<_> = selected.map(|socket| socket.id()).collect();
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
        // This node's router has reported the pending calls already, and is silent at their
        // commit. Other routers report the commit.
        let mut rooms = adapter.rooms_as_called(row.id());
        link.sockets.reset_rooms(number, |known| {
            rooms.retain(|room| known.contains(room));
            *known = KnownRooms::new(rooms);
        });
    }
}
