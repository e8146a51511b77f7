//! The calls of [`Io`] that need the transport: counting the clients, and closing their
//! connections.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::request::Parts;
use tokio::time::Instant;

use super::ConnectionSockets;
use crate::adapter::Outbox;
use crate::protocol::engineio::{EngineConfig, ServerCause};
use crate::raft::Status;
use crate::server::objects::server_object::Io;
use crate::transport::{
    Accept, Admitted, ConnectionHandler, ConnectionOptions, Denied, Engine, Handshake, Refusal,
    Transport,
};

/// The interval between two checks of a condition that has no notification.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// How long a node that has lost most of its links waits for them, or for the end of its lease.
const CUT_OFF_TIMEOUT: Duration = Duration::from_secs(5);

impl Io {
    /// Connects the server with its transport, which is created later. Only the first call has an
    /// effect.
    pub(crate) fn set_transport(&self, transport: &Arc<Transport>) {
        let _ = self.0.transport.set(Arc::downgrade(transport));
    }

    /// Returns the number of clients that are connected to this node (`io.engine.clientsCount` in
    /// Socket.IO).
    pub fn clients_count(&self) -> usize {
        self.transport().map_or(0, |transport| transport.connection_count())
    }

    /// Returns how many of these clients use polling.
    pub(crate) fn polling_clients_count(&self) -> usize {
        self.transport().map_or(0, |transport| transport.polling_count())
    }

    /// Disconnects all clients of this node, and accepts no new ones. The sockets disconnect with
    /// the reason `server shutting down`.
    ///
    /// Resolves when all connections have ended. The node stays in the cluster, but `/readyz`
    /// responds with 503. To stop the node, call [`Node::drain`](crate::node::Node::drain).
    pub async fn close(&self) {
        self.0.is_closed.store(true, Ordering::Relaxed);
        let Some(transport) = self.transport() else { return };
        loop {
            // Repeated, because a connection may have been accepted during the previous call.
            transport.close_all_because(ServerCause::ServerClosed);
            if transport.connection_count() == 0 {
                return;
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns the length of the longest message that a client may send, in bytes.
    pub(super) fn max_payload_bytes(&self) -> usize {
        self.transport().map_or_else(
            || EngineConfig::default().max_payload_bytes,
            |transport| transport.max_payload_bytes(),
        )
    }

    /// Whether more live nodes are out of this node's reach than within it.
    fn is_in_minority(&self) -> bool {
        let cluster = self.cluster();
        let peers = cluster.other_nodes();
        let unreachable = peers.iter().filter(|peer| !cluster.is_connected_to(**peer)).count();
        unreachable > peers.len() + 1 - unreachable
    }

    fn transport(&self) -> Option<Arc<Transport>> {
        self.0.transport.get().and_then(Weak::upgrade)
    }
}

impl Accept for Io {
    fn ready(&self) -> Result<(), Refusal> {
        if self.is_closed() {
            return Err(Refusal::Draining);
        }
        let raft = self.cluster().raft();
        match raft.current_status() {
            Status::Ready if !raft.is_out_of_service() => Ok(()),
            Status::Draining => Err(Refusal::Draining),
            Status::Ready | Status::Starting | Status::Fenced | Status::Down => {
                Err(Refusal::NoQuorum)
            }
        }
    }

    fn accept(&self, handshake: Arc<Handshake>, outbox: Arc<Outbox>) -> Box<dyn ConnectionHandler> {
        let options = handshake.extensions.get::<ConnectionOptions>();
        let timeout = options.and_then(|options| options.connect_timeout);
        let connect_by = Instant::now() + timeout.unwrap_or(self.0.settings.connect_timeout);
        Box::new(ConnectionSockets::new(self.clone(), handshake, outbox, connect_by))
    }

    /// Neither sign suffices alone: links also break while a peer stands still for a moment, and
    /// the lease can end when the owner that has died was the leader.
    fn is_cut_off(&self) -> BoxFuture<'_, bool> {
        Box::pin(async {
            let deadline = Instant::now() + CUT_OFF_TIMEOUT;
            while self.is_in_minority() {
                if self.ready().is_err() || Instant::now() >= deadline {
                    return true;
                }
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
            self.cluster().raft().is_out_of_service()
        })
    }

    fn has_given_up(&self, node: u64) -> bool {
        let raft = self.cluster().raft();
        let has_lost_lease = || matches!(raft.current_status(), Status::Fenced | Status::Down);
        !self.cluster().is_connected_to(node)
            && (raft.is_out_of_service() || (has_lost_lease() && self.is_in_minority()))
    }

    fn engine(&self) -> Arc<Engine> {
        Arc::clone(&self.0.engine)
    }

    fn checks_handshakes(&self) -> bool {
        self.sessions().is_some()
    }

    #[expect(private_interfaces, reason = "only the transport calls it")]
    fn admit(&self, request: Parts) -> BoxFuture<'static, Result<Admitted, Denied>> {
        let io = self.clone();
        Box::pin(async move {
            match io.sessions() {
                Some(sessions) => sessions.admit(&io, &request).await,
                None => Ok(Admitted::default()),
            }
        })
    }
}
