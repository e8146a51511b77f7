//! Plays hours of traffic against the monitor, second by second.

use std::collections::BTreeSet;

use super::Symptom::{Failing, MissingAcks, SlowAcks};
use super::shard::{MAX_AWAITED, MAX_NAMES};
use super::*;

#[derive(Clone, Copy)]
enum Outcome {
    AckAfter(u64),
    NoAck,
    ErrorAck,
    Rejected,
}
use Outcome::{AckAfter, ErrorAck, NoAck, Rejected};

const FAST: (&str, Outcome) = ("save", AckAfter(0));
const HUNG: (&str, Outcome) = ("save", NoAck);
const SOCKET: u64 = 7;
const SENDER: Sender = Sender { socket: SOCKET, connection: 1, address: None };

struct Traffic {
    monitor: EventMonitor,
    now: Instant,
    last_id: u64,
    due: BTreeSet<(Instant, u64)>,
    /// For `send_from`.
    address: Option<PublicAddress>,
}

impl Traffic {
    fn new() -> Self {
        let monitor = EventMonitor::new(["save", "a\"\\\n", "save"].map(str::to_owned).into());
        Self { monitor, now: Instant::now(), last_id: 0, due: BTreeSet::new(), address: None }
    }

    fn with_baseline() -> Self {
        let mut traffic = Self::new();
        assert_eq!(traffic.play(10, &[FAST]), []);
        traffic
    }

    /// Sends these events in each second. Returns all symptoms that have appeared.
    fn play(&mut self, seconds: u64, events: &[(&str, Outcome)]) -> Vec<Symptom> {
        let mut seen = BTreeSet::new();
        for _ in 0..seconds {
            events.iter().for_each(|(name, outcome)| self.send(name, *outcome));
            while let Some(&(at, id)) = self.due.first().filter(|(at, _)| *at <= self.now) {
                self.due.pop_first();
                self.monitor.handle_ack(SOCKET, id, at);
            }
            self.now += Duration::from_secs(1);
            self.monitor.collect(self.now);
            seen.extend(self.monitor.findings(self.now).iter().map(|it| it.symptom));
        }
        seen.into_iter().collect()
    }

    /// Returns only the symptoms at the end.
    fn after(&mut self, seconds: u64, events: &[(&str, Outcome)]) -> Vec<Symptom> {
        self.play(seconds - 1, events);
        self.play(1, events)
    }

    fn send(&mut self, name: &str, outcome: Outcome) {
        self.last_id += 1;
        self.monitor.handle_event(SENDER, name, Some((self.last_id, self.now)));
        let seconds = match outcome {
            AckAfter(seconds) => seconds,
            NoAck => return,
            Rejected => return self.monitor.handle_rejection(SOCKET, name),
            ErrorAck => {
                self.monitor.handle_failure(SENDER, name);
                0
            }
        };
        self.due.insert((self.now + Duration::from_secs(seconds), self.last_id));
    }

    /// Sends events that get no ack. Each ten sockets share a connection.
    fn send_from(&mut self, socket: u64, name: &str, count: u64, fails: bool) {
        let sender = Sender { socket, connection: socket as u32 / 10, address: self.address };
        for _ in 0..count {
            self.last_id += 1;
            self.monitor.handle_event(sender, name, (!fails).then_some((self.last_id, self.now)));
            if fails {
                self.monitor.handle_failure(sender, name);
            }
        }
    }

    /// Each host sends one event, and leaves. It first waits for the ack, unless the event fails.
    fn visit(&mut self, hosts: &[u8], fails: bool) {
        for host in hosts {
            self.address = PublicAddress::new([203, 0, 113, *host].into());
            let socket = (self.last_id + 1) * 11;
            self.send_from(socket, "save", 1, fails);
            self.play(if fails { 0 } else { 4 }, &[]);
            self.monitor.handle_end(socket);
        }
    }

    /// The failing and the stalled clients.
    fn clients(&self) -> (u64, u64) {
        let series = self.monitor.series(self.now);
        let sum = |value: fn(&EventSeries) -> u64| series.iter().map(value).sum();
        (sum(|it| it.failing_clients), sum(|it| it.stalled_clients))
    }

