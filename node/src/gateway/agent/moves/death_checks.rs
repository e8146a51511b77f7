//! Lets a worker learn from another node that its own node was declared dead.
//!
//! A paused or cut-off node cannot say so itself. Its worker would then run `disconnect` only after
//! the clients have recovered at other workers.

use http::StatusCode;

use crate::gateway::agent::link::Link;
use crate::gateway::protocol::Frames;
use crate::raft::Raft;

/// Names the present incarnation of this node, for `welcome`.
pub(crate) fn incarnation_token(raft: &Raft) -> Option<String> {
    Some(format!("{}.{}", raft.node_id(), raft.incarnation()?))
}

/// Called with each tick. The link of a cut-off node is not silent, so the worker needs this frame.
pub(crate) fn report_fence(link: &mut Link) {
    if link.cluster.raft().lease_left().is_zero() && link.may_write() {
        link.session.note_fence();
        let passes_done = !link.outage.waits_for_quorum();
        link.outgoing.write(None, Frames::one("fenced", format_args!("{passes_done}")));
    }
}

/// The response to a request whose query has such a token.
pub(crate) fn respond(raft: &Raft, query: &str) -> Option<(StatusCode, &'static str)> {
    let token = query.split('&').find_map(|pair| pair.strip_prefix("flotilla-incarnation="))?;
    let parsed =
        token.split_once('.').and_then(|(node, at)| node.parse().ok().zip(at.parse().ok()));
    let Some((node, incarnation)) = parsed else {
        return Some((StatusCode::BAD_REQUEST, "flotilla-incarnation must come from a welcome"));
    };
    // An incarnation is the log index of its start, which this node may not have applied yet.
    let has_ended = raft.read_state(|state| {
        let is_known = state.index() >= incarnation && state.node(node).is_some();
        is_known && state.alive(node) != Some(incarnation)
    });
    Some(if has_ended {
        (StatusCode::GONE, "that node has stopped, or was declared dead")
    } else if raft.lease_left().is_zero() {
        (StatusCode::SERVICE_UNAVAILABLE, "this node has no quorum")
    } else {
        (StatusCode::CONFLICT, "that node is still a live member")
    })
}
