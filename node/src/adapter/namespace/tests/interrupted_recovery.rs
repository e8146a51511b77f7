//! Tests of a client that loses its connection in the middle of a recovery or of a packet.

use std::sync::atomic::Ordering;

use bytestring::ByteString;
use serde_json::json;

use super::reclaim::connect;
use super::*;
use crate::adapter::socket_end::SocketEnd;
use crate::adapter::{Claim, EarlyChange, Part, Projector, SocketHandler};
use crate::state::{CallerLink, RoomAction};

/// A new connection of the client that has `pid`.
fn reconnect(adapter: &Adapter, pid: &str, offset: Option<&str>) -> (Arc<Recipient>, Claim) {
    let claim = adapter.claim_of(&json!({ "pid": pid, "offset": offset }).to_string()).unwrap();
    (Arc::new(Recipient::claiming(claim.socket, recipient().outbox.clone(), claim.key)), claim)
}

#[derive(Default)]
struct DataHandler(Mutex<Option<String>>);

impl SocketHandler for DataHandler {
    fn handle_outgoing(self: Arc<Self>, _event: &Payload) {}

    fn data(self: Arc<Self>) -> Option<String> {
        self.0.lock().unwrap().clone()
    }

    fn restore(self: Arc<Self>, data: Option<&str>) {
        *self.0.lock().unwrap() = data.map(str::to_owned);
    }
}

fn add_handler(recipient: &Recipient) -> Arc<dyn SocketHandler> {
    let handler: Arc<dyn SocketHandler> = Arc::new(DataHandler::default());
    recipient.set_handler(Arc::downgrade(&handler));
    handler
}

#[tokio::test]
async fn data_survives_a_connection_that_is_lost_before_its_claim_is_delivered() {
    const DATA: &str = r#"{"user":7}"#;
    let node = Node::start(1).await;
    let adapter = node.recoverable();
    let (first, pid) = connect(&adapter).await;
    let detached = SocketEnd::Detached { socket: first.id, claim: 0, data: Some(DATA.into()) };
    adapter.end(&first, detached);
    until("the socket to be detached", || adapter.view().window_stats().detached == 1).await;

    // The delivery task shares this thread, so it cannot run between these calls.
    let (second, claim) = reconnect(&adapter, &pid, None);
    let _handler = add_handler(&second);
    drop(adapter.claim(second.clone(), &claim));
    adapter.lose_connection(&second);

    let (third, claim) = reconnect(&adapter, &pid, None);
    let handler = add_handler(&third);
    adapter.claim(third, &claim).await.unwrap();
    assert_eq!(handler.data().as_deref(), Some(DATA));
}

#[tokio::test]
async fn socket_starts_over_only_if_it_is_lost_between_an_early_packet_and_the_commit_of_its_join()
{
    let node = Node::start(1).await;
    let adapter = node.recoverable();
    let (rooms, link) = (["early".into()], CallerLink { process: 1, number: 1 });
    let change =
        EarlyChange { action: RoomAction::Join, after_index: 0, exempt_sender: None, link };
    for (gets_packet, is_committed, recovers) in
        [(false, false, true), (true, false, false), (true, true, true)]
    {
        let (socket, _) = connect(&adapter).await;
        let id = adapter.local.begin_early_change(&socket.id, &rooms, change).unwrap();
        if gets_packet {
            adapter.emit(room("early"), event("news"), EmitFlags::default()).await.unwrap();
        }
        if is_committed {
            adapter.local.commit_rooms(&socket.id, &rooms, RoomAction::Join);
            adapter.local.end_early_change(&socket.id, &rooms, id);
        }
        adapter.lose_connection(&socket);
        assert_eq!(socket.is_detached.load(Ordering::SeqCst), recovers);
    }
}

struct OnePart;

impl Projector for OnePart {
    fn handle_room(&self, _room: &ByteString, _is_there: bool) {}

    fn project(&self, room: &str, _payload: &Payload) -> Vec<Part> {
        vec![Part { key: 1, rooms: rooms(room), payload: event("part") }]
    }

    fn project_for(&self, room: &str, payload: &Payload, _rooms: &[&str]) -> Vec<Part> {
        self.project(room, payload)
    }
}

#[tokio::test]
async fn socket_in_a_projected_and_a_plain_room_recovers_from_each_offset() {
    let node = Node::start(1).await;
    let adapter = node.recoverable();
    adapter.project("news/", Arc::new(OnePart));
    for is_named in [false, true] {
        let (socket, pid) = connect(&adapter).await;
        adapter.join(socket.id, rooms("news/a")).await.unwrap();
        let mut target = room(if is_named { socket.id.as_str() } else { "r" });
        target.rooms.push("news/a".into());
        adapter.emit(target, event("packet"), EmitFlags::default()).await.unwrap();
        let live = take(&socket);
        assert_eq!(live.len(), 2);
        for received in 0..=live.len() {
            let offset = live[..received].last().and_then(|text| text.rsplit('"').nth(1));
            let (back, claim) = reconnect(&adapter, &pid, offset);
            adapter.claim(back.clone(), &claim).await.unwrap();
            let mut replayed = take(&back);
            assert!(replayed.pop().unwrap().starts_with("40/back,"));
            assert_eq!(replayed, live[received..]);
        }
    }
}