    fn awaited(&self) -> usize {
        self.monitor.series(self.now).iter().map(|it| it.awaited as usize).sum()
    }
}

#[test]
fn each_incident_shows_beside_busier_events_and_ends_with_its_cause() {
    for (outcome, symptom) in [(ErrorAck, Failing), (NoAck, MissingAcks), (AckAfter(3), SlowAcks)] {
        let mut traffic = Traffic::with_baseline();
        let mut events = vec![("move", AckAfter(0)); 20];
        // One of three workers has the fault.
        events.extend([FAST, FAST, ("save", outcome)]);
        assert_eq!(traffic.after(30, &events), [symptom]);
        assert_eq!(traffic.after(900, &events), [symptom]);
        assert_eq!(traffic.after(40, &[FAST; 3]), []);
    }
}

#[test]
fn acks_that_are_absent_or_long_by_design_are_no_symptom() {
    let events = [
        ("typing", NoAck),
        ("save", AckAfter(60)),
        ("sometimes", AckAfter(0)),
        ("sometimes", NoAck),
        ("cached", AckAfter(0)),
        ("cached", AckAfter(60)),
    ];
    let mut traffic = Traffic::new();
    for seconds in [61, 4000] {
        assert_eq!(traffic.play(seconds, &events), []);
        assert_eq!(traffic.monitor.expected_wait(traffic.now).as_secs(), 120);
    }
    assert!(traffic.awaited() <= 2 * 300 + 2 * 60);
    assert_eq!(traffic.after(140, &[HUNG]), [MissingAcks]);
}

#[test]
fn rejected_events_are_no_symptom_and_hide_no_incident() {
    let mut traffic = Traffic::new();
    let events = [("save", AckAfter(3)), ("save", Rejected), ("save", Rejected)];
    assert_eq!(traffic.play(120, &events), []);
    assert_eq!(traffic.after(60, &[HUNG, ("save", Rejected)]), [MissingAcks]);
}

#[test]
fn rejections_of_events_without_an_ack_excuse_no_later_event() {
    let mut traffic = Traffic::with_baseline();
    (0..100).for_each(|_| traffic.monitor.handle_rejection(SOCKET, "save"));
    traffic.play(1, &[]);
    assert_eq!(traffic.after(20, &[HUNG]), [MissingAcks]);
}

#[test]
fn failing_clients_are_open_connections() {
    for (sockets, ends, expected) in
        [([10, 20, 30], false, 3), ([10, 11, 12], false, 1), ([10, 20, 30], true, 0)]
    {
        let mut traffic = Traffic::new();
        for socket in sockets {
            traffic.send_from(socket, "x", 5, true);
            traffic.send_from(socket, "y", 5, true);
            traffic.play(1, &[]);
            if ends {
                traffic.monitor.handle_end(socket);
            }
        }
        assert_eq!(traffic.play(1, &[]), [Failing]);
        assert_eq!(traffic.clients(), (expected, 0));
    }
}

#[test]
fn clients_that_have_left_count_by_three_public_addresses() {
    for (hosts, expected) in [([1, 2, 3], 3), ([1, 2, 1], 0), ([1, 1, 1], 0)] {
        for fails in [true, false] {
            let mut traffic = Traffic::with_baseline();
            traffic.visit(&hosts.repeat(3), fails);
            assert_eq!(traffic.play(1, &[]), [if fails { Failing } else { MissingAcks }]);
            assert_eq!(traffic.clients(), if fails { (expected, 0) } else { (0, expected) });
            traffic.play(40, &[]);
            assert_eq!(traffic.clients(), (0, 0));
        }
    }
}

#[test]
fn clients_that_have_given_up_are_forgotten_at_the_next_ack() {
    let mut traffic = Traffic::with_baseline();
    traffic.visit(&[1, 2, 3], false);
    traffic.play(60, &[FAST; 20]);
    traffic.visit(&[4; 10], false);
    assert_eq!(traffic.play(1, &[]), [MissingAcks]);
    assert_eq!(traffic.clients(), (0, 0));
}

