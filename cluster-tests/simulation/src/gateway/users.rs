//! Simulates users who stay, and who reconnect to any node. Every second user has recovery.

use std::mem::take;
use std::time::Duration;

use flotilla::internals::random;
use flotilla::internals::transport::Accept as _;
use flotilla::server::Io;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use serde_json::{Value, json};
use tokio::time::{Instant, interval, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

use super::visitor::SIDE;
use super::{MACHINES, Setup, now_ms};
use crate::connection::{Connection, Received};

/// More than the margin by which a node prefers its own worker.
const USERS: usize = 12;

/// How many guests log in at each machine, one after the other.
pub(super) const GUESTS: usize = 8;
const GUEST_PATIENCE: Duration = Duration::from_millis(1500);

/// How often machines and users look for something to do.
const POLL: Duration = Duration::from_millis(100);

/// How long a node keeps a half-open connection. The user is back before that.
const HALF_OPEN: Duration = Duration::from_secs(2);

/// For this long after a node's restart, `docs/concepts/worker-failures.md` promises no order to the
/// clients of its earlier process.
const UNORDERED_AFTER_RESTART_MS: u64 = 500;

#[derive(Clone, Debug, Default)]
pub(super) struct User {
    /// The machine of the present connection.
    pub(super) machine: Option<usize>,
    previous_machine: Option<usize>,
    pub(super) lost_connections: usize,
    /// The id of the newest socket.
    pub(super) id: String,
    /// The last roll call for which the present connection has got an ack.
    answered: Option<usize>,
    returns_at_ms: u64,
    /// See `Login`.
    pub(super) waits_until_ms: u64,
    pid: Value,
    offset: Value,
}

impl User {
    pub(super) fn can_recover(&self) -> bool {
        self.offset.is_string()
    }

    /// The user returns after the delay of the official client.
    pub(super) fn lose_connection(&mut self, now_ms: u64) {
        self.previous_machine = self.machine.take().or(self.previous_machine);
        self.answered = None;
        self.lost_connections += 1;
        self.returns_at_ms = now_ms + 500 + random::number() % 1000;
    }

    fn auth(&self, number: usize) -> Value {
        let mut auth = json!({
            "user": number, "machine": self.machine, "sent_ms": now_ms(),
            "waits_until_ms": self.waits_until_ms,
        });
        if self.can_recover() {
            auth["pid"] = self.pid.clone();
            auth["offset"] = self.offset.clone();
        }
        auth
    }
}

#[derive(Default)]
pub(super) struct Users {
    pub(super) all: [User; USERS],
    /// Each user sends an event when this number rises, and after each connect. Nobody comes at 0.
    pub(super) roll_call: usize,
    /// If this is set, users connect to no other machine.
    pub(super) only_machine: Option<usize>,
    /// The machines that must begin the logins of their guests.
    pub(super) expects_guests: [bool; MACHINES],
    /// How many guests got in, for each machine that has finished.
    pub(super) admitted_guests: Vec<usize>,
}

impl Users {
    /// The sorted ids of all users, once each has got its ack.
    pub(super) fn served_ids(&self) -> Option<Vec<String>> {
        let id = |user: &User| (user.answered == Some(self.roll_call)).then(|| user.id.clone());
        let mut ids = self.all.iter().map(id).collect::<Option<Vec<_>>>()?;
        ids.sort();
        Some(ids)
    }
}

/// Runs the users and guests that come to one machine, until they must `leave`.
pub(super) async fn run(
    setup: &Setup,
    io: &Io,
    machine: usize,
    started_ms: u64,
    leave: &CancellationToken,
) {
    let mut clients = FuturesUnordered::new();
    let mut polls = interval(POLL);
    while !leave.is_cancelled() {
        tokio::select! {
            biased;
            Some(()) = clients.next() => continue,
            _ = polls.tick() => {}
        }
        if setup.users().roll_call == 0
            || setup.users().only_machine.is_some_and(|only| only != machine)
            || io.ready().is_err()
            || setup.user_list().cut_off == Some(machine)
        {
            continue;
        }
        let mut users = setup.users();
        for (number, user) in users.all.iter_mut().enumerate() {
            let is_due = user.machine.is_none() && user.returns_at_ms <= now_ms();
            if is_due && random::number().is_multiple_of(MACHINES as u64) {
                user.machine = Some(machine);
                let has_just_started = now_ms() < started_ms + UNORDERED_AFTER_RESTART_MS;
                if has_just_started && user.previous_machine == Some(machine) {
                    user.waits_until_ms = 0;
                }
                clients.push(connect(setup, io, number, leave).boxed_local());
            }
        }
        if take(&mut users.expects_guests[machine]) {
            clients.push(log_guests_in(setup, io).boxed_local());
        }
    }
    clients.count().await;
}

/// Runs one connection of a user.
async fn connect(setup: &Setup, io: &Io, number: usize, leave: &CancellationToken) {
    let namespace = if number.is_multiple_of(2) { SIDE } else { "/" };
    let before = setup.users().all[number].clone();
    let mut connection = Connection::open(io);
    connection.send(&format!("0{namespace},{}", before.auth(number)));
    let mut is_connected = false;
    let mut sent = None;
    let is_half_open = loop {
        let received = connection.next(Instant::now() + POLL).await;
        let Users { all, roll_call, .. } = &mut *setup.users();
        let user = &mut all[number];
        if user.lost_connections > before.lost_connections {
            break random::number().is_multiple_of(2);
        }
        match if leave.is_cancelled() { Some(Received::Closed) } else { received } {
            // A `disconnect` handler of the old socket may ask a question.
            None | Some(Received::Event(_, Some(_))) => {}
            Some(Received::Connect(socket)) => {
                user.id = socket["sid"].as_str().expect("a socket has an id").to_owned();
                user.pid = socket["pid"].clone();
                user.waits_until_ms = 0;
                is_connected = true;
            }
            Some(Received::Event(event, None)) => user.offset = event[1].clone(),
            Some(Received::Ack(_, id)) => user.answered = Some(id),
            Some(Received::Closed) => {
                user.lose_connection(now_ms());
                break false;
            }
            Some(other) => setup.journal.violate(format!("user {number} got {other:?}")),
        }
        if is_connected && sent.replace(*roll_call) != Some(*roll_call) {
            connection.send(&format!("2{namespace},{roll_call}[\"here\"]"));
        }
    };
    if is_half_open {
        sleep(HALF_OPEN).await;
    }
    connection.close();
}

async fn log_guests_in(setup: &Setup, io: &Io) {
    let mut admitted = 0;
    for _ in 0..GUESTS {
        let deadline = Instant::now() + GUEST_PATIENCE;
        if let Ok(Some(mut connection)) =
            timeout_at(deadline, Connection::open_with_worker(io)).await
        {
            connection.send("0");
            let received = connection.next(deadline).await;
            admitted += usize::from(matches!(received, Some(Received::Connect(_))));
            connection.close();
        }
        sleep(POLL).await;
    }
    setup.users().admitted_guests.push(admitted);
}
