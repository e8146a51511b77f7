//! Simulates direct packets to or from one slow follower. Changes must not overtake them, and the
//! changes of the other machines must stay fast.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use clap::ValueEnum;
use flotilla::internals::gateway::lag_warnings;
use flotilla::internals::raft::MemoryDisk;
use flotilla::internals::random;
use flotilla::internals::transport::Accept as _;
use flotilla::server::Io;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::task::TaskTracker;

use super::connection::{Connection, Received};
use super::faults::simulated_network;
use super::machine::{Machine, name};
use super::uplinks::Uplinks;

const MACHINES: usize = 3;

/// It joins when the others have a leader.
const SLOW: usize = 2;

const BYTES_PER_SECOND: u32 = 400_000;

/// A burst takes most of a second on a narrow link.
const BURST_PACKETS: u64 = 10;
const PACKET_BYTES: usize = 30_000;
const BURSTS: u64 = 5;

/// When the first burst is sent.
const START: Duration = Duration::from_secs(6);
const BURST_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Lag {
    FarReceiver,
    FarSender,
    NarrowReceiver,
    /// Only one of its links has packets, so the other one looks fast.
    NarrowSender,
    /// It is silent for 0.8 s of each second.
    PausingReceiver,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Lagged {
    /// The packets of the sender, and the numbers of those that arrived before the close.
    pub sent: u64,
    pub received: Vec<u64>,
    /// How long the replicated emits of the healthy machines took to reach their own clients.
    pub delays_ms: Vec<u64>,
    /// The machines that `flotilla status` would call slow.
    pub blamed: BTreeSet<String>,
}

struct Trial {
    sender: usize,
    receiver: usize,
    result: Mutex<Lagged>,
}

/// Runs one seed.
pub fn slow_down(lag: Lag, seed: u64) -> Result<Lagged, String> {
    let _seeded = random::seed_thread(seed);
    let mut sim = simulated_network(seed, Duration::from_millis(2));
    sim.set_max_message_latency(Duration::from_millis(1));
    let healthy = seed as usize % 2;
    let is_sender = matches!(lag, Lag::FarSender | Lag::NarrowSender);
    let (sender, receiver) = if is_sender { (SLOW, healthy) } else { (healthy, SLOW) };
    let trial = Arc::new(Trial { sender, receiver, result: Mutex::default() });
    for number in 0..MACHINES {
        let mut machine = Machine::idle(number, MACHINES, SLOW, MemoryDisk::slow(Duration::ZERO));
        let narrow = Uplinks::limited_to(BYTES_PER_SECOND);
        Arc::get_mut(&mut machine).expect("it is new").uplinks = match lag {
            Lag::NarrowReceiver if number == SLOW => narrow,
            Lag::NarrowSender => narrow.only_of(sim.lookup(name(SLOW))),
            _ => Uplinks::default(),
        };
        let trial = trial.clone();
        sim.host(name(number), move || trial.clone().run(machine.clone()));
    }
    while sim.elapsed() < START + BURST_INTERVAL * (BURSTS as u32 + 2) {
        let ms = sim.elapsed().checked_sub(START).map(|time| time.as_millis() % 1000);
        for other in 0..SLOW {
            match (lag, ms) {
                (Lag::FarReceiver | Lag::FarSender, Some(0)) => {
                    sim.set_link_latency(name(SLOW), name(other), Duration::from_millis(150));
                }
                (Lag::PausingReceiver, Some(0)) => sim.hold(name(SLOW), name(other)),
                (Lag::PausingReceiver, Some(800)) => sim.release(name(SLOW), name(other)),
                _ => {}
            }
        }
        sim.step().map_err(|error| error.to_string())?;
    }
    Ok(trial.result().clone())
}

impl Trial {
    fn result(&self) -> MutexGuard<'_, Lagged> {
        self.result.lock().expect("nothing panics while it holds the result")
    }

    async fn run(self: Arc<Self>, machine: Arc<Machine>) -> turmoil::Result {
        let start = Instant::now() + START;
        if machine.number == SLOW {
            sleep(START / 2).await;
        }
        let io = flotilla::internals::parts::new_server(
            &machine.start(&TaskTracker::new()).await?,
            &machine.config,
        );
        io.of("/");
        io.of("/other");
        while io.ready().is_err() {
            sleep(Duration::from_millis(100)).await;
        }
        let mut bystander = Connection::open(&io);
        bystander.send("0");
        let role = async {
            if machine.number == self.sender {
                self.send(&io, start).await;
            } else if machine.number == self.receiver {
                self.receive(&io).await;
            }
        };
        let measure = async {
            while bystander.next(start).await.is_some() {}
            while machine.number != SLOW && start.elapsed() < BURST_INTERVAL * BURSTS as u32 {
                let emitted = Instant::now();
                io.of("/").emit("tick", ()).await.expect("the cluster has a quorum");
                self.result().delays_ms.push(emitted.elapsed().as_millis() as u64);
                sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::join!(biased; role, measure);
        for warning in lag_warnings(&io, &name(machine.number)) {
            self.result().blamed.extend(warning.split(' ').next().map(str::to_owned));
        }
        std::future::pending().await
    }

    /// A replicated packet follows each burst. The last one is in another namespace than the close
    /// that follows it.
    async fn send(&self, io: &Io, start: Instant) {
        let padding = "x".repeat(PACKET_BYTES);
        let number = || {
            self.result().sent += 1;
            self.result().sent
        };
        sleep_until(start).await;
        let [main, other] = ["/", "/other"].map(|name| {
            let namespace = io.of(name);
            let id = namespace.to("receiver").fetch_sockets()[0].id;
            move || namespace.to(id)
        });
        for burst in 1..=BURSTS {
            let target = if burst < BURSTS { &main } else { &other };
            for _ in 0..BURST_PACKETS {
                target().direct().emit(number().to_string(), &padding);
            }
            if burst < BURSTS {
                main().emit(number().to_string(), ()).await.expect("there is a quorum");
                sleep_until(start + BURST_INTERVAL * burst as u32).await;
            }
        }
        main().disconnect_sockets(true).await.expect("there is a quorum");
    }

    async fn receive(&self, io: &Io) {
        let mut connection = Connection::open(io);
        connection.send("0");
        connection.send("0/other,");
        while let Some(received) = connection.next(Instant::now() + START).await {
            match received {
                Received::Connect(socket) => {
                    let id = socket["sid"].as_str().expect("a socket has an id");
                    for name in ["/", "/other"] {
                        io.of(name).to(id.to_owned()).sockets_join("receiver");
                    }
                }
                Received::Event(event, _) => {
                    let number = event[0].as_str().and_then(|name| name.parse::<u64>().ok());
                    self.result().received.extend(number);
                }
                _ => break,
            }
        }
        connection.close();
    }
}
