//! The application of a simulated worker: answers the frames of one link, and checks them.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use flotilla::internals::random;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::journal::Journal;
use super::room_jobs::change_for;
use super::talker::WELCOMED;
use super::user_list::Login;
use super::visitor::{MISSING, SIDE};
use super::{ClientKind, Setup, lock, now_ms};

/// Flags of an emit.
const OWN_SOCKETS: u64 = 4;
const DIRECT: u64 = 16;

const ACK_TIMEOUT_MS: u64 = 1000;

/// The prefix of the rooms that [`Job::ChangeRooms`] joins.
pub(super) const CALL_ROOM: &str = "call";

/// The prefix of the rooms that the event `store` joins.
const STORED: &str = "stored ";

/// The prefix of the events that reach a client only if they overtake a join or a leave.
pub(super) const OVERTAKING: &str = "overtaking";

/// What a worker does for all subscribers, at its next ticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Job {
    Emit,
    ChangeRooms,
    /// Once, and then `Emit`.
    Disconnect,
    /// Reports dropped calls, once.
    Gap,
}

/// What happens to the logins of a worker whose database is broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LoginFault {
    Fail,
    Hang,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SocketPhase {
    Admitting,
    Accepted,
    Refused,
    Open,
}

#[derive(Debug)]
struct Socket {
    /// Its frame `connect`.
    connect: Value,
    phase: SocketPhase,
    /// The number of a talker's next event, or of a subscriber's last roll call. `socket.data`
    /// carries it to the next worker.
    next_event: u64,
    /// A later `connect` had the same id.
    is_replaced: bool,
}

impl Socket {
    /// Runs the handler `connection`.
    fn open(&mut self, setup: &Setup, worker: usize) {
        self.phase = SocketPhase::Open;
        if !self.is_replaced {
            let [socket, id, auth] = [1, 3, 6].map(|at| &self.connect[at]);
            let id = id.as_str().expect("the protocol has a string here");
            let login = Login::deserialize(auth).unwrap_or_default();
            setup.user_list().add(worker, number(socket), id, login, now_ms());
        }
    }
}

pub(super) struct Application<'a> {
    setup: &'a Setup,
    worker: usize,
    link: String,
    journal: &'a Journal,
    sockets: BTreeMap<u64, Socket>,
    connections: BTreeSet<u64>,
    /// The last ask of [`Job::ChangeRooms`].
    job_ask: u64,
    pub(super) unsent: Vec<Value>,
}

fn number(value: &Value) -> u64 {
    value.as_u64().expect("the protocol has a number here")
}

/// The data is large enough for patches, and changes at both ends.
fn data_with(next: u64) -> Value {
    let profile: String = (100..200).map(|number| format!("{number}ä")).collect();
    json!({"next": next, "profile": profile, "check": next})
}

/// Whether the event `store` with this number also joins a room. Half of them do.
fn joins_at(id: &Value, stored: u64) -> bool {
    let sum: u64 = id.to_string().bytes().map(u64::from).sum();
    stored > 0 && (sum + stored).is_multiple_of(2)
}

/// Whether a subscriber's `connect` has both or neither of the join and the data of each `store`.
fn has_rooms_of_data(connect: &Value, stored: u64) -> bool {
    let rooms = connect[8].as_array().expect("the protocol has a list here");
    let joined = rooms.iter().filter_map(|room| room.as_str()?.strip_prefix(STORED)?.parse().ok());
    let newest = joined.max().unwrap_or(0);
    if joins_at(&connect[3], stored) { newest == stored } else { newest <= stored }
}

impl<'a> Application<'a> {
    pub(super) fn new(setup: &'a Setup, worker: usize, link: String) -> Self {
        let (sockets, connections, unsent) = Default::default();
        Self {
            setup,
            worker,
            link,
            journal: &setup.journal,
            sockets,
            connections,
            job_ask: 0,
            unsent,
        }
    }

