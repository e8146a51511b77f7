//! Tests of sockets in a direct namespace, which are accepted before their `SocketUp` is
//! committed.

use serde_json::json;

use super::*;
use crate::adapter::ConnectSession;
use crate::state::{Outcome, SessionFilter};

impl Node {
    fn direct(&self) -> Arc<Adapter> {
        self.adapter.cluster().adapter(&"/d".into(), DeliveryMode::Direct)
    }
}

/// A socket whose `SocketUp` is committed.
async fn known(adapter: &Adapter) -> Arc<Recipient> {
    let socket = recipient();
    adapter.connect(socket.clone(), SessionId::random(), Rooms::new()).await.unwrap();
    assert_eq!(socket.phase(), Phase::Connected);
    take(&socket);
    socket
}

fn emit(adapter: &Arc<Adapter>, target: Target) {
    drop(adapter.emit(target, event("hi"), EmitFlags::default()));
}

fn own_room(socket: &Recipient) -> Target {
    room(socket.id.as_str())
}

#[tokio::test]
async fn provisional_socket_gets_direct_packets() {
    let node = Node::start(1).await;
    let adapter = node.direct();
    let socket = recipient();
    let receipt = adapter.connect(socket.clone(), SessionId::random(), Rooms::new());
    let packets = take(&socket);
    assert!(packets.len() == 1 && packets[0].starts_with("40/d,{"), "{packets:?}");
    assert_ne!(socket.phase(), Phase::Connecting);
    for target in [Target::default(), own_room(&socket)] {
        emit(&adapter, target);
        assert_eq!(take(&socket), [r#"42/d,["hi"]"#]);
    }
    receipt.await.unwrap();
    assert_eq!(socket.phase(), Phase::Connected);
    assert!(adapter.view().socket(socket.id).is_some());
    emit(&adapter, own_room(&socket));
    assert_eq!(take(&socket), [r#"42/d,["hi"]"#], "and no other CONNECT");
}

#[tokio::test]
async fn provisional_socket_that_ends_leaves_nothing_behind() {
    let node = Node::start(1).await;
    let adapter = node.direct();
    let stays = known(&adapter).await;
    for wait in [0, 0, 1, 3, 6] {
        let socket = recipient();
        let receipt = adapter.connect(socket.clone(), SessionId::random(), Rooms::new());
        tokio::time::sleep(Duration::from_millis(wait)).await;
        adapter.leave_namespace(&socket);
        // The `SocketUp` was withdrawn, or committed and followed by a `SocketGone`.
        let _ = receipt.await;
        until("the socket to be gone", || adapter.view().socket(socket.id).is_none()).await;
        assert!(adapter.connecting().is_empty());
        assert!(adapter.local.get(&socket.id).is_none());
    }
    adapter.leave_namespace(&stays);
    until("all to be gone", || adapter.view().sockets_len() == 0).await;
}

#[tokio::test]
async fn socket_that_others_could_select_is_not_accepted_early() {
    let node = Node::start(1).await;
    let adapter = node.direct();
    let session = SessionId::random();
    let keep = Some(Duration::from_secs(60));
    let [member, keeps, shares] = [recipient(), recipient(), recipient()];
    let receipt = adapter.connect(member.clone(), SessionId::random(), rooms("r"));
    assert_eq!(member.phase(), Phase::Connecting, "in a room");
    receipt.await.unwrap();
    let connect_session = ConnectSession { id: session, keep, is_written: false };
    let receipt = adapter.connect_with_session(keeps.clone(), connect_session, Rooms::new());
    assert_eq!(keeps.phase(), Phase::Connecting, "a session that is kept");
    receipt.await.unwrap();
    let receipt = adapter.connect(shares.clone(), session, Rooms::new());
    assert_eq!(shares.phase(), Phase::Connecting, "an existing session");
    receipt.await.unwrap();
    assert_eq!(shares.phase(), Phase::Connected);
    let writes = recipient();
    let connect_session = ConnectSession { id: SessionId::random(), keep: None, is_written: true };
    let receipt = adapter.connect_with_session(writes.clone(), connect_session, Rooms::new());
    assert_eq!(writes.phase(), Phase::Connecting, "a session that is being written");
    receipt.await.unwrap();
}

#[tokio::test]
async fn no_socket_is_accepted_early_without_a_quorum() {
    let node = Node::start(3).await;
    let adapter = node.direct();
    let socket = recipient();
    let receipt = adapter.connect(socket.clone(), SessionId::random(), Rooms::new());
    assert_eq!(receipt.await, Err(ErrorKind::NoQuorum));
    assert_eq!((socket.phase(), take(&socket).len()), (Phase::Connecting, 0));
}

#[tokio::test]
async fn socket_whose_proposal_was_refused_continues_and_can_be_proposed_again() {
    let node = Node::start(1).await;
    let adapter = node.direct();
    let socket = unknown(&adapter).await;
    let waits = recipient();
    assert_eq!(socket.phase(), Phase::Connected);
    assert!(!adapter.accept_without_commit(&waits) && waits.phase() == Phase::Connecting);
    let again = adapter.connect(socket.clone(), SessionId::random(), Rooms::new());
    again.await.unwrap();
    until("it to be known", || adapter.view().socket(socket.id).is_some()).await;
    assert_eq!(take(&socket).len(), 1, "one CONNECT");
    assert!(adapter.connecting().is_empty());
    adapter.leave_namespace(&socket);
    assert!(!adapter.accept_without_commit(&socket), "the socket has ended");
    until("it to be gone", || adapter.view().socket(socket.id).is_none()).await;
}

/// A socket that was accepted early, and whose `SocketUp` was then refused.
async fn unknown(adapter: &Adapter) -> Arc<Recipient> {
    let proposals = adapter.cluster().raft().proposals();
    loop {
        let socket = recipient();
        let receipt = adapter.connect(socket.clone(), SessionId::random(), Rooms::new());
        proposals.fence();
        proposals.open();
        if receipt.await.is_err() {
            assert!(adapter.accept_without_commit(&socket));
            return socket;
        }
        // This thread was too slow, and the `SocketUp` was committed. Try again.
        adapter.leave_namespace(&socket);
        until("the socket to be gone", || adapter.view().socket(socket.id).is_none()).await;
    }
}

#[tokio::test]
async fn unknown_socket_is_committed_before_its_next_change() {
    let node = Node::start(1).await;
    let adapter = node.direct();
    let socket = unknown(&adapter).await;
    // No proposals are accepted until the node registers again, as after the loss of a quorum.
    adapter.cluster().raft().proposals().fence();
    let joined = loop {
        match adapter.join(socket.id, rooms("r")).await {
            Err(ErrorKind::NoQuorum) => tokio::time::sleep(Duration::from_millis(1)).await,
            joined => break joined,
        }
    };
    assert_eq!(joined, Ok(Outcome::Applied));
    assert_eq!(take(&socket).len(), 1, "one CONNECT");
    emit(&adapter, room("r"));
    assert_eq!(take(&socket).len(), 1);
    let again = adapter.connect(socket.clone(), SessionId::random(), Rooms::new());
    assert_eq!(again.await, Ok(Outcome::Applied));
    assert!(adapter.connecting().is_empty(), "it is known already");
    adapter.leave_namespace(&socket);
    until("all to be gone", || adapter.view().sockets_len() == 0).await;
}

#[tokio::test]
async fn only_sockets_that_were_accepted_early_are_proposed_ahead() {
    let node = Node::start(1).await;
    let adapter = node.direct();
    let proposals = adapter.cluster().raft().proposals();
    let [gone, closing] = [unknown(&adapter).await, unknown(&adapter).await];
    adapter.leave_namespace(&gone);
    adapter.handle_new_incarnation();
    let [provisional, member] = [recipient(), recipient()];
    let refused = [
        adapter.connect(provisional.clone(), SessionId::random(), Rooms::new()),
        adapter.connect(member.clone(), SessionId::random(), rooms("r")),
    ];
    proposals.fence();
    adapter.propose_uncommitted_sockets();
    proposals.open();
    for receipt in refused {
        let _ = receipt.await;
    }
    known(&adapter).await;
    let view = adapter.view();
    assert!(view.socket(provisional.id).is_some(), "even if its phase does not show it yet");
    for socket in [gone, closing] {
        assert!(view.socket(socket.id).is_none());
    }
    // Its `SocketUp` still has to be proposed, with its room, unless it was committed before the
    // fence.
    let is_known = view.socket(member.id).is_some();
    assert_eq!(is_known, member.phase() == Phase::Connected);
    if !is_known {
        adapter.connect(member.clone(), SessionId::random(), rooms("r")).await.unwrap();
    }
    emit(&adapter, room("r"));
    assert_eq!(take(&member).last().unwrap(), r#"42/d,["hi"]"#);
}

#[tokio::test]
async fn disconnect_of_all_ends_only_sockets_that_exist_at_the_call() {
    let node = Node::start(1).await;
    let adapter = node.direct();
    for _ in 0..20 {
        let unknown = unknown(&adapter).await;
        let [provisional, late] = [recipient(), recipient()];
        let receipt = adapter.connect(provisional.clone(), SessionId::random(), Rooms::new());
        let disconnected = adapter.disconnect_matching(Target::default(), false);
        let late_receipt = adapter.connect(late.clone(), SessionId::random(), Rooms::new());
        receipt.await.unwrap();
        disconnected.await.unwrap();
        for socket in [&unknown, &provisional] {
            until("the disconnect", || socket.phase() == Phase::Disconnected).await;
            assert_eq!(take(socket).last().unwrap(), "41/d,");
            adapter.leave_namespace(socket);
        }
        late_receipt.await.unwrap();
        assert_eq!((late.phase(), take(&late).len()), (Phase::Connected, 1), "only its CONNECT");
        adapter.leave_namespace(&late);
        until("all to be gone", || adapter.view().sockets_len() == 0).await;
    }
}

#[tokio::test]
async fn only_packets_that_may_be_for_an_unknown_socket_go_to_all_nodes() {
    let node = Node::start(1).await;
    let adapter = node.direct();
    let socket = known(&adapter).await;
    let view = adapter.view();
    let filter = SessionFilter::try_from(json!({"a": 1})).unwrap();
    let filtered = Target { filter: Some(filter), ..Target::default() };
    let anyone = SessionFilter::try_from(json!({})).unwrap();
    let anyone = Target { filter: Some(anyone), ..Target::default() };
    for target in [Target::default(), anyone, own_room(&recipient())] {
        assert!(adapter.may_match_uncommitted(&view, &target), "{target:?}");
        assert!(!node.adapter.may_match_uncommitted(&view, &target), "replicated");
    }
    for target in [filtered, room("r"), own_room(&socket)] {
        assert!(!adapter.may_match_uncommitted(&view, &target), "{target:?}");
    }
    // If a known socket is in a room with the name of an unknown id, the packet still goes to all
    // nodes.
    let id = SocketId::random();
    adapter.join(socket.id, rooms(id.as_str())).await.unwrap();
    assert!(adapter.may_match_uncommitted(&adapter.view(), &room(id.as_str())));
}
