//! Simulates a client that stays for a moment. It may be refused, leave early, or recover the socket
//! of an earlier visit. Each of its events makes the worker draw an action, whose result it checks.

use std::time::Duration;

use flotilla::internals::random;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::journal::Journal;
use super::{Setup, now_ms};
use crate::connection::{Connection, Received};

/// A namespace with recovery.
pub(super) const SIDE: &str = "/side";

/// The workers deny that this namespace exists.
pub(super) const MISSING: &str = "/missing";

/// Longer than a handover, and than the move of a placement key.
const PATIENCE: Duration = Duration::from_secs(8);

struct Visitor<'a> {
    connection: &'a mut Connection,
    journal: &'a Journal,
    namespace: &'static str,
    /// With `pid` and `offset`, once the client has them.
    auth: Value,
}

pub(super) async fn visit(connection: &mut Connection, setup: &Setup) {
    let journal = &setup.journal;
    let namespace = ["/", "/", SIDE, SIDE, SIDE, SIDE, MISSING][random::number() as usize % 7];
    let earlier = (namespace == SIDE).then(|| journal.take_recoverable()).flatten();
    let mut auth = earlier.unwrap_or_else(|| json!({}));
    let is_banned = namespace == MISSING || random::number().is_multiple_of(4);
    auth["banned"] = is_banned.into();
    auth["sent_ms"] = now_ms().into();
    connection.send(&format!("0{namespace},{auth}"));
    let mut visitor = Visitor { connection, journal, namespace, auth };
    if random::number().is_multiple_of(6) {
        let soon = Instant::now() + Duration::from_millis(random::number() % 60);
        visitor.connection.next(soon).await;
    } else if is_banned {
        visitor.expect_refusal(setup.skips_middlewares && !journal.has_worker()).await;
    } else if visitor.stay().await.is_some() && visitor.auth["offset"].is_string() {
        journal.add_recoverable(visitor.auth);
    }
}

impl Visitor<'_> {
    /// `None` if the connection has ended, or if the client gives up.
    async fn next(&mut self, awaited: &str) -> Option<Received> {
        let received = self.connection.next(Instant::now() + PATIENCE).await;
        if received.is_none() {
            self.journal.violate_if_calm(format!("a visitor waited in vain for {awaited}"));
        }
        received.filter(|received| !matches!(received, Received::Closed))
    }

    /// Without a worker, `skip_middlewares` lets a client recover before its check. See the table
    /// of late checks in `docs/concepts/workers.md`.
    async fn expect_refusal(&mut self, is_check_late: bool) {
        let message = if self.namespace == MISSING { "Invalid namespace" } else { "banned" };
        let recovers = self.auth["pid"].is_string();
        while let Some(received) = self.next("its refusal").await {
            match received {
                Received::Refusal(error) if error["message"] == message => break,
                // A refused recovery can look like a short connection.
                Received::Connect(_) if recovers => {}
                Received::Event(..) if recovers && is_check_late => {}
                Received::Disconnect if recovers => break,
                other => return self.journal.violate(format!("a banned client got {other:?}")),
            }
        }
        self.connection.send(&format!("2{},[\"act\"]", self.namespace));
        match self.connection.next(Instant::now() + Duration::from_millis(200)).await {
            None | Some(Received::Closed) => {}
            Some(other) => self.journal.violate(format!("a refused client got {other:?}")),
        }
    }

    /// Returns `None` unless the socket is still there at the end.
    async fn stay(&mut self) -> Option<()> {
        loop {
            match self.next("its socket").await? {
                Received::Connect(socket) => {
                    self.auth["pid"] = socket["pid"].clone();
                    break;
                }
                // Missed packets come first.
                Received::Event(..) if self.auth["pid"].is_string() => {}
                other => return self.unexpected(&other),
            }
        }
        for number in 0..=random::number() % 5 {
            self.act(number).await?;
        }
        if random::number().is_multiple_of(4) {
            self.connection.send(&format!("1{},", self.namespace));
            return None;
        }
        Some(())
    }

    /// The ack names the action, how many echoes precede the ack, and whether the socket ends.
    async fn act(&mut self, number: u64) -> Option<()> {
        self.connection.send(&format!("2{},{number}[\"act\"]", self.namespace));
        let mut echoes = 0;
        let ack = loop {
            match self.next("an ack").await? {
                Received::Event(_, Some(id)) => {
                    self.connection.send(&format!("3{},{id}[]", self.namespace));
                }
                Received::Event(event, None) => {
                    echoes += u64::from(event[0] == "echo");
                    if event[1].is_string() {
                        self.auth["offset"] = event[1].clone();
                    }
                }
                Received::Ack(ack, _) => break ack,
                other => return self.unexpected(&other),
            }
        };
        if ack[1] != echoes {
            self.journal.violate_if_calm(format!("a visitor got {echoes} echoes before {ack}"));
        }
        if ack[2] == true {
            while !matches!(self.next("its end").await?, Received::Disconnect) {}
            return None;
        }
        Some(())
    }

    fn unexpected(&self, received: &Received) -> Option<()> {
        self.journal.violate_if_calm(format!("a visitor of {} got {received:?}", self.namespace));
        None
    }
}
