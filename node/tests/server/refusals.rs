//! Tests that a caller can tell the causes of a refusal apart, and still gets the released error.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::time::Duration;

use bytes::Bytes;
use flotilla::config::{FullConfig, RecoveryConfig};
use flotilla::internals::state::MAX_ROOMS;
use flotilla::server::{
    Ack, Agreed, EmitError, Io, SessionError, SessionId, SessionUpdate, Socket,
};
use flotilla::socketio::{Binary, Payload};
use flotilla::{Error, ErrorKind};
use serde_json::json;

use crate::common::{TestNode, start_full};

async fn start(settings: impl FnOnce(&mut FullConfig)) -> TestNode {
    start_full("n1", Vec::new(), settings, |io: &Io| drop(io.of("/"))).await
}

/// The kind of the failure, and the name of the error that a plain `await` gives.
async fn failure(call: impl Fn() -> Agreed) -> (ErrorKind, &'static str) {
    (call().detailed().await.unwrap_err().kind(), call().await.unwrap_err().as_str())
}

async fn session_failure(call: impl Fn() -> SessionUpdate) -> (ErrorKind, &'static str) {
    (call().detailed().await.unwrap_err().kind(), call().await.unwrap_err().as_str())
}

#[tokio::test]
async fn limits_of_rooms_have_a_kind_each() {
    let node = start(|_| {}).await;
    let _client = node.connect().await;
    let (namespace, long) = (node.io().of("/"), "x".repeat(4097));
    let socket = namespace.sockets().remove(0);
    let many: Vec<String> = (0..=MAX_ROOMS).map(|number| number.to_string()).collect();
    let too_long = (ErrorKind::RoomNameTooLong, "RoomNameTooLong");
    assert_eq!(failure(|| socket.join(&long)).await, too_long);
    assert_eq!(failure(|| namespace.sockets_join(&long)).await, too_long);
    let too_many = (ErrorKind::TooManyRooms, "TooManyRooms");
    assert_eq!(failure(|| socket.join(many.clone())).await, too_many);
    socket.join("fits").detailed().await.unwrap();
}

#[tokio::test]
async fn full_queue_and_large_change_have_a_kind_each() {
    let node = start(|config| config.base.raft.max_queued_bytes = 1 << 20).await;
    let (io, large) = (node.io(), "x".repeat(1 << 20));
    assert_eq!(
        failure(|| io.emit("e", &large)).await,
        (ErrorKind::ChangeTooLarge, "ChangeTooLarge")
    );
    let asked = io.of("/").to("a").emit_with_ack("e", &large).committed().await;
    assert_eq!(asked.unwrap_err().kind(), ErrorKind::ChangeTooLarge);

    let (sender, kinds) = std::sync::mpsc::channel();
    let rooms: Vec<String> = (100..200).map(|number| number.to_string().repeat(1300)).collect();
    let is_full = (0..10_000).any(|_| {
        let sender = sender.clone();
        let joined = io.of("/").sockets_join(rooms.clone());
        joined.then_detailed(move |result| _ = sender.send(result.map_err(|error| error.kind())));
        kinds.try_iter().any(|result| result == Err(ErrorKind::QueueFull))
    });
    assert!(is_full);
}