#[test]
fn address_that_may_be_a_proxy_is_not_public() {
    let is_public = |text: &str| PublicAddress::new(text.parse().unwrap()).is_some();
    assert_eq!(["203.0.113.1", "::ffff:203.0.113.1", "2001:db8::1"].map(is_public), [true; 3]);
    assert_eq!(["10.0.0.1", "100.64.0.1", "169.254.0.1", "fe80::1"].map(is_public), [false; 4]);
}

#[test]
fn fast_loop_of_one_client_does_not_make_two_bystanders_count() {
    let mut traffic = Traffic::new();
    for _ in 0..30 {
        traffic.visit(&[1; 20], true);
        traffic.play(1, &[FAST]);
    }
    traffic.visit(&[2, 3], true);
    assert_eq!(traffic.play(1, &[]), [Failing]);
    assert_eq!(traffic.clients(), (0, 0));
}

#[test]
fn one_silent_client_keeps_the_symptom_of_an_unlisted_name() {
    let mut traffic = Traffic::new();
    traffic.play(10, &[("call", AckAfter(0))]);
    traffic.send_from(10, "call", 5, false);
    assert_eq!(traffic.after(120, &[]), [MissingAcks]);
    assert_eq!(traffic.clients(), (0, 0));
}

#[test]
fn flood_of_one_client_does_not_make_rare_failures_of_others_count() {
    let mut traffic = Traffic::with_baseline();
    for client in 1..6 {
        traffic.address = PublicAddress::new([203, 0, 113, client].into());
        traffic.send_from(u64::from(client) * 10, "save", if client == 1 { 500 } else { 1 }, true);
    }
    assert_eq!(traffic.play(1, &[FAST; 100]), [Failing]);
    assert_eq!(traffic.clients(), (1, 0));
}

#[test]
fn clients_stall_only_if_all_acks_of_a_reliable_name_stop() {
    for (name, acks, later_acks, expected) in
        [("save", 1, 0, 3), ("save", 1, 1, 0), ("call", 2, 0, 0), ("call", 100, 0, 3)]
    {
        let mut traffic = Traffic::new();
        traffic.play(10, &vec![(name, AckAfter(0)); acks]);
        (1..4).for_each(|client| traffic.send_from(client * 10, name, 5, false));
        assert_eq!(traffic.play(20, &vec![(name, AckAfter(0)); later_acks]), [MissingAcks]);
        assert_eq!(traffic.clients(), (0, expected), "{name} after {acks} acks a second");
    }
}

#[test]
fn listed_name_with_a_gap_must_prove_that_it_is_reliable() {
    for (acks, expected) in [(1, 0), (200, 3)] {
        let mut traffic = Traffic::with_baseline();
        traffic.play(1, &[HUNG]);
        traffic.play(15, &[FAST]);
        traffic.play(10, &vec![FAST; acks]);
        (1..4).for_each(|client| traffic.send_from(client * 10, "save", 5, false));
        assert_eq!(traffic.play(20, &[]), [MissingAcks]);
        assert_eq!(traffic.clients(), (0, expected));
    }
}

#[test]
fn client_that_reconnects_does_not_make_a_bystander_count() {
    for successes in [0, 100] {
        let mut traffic = Traffic::new();
        traffic.send_from(10, "save", 500, true);
        traffic.send_from(20, "save", 1, true);
        traffic.monitor.handle_end(10);
        assert_eq!(traffic.play(1, &vec![FAST; successes]), [Failing]);
        assert_eq!(traffic.clients(), (0, 0));
    }
}

#[test]
fn clients_with_failures_count_below_the_share_of_the_symptom() {
    for (failures, expected) in [([5, 5, 5], 3), ([13, 1, 1], 1), ([1, 1, 1], 0)] {
        let mut traffic = Traffic::new();
        for (socket, count) in [10, 20, 30].into_iter().zip(failures) {
            traffic.send_from(socket, "save", count, true);
        }
        assert_eq!(traffic.play(1, &[FAST; 120]), []);
        let series = traffic.monitor.series(traffic.now);
        assert_eq!(series.iter().map(|it| it.clients_with_failures).sum::<u64>(), expected);
    }
}

