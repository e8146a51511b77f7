//! Runs the coordinator against models of load balancers, one second at a time.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use super::coordinator::{Coordinator, Progress, Stage};
use super::run::CloseOrder;
use super::shares::{Load, Loads};
use Balancer::{LeastConnections, OneNode, Random, RoundRobin, Sticky};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Balancer {
    RoundRobin,
    LeastConnections,
    Random,
    /// A cookie, or a hash of the address.
    Sticky,
    /// A hash of the address, if all clients come through one proxy.
    OneNode,
}

struct Site {
    balancer: Balancer,
    /// The balancer has only this many of the nodes.
    balanced_nodes: usize,
    turn: usize,
    draws: usize,
    loads: Loads,
    /// The clients of each node, the oldest connection first.
    clients: Vec<Vec<usize>>,
    /// How often each client was closed.
    closes: Vec<usize>,
    /// The second of the return, the client and its last node.
    offline: Vec<(usize, usize, usize)>,
    reconnect_seconds: usize,
    /// How many clients leave in a second, and how many new ones come.
    churn: usize,
    /// How many more leave in a second.
    departures: usize,
    are_clients_busy: bool,
    second: usize,
    coordinator: Coordinator,
}

impl Site {
    fn new(balancer: Balancer, counts: &[usize]) -> Self {
        let load = |id| Load { id, name: format!("n{id}"), ..Load::default() };
        let mut site = Self {
            balancer,
            balanced_nodes: counts.len(),
            turn: 0,
            draws: 0,
            loads: Loads((1..).take(counts.len()).map(load).collect()),
            clients: vec![Vec::new(); counts.len()],
            closes: Vec::new(),
            offline: Vec::new(),
            reconnect_seconds: 1,
            churn: 0,
            departures: 0,
            are_clients_busy: false,
            second: 0,
            coordinator: Coordinator::default(),
        };
        counts.iter().enumerate().for_each(|(node, count)| site.add_clients(node, *count));
        site
    }

    fn automatic(balancer: Balancer, counts: &[usize]) -> Self {
        let coordinator = Coordinator::new(Some(Duration::from_secs(60)), 0);
        Self { coordinator, ..Self::new(balancer, counts) }
    }

    fn add_clients(&mut self, node: usize, count: usize) {
        for _ in 0..count {
            self.connect(self.closes.len(), node);
            self.closes.push(0);
        }
    }

    fn connect(&mut self, client: usize, node: usize) {
        self.clients[node].push(client);
        self.loads.0[node].opened += 1;
    }

    fn draw(&mut self, below: usize) -> usize {
        let mut hasher = DefaultHasher::new();
        self.draws += 1;
        self.draws.hash(&mut hasher);
        hasher.finish() as usize % below
    }

    fn choose_node(&mut self, last_node: usize) -> usize {
        let nodes = self.balanced_nodes;
        self.turn += 1;
        match self.balancer {
            RoundRobin => self.turn % nodes,
            LeastConnections => (0..nodes).min_by_key(|node| self.clients[*node].len()).unwrap(),
            Random => self.draw(nodes),
            Sticky => last_node,
            OneNode => nodes - 1,
        }
    }

    /// Returns its node.
    fn remove_a_client(&mut self) -> usize {
        let (mut node, mut place) = (0, self.draw(self.counts().iter().sum()));
        while place >= self.clients[node].len() {
            (node, place) = (node + 1, place - self.clients[node].len());
        }
        self.clients[node].remove(place);
        node
    }

    fn replace_a_client(&mut self) {
        let node = self.remove_a_client();
        let node = self.choose_node(node);
        self.add_clients(node, 1);
    }

    fn now(&self) -> Duration {
        Duration::from_secs(self.second as u64)
    }

    fn tick(&mut self) {
        self.second += 1;
        let due: Vec<_> = self.offline.extract_if(.., |it| it.0 <= self.second).collect();
        for (_, client, last_node) in due {
            let node = self.choose_node(last_node);
            self.connect(client, node);
        }
        (0..self.churn).for_each(|_| self.replace_a_client());
        for _ in 0..self.departures {
            self.remove_a_client();
        }
        for (load, clients) in self.loads.0.iter_mut().zip(&self.clients) {
            (load.connections, load.rate) = (clients.len(), RATE);
        }
        let orders = self.coordinator.step(&Ok(self.loads.clone()), self.now());
        assert!(orders.iter().map(|(_, order)| order.count).sum::<usize>() <= RATE);
        for (id, CloseOrder { count, spared }) in orders {
            let (node, count) = (id as usize - 1, if self.are_clients_busy { 0 } else { count });
            let first = spared.min(self.clients[node].len() - count);
            for client in self.clients[node].drain(first..first + count) {
                self.closes[client] += 1;
                let returns_at = self.second + self.reconnect_seconds + client % 2;
                self.offline.push((returns_at, client, node));
            }
            self.coordinator.note_closed(Some(count), self.now());
        }
    }

