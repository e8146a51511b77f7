//! Serves the streams that other nodes relay to this node, which owns their connections.

use std::sync::Arc;

use tracing::debug;

use crate::engineio::Sid;
use crate::peers::{Accepted, Tunnels};
use crate::transport::Transport;
use crate::transport::connection::connection_registry::ConnectionHandle;
use crate::transport::http::stream::{Stream, StreamSource};
use crate::transport::polling::PollingCommand;
use crate::transport::shutdown::pacing::end_relayed;

impl Transport {
    /// Begins to relay requests to the owners of their connections, and to serve the requests that
    /// other nodes relay.
    pub fn relay_through(self: &Arc<Self>, tunnels: Tunnels) {
        if self.tunnels.set(tunnels.clone()).is_ok() {
            self.tasks.spawn(Arc::clone(self).serve_tunnels(tunnels));
        }
    }

    async fn serve_tunnels(self: Arc<Self>, tunnels: Tunnels) {
        while let Some(Some(accepted)) =
            self.stop_accepting.run_until_cancelled(tunnels.accept()).await
        {
            let Accepted { mut tunnel, sid, client } = accepted;
            let transport = Arc::clone(&self);
            tunnel.on_stopping(move || transport.handle_relay_stopping(sid));
            let served = Arc::clone(&self).serve_http(
                Stream::boxed(tunnel),
                client,
                StreamSource::RelayingNode,
            );
            self.tasks.spawn(served);
        }
        tunnels.close().await;
    }

    /// The node that relays requests of this connection is stopping. An open poll is answered, so
    /// that the next one comes through another node. A WebSocket must be closed.
    fn handle_relay_stopping(&self, sid: Sid) {
        let Some(ConnectionHandle { outbox, commands }) = self.connections.get(sid) else { return };
        if let Some(commands) = commands {
            // If the command queue is full, the connection answers its polls anyway.
            let _ = commands.try_send(PollingCommand::EndPoll);
        } else {
            debug!(%sid, "the node that relays this websocket is stopping");
            let ending = async move { end_relayed(&outbox).await };
            self.tasks.spawn(self.stop_accepting.clone().run_until_cancelled_owned(ending));
        }
    }
}