    pub(super) fn handle(&mut self, kind: &str, frame: &Value) {
        let subject = frame[1].as_u64().unwrap_or(0);
        match kind {
            "namespace" => {
                let refusal = (frame[2] == MISSING).then_some("missing");
                self.unsent.push(json!(["verdict", subject, refusal]));
            }
            "request" => self.unsent.push(json!(["verdict", subject, {"keeps_request": true}])),
            "connect" => self.handle_connect(subject, frame),
            "connected" => match self.sockets.get_mut(&subject) {
                Some(it) if it.phase == SocketPhase::Accepted => {
                    it.open(self.setup, self.worker);
                    self.join_on_connection(subject);
                }
                _ => self.reject(frame),
            },
            "event" => match self.sockets.get(&subject).map(|socket| socket.phase) {
                Some(SocketPhase::Open) if frame[2][0] == "say" => self.repeat(subject, frame),
                Some(SocketPhase::Open) if frame[2][0] == "echo" => {
                    let event = json!(["echoed", [frame[2][1], 0], self.link]);
                    self.unsent.push(json!(["send", subject, event, 0, 0, 0]));
                }
                Some(SocketPhase::Open) if frame[2][0] == "here" => {
                    self.greet(subject, &frame[4], &[])
                }
                Some(SocketPhase::Open) if frame[2][0] == "store" => self.store(subject, frame),
                Some(SocketPhase::Open) => self.act(subject, &frame[4]),
                _ => self.reject(frame),
            },
            "disconnected" => {
                self.sockets.remove(&subject);
                self.mark_offline(subject);
                // A handler may still run.
                let ask = self.ask("a call for an ended socket");
                self.unsent.push(match ask % 2 {
                    0 => json!(["join", subject, ["late"], ask]),
                    _ => json!(["send", subject, ["question"], 0, 0, ask, 0]),
                });
            }
            "resumed" => {
                self.sockets.values_mut().for_each(|it| it.connect[7]["remote"] = true.into())
            }
            "closed" => _ = self.connections.remove(&subject),
            "server_event" => self.unsent.push(json!(["server_answer", frame[3], [self.link]])),
            "answer" => self.journal.answer_ask(subject),
            "answered" => self.journal.end_ask(subject, frame[2] == true),
            "sockets" => self.journal.end_ask(subject, frame[3] == true),
            "warning" if frame[2] == "InvalidFrame" => self.reject(frame),
            // `members` gets this, because no room has presence.
            "warning" if frame[2] == "BadTarget" => {}
            "warning" if frame[2] == "CallsLost" && !self.setup.has_placement => self.reject(frame),
            "warning" => self.journal.violate_if_calm(format!("{} got {frame}", self.link)),
            _ => {}
        }
    }

    /// How a call on a later link names an open socket.
    pub(super) fn name_of(&self, socket: &Value) -> Option<Value> {
        if socket.is_array() {
            return Some(socket.clone());
        }
        let known = self.sockets.get(&number(socket)).filter(|it| it.phase == SocketPhase::Open)?;
        Some(json!([known.connect[4], known.connect[3], known.connect[11]["claim"]]))
    }

    /// Whether the socket's client is known to be at the worker's node.
    pub(super) fn is_local(&self, socket: &Value) -> bool {
        self.sockets.get(&number(socket)).is_some_and(|it| it.connect[7]["remote"] != true)
    }

    /// `None` unless the talker's socket is open.
    pub(super) fn handled_events(&self, socket: &Value) -> Option<u64> {
        let known = self.sockets.get(&number(socket))?;
        (known.phase == SocketPhase::Open).then_some(known.next_event)
    }

    /// The number and the name of each.
    pub(super) fn open_talkers(&self) -> Vec<(Value, Value)> {
        let has_talkers = self.setup.clients == ClientKind::TalkersAndVisitors;
        let talkers =
            self.sockets.values().filter(|it| has_talkers && it.connect[6]["banned"].is_null());
        talkers
            .filter_map(|it| Some((it.connect[1].clone(), self.name_of(&it.connect[1])?)))
            .collect()
    }

    fn reject(&self, frame: &Value) {
        let phase = frame[1].as_u64().and_then(|it| Some(self.sockets.get(&it)?.phase));
        self.journal.violate(format!("{} got {frame} in the phase {phase:?}", self.link));
    }

    fn ask(&self, what: &str) -> u64 {
        self.journal.begin_ask(&self.link, what)
    }

    fn mark_offline(&self, socket: u64) {
        let Some(violation) = self.setup.user_list().remove(self.worker, socket) else { return };
        if self.setup.clients == ClientKind::Users {
            self.journal.violate(violation);
        } else {
            self.journal.violate_if_calm(violation);
        }
    }

    fn handle_connect(&mut self, socket: u64, frame: &Value) {
        if self.sockets.contains_key(&socket) {
            self.reject(frame);
        }
        let mut same_id = self.sockets.iter_mut().filter(|(_, it)| it.connect[3] == frame[3]);
        if let Some((&old, replaced)) = same_id.find(|(_, it)| !it.is_replaced) {
            replaced.is_replaced = true;
            self.mark_offline(old);
        }
        let next_event = frame[9]["next"].as_u64().unwrap_or(0);
        if frame[9] != json!({}) && frame[9] != data_with(next_event) {
            self.journal.violate(format!("{} got damaged data in {frame}", self.link));
        }
        if self.setup.clients == ClientKind::Subscribers && !has_rooms_of_data(frame, next_event) {
            self.journal.violate(format!("{} got half of a store in {frame}", self.link));
        }
        let phase = SocketPhase::Admitting;
        let connect = frame.clone();
        self.sockets.insert(socket, Socket { connect, phase, next_event, is_replaced: false });
        self.connections.insert(number(&frame[2]));
        // Talkers join, and so do banned visitors, which must get nothing from the room.
        if frame[5] == 0 && frame[6]["banned"] != false {
            self.unsent.push(json!(["join", socket, ["all"]]));
        }
        if frame[5] == 1 {
            self.join_on_connection(socket);
        }
        if random::number().is_multiple_of(2) {
            self.finish_middleware();
        }
    }