    fn pass(&mut self, seconds: usize) {
        (0..seconds).for_each(|_| self.tick());
    }

    /// Runs the command to its end, and calls `each_second` meanwhile.
    fn rebalance_while(&mut self, mut each_second: impl FnMut(&mut Self)) -> Progress {
        let mut progress = Progress::default();
        for _ in 0..3600 {
            progress = self.coordinator.follow(progress.run, self.now());
            if matches!(progress.state, Stage::Even | Stage::Stopped) {
                return progress;
            }
            each_second(self);
            self.tick();
        }
        panic!("the run does not end: {progress:?}");
    }

    fn rebalance(&mut self) -> Progress {
        self.rebalance_while(|_| {})
    }

    fn counts(&self) -> Vec<usize> {
        self.clients.iter().map(Vec::len).collect()
    }

    fn closed(&self) -> usize {
        self.closes.iter().sum()
    }

    #[track_caller]
    fn assert_even(&self) {
        let counts = self.counts();
        let mean = counts.iter().sum::<usize>() as f64 / counts.len() as f64;
        let is_near = |count: &usize| (*count as f64 - mean).abs() <= (mean / 10.0).max(0.99);
        let surplus: f64 = counts.iter().map(|count| (*count as f64 - mean).max(0.0).floor()).sum();
        let is_tiny = surplus <= 2.0 && mean * counts.len() as f64 >= 20.0;
        assert!(counts.iter().all(is_near) || is_tiny, "{:?}: {counts:?}", self.balancer);
    }

    #[track_caller]
    fn assert_stops(&mut self, words: &str) {
        let progress = self.rebalance();
        assert_eq!(progress.state, Stage::Stopped, "{progress:?}");
        assert!(progress.reason.as_ref().unwrap().contains(words), "{progress:?}");
    }
}

const RATE: usize = 100;

const GROWN: [usize; 5] = [1000, 1000, 1000, 0, 0];

/// Connections, and how many of them must move.
const UNEVEN: [(&[usize], usize); 9] = [
    (&GROWN, 1200),
    (&[33, 27, 0], 20),
    (&[27, 14, 4], 12),
    (&[1000, 0], 500),
    (&[60, 40], 10),
    (&[2, 0], 1),
    (&[4, 3, 0, 0, 0], 3),
    (&[900, 500, 500, 500], 300),
    (&[200, 200, 200, 200, 200, 200, 200, 200, 200, 0], 180),
];

#[test]
fn nodes_end_even_without_a_swing_and_at_most_twice_the_necessary_clients_move() {
    for balancer in [RoundRobin, LeastConnections] {
        for (counts, necessary) in UNEVEN {
            for reconnect_seconds in [1, 8] {
                let mut site = Site { reconnect_seconds, ..Site::new(balancer, counts) };
                let share = site.closes.len() / counts.len();
                let progress = site.rebalance_while(|site| {
                    for (now, before) in site.counts().into_iter().zip(counts) {
                        assert!(now >= share.min(*before), "{counts:?}: {:?}", site.counts());
                    }
                });
                assert_eq!((progress.state, progress.closed), (Stage::Even, site.closed()));
                site.assert_even();
                let moved = site.closes.iter().filter(|closes| **closes > 0).count();
                assert!(moved <= 2 * necessary, "{balancer:?} {counts:?}: {moved}");
                let limit = if balancer == RoundRobin { site.closes.len() } else { necessary };
                assert!(site.closed() <= limit, "{balancer:?} {counts:?}: {}", site.closed());
                assert_eq!(site.rebalance().closed, 0);
            }
        }
    }
}

#[test]
fn even_cluster_closes_nothing() {
    for counts in [&[7][..], &[0, 0], &[1, 0], &[2, 1], &[1, 1, 0], &[9, 6, 5], &[110, 100, 90]] {
        let progress = Site::new(RoundRobin, counts).rebalance();
        assert_eq!((progress.state, progress.closed), (Stage::Even, 0), "{counts:?}");
    }
}

#[test]
fn clients_that_come_and_go_do_not_stop_a_run() {
    for balancer in [RoundRobin, LeastConnections, Random] {
        for churn in [0, 3, 30] {
            let mut site = Site { churn, ..Site::new(balancer, &GROWN) };
            assert_eq!(site.rebalance().reason, None, "{balancer:?} {churn}");
            site.assert_even();
        }
    }
}

#[test]
fn sticky_balancer_stops_the_run_after_few_clients() {
    for (counts, limit) in [(&GROWN[..], 60), (&[33, 27, 0], 24), (&[10, 5, 5], 24)] {
        let mut site = Site::new(Sticky, counts);
        site.assert_stops("sends clients back");
        assert!(site.closed() <= limit, "{counts:?}: {}", site.closed());
        assert!(site.closes.iter().all(|closes| *closes <= 4), "{:?}", site.closes);
    }
}

#[test]
fn tiny_surplus_that_does_not_move_is_accepted() {
    let mut site = Site::new(Sticky, &[2, 0]);
    assert_eq!((site.rebalance().state, site.closed()), (Stage::Even, 2));
}

