//! Simulates clients that record all events, and that recover as soon as they lose a connection.

use std::time::Duration;

use flotilla::internals::raft::Raft;
use flotilla::internals::random;
use flotilla::internals::transport::Accept as _;
use flotilla::server::Io;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use serde_json::{Value, json};
use tokio::time::{Instant, interval};
use tokio_util::sync::CancellationToken;

use super::visitor::SIDE;
use super::{MACHINES, Setup, now_ms};
use crate::connection::{Connection, Received};

const SUBSCRIBERS: usize = 24;

/// Short, so that many clients return before the ends of their sockets are committed.
const RETURN_POLL: Duration = Duration::from_millis(16);
const ROLL_CALL_POLL: Duration = Duration::from_millis(200);

/// `socket.data` of this age outlives its node.
pub(super) const DATA_LAG_MS: u64 = 2000;

#[derive(Debug, Default)]
pub(super) struct Subscriber {
    /// The machine of the present connection, and the token that cuts this connection.
    connection: Option<(usize, CancellationToken)>,
    /// The machine of the lost connection, until the client is connected again.
    previous_machine: Option<usize>,
    pub(super) is_connected: bool,
    pub(super) stays_offline: bool,
    pub(super) id: String,
    /// `pid` and `offset`.
    auth: Value,
    /// The events since the last check.
    pub(super) events: Vec<String>,
    /// The last roll call that has its ack.
    pub(super) answered: usize,
    /// Whether `socket.data` must have the number `answered`.
    expects_data: bool,
    /// From this time on, the cluster has a copy of that number.
    copied_at_ms: u64,
}

impl Subscriber {
    fn machine(&self) -> Option<usize> {
        self.connection.as_ref().map(|(machine, _)| *machine)
    }

    pub(super) fn lose_connection(&mut self) {
        self.is_connected = false;
        if let Some((machine, cut)) = self.connection.take() {
            self.previous_machine = Some(machine);
            cut.cancel();
        }
    }

    fn handle(&mut self, received: Received) -> Result<(), String> {
        match received {
            Received::Connect(socket) => {
                let id = socket["sid"].as_str().expect("a socket has an id");
                self.expects_data &= self.id == id;
                self.id = id.to_owned();
                self.auth["pid"] = socket["pid"].clone();
                self.is_connected = true;
                self.previous_machine = None;
            }
            // A `disconnect` handler of the old socket may ask a question.
            Received::Event(_, Some(_)) => {}
            Received::Event(event, None) => {
                self.auth["offset"] = event[1].clone();
                let name = event[0].as_str().filter(|name| *name != "news");
                self.events.extend(name.map(str::to_owned));
            }
            Received::Ack(stored, roll_call) => {
                let has_data = stored[0] == self.answered || stored[0] == roll_call;
                self.answered = roll_call;
                let has_joined = stored[1] == 1;
                self.copied_at_ms = if has_joined { 0 } else { now_ms() + DATA_LAG_MS };
                if std::mem::replace(&mut self.expects_data, true) && !has_data {
                    return Err(format!("{} has the data {stored} at {roll_call}", self.id));
                }
            }
            Received::Disconnect => {
                self.auth = Value::Null;
                self.lose_connection();
            }
            Received::Closed => self.lose_connection(),
            Received::Refusal(error) => return Err(format!("{} got {error}", self.id)),
        }
        Ok(())
    }

    /// Counts a recovery that begins before this node has applied the end of the socket.
    fn count_early_return(&self, setup: &Setup, raft: &Raft) {
        let is_early =
            raft.view().sockets().any(|it| !it.is_detached() && it.id().as_str() == self.id);
        if is_early && self.expects_data && !self.auth.is_null() {
            let node = if self.previous_machine == self.machine() { "the same" } else { "another" };
            setup.journal.cover(format!("early return to {node} node"));
        }
    }
}

#[derive(Default)]
pub(super) struct Subscribers {
    pub(super) all: [Subscriber; SUBSCRIBERS],
    /// When this number rises, each client has it stored in `socket.data`. Nobody comes at 0.
    pub(super) roll_call: usize,
}

impl Subscribers {
    /// Recent `socket.data` may be lost with the node that has the socket, or that had it until now.
    pub(super) fn excuse_data_at(&mut self, machine: usize, now_ms: u64) {
        for client in &mut self.all {
            client.expects_data &= client.copied_at_ms <= now_ms
                || ![client.machine(), client.previous_machine].contains(&Some(machine));
        }
    }

    pub(super) fn handle_crash(&mut self, machine: usize, now_ms: u64) {
        self.excuse_data_at(machine, now_ms);
        let clients = self.all.iter_mut().filter(|client| client.machine() == Some(machine));
        clients.for_each(Subscriber::lose_connection);
    }
}

/// Runs the subscribers that come to one machine, until they must `leave`.
pub(super) async fn run(
    setup: &Setup,
    io: &Io,
    raft: &Raft,
    machine: usize,
    leave: &CancellationToken,
) {
    let mut clients = FuturesUnordered::new();
    let mut polls = interval(RETURN_POLL);
    while !leave.is_cancelled() {
        tokio::select! {
            biased;
            Some(()) = clients.next() => continue,
            _ = polls.tick() => {}
        }
        let mut subscribers = setup.subscribers();
        if subscribers.roll_call == 0
            || io.ready().is_err()
            || setup.user_list().cut_off == Some(machine)
        {
            continue;
        }
        for (number, client) in subscribers.all.iter_mut().enumerate() {
            let is_due = client.connection.is_none() && !client.stays_offline;
            if is_due && random::number().is_multiple_of(MACHINES as u64) {
                let cut = CancellationToken::new();
                client.connection = Some((machine, cut.clone()));
                client.count_early_return(setup, raft);
                clients.push(connect(setup, io, number, cut, leave));
            }
        }
    }
    clients.count().await;
}

/// Runs one connection of a subscriber.
async fn connect(
    setup: &Setup,
    io: &Io,
    number: usize,
    cut: CancellationToken,
    leave: &CancellationToken,
) {
    let auth = setup.subscribers().all[number].auth.clone();
    let auth = if auth["offset"].is_string() { auth } else { json!({}) };
    let mut connection = Connection::open(io);
    connection.send(&format!("0{SIDE},{auth}"));
    let mut sent = 0;
    loop {
        let received = tokio::select! {
            biased;
            () = cut.cancelled() => break,
            () = leave.cancelled() => Some(Received::Closed),
            received = connection.next(Instant::now() + ROLL_CALL_POLL) => received,
        };
        if let Some(Received::Event(_, Some(ack))) = &received {
            connection.send(&format!("3{SIDE},{ack}[]"));
        }
        let Subscribers { all, roll_call } = &mut *setup.subscribers();
        let client = &mut all[number];
        if let Some(Err(violation)) = received.map(|received| client.handle(received)) {
            setup.journal.violate(violation);
        }
        if client.is_connected && sent.max(client.answered) < *roll_call {
            sent = *roll_call;
            connection.send(&format!("2{SIDE},{sent}[\"store\",{sent}]"));
        }
    }
    connection.close();
}
