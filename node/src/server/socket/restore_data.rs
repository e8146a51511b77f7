//! Restores `socket.data` after a recovery.
//!
//! There are two sources. If the cluster knows that the old connection is lost, the replicated
//! state has a copy of the data (`SocketDetached`). If the client reconnects before anyone has
//! noticed the loss, only the old owner has the data: this node asks that owner, and then proposes
//! the claim.

use std::sync::Arc;
use std::time::Duration;

use tracing::debug;

use crate::adapter::Claim;
use crate::metrics;
use crate::server::broadcast::remote_sockets::RemoteSocket;
use crate::server::broadcast::socket_details;
use crate::server::objects::socket_object::{PreviousSocket, Socket};

/// The longest data, as JSON text, that is kept while a client is away. Each node keeps a copy,
/// and so does the log.
const MAX_DATA_BYTES: usize = 16 << 10;

/// How long a recovery waits for the data from the old owner. A live node answers much earlier.
/// After this time, the client gets its socket without the data.
const DATA_TIMEOUT: Duration = Duration::from_millis(500);

impl Socket {
    /// Returns the [`data`](Self::data) that the cluster keeps while the client is away, as JSON
    /// text. `None` if it is empty or too long.
    pub(in crate::server) fn data_to_keep(&self) -> Option<String> {
        let data = self.data();
        if data.is_empty() {
            return None;
        }
        let text = serde_json::to_string(&*data).expect("a JSON object can be written");
        if text.len() > MAX_DATA_BYTES {
            metrics::RECOVERIES.data_left_out.add(1);
            let (sid, bytes) = (&self.handshake().sid, text.len());
            debug!(%sid, socket = %self.id(), bytes, "data too large to be kept");
            return None;
        }
        Some(text)
    }

    /// Gets the data of the claimed socket from its old owner, if a connection still has the
    /// socket.
    pub(in crate::server) async fn find_previous_socket(&self, claim: &Claim) {
        let adapter = self.adapter();
        let Some(owner) = adapter.owner_of(claim) else { return };
        let previous = if owner == adapter.node_id() {
            let recipient = adapter.local_recipient(&claim.socket);
            recipient.and_then(|recipient| Self::of(&recipient)).map(PreviousSocket::Here)
        } else if adapter.cluster().is_connected_to(owner) {
            let socket = RemoteSocket {
                id: claim.socket,
                node: owner,
                session: self.session_id(),
                rooms: Vec::new(),
                adapter: adapter.clone(),
            };
            let fetched = socket_details::fetch_details(adapter, vec![socket], DATA_TIMEOUT).await;
            let details = fetched.sockets.into_iter().find_map(|(_, details)| details);
            details.map(|details| PreviousSocket::Elsewhere(details.data))
        } else {
            None
        };
        if let Some(previous) = previous {
            self.change_own(|own| own.previous = Some(previous));
        }
    }

    /// Restores the data after a recovery. `kept` is the copy from the replicated state. Keys that
    /// middleware has written in the meantime are not overwritten.
    pub(in crate::server) fn restore_data(&self, kept: Option<&str>) {
        let previous = self.own().and_then(|mut own| own.previous.take());
        let data = match (kept, previous) {
            // The text is an object, unless a node of a later version has written it.
            (Some(text), _) => serde_json::from_str(text).map(Arc::new).unwrap_or_default(),
            (None, Some(PreviousSocket::Here(socket))) => socket.data(),
            (None, Some(PreviousSocket::Elsewhere(data))) => Arc::new(data),
            (None, None) => return,
        };
        if data.is_empty() {
            return;
        }
        self.change_own(|own| {
            let written = std::mem::replace(own.current_data(), data);
            if !written.is_empty() {
                let written = Arc::unwrap_or_clone(written);
                Arc::make_mut(&mut own.data).extend(written);
            }
        });
    }
}
