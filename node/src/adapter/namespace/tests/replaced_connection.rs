//! Tests of a connection whose socket has just been recovered by another one on the same node.

use super::*;
use crate::state::RoomAction;

impl Node {
    /// Gives the socket to a new connection, as the delivery task does.
    fn recover(&self, old: &Recipient) -> Arc<Recipient> {
        let new = Arc::new(Recipient::claiming(old.id, recipient().outbox.clone(), 1));
        new.advance(Phase::Connected);
        self.adapter.local.insert(new.clone(), &[], None, |_| {});
        new
    }
}

#[tokio::test]
async fn old_connection_does_not_disconnect_the_recovered_socket() {
    let node = Node::start(1).await;
    let old = node.connect().await;
    let new = node.recover(&old);
    node.adapter.disconnect_recipient(&old);
    assert_eq!(new.phase(), Phase::Connected);
    node.adapter.disconnect_recipient(&new);
    assert_eq!(take(&new), ["41"]);
}

#[tokio::test]
async fn answer_to_a_join_of_the_old_connection_does_not_end_a_leave_of_the_new_one() {
    let node = Node::start(1).await;
    let old = node.connect().await;
    let joined = node.adapter.join(old.id, rooms("r"));
    let new = node.recover(&old);
    node.adapter.local.begin_room_call(&new.id, &rooms("r"), RoomAction::Leave);
    joined.await.unwrap();
    assert_eq!(node.adapter.local_sockets(&room("r")), []);
}
