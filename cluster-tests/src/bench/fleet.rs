//! Manages the clients of one scenario, spread round-robin over the servers.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::Plan;
use super::inbox::Inbox;
use super::link::{self, Link};
use crate::wait;

/// How many handshakes are under way at once.
const CONNECTING: usize = 32;

const AGREE: Duration = Duration::from_millis(250);

/// After this time without any delivery, missing messages count as lost.
const QUIET: Duration = Duration::from_secs(5);

/// How long a server may take to close a connection before the client aborts it.
const GOODBYE: Duration = Duration::from_secs(10);

pub(super) struct Fleet {
    pub(super) links: Vec<Rc<Link>>,
    pub(super) inbox: Rc<Inbox>,
    tasks: TaskTracker,
    shutdown: CancellationToken,
    payload_bytes: usize,
}

impl Fleet {
    /// Connects `clients` clients; client 0 is at the first server, client 1 at the second, …
    pub(super) async fn connect(plan: &Plan, clients: usize) -> io::Result<Self> {
        let inbox = Rc::new(Inbox::new(clients));
        let namespace: Rc<str> = link::packet_namespace(&plan.namespace).into();
        let (tasks, shutdown) = (TaskTracker::new(), CancellationToken::new());
        let connecting = (0..clients).map(|client| {
            let (namespace, inbox) = (Rc::clone(&namespace), Rc::clone(&inbox));
            let (tasks, shutdown) = (&tasks, shutdown.clone());
            let host = host(plan, client);
            async move {
                let index = u32::try_from(client).map_err(io::Error::other)?;
                let connecting = link::connect(index, host, namespace, inbox);
                let connected = tokio::time::timeout(wait::PATIENCE, connecting).await;
                let (link, receiving) = connected.map_err(io::Error::other)??;
                tasks.spawn_local(shutdown.run_until_cancelled_owned(receiving.run()));
                Ok::<_, io::Error>(link)
            }
        });
        let at_once = if plan.connect_at_once { clients.max(1) } else { CONNECTING };
        let links = stream::iter(connecting).buffered(at_once).try_collect().await?;
        Ok(Self { links, inbox, tasks, shutdown, payload_bytes: plan.payload_bytes })
    }

    /// Lets every client join the room that `room` names for it.
    pub(super) async fn join(&self, room: impl Fn(usize) -> String) -> io::Result<()> {
        let joining = self.links.iter().enumerate().map(|(client, link)| {
            let arguments = format!("\"{}\"", room(client));
            async move {
                let joined = link.call("join", &arguments);
                let joined = tokio::time::timeout(wait::PATIENCE, joined).await;
                if joined.is_ok_and(|confirmed| confirmed) {
                    Ok(())
                } else {
                    Err(io::Error::other(format!("client {client} could not join")))
                }
            }
        });
        stream::iter(joining).buffer_unordered(CONNECTING).try_collect().await
    }

    /// Waits briefly, so that all servers learn of all clients and rooms.
    ///
    /// Direct delivery reaches only the members that the sender's server knows of. This server may
    /// not yet know of a join that another server has just acknowledged.
    pub(super) async fn agree(&self) {
        tokio::time::sleep(AGREE).await;
    }

    /// Emits the client's next message, which `audience` clients should receive. `before` holds the
    /// arguments that precede the data, with a trailing comma.
    pub(super) fn send(&self, client: usize, event: &str, before: &str, audience: u32) {
        let message = self.next_message(client, self.payload_bytes, audience);
        self.links[client].emit(event, &format!("{before}\"{message}\""));
    }

    /// Like [`send`](Self::send), but the message is an attachment of at least `bytes`.
    pub(super) fn send_binary(&self, client: usize, event: &str, bytes: usize, audience: u32) {
        let message = self.next_message(client, bytes.max(self.payload_bytes), audience);
        self.links[client].emit_binary(event, message.as_bytes());
    }

    fn next_message(&self, client: usize, bytes: usize, audience: u32) -> String {
        let message = self.inbox.sending(self.links[client].index(), audience);
        let head = format!("{}:{}:{}:", message.sender, message.number, self.inbox.micros());
        let padding = "x".repeat(bytes.saturating_sub(head.len()));
        head + padding.as_str()
    }

    /// Waits until all sent messages have arrived, or deliveries stop. Returns the time of the last
    /// delivery.
    pub(super) async fn settle(&self) -> Instant {
        let mut last = (self.inbox.counts(), Instant::now());
        while self.inbox.counts().lost() > 0 && last.1.elapsed() < QUIET {
            tokio::time::sleep(Duration::from_millis(5)).await;
            if self.inbox.counts() != last.0 {
                last = (self.inbox.counts(), Instant::now());
            }
        }
        last.1
    }

    /// Closes all connections and waits for the servers to do the same.
    pub(super) async fn close(self) {
        for link in &self.links {
            link.disconnect();
        }
        self.tasks.close();
        if tokio::time::timeout(GOODBYE, self.tasks.wait()).await.is_err() {
            self.shutdown.cancel();
            self.tasks.wait().await;
        }
    }
}

/// `host:port` of this client's server.
pub(super) fn host(plan: &Plan, client: usize) -> &str {
    let url = &plan.urls[client % plan.urls.len()];
    url.trim_start_matches("http://").trim_end_matches('/')
}