#[test]
fn namespace_that_refuses_its_own_users_shows_beside_an_open_one() {
    let user = |number: u64| Visitor::new([203, 0, 113, number as u8].into(), "", |_| None);
    let sender = |socket: u64| Sender { socket, connection: socket as u32, address: None };
    for (namespaces, refused, is_broken) in [(1, 0..5, true), (1, 5..20, false), (9, 0..5, false)] {
        let mut traffic = Traffic::new();
        for namespace in (0..namespaces).map(|number| format!("/{number}")) {
            for number in 0..5 {
                traffic.monitor.handle_admission(&namespace, sender(number), Some(user(number)));
            }
        }
        for number in refused {
            traffic.monitor.handle_admission("/", sender(number), Some(user(number)));
            traffic.monitor.handle_refusal(Some("/0"), user(number), traffic.now);
        }
        assert_eq!(traffic.play(20, &[]).contains(&Symptom::RefusedLogins), is_broken);
    }
}

#[test]
fn permanent_change_becomes_usual() {
    for (outcome, seconds) in [(AckAfter(60), 2500), (NoAck, 3600)] {
        let mut traffic = Traffic::with_baseline();
        assert_ne!(traffic.after(100, &[("save", outcome)]), []);
        assert_eq!(traffic.monitor.expected_wait(traffic.now), Duration::ZERO);
        assert_eq!(traffic.after(seconds, &[("save", outcome)]), []);
    }
}

#[test]
fn clients_that_wait_in_silence_count_until_they_leave() {
    let mut traffic = Traffic::with_baseline();
    // The baseline outlasts a quiet night.
    traffic.play(4000, &[]);
    traffic.play(1, &[HUNG; 5]);
    assert_eq!(traffic.after(900, &[]), [MissingAcks]);
    traffic.monitor.handle_end(SOCKET);
    assert_eq!(traffic.after(2, &[]), []);
    assert_eq!(traffic.awaited(), 0);
}

#[test]
fn client_that_leaves_misses_its_acks_only_after_a_wait() {
    for (seconds, expected) in [(1, vec![]), (5, vec![MissingAcks])] {
        let mut traffic = Traffic::with_baseline();
        traffic.play(seconds, &[HUNG; 9]);
        traffic.monitor.handle_end(SOCKET);
        assert_eq!(traffic.play(60, &[]), expected);
    }
}

#[test]
fn failures_of_a_rare_event_add_up() {
    let mut traffic = Traffic::with_baseline();
    for count in 1..=6 {
        assert_eq!(traffic.play(1, &[("save", ErrorAck)]).len(), usize::from(count >= 5));
        assert_eq!(traffic.after(60, &[]).len(), usize::from(count >= 5));
    }
    assert_eq!(traffic.after(300, &[]), []);
}

#[test]
fn few_missing_acks_inside_the_last_burst_are_no_symptom() {
    let mut traffic = Traffic::with_baseline();
    traffic.play(1, &[&[HUNG; 5][..], &[FAST; 995]].concat());
    traffic.play(45, &[]);
    assert_eq!(traffic.play(900, &[]), []);
}

#[test]
fn late_ack_of_an_older_event_does_not_make_answered_bursts_look_stuck() {
    let mut traffic = Traffic::with_baseline();
    traffic.play(1, &[("save", AckAfter(2))]);
    traffic.play(1, &[HUNG; 5]);
    // The newest events get their acks first, and the oldest one last.
    for _ in 0..995 {
        traffic.last_id += 1;
        traffic.monitor.handle_event(SENDER, "save", Some((traffic.last_id, traffic.now)));
        traffic.monitor.handle_ack(SOCKET, traffic.last_id, traffic.now);
    }
    traffic.play(45, &[]);
    assert_eq!(traffic.play(900, &[]), []);
}

