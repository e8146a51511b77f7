//! Drives simulated clients: they connect, emit, change rooms and sessions, and disconnect.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytestring::ByteString;
use flotilla::internals::adapter::EmitFlags;
use flotilla::internals::raft::{Raft, Receipt};
use flotilla::internals::random::{self, Sequence};
use flotilla::internals::state::{Change, Outcome, SessionFilter, Target};
use flotilla::server::{Rooms, SocketId};
use flotilla::socketio::Payload;
use serde_json::json;
use tokio_util::task::TaskTracker;

use super::client::{Client, Clients, text};
use super::history::{Aim, Alteration, Answer, ClientId, Event};
use super::travel::Travellers;

/// The number of rooms, and of session groups.
const CIRCLES: u64 = ROOMS.len() as u64;

/// The first two have the same hash in a ticket.
const ROOMS: [&str; 4] = ["plumless", "buckeroo", "room-2", "room-3"];

/// The average pause between two actions of a client.
const PAUSE_MS: u64 = 250;

/// The average number of actions before a new client replaces a client.
const ACTS: u64 = 100;

/// State that the clients of all machines share.
#[derive(Clone, Default)]
pub(super) struct Town {
    /// The sockets that a packet can target.
    sockets: Arc<Mutex<BTreeMap<ClientId, (&'static str, SocketId)>>>,
    pub(super) travellers: Travellers,
    /// Set at the end of a run, when clients must stop sending.
    quiet: Arc<AtomicBool>,
    /// How many spaces follow the label of the next packet in `/`.
    padding: Arc<AtomicUsize>,
}

impl Town {
    pub(super) fn hush(&self) {
        self.quiet.store(true, Ordering::Relaxed);
    }

    pub(super) fn enlarge_next_packet(&self, bytes: usize) {
        self.padding.store(bytes, Ordering::Relaxed);
    }

    fn take_padding(&self, namespace: &str) -> String {
        " ".repeat(if namespace == "/" { self.padding.swap(0, Ordering::Relaxed) } else { 0 })
    }

    pub(super) fn is_quiet(&self) -> bool {
        self.quiet.load(Ordering::Relaxed)
    }

    pub(super) fn list(&self, client: &Client) {
        let mut sockets = self.sockets.lock().expect("nothing panics while it holds the sockets");
        sockets.insert(client.id, (client.namespace, client.recipient.id));
    }

    pub(super) fn sockets_of(&self, clients: &[ClientId]) -> BTreeSet<SocketId> {
        let sockets = self.sockets.lock().expect("nothing panics while it holds the sockets");
        clients.iter().filter_map(|client| Some(sockets.get(client)?.1)).collect()
    }

    /// Picks one of the namespace's newest sockets, which may have ended.
    fn any(&self, namespace: &str, draw: &mut Sequence) -> Option<(ClientId, SocketId)> {
        let sockets = self.sockets.lock().expect("nothing panics while it holds the sockets");
        let mut recent = sockets.iter().rev().filter(|(_, (of, _))| *of == namespace);
        let (client, (_, socket)) = recent.nth(draw.below(6) as usize)?;
        Some((*client, *socket))
    }
}

/// Drives one client on one connection.
pub(super) struct Life {
    pub(super) client: Arc<Client>,
    pub(super) neighbours: Clients,
    pub(super) raft: Arc<Raft>,
    pub(super) town: Town,
    pub(super) tasks: TaskTracker,
}

impl Life {
    /// Runs the client until it has done all its actions or its connection ends.
    pub(super) async fn live(self) {
        let client = &self.client;
        self.neighbours.add(client.clone());
        self.tasks.spawn(client.clone().read());
        let recipient = client.recipient.clone();
        let connected = client.adapter.connect(recipient, client.session, Rooms::new()).await;
        if connected.is_ok() {
            self.town.list(client);
            self.act(ACTS / 2 + random::number() % ACTS).await;
        }
        client.end();
        self.neighbours.remove(client);
    }

    /// Performs up to `times` random actions. Stops when the connection ends.
    pub(super) async fn act(&self, times: u64) {
        let mut draw = Sequence::new(random::number());
        for _ in 0..times {
            tokio::time::sleep(Duration::from_millis(1 + draw.below(2 * PAUSE_MS))).await;
            while self.town.is_quiet() && self.client.is_living() {
                tokio::time::sleep(Duration::from_millis(PAUSE_MS)).await;
            }
            if !self.client.is_living() {
                return;
            }
            match draw.below(10) {
                0 => self.move_about(&mut draw).await,
                1 => self.change_group(&mut draw).await,
                _ => {
                    // Sometimes emit twice without a pause, to test that such packets keep their
                    // order.
                    for _ in 0..1 + draw.below(4) / 3 {
                        self.emit(&mut draw).await;
                    }
                }
            }
        }
    }

