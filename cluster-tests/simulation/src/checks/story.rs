//! Indexes a history by client and by packet.

use std::collections::BTreeMap;

use crate::history::{Aim, Alteration, Answer, At, ClientId, Event, Label};

/// The index of an event in the history.
pub(super) type Place = usize;

#[derive(Debug, Default)]
pub(super) struct Story {
    pub(super) clients: BTreeMap<ClientId, Life>,
    pub(super) packets: BTreeMap<Label, Packet>,
    /// When and on which machine a node noticed that it had lost its lease.
    fences: Vec<(Place, usize)>,
}

#[derive(Debug)]
pub(super) struct Life {
    pub(super) id: ClientId,
    pub(super) namespace: &'static str,
    pub(super) started: Place,
    pub(super) started_ms: u64,
    pub(super) ended: Option<Place>,
    /// When the client's recovery was refused.
    pub(super) refused: Option<Refusal>,
    /// The client got another client's socket or session.
    pub(super) is_mistaken: bool,
    /// The packets that the client received, on all its connections.
    pub(super) heard: Vec<(Place, Label)>,
    /// The packets that were sent live to lost connections of the client, once per connection.
    pub(super) wasted: Vec<Label>,
    /// In chronological order. Never empty.
    connections: Vec<Connection>,
    alterations: Vec<Altered>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Refusal {
    pub(super) at: Place,
    pub(super) ms: u64,
}

#[derive(Debug)]
struct Connection {
    machine: usize,
    begun: Place,
    connected: Option<Place>,
    /// When the client lost this connection, or the client ended.
    ended: Option<Place>,
}

#[derive(Debug)]
struct Altered {
    alteration: Alteration,
    begun: Place,
    done: Option<(Place, Answer)>,
}

#[derive(Debug)]
pub(super) struct Packet {
    pub(super) aim: Aim,
    pub(super) emitted: Place,
    pub(super) emitted_ms: u64,
    /// The emitter's machine. `visit` is the number of the emitter's connection, counted from 1.
    pub(super) machine: usize,
    pub(super) visit: usize,
    /// May stay None if the process ends first.
    pub(super) answered: Option<(Place, Answer)>,
}

impl Packet {
    /// The latest position at which the packet was committed, or `Place::MAX` if that is unknown.
    fn agreed_by(&self) -> Place {
        match self.answered {
            Some((place, Answer::Agreed)) => place,
            Some(_) | None => Place::MAX,
        }
    }
}

impl Story {
    pub(super) fn of(events: &[At]) -> Self {
        let mut story = Self::default();
        for (place, at) in events.iter().enumerate() {
            story.tell(place, at);
        }
        story
    }

    fn tell(&mut self, place: Place, At { ms, event }: &At) {
        let ms = *ms;
        match *event {
            Event::Started { client, machine, namespace } => {
                let connections = vec![Connection::new(machine, place)];
                let life = Life { started_ms: ms, ..Life::new(client, namespace, connections) };
                self.clients.insert(client, life);
            }
            Event::Connected { client } => self.life(client).connection().connected = Some(place),
            Event::Away { client } => self.life(client).connection().ended = Some(place),
            Event::Returning { client, machine } => {
                self.life(client).connections.push(Connection::new(machine, place));
            }
            Event::Refused { client } => {
                self.life(client).refused = Some(Refusal { at: place, ms });
            }
            Event::Mistaken { client } => self.life(client).is_mistaken = true,
            Event::Wasted { client, label, .. } => self.life(client).wasted.push(label),
            Event::Ended { client } => {
                let life = self.life(client);
                life.ended = Some(place);
                life.connection().ended.get_or_insert(place);
            }
            Event::Emitting { label, aim } => {
                let emitter = self.life(label.0);
                let (machine, visit) = (emitter.connection().machine, emitter.connections.len());
                let packet =
                    Packet { aim, emitted: place, emitted_ms: ms, machine, visit, answered: None };
                self.packets.insert(label, packet);
            }
            Event::Emitted { label, answer } => {
                let packet = self.packets.get_mut(&label).expect("it was emitted before");
                packet.answered = Some((place, answer));
            }
            Event::Heard { client, label } => self.life(client).heard.push((place, label)),
            Event::Altering { client, alteration } => {
                let altered = Altered { alteration, begun: place, done: None };
                self.life(client).alterations.push(altered);
            }
            Event::Altered { client, answer, .. } => {
                let last = self.life(client).alterations.last_mut();
                last.expect("it was begun before").done = Some((place, answer));
            }
            Event::Fenced { machine } => self.fences.push((place, machine)),
            Event::Closed { .. } | Event::Fault(_) | Event::Healed(_) => {}
        }
    }

