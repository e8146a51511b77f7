//! Measures the cost of connections and of connecting.

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future;
use tokio_util::task::TaskTracker;

use super::measure;
use crate::bench::fleet::{self, Fleet};
use crate::bench::inbox::Inbox;
use crate::bench::{Plan, Row, link, usage};
use crate::wait;

const IDLE_CLIENTS: usize = 5000;
const CONNECTING: usize = 32;
const LOGINS_PER_SECOND: u32 = 100;

/// Time for the servers to clean up after the handshakes, before their memory is read.
const SETTLE: Duration = Duration::from_secs(2);

pub(super) async fn idle(plan: &Plan) -> io::Result<Row> {
    let clients = plan.clients.unwrap_or(IDLE_CLIENTS);
    // Warm up first, so that one-time costs (pools, caches, code) do not count per connection.
    Fleet::connect(plan, CONNECTING).await?.close().await;
    let before = usage::resident_kib(&plan.pids)?;
    let fleet = Fleet::connect(plan, clients).await?;
    tokio::time::sleep(SETTLE).await;
    let after = usage::resident_kib(&plan.pids)?;
    let mut row = Row::new("idle", clients).counts(fleet.inbox.counts(), plan.one_order);
    if !plan.pids.is_empty() {
        row.server_kib_each = Some((after as f64 - before as f64) / clients as f64);
    }
    fleet.close().await;
    Ok(row)
}

pub(super) async fn connect(plan: &Plan) -> io::Result<Row> {
    // The fleet is empty, because each loop connects its own clients, one at a time.
    let fleet = Fleet::connect(plan, 0).await?;
    let mut row = measure::steady("connect", plan, fleet, async |fleet, stop| {
        let loops = (0..CONNECTING).map(|place| one_loop(plan, fleet, place, stop));
        future::join_all(loops).await;
    })
    .await?;
    row.clients = CONNECTING;
    Ok(row)
}

async fn one_loop(plan: &Plan, fleet: &Fleet, place: usize, stop: &Cell<bool>) {
    let namespace: Rc<str> = link::packet_namespace(&plan.namespace).into();
    for turn in 0.. {
        if stop.get() {
            return;
        }
        let host = fleet::host(plan, place + turn);
        let start = fleet.inbox.micros();
        fleet.inbox.count(|counts| counts.expected += 1);
        let connecting = link::connect(0, host, Rc::clone(&namespace), Rc::clone(&fleet.inbox));
        match connecting.await {
            Ok((link, receiving)) => {
                fleet.inbox.delivered(fleet.inbox.micros() - start);
                link.close();
                let closed = tokio::time::timeout(wait::PATIENCE, receiving.run()).await;
                if closed.is_err() {
                    fleet.inbox.count(|counts| counts.broken += 1);
                }
            }
            Err(_counted_as_lost) => fleet.inbox.count(|counts| counts.broken += 1),
        }
    }
}

/// Clients connect to `/login`, whose handler joins rooms and greets. Then they leave.
pub(super) async fn login(plan: &Plan) -> io::Result<Row> {
    let fleet = Fleet::connect(plan, 0).await?;
    measure::steady("login", plan, fleet, async |fleet, stop| {
        let clients = TaskTracker::new();
        let start_client = |turn| {
            let host = fleet::host(plan, turn).to_owned();
            let inbox = Rc::clone(&fleet.inbox);
            inbox.count(|counts| counts.expected += 1);
            clients.spawn_local(tokio::time::timeout(wait::PATIENCE, log_in(host, inbox)));
        };
        measure::paced(LOGINS_PER_SECOND, stop, start_client).await;
        clients.close();
        clients.wait().await;
    })
    .await
}

/// A client without a greeting counts as lost.
async fn log_in(host: String, inbox: Rc<Inbox>) -> io::Result<()> {
    let start = inbox.micros();
    let namespace = link::packet_namespace("/login").into();
    let (link, receiving) = link::connect(0, &host, namespace, Rc::clone(&inbox)).await?;
    let greeting = link.greeting();
    let leave = async {
        if greeting.await.is_ok() {
            inbox.delivered(inbox.micros() - start);
        }
        link.disconnect();
    };
    tokio::join!(receiving.run(), leave);
    Ok(())
}