    /// The join of a talker's `connection` handler. Only visitors say whether they are banned.
    fn join_on_connection(&mut self, socket: u64) {
        let is_visitor = self.sockets[&socket].connect[6]["banned"].is_boolean();
        if self.setup.clients == ClientKind::TalkersAndVisitors && !is_visitor {
            self.unsent.push(json!(["join", socket, [WELCOMED]]));
        }
    }

    /// Gives each socket that waits its verdict.
    pub(super) fn finish_middleware(&mut self) {
        let fault = lock(&self.setup.login_faults)[self.worker];
        if fault == Some(LoginFault::Hang) {
            return;
        }
        let waiting = self.sockets.iter_mut().filter(|(_, it)| it.phase == SocketPhase::Admitting);
        for (socket, known) in waiting {
            let Socket { connect, phase, .. } = known;
            let has_failed = fault == Some(LoginFault::Fail);
            if has_failed {
                self.unsent.push(json!(["close", connect[2]]));
            }
            if has_failed || connect[6]["banned"] == true {
                *phase = SocketPhase::Refused;
                self.unsent.push(json!(["refuse", socket, {"message": "banned"}]));
                continue;
            }
            *phase = SocketPhase::Accepted;
            if connect[11]["check"].is_string() {
                self.unsent.push(json!(["admit", socket]));
            }
            self.unsent.push(json!(["accept", socket]));
            if connect[5] != 0 {
                known.open(self.setup, self.worker);
            }
        }
    }

    /// Answers a user. The emit gives it the offset that a recovery needs.
    fn greet(&mut self, socket: u64, ack: &Value, arguments: &[u64]) {
        let [id, namespace] = [3, 4].map(|at| &self.sockets[&socket].connect[at]);
        self.unsent.push(json!(["emit", namespace, [id], [], ["news"], 0, 0, 0, 0]));
        self.unsent.push(json!(["ack", socket, arguments, 0, ack]));
    }

    /// Stores a subscriber's number in `socket.data`. The ack has the previous number, and 1 if
    /// the socket has also joined a room.
    fn store(&mut self, socket: u64, event: &Value) {
        let known = self.sockets.get_mut(&socket).expect("the caller has found it");
        let previous = std::mem::replace(&mut known.next_event, number(&event[2][1]));
        self.unsent.push(json!(["data", socket, data_with(known.next_event)]));
        let joins = joins_at(&known.connect[3], known.next_event);
        if joins {
            self.unsent.push(json!(["join", socket, [format!("{STORED}{}", known.next_event)]]));
        }
        self.greet(socket, &event[4], &[previous, joins.into()]);
    }

    pub(super) fn run_job(&mut self) {
        if self.setup.clients == ClientKind::TalkersAndVisitors
            && let Some(tick) = self.journal.tick(self.worker)
        {
            let event = json!(["tick", [self.worker, tick], self.link]);
            self.unsent.push(json!(["emit", "/", ["all"], [], event, 0, 0, 0, 0]));
        }
        let emit = |rooms: &[&str], except: &[&str], name: String| {
            json!(["emit", SIDE, rooms, except, [name], 0, 0, 0, 0])
        };
        let job = &mut lock(&self.setup.jobs)[self.worker];
        match job {
            Some(Job::Emit) => self.unsent.push(emit(&[], &[], format!("tick {}", now_ms()))),
            Some(Job::Gap) => {
                *job = None;
                self.unsent.push(json!(["gap"]));
            }
            Some(Job::Disconnect) => {
                *job = Some(Job::Emit);
                let closes = random::number().is_multiple_of(2);
                self.unsent.push(json!(["sockets_disconnect", SIDE, ["all"], [], closes]));
            }
            Some(Job::ChangeRooms) if !self.journal.is_open(self.job_ask) => {
                let ask = self.ask("sockets_leave");
                self.job_ask = ask;
                // The sockets stay in one room, so that a join that has stopped halfway shows.
                let [kept, left] = ["kept", "left"].map(|it| format!("{CALL_ROOM} {ask} {it}"));
                let target = if ask.is_multiple_of(2) { json!(["all"]) } else { json!([]) };
                self.unsent.extend([
                    json!(["sockets_join", SIDE, target, [], [kept, left]]),
                    emit(&[&left], &[], format!("joined {ask}")),
                    emit(&[], &[&left], format!("{OVERTAKING} join {ask}")),
                    json!(["sockets_leave", SIDE, target, [], [left], ask]),
                    emit(&[&left], &[], format!("{OVERTAKING} leave {ask}")),
                ]);
            }
            _ => {}
        }
    }

