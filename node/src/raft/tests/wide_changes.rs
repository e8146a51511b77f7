//! A change for many sockets does not hold up the thread of consensus.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream;
use openraft::EntryPayload;
use openraft::storage::RaftStateMachine as _;

use super::harness::TEST_TIMEOUT;
use crate::net::Progress;
use crate::raft::apply::apply_outputs::ApplyOutputs;
use crate::raft::apply::state_machine::StateMachine;
use crate::raft::apply::view::SharedState;
use crate::raft::base::types::{EncodedProposal, Entry, LogId};
use crate::raft::network::wire::encode_proposal;
use crate::raft::storage::snapshot_files::Snapshots;
use crate::state::{
    Change, MANY_SOCKETS, NodeUp, Pid, Proposal, Rooms, SessionId, SocketId, SocketUp, State,
};

/// The first entry registers the node that proposes the others.
fn entry(index: u64, change: Change) -> Entry {
    let (incarnation, changes) = (u64::from(index > 1), vec![change]);
    let proposal = Proposal { node: 1, incarnation, first_seq: index - 1, stamp_ms: 0, changes };
    let payload = EntryPayload::Normal(EncodedProposal(encode_proposal(&proposal)));
    Entry { log_id: LogId::new_term_index(1, index), payload }
}

fn socket_up(socket: SocketId) -> Change {
    Change::SocketUp(Box::new(SocketUp {
        parent: 0,
        socket,
        pid: Pid::random(),
        namespace: "/".into(),
        session: SessionId::random(),
        keep_session_ms: 0,
        rooms: Rooms::new(),
        recovery: None,
    }))
}

#[test]
fn wide_change_reports_progress_and_delays_only_later_entries() {
    let (early, late) = (SocketId::random(), SocketId::random());
    let up = NodeUp { boot: 1, name: "n".into(), address: "h:1".into(), version: "1".into() };
    let rooms = (0..MANY_SOCKETS).map(|n| n.to_string().into()).collect();
    let entries = [
        entry(1, Change::NodeUp(Box::new(up))),
        entry(2, socket_up(early)),
        entry(3, Change::JoinMatching { namespace: "/".into(), target: Box::default(), rooms }),
        entry(4, socket_up(late)),
    ];
    let (view, outputs) =
        (Arc::new(SharedState::new(State::default())), Arc::new(ApplyOutputs::new(1)));
    let (progress, snapshots) = (Progress::default(), Snapshots::Memory(Arc::default()));
    let mut machine = StateMachine::new(view.clone(), outputs.clone(), snapshots)
        .reporting_to(vec![progress.clone()]);

    // The test occupies the only other thread, so the join takes as long as the test wants.
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.max_blocking_threads(1).enable_time().build().unwrap();
    let (release, released) = tokio::sync::oneshot::channel::<()>();
    runtime.spawn_blocking(move || released.blocking_recv());
    let meanwhile = async {
        while progress.last().is_none() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        outputs.wait_handed_over(2).await;
        assert_eq!(view.index(), 2);
        drop(release);
    };
    runtime.block_on(async {
        let applied = machine.apply(stream::iter(entries.map(|entry| Ok((entry, None)))));
        let (applied, seen) = tokio::join!(applied, tokio::time::timeout(TEST_TIMEOUT, meanwhile));
        applied.unwrap();
        seen.unwrap();
    });
    let has_joined = |id| view.load().socket(id).unwrap().rooms().any(|room| room == "7");
    assert_eq!([early, late].map(has_joined), [true, false]);
}
