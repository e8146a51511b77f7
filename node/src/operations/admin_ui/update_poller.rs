//! Polls all nodes for updates, and sends the updates to the admins of this node.
//!
//! The first request asks for all sockets. Later ones ask for what has happened since. If a node
//! joins, leaves or misses a request, events are missing. The poller then asks for all sockets
//! again.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;

use super::journal::JournalCursor;
use super::recorder::{NodeUpdate, Recorder, UpdateRequest};
use super::ui_events::write_event;
use super::{GET_UPDATE, ask_others};
use crate::protocol::socketio::Payload;
use crate::server::{Io, NamespaceHandle};

/// The pause between two requests, if admins see sockets.
const SOCKETS_INTERVAL: Duration = Duration::from_millis(500);

/// The pause between two requests, if admins see only the numbers of nodes.
const STATS_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct UpdatePoller {
    pub(super) io: Io,
    pub(super) admins: NamespaceHandle,
    pub(super) recorder: Arc<Recorder>,
    /// Notified when an admin has connected to this node.
    pub(super) admin_connected: Arc<Notify>,
}

impl UpdatePoller {
    /// Runs until the node stops. Does nothing while this node has no admins.
    pub(super) async fn run(self) {
        let shows_sockets = self.recorder.shows_sockets();
        let interval = if shows_sockets { SOCKETS_INTERVAL } else { STATS_INTERVAL };
        loop {
            self.admin_connected.notified().await;
            let mut cursors = Vec::new();
            while !self.admins.sockets().is_empty() {
                cursors = self.poll_nodes(cursors).await;
                if cursors.is_empty() {
                    // Events are missing. Ask for all sockets again, without a pause.
                    continue;
                }
                tokio::select! {
                    () = tokio::time::sleep(interval) => {}
                    // The new admin needs all sockets.
                    () = self.admin_connected.notified() => cursors.clear(),
                }
            }
        }
    }

    /// Asks all nodes once. Without cursors, asks for all sockets. Returns the new cursors, or
    /// none if something is missing.
    async fn poll_nodes(&self, cursors: Vec<JournalCursor>) -> Vec<JournalCursor> {
        let request = UpdateRequest { wants_sockets: cursors.is_empty(), cursors };
        let mut updates = ask_others::<NodeUpdate>(&self.admins, GET_UPDATE, &request).await;
        updates.push(self.recorder.answer(&self.io, &request));
        for event in updates.iter().flat_map(|update| &update.events) {
            self.emit(event.clone());
        }
        if request.wants_sockets {
            if self.recorder.shows_sockets() {
                let sockets = updates.iter().flat_map(|update| &update.sockets).map(String::as_str);
                let sockets = sockets.collect::<Vec<_>>().join(",");
                self.emit(write_event("all_sockets", &[format!("[{sockets}]")]));
            }
        } else if updates.len() != request.cursors.len()
            || updates.iter().any(|update| update.is_new)
        {
            return Vec::new();
        }
        updates.iter().map(|update| update.cursor).collect()
    }

    /// Sends an event to the admins of this node.
    fn emit(&self, event: String) {
        let payload = Payload { json: event.into(), attachments: Vec::new() };
        // A direct emit has no outcome to wait for.
        drop(self.admins.local().emit_payload(payload));
    }
}
