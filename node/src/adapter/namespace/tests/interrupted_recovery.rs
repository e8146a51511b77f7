//! Tests of a client that loses its connection in the middle of a recovery or of a packet.

use serde_json::json;

use super::reclaim::connect;
use super::*;
use crate::adapter::{Claim, SocketHandler};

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
    let detached = Change::SocketDetached { socket: first.id, claim: 0, data: Some(DATA.into()) };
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