#[test]
fn acks_out_of_order_get_the_times_of_their_own_events() {
    let mut traffic = Traffic::new();
    for seconds in [9, 4, 0] {
        traffic.play(1, &[("save", AckAfter(seconds)), ("x", AckAfter(9 - seconds))]);
    }
    traffic.play(12, &[]);
    traffic.monitor.handle_ack(SOCKET, 1, traffic.now);
    let mut text = String::new();
    write_series(&traffic.monitor.series(traffic.now), &mut text);
    for line in [
        r#"flotilla_event_ack_duration_seconds_count{event="save"} 3"#,
        r#"flotilla_event_ack_duration_seconds_sum{event="save"} 13"#,
        r#"flotilla_event_ack_duration_seconds_sum{event="other"} 14"#,
        r#"flotilla_event_acks_awaited{event="save"} 0"#,
    ] {
        assert!(text.lines().any(|written| written == line), "{line} in\n{text}");
    }
}

#[test]
fn long_acks_excuse_waits_only_if_their_name_is_listed() {
    let mut traffic = Traffic::new();
    traffic.play(100, &[("export", AckAfter(60))]);
    assert_eq!(traffic.monitor.expected_wait(traffic.now), Duration::ZERO);
}

#[test]
fn flood_of_invented_names_is_bounded_and_hides_no_incident() {
    let mut traffic = Traffic::with_baseline();
    for second in 0..20 {
        traffic.send("save", NoAck);
        for number in 0..MAX_AWAITED + MAX_NAMES {
            traffic.send(&format!("{second}:{number}"), NoAck);
        }
        traffic.play(1, &[]);
        assert!(traffic.awaited() <= MAX_AWAITED);
        assert!(traffic.monitor.collected.locked().profiles.len() < MAX_PROFILES);
    }
    assert_eq!(traffic.play(1, &[]), [MissingAcks]);
}

#[test]
fn only_listed_names_are_labels() {
    let mut traffic = Traffic::new();
    traffic.play(1, &[("x", ErrorAck), ("y", NoAck), ("save", AckAfter(3)), FAST]);
    traffic.play(3, &[]);
    let mut text = String::new();
    write_series(&traffic.monitor.series(traffic.now), &mut text);
    assert_eq!(text.matches("flotilla_events_total{").count(), 3);
    for line in [
        r#"flotilla_events_total{event="a\"\\\n"} 0"#,
        r#"flotilla_events_total{event="other"} 2"#,
        r#"flotilla_events_failed_total{event="other"} 1"#,
        r#"flotilla_event_acks_awaited{event="other"} 1"#,
        r#"flotilla_event_ack_duration_seconds_bucket{event="save",le="2.5"} 1"#,
        r#"flotilla_event_ack_duration_seconds_bucket{event="save",le="5"} 2"#,
        r#"flotilla_event_ack_duration_seconds_sum{event="save"} 3"#,
    ] {
        assert!(text.lines().any(|written| written == line), "{line} in\n{text}");
    }
}

#[test]
fn failures_that_are_too_few_at_each_node_count_together_until_they_expire() {
    let mut nodes = [(); 3].map(|()| Traffic::new());
    let counts = |nodes: &[Traffic]| {
        let tallies = Vec::from_iter(nodes.iter().flat_map(|it| it.monitor.tallies(it.now)));
        let mut findings = Vec::from_iter(nodes.iter().flat_map(|it| it.monitor.findings(it.now)));
        Tally::add_to_findings(&tallies, &mut findings);
        Vec::from_iter(findings.into_iter().map(|it| (it.event, it.count)))
    };
    for node in &mut nodes {
        let rarely_failing = [vec![("load", AckAfter(0)); 9], vec![("load", ErrorAck)]].concat();
        assert_eq!(node.play(4, &[&rarely_failing[..], &[("save", ErrorAck)]].concat()), []);
    }
    assert_eq!(counts(&nodes), [("save".to_owned(), 12)]);
    assert_eq!(nodes[0].play(1, &[("save", ErrorAck)]), [Failing]);
    assert_eq!(counts(&nodes), [("save".to_owned(), 13)]);
    nodes.iter_mut().for_each(|node| drop(node.play(31, &[])));
    assert_eq!(counts(&nodes), []);
}