    async fn emit(&self, draw: &mut Sequence) {
        let client = &self.client;
        if !client.is_living() {
            return;
        }
        let label = (client.id, 1 + client.counts.emitted.fetch_add(1, Ordering::Relaxed));
        let (aim, target) = self.aim(draw);
        client.history.add(Event::Emitting { label, aim });
        let padding = self.town.take_padding(client.namespace);
        let json = format!(r#"["m","{}{padding}"]"#, text(label)).into();
        let payload = Payload { json, attachments: Vec::new() };
        let receipt = client.adapter.emit(target, payload, EmitFlags::default());
        let (history, neighbours) = (client.history.clone(), self.neighbours.clone());
        let answered = self.tasks.spawn(async move {
            let answer = Answer::from(&receipt.await);
            // Record the packets already queued for this node's clients before recording the
            // answer.
            neighbours.listen();
            history.add(Event::Emitted { label, answer });
        });
        if draw.below(2) == 0 {
            // Either the spawned task completes, or this task is dropped together with it.
            let _ = answered.await;
        }
    }

    fn aim(&self, draw: &mut Sequence) -> (Aim, Target) {
        let circle = draw.below(CIRCLES) as u8;
        let to =
            |room: ByteString| Target { rooms: [room].into_iter().collect(), ..Target::default() };
        match draw.below(8) {
            0 | 3 => (Aim::Room(circle), to(room(circle))),
            4 => {
                let other = draw.below(CIRCLES) as u8;
                let rooms = [circle, other].into_iter().map(room).collect();
                (Aim::Rooms(circle, other), Target { rooms, ..Target::default() })
            }
            1 => {
                let filter = SessionFilter::try_from(json!({"group": circle}));
                let filter = Some(filter.expect("it is an object of scalars"));
                (Aim::Group(circle), Target { filter, ..Target::default() })
            }
            2 => match self.town.any(self.client.namespace, draw) {
                Some((client, socket)) => (Aim::Client(client), to(socket.as_str().into())),
                None => (Aim::All, Target::default()),
            },
            _ => (Aim::All, Target::default()),
        }
    }

    async fn move_about(&self, draw: &mut Sequence) {
        let client = &self.client;
        let circle = draw.below(CIRCLES) as u8;
        let rooms: Rooms = [room(circle)].into_iter().collect();
        let socket = client.recipient.id;
        if draw.below(3) == 0 {
            self.alter(Alteration::Leave(circle), || client.adapter.leave(socket, rooms)).await;
        } else {
            self.alter(Alteration::Join(circle), || client.adapter.join(socket, rooms)).await;
        }
    }

    async fn change_group(&self, draw: &mut Sequence) {
        let circle = draw.below(CIRCLES) as u8;
        let value = json!({"group": circle}).to_string().into();
        let revision = &self.client.counts.revision;
        let expected = revision.load(Ordering::Relaxed);
        // No salt is needed: each write is awaited, so none builds on a pending write.
        let (session, salt) = (self.client.session, 0);
        let change = Change::SessionPut { session, expected, salt, value };
        let put = || self.raft.proposals().enqueue(change);
        let outcome = self.alter(Alteration::Group(circle), put).await;
        if let Some(Outcome::Written { revision: at } | Outcome::Conflict { revision: at, .. }) =
            outcome
        {
            revision.store(at, Ordering::Relaxed);
        }
    }

    async fn alter(
        &self,
        alteration: Alteration,
        propose: impl FnOnce() -> Receipt,
    ) -> Option<Outcome> {
        let client = self.client.id;
        self.client.history.add(Event::Altering { client, alteration });
        let result = propose().await;
        // If the connection is lost, record no result: the client may have begun other alterations
        // on its next connection.
        if self.client.is_living() {
            let answer = Answer::from(&result);
            self.client.history.add(Event::Altered { client, alteration, answer });
        }
        result.ok()
    }
}

fn room(circle: u8) -> ByteString {
    ROOMS[usize::from(circle)].into()
}