    /// Answers a talker with an emit to all talkers and an ack.
    fn repeat(&mut self, socket: u64, event: &Value) {
        let label = &event[2][1];
        let next = number(&label[1]) + 1;
        let known = self.sockets.get_mut(&socket).expect("the caller has found it");
        let expected = std::mem::replace(&mut known.next_event, next);
        if label[1] != expected {
            self.journal.violate_if_calm(format!("{} got {label}, not {expected}", self.link));
        }
        self.unsent.extend([
            json!(["emit", "/", ["all"], [], ["said", label, self.link], 0, 0, 0, 0]),
            json!(["ack", socket, [], 0, event[4]]),
            json!(["data", socket, data_with(next)]),
        ]);
        self.unsent.extend(change_for(socket, &label[0], next));
        if next.is_multiple_of(4) {
            let ask = self.ask("send");
            self.unsent.push(json!(["send", socket, ["question"], 0, 0, ask, ACK_TIMEOUT_MS]));
        }
    }

    /// Answers a visitor with a random action. The ack says what the visitor must see of it.
    fn act(&mut self, socket: u64, ack: &Value) {
        let connect = &self.sockets[&socket].connect;
        let [connection, id, namespace] = [2, 3, 4].map(|at| &connect[at]);
        let room = format!("r{}", random::number());
        let flags = [0, 0, DIRECT, OWN_SOCKETS][random::number() as usize % 4];
        let echo = json!(["emit", namespace, [room], [], ["echo"], 0, flags, 0, 0]);
        let own_rooms = |kind| json!([kind, socket, [room], self.ask(kind)]);
        let target_rooms = |kind| json!([kind, namespace, [id], [], [room], self.ask(kind)]);
        let send = |flags| json!(["send", socket, ["echo"], 0, flags, 0]);
        let if_tagged =
            json!(["where", {"tag": room}, "emit", namespace, [], [], ["echo"], 0, 0, 0, 0]);
        let tag = json!(["set_session", socket, {"tag": room}, []]);
        let (echoes, mut frames) = match random::number() % 14 {
            0 | 1 => (1, json!([echo, own_rooms("join"), echo, own_rooms("leave"), echo])),
            2 | 3 => (
                1,
                json!([target_rooms("sockets_join"), echo, target_rooms("sockets_leave"), echo]),
            ),
            4 => (1, json!([if_tagged, tag, if_tagged])),
            5 => (3, json!([send(0), send(DIRECT), send(0), ["watch_outbox", socket, 1]])),
            6 => {
                (0, json!([["emit", namespace, [id], [], ["question"], 0, 0, self.ask("emit"), 0]]))
            }
            7 => (0, json!([["fetch", namespace, [], [], self.ask("fetch")]])),
            8 => (0, json!([["members", namespace, [room], self.ask("members")]])),
            9 => (0, json!([["server_emit", "/", ["hello"], self.ask("server_emit")]])),
            10 => (0, json!([["sockets_join", namespace, [], [], [], self.ask("barrier")]])),
            11 => (0, json!([["dropped", socket, "rejected", "act", null], ["backlog", 0, 0, 0]])),
            12 => (
                0,
                json!([
                    ["namespaces", ["/", SIDE]],
                    ["handlers"],
                    ["confirm", 1],
                    ["data_unsaved", socket]
                ]),
            ),
            _ => (0, json!([["send", socket, ["question"], 0, 0, self.ask("send"), 0]])),
        };
        let closes = random::number().is_multiple_of(2);
        let end = match random::number() % 24 {
            0 => Some(json!(["disconnect", socket, closes])),
            1 => Some(json!(["sockets_disconnect", namespace, [id], [], closes])),
            2 => Some(json!(["close", connection])),
            _ => None,
        };
        let ack = json!(["ack", socket, [frames, echoes, end.is_some()], 0, ack]);
        // Visitors that are offline miss this.
        self.unsent.push(json!(["emit", SIDE, [], [], ["news"], 0, 0, 0, 0]));
        self.unsent.extend(take(frames.as_array_mut().expect("a list of frames")));
        self.unsent.push(ack);
        self.unsent.extend(end);
    }

    /// For the handover `reconnect`.
    pub(super) fn close_all(&mut self) {
        self.unsent.extend(self.connections.iter().map(|it| json!(["close", it, true])));
    }

    pub(super) fn leftovers(&self) -> Vec<(&'static str, usize)> {
        vec![("sockets", self.sockets.len()), ("connections", self.connections.len())]
    }
}
