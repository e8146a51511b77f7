//! Watches the parts that a node cannot work without, and closes all clients when one of them
//! fails.

use std::convert::Infallible;
use std::sync::Arc;

use tokio::sync::watch;

use crate::adapter::backbone::Backbone;
use crate::protocol::engineio::ServerCause;
use crate::raft::OutOfService;
use crate::server::Io;
use crate::transport::Transport;

/// The reason why the node cannot continue, once there is one. Clones share it.
#[derive(Clone, Debug, Default)]
pub(super) struct Health(watch::Sender<Option<Arc<str>>>);

impl Health {
    pub(super) fn failure(&self) -> Option<Arc<str>> {
        self.0.borrow().clone()
    }

    /// Resolves with the reason once a part has failed.
    pub(super) async fn failed(&self) -> String {
        let mut failure = self.0.subscribe();
        loop {
            if let Some(reason) = self.failure() {
                return reason.to_string();
            }
            // The sender lives as long as `self`, so this does not fail.
            let _ = failure.changed().await;
        }
    }

    /// Waits for a failure, then closes all clients, even if the application does not wait for
    /// failures. A client that stayed would receive nothing, but it can connect to another node.
    pub(super) async fn watch(self, backbone: Backbone, transport: Arc<Transport>, io: Io) {
        let reason = tokio::select! {
            reason = backbone.raft.failed() => format!("consensus: {reason}"),
            () = backbone.cluster.failed() => "delivery: a namespace's task panicked".to_owned(),
            never = close_clients_while_out_of_service(&backbone, &transport) => match never {},
        };
        self.0.send_replace(Some(reason.into()));
        // Close the connections first, so that their cause is `NodeFailed` and not `ServerClosed`.
        // `close` then keeps new clients out.
        transport.close_all_because(ServerCause::NodeFailed);
        io.close().await;
    }
}

async fn close_clients_while_out_of_service(
    backbone: &Backbone,
    transport: &Transport,
) -> Infallible {
    let mut state = backbone.raft.out_of_service();
    while state.changed().await.is_ok() {
        let cause = match *state.borrow_and_update() {
            Some(OutOfService::LogStuck) => ServerCause::LogStuck,
            Some(OutOfService::Sick(_) | OutOfService::BrokenLink) => ServerCause::NodeSick,
            None => continue,
        };
        transport.close_all_because(cause);
    }
    std::future::pending().await
}