#[tokio::test]
async fn answers_follow_a_committed_emit() {
    let node = start(|_| {}).await;
    let mut client = node.connect().await;
    let socket = node.io().of("/").sockets().remove(0);
    let asked = socket.timeout(Duration::MAX).emit_with_ack("there?", ());
    let asked = asked.committed().await.unwrap();
    client.answer(r#"["there?"]"#, "[true]").await;
    assert!(asked.answer::<bool>().await.unwrap());
}

#[tokio::test]
async fn invalid_call_has_its_kind_and_its_source() {
    let node = start(|_| {}).await;
    let (io, no_json) = (node.io(), BTreeMap::from([([1, 2], 3)]));
    assert_eq!(failure(|| io.emit("connect", ())).await, (ErrorKind::Reserved, "Reserved"));
    assert_eq!(failure(|| io.emit("e", &no_json)).await, (ErrorKind::Encode, "Encode"));
    let filtered = || io.of("/").session(json!([1])).emit("e", ());
    assert_eq!(failure(filtered).await, (ErrorKind::Filter, "Filter"));
    let error: Error = filtered().detailed().await.unwrap_err();
    assert_eq!(error.source().unwrap().to_string(), "a session filter is an object");
    assert!(matches!(filtered().await, Err(EmitError::Filter(_))));
}

#[tokio::test]
async fn emit_beyond_a_limit_of_packets_has_a_kind_each_and_is_not_sent() {
    let node = start(|config| config.base.socketio.max_elements = 200).await;
    let mut client = node.connect().await;
    let (io, socket) = (node.io(), node.io().of("/").sockets().remove(0));
    let event = |arguments: &str, attachments| {
        Payload::event("e", arguments, vec![Bytes::from_static(b"x"); attachments])
    };
    let long = |arguments| event(&vec!["0"; arguments].join(","), 0);
    let deep = "[".repeat(101) + &"]".repeat(101);
    for (payload, kind) in [
        (long(200), ErrorKind::TooManyElements),
        (event("", 11), ErrorKind::TooManyAttachments),
        (event(&deep, 1), ErrorKind::PacketTooDeep),
    ] {
        let refused = (kind, kind.as_str());
        assert_eq!(failure(|| socket.emit_payload(payload.clone())).await, refused);
        assert_eq!(failure(|| io.of("/").local().emit_payload(payload.clone())).await, refused);
        let asked = socket.itself().emit_payload_with_ack(payload).committed().await;
        assert_eq!(asked.unwrap_err().kind(), kind);
    }
    socket.emit_payload(long(199)).await.unwrap();
    client.expect(&format!("2{}", long(199).json)).await;

    let recoverable = io.of_recoverable("/kept", RecoveryConfig::default());
    let emit = |arguments| recoverable.to("a").emit_payload(long(arguments));
    assert_eq!(failure(|| emit(199)).await.0, ErrorKind::TooManyElements);
    emit(198).await.unwrap();
}

#[tokio::test]
async fn ack_beyond_a_limit_of_packets_is_an_error() {
    let node = start_full(
        "n1",
        Vec::new(),
        |_| {},
        |io: &Io| {
            io.of("/")
                .on("typed", async |socket: Socket, ack: Ack| {
                    let error = ack.send(vec![Binary::default(); 11]).unwrap_err();
                    socket.emit("failed", error.as_str());
                })
                .on("encoded", async |ack: Ack| {
                    ack.send_payload(&Payload::ack(&["0"; 101].join(","), Vec::new()));
                });
        },
    )
    .await;
    let mut client = node.connect().await;
    client.send(r#"21["typed"]"#).await;
    client.expect(r#"2["failed","TooManyAttachments"]"#).await;
    client.send(r#"22["encoded"]"#).await;
    client.expect(r#"32[{"error":{"message":"internal server error"}}]"#).await;
}

#[tokio::test]
async fn refused_session_writes_have_a_kind_each() {
    let node = start(|config| config.base.session.max_total_bytes = 1 << 20).await;
    let new = || node.io().session(SessionId::random());
    let deep = (0..200).fold(json!(0), |inner, _| json!([inner]));
    let (no_json, large) = (BTreeMap::from([([1, 2], 3)]), "x".repeat(60_000));
    let too_deep = (ErrorKind::SessionTooDeep, "TooDeep");
    assert_eq!(session_failure(|| new().set("a", &deep)).await, too_deep);
    assert_eq!(session_failure(|| new().set("a", &no_json)).await, (ErrorKind::Encode, "Encode"));
    let too_large = (ErrorKind::SessionTooLarge, "TooLarge");
    assert_eq!(session_failure(|| new().set("a", large.repeat(2))).await, too_large);

    let session = new();
    let stale = session.read();
    session.set("a", 1).await.unwrap();
    let conflict = (ErrorKind::SessionConflict, "Conflict");
    assert_eq!(session_failure(|| session.save(stale.clone())).await, conflict);
    let found = session.revision();
    assert_eq!(session.save(stale).await, Err(SessionError::Conflict { read: 0, found }));

    while new().set("a", &large).await.is_ok() {}
    let full = (ErrorKind::SessionsFull, "SessionsFull");
    assert_eq!(session_failure(|| new().set("a", &large)).await, full);
}
