//! Records the events of a simulation in order.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex, MutexGuard};

use flotilla::internals::raft::ChangeResult;
use flotilla::internals::state::Outcome;

use super::faults::Fault;

/// Identifies a simulated client. Ids are never reused.
pub type ClientId = u32;

/// Identifies a packet by its emitter and the emitter's sequence number.
pub type Label = (ClientId, u32);

/// The target of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Aim {
    All,
    Room(u8),
    /// The members of either room.
    Rooms(u8, u8),
    /// All clients whose session has this group.
    Group(u8),
    /// One socket, by its id.
    Client(ClientId),
}

/// A change of a client's rooms or session. It affects which packets target the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Alteration {
    Join(u8),
    Leave(u8),
    Group(u8),
}

/// The result of a proposal, as its receipt reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Answer {
    Agreed,
    /// The change will never take effect.
    Refused,
    Unknown,
}

impl From<&ChangeResult> for Answer {
    fn from(result: &ChangeResult) -> Self {
        match result {
            Ok(Outcome::Applied | Outcome::Written { .. } | Outcome::Registered { .. }) => {
                Self::Agreed
            }
            Err(error) if !error.is_final() => Self::Unknown,
            Ok(_) | Err(_) => Self::Refused,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    Started {
        client: ClientId,
        machine: usize,
        namespace: &'static str,
    },
    /// The client got its CONNECT. After [`Returning`](Self::Returning), this means that it has
    /// recovered its socket.
    Connected {
        client: ClientId,
    },
    /// The client lost its connection. It receives nothing until it reconnects.
    Away {
        client: ClientId,
    },
    /// The client asks a machine to recover its socket.
    Returning {
        client: ClientId,
        machine: usize,
    },
    /// The recovery was refused because the socket has ended. This client id ends too.
    Refused {
        client: ClientId,
    },
    /// The client got another client's socket or session.
    Mistaken {
        client: ClientId,
    },
    /// A machine sent a packet on a connection that the client had lost. `visit` is the number of
    /// this connection, counted from 0.
    Wasted {
        client: ClientId,
        visit: u32,
        label: Label,
    },
    /// The node closed the connection of a client that cannot recover its socket.
    Closed {
        client: ClientId,
        machine: usize,
    },
    /// The client left, was disconnected, or died with its machine. It receives nothing more.
    Ended {
        client: ClientId,
    },
    Emitting {
        label: Label,
        aim: Aim,
    },
    Emitted {
        label: Label,
        answer: Answer,
    },
    Heard {
        client: ClientId,
        label: Label,
    },
    Altering {
        client: ClientId,
        alteration: Alteration,
    },
    Altered {
        client: ClientId,
        alteration: Alteration,
        answer: Answer,
    },
    /// The machine noticed that it does not hold its lease, or that it was declared dead.
    Fenced {
        machine: usize,
    },
    Fault(Fault),
    Healed(Fault),
}

/// An event, and the simulated millisecond in which it happened.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct At {
    pub ms: u64,
    pub event: Event,
}

/// The simulated time. Returns 0 outside a simulated machine.
pub(super) fn now_ms() -> u64 {
    turmoil::sim_elapsed().map_or(0, |elapsed| elapsed.as_millis() as u64)
}

/// The event log of a whole simulation. Clones share the same log.
#[derive(Clone, Debug, Default)]
pub struct History(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    events: Vec<At>,
    next_client: ClientId,
    /// The clients that are connected or about to be.
    living: BTreeMap<ClientId, Whereabouts>,
    /// The clients that have lost their connections and may reconnect.
    away: BTreeMap<ClientId, Whereabouts>,
}

/// The last connection of a client.
#[derive(Clone, Copy, Debug)]
struct Whereabouts {
    machine: usize,
    /// How often the client has reconnected.
    visit: u32,
}

impl History {
    pub(super) fn add(&self, event: Event) {
        self.add_at(now_ms(), event);
    }

    /// Adds an event with an explicit time, for callers outside the simulated machines. Ignores
    /// `Ended` and `Away` for a client that has already ended.
    pub(super) fn add_at(&self, ms: u64, event: Event) {
        let mut inner = self.lock();
        if inner.note(&event) {
            inner.events.push(At { ms, event });
        }
    }

    pub(super) fn start_client(&self, machine: usize, namespace: &'static str) -> ClientId {
        let mut inner = self.lock();
        inner.next_client += 1;
        let client = inner.next_client;
        inner.living.insert(client, Whereabouts { machine, visit: 0 });
        drop(inner);
        self.add(Event::Started { client, machine, namespace });
        client
    }

    /// Records that a client reconnects to `machine`. Returns how often it has reconnected.
    pub(super) fn return_client(&self, client: ClientId, machine: usize) -> u32 {
        self.add(Event::Returning { client, machine });
        self.lock().living[&client].visit
    }

    /// Whether connection number `visit` is the client's latest connection and is not lost.
    pub(super) fn is_living(&self, client: ClientId, visit: u32) -> bool {
        self.lock().living.get(&client).is_some_and(|now| now.visit == visit)
    }

    /// Records that the client's node has closed its connection.
    pub(super) fn note_closed(&self, client: ClientId) {
        let machine = self.lock().living.get(&client).map(|now| now.machine);
        machine.into_iter().for_each(|machine| self.add(Event::Closed { client, machine }));
    }

    pub(super) fn living(&self) -> Vec<ClientId> {
        self.lock().living.keys().copied().collect()
    }

    /// The clients that are connected to `machine`.
    pub(super) fn living_on(&self, machine: usize) -> Vec<ClientId> {
        let inner = self.lock();
        let on = inner.living.iter().filter(|(_, now)| now.machine == machine);
        on.map(|(client, _)| *client).collect()
    }

    pub fn events(&self) -> Vec<At> {
        self.lock().events.clone()
    }

    /// Equal histories have equal hashes, in every process.
    pub fn hash(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.lock().events.hash(&mut hasher);
        hasher.finish()
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().expect("nothing panics while it holds the history")
    }
}

impl Inner {
    /// Updates where the clients are connected. Returns false if the event is redundant.
    fn note(&mut self, event: &Event) -> bool {
        match *event {
            Event::Ended { client } => {
                self.living.remove(&client).or_else(|| self.away.remove(&client)).is_some()
            }
            Event::Away { client } => {
                let lost = self.living.remove(&client);
                self.away.extend(lost.map(|lost| (client, lost)));
                lost.is_some()
            }
            Event::Returning { client, machine } => {
                let before = self.away.remove(&client);
                let visit = before.map_or(0, |before| before.visit) + 1;
                self.living.insert(client, Whereabouts { machine, visit });
                true
            }
            _ => true,
        }
    }
}
