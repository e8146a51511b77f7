//! Tests of a connection whose socket has just been recovered by another one on the same node.

use super::*;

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
