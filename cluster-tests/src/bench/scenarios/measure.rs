//! Measures a load while it is steady: after a warm-up, and before it ends.

use std::cell::Cell;
use std::io;
use std::time::Duration;

use tokio::time::{Instant, MissedTickBehavior};

use crate::bench::fleet::Fleet;
use crate::bench::inbox::Message;
use crate::bench::{Plan, Row, usage};

/// A closed loop gives up on its messages if none reaches all its recipients within this time.
const GIVE_UP: Duration = Duration::from_secs(2);

/// The kernel counts CPU time in steps of 10 ms, so less than this is mostly a rounding error.
const LEAST_CPU_TIME: Duration = Duration::from_millis(50);

/// Servers that need longer to use [`LEAST_CPU_TIME`] are not the ones under load.
const LONGEST_WAIT_FOR_CPU_TIME: Duration = Duration::from_secs(10);

/// The CPU time and the number of deliveries up to a point in time.
pub(super) struct Snapshot {
    at: Instant,
    delivered: u64,
    servers: Option<Duration>,
    own: Duration,
}

impl Snapshot {
    pub(super) fn take(plan: &Plan, delivered: u64) -> io::Result<Self> {
        let known = !plan.pids.is_empty();
        Ok(Self {
            at: Instant::now(),
            delivered,
            servers: known.then(|| usage::cpu_time(&plan.pids)).transpose()?,
            own: usage::cpu_time(&[std::process::id()])?,
        })
    }

    /// Backdates the snapshot. Assumes no CPU use and no deliveries since `at`.
    pub(super) fn dated(self, at: Instant) -> Self {
        Self { at, ..self }
    }

    /// Whether the load must go on after `end`, before the CPU time of the servers can be told.
    pub(super) fn is_too_close_to(&self, end: &Self) -> bool {
        end.servers.zip(self.servers).is_some_and(|(end, start)| end - start < LEAST_CPU_TIME)
            && end.at - self.at < LONGEST_WAIT_FOR_CPU_TIME
    }

    /// Writes the CPU time and deliveries between `self` and `end` into `row`.
    pub(super) fn until(&self, end: &Self, row: Row) -> Row {
        let span = end.at - self.at;
        let servers = end.servers.zip(self.servers).map(|(end, start)| end - start);
        row.rate(end.delivered - self.delivered, span).cpu(servers, end.own - self.own, span)
    }
}

/// Runs `load`, measures it after the warm-up, and then tells it to stop.
pub(super) async fn steady(
    scenario: &str,
    plan: &Plan,
    fleet: Fleet,
    load: impl AsyncFnOnce(&Fleet, &Cell<bool>),
) -> io::Result<Row> {
    fleet.agree().await;
    let stop = Cell::new(false);
    let watch = async {
        tokio::time::sleep(plan.warm_up).await;
        fleet.inbox.clear_latencies();
        let start = Snapshot::take(plan, fleet.inbox.counts().delivered)?;
        tokio::time::sleep(plan.measured).await;
        let end = Snapshot::take(plan, fleet.inbox.counts().delivered)?;
        stop.set(true);
        Ok::<_, io::Error>((start, end, fleet.inbox.latencies()))
    };
    let (measured, ()) = tokio::join!(watch, load(&fleet, &stop));
    let (start, end, latencies) = measured?;
    fleet.settle().await;
    let row = start.until(&end, Row::new(scenario, fleet.links.len())).latency(&latencies);
    let row = row.counts(fleet.inbox.counts(), plan.one_order);
    fleet.close().await;
    Ok(row)
}

/// Calls `send` at the rate `per_second` until `stop` is set.
pub(super) async fn paced(per_second: u32, stop: &Cell<bool>, mut send: impl FnMut(usize)) {
    let mut ticks = tokio::time::interval(Duration::from_secs(1) / per_second);
    // tokio's clock has a resolution of a millisecond; late ticks are made up for.
    ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
    for turn in 0.. {
        ticks.tick().await;
        if stop.get() {
            return;
        }
        send(turn);
    }
}

/// Keeps one message in flight for each entry of `first`. When a message has reached all its
/// recipients or is given up, calls `send` again with its sender.
pub(super) async fn in_flight(
    fleet: &Fleet,
    first: impl IntoIterator<Item = usize>,
    stop: &Cell<bool>,
    mut send: impl FnMut(usize),
) {
    let senders: Vec<usize> = first.into_iter().collect();
    senders.iter().for_each(|&sender| send(sender));
    while !stop.get() {
        match tokio::time::timeout(GIVE_UP, fleet.inbox.finished()).await {
            Ok(Message { sender, .. }) => send(sender as usize),
            // No progress: treat the missing messages as lost and restart the loop.
            Err(_elapsed) => senders.iter().for_each(|&sender| send(sender)),
        }
    }
}