#[test]
fn users_who_leave_do_not_stop_a_run() {
    for (counts, departures) in [(&[200, 0][..], 1), (&GROWN, 3), (&GROWN, 10)] {
        for churn in [0, 1, 5] {
            let mut site = Site { departures, churn, ..Site::new(LeastConnections, counts) };
            assert_eq!(site.rebalance().reason, None, "{counts:?} {departures} {churn}");
            site.assert_even();
        }
    }
}

#[test]
fn overload_is_not_shifted_to_another_node() {
    let mut site = Site::new(OneNode, &[10_000, 0, 0, 0, 0]);
    site.assert_stops("sends clients back");
    assert!(site.counts()[4] <= 5500, "{:?}", site.counts());
}

#[test]
fn node_outside_the_balancer_is_named() {
    for balancer in [RoundRobin, LeastConnections] {
        let mut site = Site { balanced_nodes: 4, ..Site::new(balancer, &GROWN) };
        site.assert_stops("the balancer lists n5");
        assert!(site.counts()[3] >= 600, "{:?}", site.counts());
    }
}

#[test]
fn clients_that_stay_away_stop_the_run_after_one_round() {
    for (churn, departures) in [(0, 0), (3, 0), (3, 3)] {
        let site = Site::new(RoundRobin, &GROWN);
        let mut site = Site { reconnect_seconds: 9999, churn, departures, ..site };
        site.assert_stops("have not come back");
        // The first round closes 1 % of the clients that have not left by then.
        assert_eq!(site.closed(), if departures == 0 { 30 } else { 29 });
    }
}

#[test]
fn busy_clients_stop_the_run() {
    Site { are_clients_busy: true, ..Site::new(RoundRobin, &GROWN) }.assert_stops("too busy");
}

#[test]
fn run_waits_during_a_storm_or_a_restart() {
    let troubles: [fn(&mut Site); 6] = [
        |site| site.add_clients(0, 200),
        |site| site.clients[..3].iter_mut().for_each(|clients| drop(clients.drain(..50))),
        |site| site.loads.0[0].opened += 2000,
        |site| site.loads.0[1].waiting_connects = 1,
        |site| site.loads.0[1].obstacle = Some("n2 drains".to_owned()),
        |site| site.loads.0[1].incarnation = Some(site.second as u64),
    ];
    for (number, trouble) in troubles.into_iter().enumerate() {
        for begin in [0, 3] {
            let (mut site, mut closed) = (Site::new(RoundRobin, &GROWN), 0);
            site.rebalance_while(|site| {
                (site.loads.0[1].waiting_connects, site.loads.0[1].obstacle) = (0, None);
                if site.second == begin {
                    closed = site.closed();
                }
                if (begin..begin + 10).contains(&site.second) {
                    trouble(site);
                    assert_eq!(site.closed(), closed, "trouble {number} from second {begin}");
                }
            });
            site.assert_even();
        }
    }
}

#[test]
fn run_does_not_wait_for_ever() {
    let mut site = Site::new(RoundRobin, &GROWN);
    site.loads.0[1].obstacle = Some("n2 drains".to_owned());
    site.assert_stops("waited for 300 s: n2 drains");
}

#[test]
fn commands_share_one_run_that_ends_without_them() {
    let mut site = Site::new(RoundRobin, &GROWN);
    let run = site.coordinator.follow(None, site.now()).run;
    site.tick();
    assert_eq!(site.coordinator.follow(None, site.now()).run, run);
    site.pass(60);
    assert_eq!(site.closed(), 30);
    assert!(!site.coordinator.needs_survey());
}

#[test]
fn automatic_run_starts_a_while_after_the_last_restart_and_only_once() {
    for counts in [&GROWN[..], &[1000, 0]] {
        let mut site = Site::automatic(RoundRobin, counts);
        for incarnation in 1..4 {
            site.loads.0[0].incarnation = Some(incarnation);
            site.pass(59);
        }
        assert_eq!(site.closed(), 0);
        site.pass(120);
        site.assert_even();
        let closed = site.closed();
        site.churn = 3;
        site.pass(3600);
        assert_eq!(site.closed(), closed);
    }
}

#[test]
fn small_differences_start_no_automatic_run() {
    for counts in [&[1140, 860][..], &[26, 20, 14], &[3, 0]] {
        let mut site = Site::automatic(RoundRobin, counts);
        site.pass(600);
        assert_eq!(site.closed(), 0, "{counts:?}");
    }
}

#[test]
fn automatic_runs_back_off_from_a_sticky_balancer_until_a_node_restarts() {
    let mut site = Site::automatic(Sticky, &GROWN);
    site.pass(3600);
    assert_eq!(site.closed(), 3 * 60);
    (site.balancer, site.loads.0[0].incarnation) = (LeastConnections, Some(1));
    site.pass(120);
    site.assert_even();
}