    fn life(&mut self, client: ClientId) -> &mut Life {
        self.clients.get_mut(&client).expect("a client starts before it does anything")
    }

    /// Whether a machine held its lease for the whole range `from..to`.
    pub(super) fn held_lease(&self, machine: usize, from: Place, to: Place) -> bool {
        !self.fences.iter().any(|(place, fenced)| *fenced == machine && (from..to).contains(place))
    }

    /// The namespace in which a packet was emitted.
    pub(super) fn namespace(&self, label: Label) -> Option<&'static str> {
        self.clients.get(&label.0).map(|life| life.namespace)
    }
}

impl Connection {
    fn new(machine: usize, begun: Place) -> Self {
        Self { machine, begun, connected: None, ended: None }
    }
}

impl Life {
    fn new(id: ClientId, namespace: &'static str, connections: Vec<Connection>) -> Self {
        Self {
            id,
            namespace,
            started: connections[0].begun,
            started_ms: 0,
            ended: None,
            refused: None,
            is_mistaken: false,
            heard: Vec::new(),
            wasted: Vec::new(),
            connections,
            alterations: Vec::new(),
        }
    }

    fn connection(&mut self) -> &mut Connection {
        self.connections.last_mut().expect("a life begins with a connection")
    }

    pub(super) fn was_connected_before(&self, place: Place) -> bool {
        let mut connected = self.connections.iter().filter_map(|one| one.connected);
        connected.next().is_some_and(|connected| connected < place)
    }

    /// If the client kept one connection to `machine` from `from` to `to`, returns when this
    /// connection began.
    pub(super) fn stayed_on(&self, machine: usize, from: Place, to: Place) -> Option<Place> {
        let stayed = |one: &&Connection| {
            one.machine == machine
                && one.connected.is_some_and(|connected| connected < from)
                && one.ended.is_none_or(|ended| ended > to)
        };
        self.connections.iter().find(stayed).map(|connection| connection.begun)
    }

    /// Whether the packet received at `place` was live, and not replayed during a recovery.
    pub(super) fn is_live(&self, place: Place) -> bool {
        let heard_by = self.connections.iter().rev().find(|one| one.begun < place);
        let connected = heard_by.and_then(|connection| connection.connected);
        connected.is_some_and(|connected| connected < place)
    }

    pub(super) fn heard_at(&self, label: Label) -> Option<Place> {
        self.heard.iter().find(|(_, heard)| *heard == label).map(|(place, _)| *place)
    }

    /// Whether a packet of the client's namespace targeted the client. None if that is undecided,
    /// because the client's rooms or session changed concurrently, or may have changed.
    ///
    /// These are the changes of Rust handlers, which count exactly from their position in the log.
    /// Only a worker's join or leave can count earlier, and only for the packets of other senders.
    pub(super) fn is_meant(&self, packet: &Packet) -> Option<bool> {
        self.is_aimed_at(packet.aim, packet)
    }

    fn is_aimed_at(&self, aim: Aim, packet: &Packet) -> Option<bool> {
        let mut is_meant = match aim {
            Aim::Rooms(one, other) => {
                return match [one, other].map(|room| self.is_aimed_at(Aim::Room(room), packet)) {
                    [Some(true), _] | [_, Some(true)] => Some(true),
                    [Some(false), Some(false)] => Some(false),
                    _ => None,
                };
            }
            Aim::All => return Some(true),
            Aim::Client(client) => return Some(client == self.id),
            Aim::Room(_) | Aim::Group(_) => Some(false),
        };
        for altered in &self.alterations {
            if altered.begun > packet.agreed_by() {
                break;
            }
            let Some(after) = effect(altered.alteration, aim) else { continue };
            let is_before = altered.done.is_some_and(|(done, _)| done < packet.emitted);
            is_meant = match altered.done {
                Some((_, Answer::Refused)) => is_meant,
                Some((_, Answer::Agreed)) if is_before => Some(after),
                _ if is_meant == Some(after) => is_meant,
                _ => None,
            };
        }
        is_meant
    }
}

/// Whether `aim` targets a client after `alteration`. None if the alteration does not affect that.
fn effect(alteration: Alteration, aim: Aim) -> Option<bool> {
    match (alteration, aim) {
        (Alteration::Join(joined), Aim::Room(room)) if joined == room => Some(true),
        (Alteration::Leave(left), Aim::Room(room)) if left == room => Some(false),
        (Alteration::Group(now), Aim::Group(group)) => Some(now == group),
        _ => None,
    }
}
