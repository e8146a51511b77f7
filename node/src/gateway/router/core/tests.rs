//! Tests the router without a node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use proptest::prelude::*;

use super::*;
use crate::gateway::protocol::{
    Abilities, AgentCommand, ConnectionNumber, FIRST_SLOT, FrameBatch, RecoveredSocket,
    UNWANTED_ACK, WorkerCommand, WorkerReply,
};
use crate::protocol::socketio::Payload;
use crate::state::SocketId;

const NOTHING: [&str; 0] = [];

struct TestFacts {
    now: Instant,
    was_dead: bool,
    held: BTreeSet<SocketNumber>,
    superseded: BTreeSet<SocketNumber>,
}

impl Facts for TestFacts {
    fn now(&self) -> Instant {
        self.now
    }

    fn is_held(&self, socket: SocketNumber) -> bool {
        self.held.contains(&socket)
    }

    fn is_connected(&self, _socket: SocketNumber) -> bool {
        true
    }

    fn has_outlived_node(&self, _socket: SocketNumber) -> bool {
        self.was_dead
    }

    fn is_superseded(&self, socket: SocketNumber) -> bool {
        self.superseded.contains(&socket)
    }
}

struct Test {
    router: Router,
    facts: TestFacts,
    /// Keeps the requests of the next sockets.
    preferred_worker: Option<WorkerId>,
    /// The placement key of the next sockets.
    key: Option<u64>,
}

impl Test {
    fn new() -> Self {
        let now = Instant::now();
        let ends = EndOrder::new(Duration::from_secs(3), Duration::from_secs(2));
        let router = Router::new(Arc::default(), WorkerChoice::OwnWhileEven, ends, now);
        Self {
            router,
            preferred_worker: None,
            key: None,
            facts: TestFacts {
                now,
                was_dead: false,
                held: BTreeSet::new(),
                superseded: BTreeSet::new(),
            },
        }
    }

    /// A router with one worker, which serves one socket.
    fn serving(abilities: Abilities) -> (Self, WorkerId, SocketNumber) {
        let mut test = Self::new();
        let worker = test.router.add_worker(1, FIRST_SLOT, abilities, &test.facts);
        let socket = test.socket(1, 1, SocketStart::InMiddleware);
        test.reply(worker, socket, WorkerReply::Accept);
        test.router.handle_connected(socket);
        test.handle(worker);
        test.actions();
        (test, worker, socket)
    }

    fn worker(&mut self, agent: u64) -> WorkerId {
        self.router.add_worker(agent, FIRST_SLOT, Abilities::default(), &self.facts)
    }

    /// Each socket that skips the middleware is a recovered one. Each id has its own namespace.
    fn socket(&mut self, sid: u8, id: u8, start: SocketStart) -> SocketNumber {
        let number = SocketNumber(self.router.next_number());
        let details = SocketDetails {
            id: SocketId::from_bits([id; 15]),
            claim: number.0,
            claimed_at: number.0,
            namespace: format!("/{id}").into(),
            is_recovered: start != SocketStart::InMiddleware,
            handshake_bytes: 0,
            preferred_worker: self.preferred_worker,
        };
        self.router.add_socket(
            number,
            (sid.to_string().into(), self.key),
            details,
            start,
            &self.facts,
        );
        number
    }

    fn event(&mut self, socket: SocketNumber, name: &str) {
        let payload = Payload::event(name, "1", Vec::new());
        self.router.handle_event(socket, Some(0), payload, self.facts.now);
    }

    fn close(&mut self, first_socket: SocketNumber) {
        self.router.handle_closed(ConnectionNumber(first_socket.0), "transport close", &self.facts);
    }

    fn command(&mut self, worker: WorkerId, command: WorkerCommand) {
        self.router.handle_command(worker, command, &self.facts);
    }

    fn reply(&mut self, worker: WorkerId, socket: SocketNumber, reply: WorkerReply) {
        self.command(worker, WorkerCommand::Reply(socket.0, reply));
    }

    fn crash(&mut self, worker: WorkerId) {
        self.router.remove_worker(worker, true, &self.facts);
    }

    /// Sends all items to the worker, and describes them.
    fn send(&mut self, worker: WorkerId) -> Vec<String> {
        let mut sent = Vec::new();
        while let Some(next) = self.router.next_item(worker, &mut FrameBatch::default()) {
            self.router.prepare(worker, &next.1);
            sent.push(match &next.1 {
                Item::Connect(_, stage, _) => format!("connect {stage:?}"),
                Item::Connected(_) => "connected".to_owned(),
                Item::Event { payload, ack, losses, .. } => {
                    let note = if *ack == UNWANTED_ACK { " without ack" } else { "" };
                    let marks = "!".repeat(*losses as usize);
                    format!("{}{note}{marks}", payload.event_name().unwrap())
                }
                Item::Disconnected(..) => "disconnected".to_owned(),
                Item::Closed(_) => "closed".to_owned(),
                _ => continue,
            });
            self.router.note_sent(worker, next, &mut FrameBatch::default());
        }
        sent
    }

    /// Like `send`, but the worker also handles all frames.
    fn handle(&mut self, worker: WorkerId) -> Vec<String> {
        let sent = self.send(worker);
        self.command(worker, WorkerCommand::Done(usize::MAX));
        sent
    }

    /// Lets a worker take a socket over. Returns the frames that it gets after its verdict.
    fn adopt(&mut self, worker: WorkerId, socket: SocketNumber) -> Vec<String> {
        assert_eq!(self.handle(worker), ["connect ServedBefore"]);
        self.reply(worker, socket, WorkerReply::Accept);
        self.send(worker)
    }

    /// Takes the actions, and names those that a client notices.
    fn actions(&mut self) -> Vec<String> {
        let name = |action| match action {
            Action::Close(_, cause) => Some(format!("close {cause:?}")),
            Action::Socket(_, SocketStep::SendAck(id, _)) => Some(format!("ack {id}")),
            Action::Socket(_, SocketStep::RefuseEvent(event, _)) => {
                Some(format!("refuse {}", event.event_name().unwrap()))
            }
            Action::Socket(_, step @ SocketStep::Decide(_)) => Some(format!("{step:?}")),
            _ => None,
        };
        self.router.actions.drain(..).filter_map(name).collect()
    }
}

#[test]
fn worker_that_keeps_the_request_gets_the_connection_until_it_hangs() {
    let (mut test, healthy, _) = Test::serving(Abilities::default());
    let keeper = test.worker(2);
    test.preferred_worker = Some(keeper);
    for (sid, expected) in (2..).zip([keeper, keeper, keeper, healthy]) {
        let socket = test.socket(sid, sid, SocketStart::InMiddleware);
        assert_eq!(test.router.table.worker_of(socket), Some(expected));
        test.router.handle_second(&test.facts);
    }
}

/// Fills the room of a worker with handshakes, and the rest with connects.
fn fill(test: &mut Test, worker: WorkerId) {
    assert_eq!(crowd(test, worker), 128);
    test.preferred_worker = Some(worker);
    (100..228).for_each(|sid| _ = test.socket(sid, sid, SocketStart::InMiddleware));
}

/// Sends handshakes to a worker until it has no room for them. Returns their number.
fn crowd(test: &mut Test, worker: WorkerId) -> usize {
    let handshake = || WorkerQuestion::Handshake("{}".into());
    (0..).take_while(|_| test.router.send_question(worker, handshake(), None)).count()
}

#[test]
fn handshakes_and_connects_share_the_room_of_a_worker() {
    let (mut test, keeper, served) = Test::serving(Abilities::default());
    let other = test.worker(2);
    fill(&mut test, keeper);
    let [waiting, leaving] = [2, 3].map(|sid| test.socket(sid, sid, SocketStart::InMiddleware));
    test.preferred_worker = Some(other);
    let passing = test.socket(4, 4, SocketStart::InMiddleware);
    let workers = [waiting, passing].map(|socket| test.router.table.worker_of(socket));
    assert_eq!(workers, [None, Some(other)]);
    test.close(leaving);
    assert_eq!(test.router.waiting.len(), 1);

    test.event(served, "urgent");
    let mut sent = 0;
    while let Some(next) = test.router.next_item(keeper, &mut FrameBatch::default()) {
        test.router.note_sent(keeper, next, &mut FrameBatch::default());
        sent += 1;
    }
    assert_eq!(sent, 257);
    test.command(keeper, WorkerCommand::Done(sent));
    assert_eq!(test.router.table.worker_of(waiting), Some(keeper));
    assert_eq!(crowd(&mut test, keeper), 127);
}

#[test]
fn handshakes_leave_room_for_the_connections_that_wait_for_their_placement() {
    let (mut test, keeper, _) = Test::serving(Abilities::default());
    (test.preferred_worker, test.key) = (Some(keeper), Some(7));
    let [_, leaving] = [2, 3].map(|sid| test.socket(sid, sid, SocketStart::InMiddleware));
    assert_eq!(crowd(&mut test, keeper), 126);
    test.close(leaving);
    assert_eq!(crowd(&mut test, keeper), 1);
}

#[test]
fn connection_that_waits_for_its_keeper_goes_to_another_worker_when_the_keeper_is_lost() {
    let (mut test, keeper, _) = Test::serving(Abilities::default());
    let other = test.worker(2);
    fill(&mut test, keeper);
    let socket = test.socket(2, 2, SocketStart::InMiddleware);
    assert_eq!(test.router.table.worker_of(socket), None);
    test.crash(keeper);
    test.router.handle_second(&test.facts);
    assert_eq!(test.router.table.worker_of(socket), Some(other));
}

#[test]
fn worker_whose_closes_lack_a_request_still_counts_as_healthy() {
    let (mut test, healthy, _) = Test::serving(Abilities::default());
    let keeper = test.worker(2);
    test.preferred_worker = Some(keeper);
    for (sid, expected) in (2..).zip([keeper, keeper, keeper, healthy, healthy]) {
        let socket = test.socket(sid, sid, SocketStart::InMiddleware);
        assert_eq!(test.router.table.worker_of(socket), Some(expected));
        if expected == healthy {
            test.reply(healthy, socket, WorkerReply::Close { planned_in: None });
            test.close(socket);
        }
        test.router.handle_second(&test.facts);
    }
}

#[test]
fn new_socket_waits_for_a_worker_and_its_verdict() {
    let mut test = Test::new();
    let socket = test.socket(1, 1, SocketStart::InMiddleware);
    let [worker, other] = [1, 2].map(|agent| test.worker(agent));
    assert_eq!(test.handle(worker), ["connect Admitting"]);
    test.reply(other, socket, WorkerReply::Accept);
    assert_eq!(test.actions(), NOTHING);
    test.reply(worker, socket, WorkerReply::Accept);
    assert_eq!(test.actions(), ["Decide(Ok(()))"]);
    test.router.handle_connected(socket);
    test.event(socket, "a");
    test.close(socket);
    assert_eq!(test.handle(worker), ["connected", "a", "disconnected", "closed"]);
    assert_eq!(test.router.table.leftovers(), 0);
}

#[test]
fn client_counts_as_waiting_until_its_last_ack_is_queued() {
    let (mut test, _, socket) = Test::serving(Abilities::default());
    ["a", "b"].iter().for_each(|name| test.event(socket, name));
    (0..2).for_each(|_| test.router.send_ack(socket, 1, Payload::default()));
    let steps = test.router.actions.iter().filter_map(|action| match action {
        Action::Socket(_, SocketStep::ExpectAcks(is_waiting)) => Some(Some(*is_waiting)),
        Action::Socket(_, SocketStep::SendAck(..)) => Some(None),
        _ => None,
    });
    assert_eq!(steps.collect::<Vec<_>>(), [Some(true), None, None, Some(false)]);
}

#[test]
fn event_gets_one_ack_even_if_an_earlier_one_was_withheld_or_it_arrives_twice() {
    for (is_withheld, copies) in [(false, 2), (true, 1)] {
        let (mut test, _, socket) = Test::serving(Abilities::default());
        test.event(socket, "a");
        if is_withheld {
            test.router.withhold_ack(socket, 1);
        }
        (0..copies).for_each(|_| test.router.send_ack(socket, 1, Payload::default()));
        let is_ack = |it: &&Action| matches!(it, Action::Socket(_, SocketStep::SendAck(..)));
        assert_eq!(test.router.actions.iter().filter(is_ack).count(), 1);
    }
}

#[test]
fn recovered_socket_inherits_the_events_that_no_worker_has_got() {
    let (mut test, worker, old) = Test::serving(Abilities::default());
    test.crash(worker);
    test.event(old, "a");
    test.close(old);
    let new = test.socket(2, 1, SocketStart::Connected);
    test.event(new, "b");
    let next = test.worker(2);
    assert_eq!(test.adopt(next, new), ["a without ack", "b"]);
}

#[test]
fn superseded_socket_reaches_the_next_worker_only_with_events() {
    for (is_superseded, has_event) in [(false, false), (true, true), (true, false)] {
        let (mut test, worker, socket) = Test::serving(Abilities::default());
        test.crash(worker);
        if has_event {
            test.event(socket, "a");
        }
        test.close(socket);
        test.facts.superseded.extend(is_superseded.then_some(socket));
        let next = test.worker(2);
        let is_withdrawn = is_superseded && !has_event;
        assert_eq!(test.send(next).is_empty(), is_withdrawn);
        assert_eq!(test.router.table.leftovers() == 0, is_withdrawn);
    }
}

#[test]
fn recovery_waits_until_the_older_worker_has_handled_the_end() {
    let (mut test, older, old) = Test::serving(Abilities::default());
    let other = test.worker(2);
    let new = test.socket(2, 1, SocketStart::AfterOlderEnds);
    let recovered = RecoveredSocket { id: [1; 15], claimed_at: new.0 };
    test.close(old);
    assert_eq!(test.send(older), ["disconnected", "closed"]);
    assert!(test.send(other).is_empty() && test.router.table.serves_older(recovered));
    test.handle(older);
    assert!(!test.router.table.serves_older(recovered));
    test.router.release_recovery(new, &test.facts);
    assert_eq!([test.send(older), test.send(other)].concat(), ["connect ServedBefore"]);
}

#[test]
fn next_worker_gets_the_events_that_a_lost_one_has_not_handled() {
    for reconnects in [false, true] {
        let (mut test, worker, socket) =
            Test::serving(Abilities { reconnects, ..Abilities::default() });
        ["handled", "sent"].iter().for_each(|name| test.event(socket, name));
        test.send(worker);
        test.command(worker, WorkerCommand::Done(1));
        test.event(socket, "queued");
        let next = test.worker(2);
        test.crash(worker);
        assert_eq!(test.actions() == ["close WorkerLost"], reconnects);
        // A `reconnect` worker may live, and repeat the calls of the event that it has got.
        assert_eq!(test.adopt(next, socket), ["sent!", "queued"][usize::from(reconnects)..]);
    }
}

#[test]
fn dead_node_drops_and_counts_the_events_of_a_lost_reconnect_worker() {
    for [reconnects, was_dead] in (0..4).map(|bits| [1, 2].map(|it| bits & it > 0)) {
        let (mut test, worker, old) =
            Test::serving(Abilities { reconnects, ..Abilities::default() });
        test.event(old, "sent");
        test.send(worker);
        test.event(old, "queued");
        test.router.remove_worker(worker, false, &test.facts);
        test.event(old, "read late");
        test.facts.was_dead = was_dead;
        test.close(old);
        let new = test.socket(2, 1, SocketStart::Connected);
        test.event(new, "new");
        let next = test.worker(2);
        let is_drop = |it: &&Action| matches!(it, Action::Socket(_, SocketStep::CountDrop(..)));
        let dropped = test.router.actions.iter().filter(is_drop).count();
        let expected = match (reconnects, was_dead) {
            (true, true) => [2, 1],
            (true, false) => [0, 3],
            (false, _) => [0, 4],
        };
        assert_eq!([dropped, test.adopt(next, new).len()], expected);
    }
}

#[test]
fn refusal_or_new_link_closes_the_clients_of_a_reconnect_worker_and_repeats_no_event() {
    for [reconnects, is_refused, has_survived] in
        (0..8).map(|bits| [1, 2, 4].map(|it| bits & it > 0))
    {
        let (mut test, worker, socket) =
            Test::serving(Abilities { reconnects, ..Abilities::default() });
        test.event(socket, "sent");
        test.socket(2, 2, SocketStart::InMiddleware);
        test.send(worker);
        let next = test.worker(2);
        if has_survived {
            test.command(next, WorkerCommand::OfAgent(AgentCommand::Survived(1)));
        }
        let is_lost = test.router.handle_broken_channel(worker, is_refused, &test.facts);
        assert_eq!(is_lost, reconnects && (is_refused || has_survived));
        assert_eq!(test.actions() == ["close WorkerLost"], is_lost);
        assert_eq!(test.handle(next) == ["connect ServedBefore", "connect Admitting"], is_lost);
        test.reply(next, socket, WorkerReply::Accept);
        assert_eq!(test.send(next), NOTHING);
    }
}

#[test]
fn socket_whose_handlers_may_not_have_run_cannot_recover_after_a_broken_channel() {
    let (mut test, worker, _) =
        Test::serving(Abilities { reconnects: true, ..Abilities::default() });
    let new = test.socket(2, 2, SocketStart::InMiddleware);
    test.handle(worker);
    test.reply(worker, new, WorkerReply::Accept);
    test.router.handle_connected(new);
    assert_eq!(test.send(worker), ["connected"]);
    test.router.handle_broken_channel(worker, true, &test.facts);
    let barred = test.router.actions.drain(..).filter_map(|action| match action {
        Action::Socket(socket, SocketStep::SetRecoverable(false)) => Some(socket),
        _ => None,
    });
    assert_eq!(barred.collect::<Vec<_>>(), [new]);
}

#[test]
fn proven_worker_takes_new_clients_until_the_first_verdict_of_a_new_one() {
    let (mut test, proven, _) = Test::serving(Abilities::default());
    let new = test.worker(2);
    let [first, ..] = [2, 3, 4, 5].map(|id| test.socket(id, id, SocketStart::InMiddleware));
    assert_eq!([proven, new].map(|worker| test.send(worker).len()), [3, 1]);
    test.reply(new, first, WorkerReply::Accept);
    (6..8).for_each(|id| _ = test.socket(id, id, SocketStart::InMiddleware));
    assert_eq!(test.send(new).len(), 2);
}

#[test]
fn poison_message_is_dropped_unless_its_worker_links_again() {
    for has_survived in [false, true] {
        let (mut test, first, socket) = Test::serving(Abilities::default());
        test.event(socket, "poison");
        test.send(first);
        let second = test.worker(2);
        test.crash(first);
        assert_eq!(test.adopt(second, socket), ["poison!"]);
        test.command(second, WorkerCommand::OfAgent(AgentCommand::Poison));
        test.command(second, WorkerCommand::OfAgent(AgentCommand::Broken));
        let third = test.worker(3);
        test.crash(second);
        assert_eq!(test.send(third), NOTHING, "the connection is quarantined");
        if has_survived {
            test.command(third, WorkerCommand::OfAgent(AgentCommand::Survived(2)));
        }
        (0..5).for_each(|_| test.router.handle_second(&test.facts));
        assert_eq!(test.actions() == ["refuse poison"], !has_survived);
        assert_eq!(test.adopt(third, socket) == ["poison!!"], has_survived);
    }
}

#[test]
fn handover_keeps_the_connection_its_events_and_the_last_acks() {
    let (mut test, worker, socket) = Test::serving(Abilities::default());
    let next = test.worker(2);
    test.event(socket, "before");
    test.command(worker, WorkerCommand::Drain);
    test.event(socket, "after");
    assert_eq!(test.handle(worker), ["before"]);
    assert_eq!(test.send(next), NOTHING);
    test.command(worker, WorkerCommand::Release);
    assert_eq!(test.adopt(next, socket), ["after"]);
    test.reply(worker, socket, WorkerReply::Ack(Payload::default(), 1));
    assert_eq!(test.actions(), ["ack 0"]);
}

#[test]
fn moved_worker_takes_no_connection_whose_close_it_has_got() {
    let (mut test, worker, socket) = Test::serving(Abilities::default());
    let exported =
        |test: &Test| test.router.workers.get(worker).unwrap().queue.export_connections();
    test.close(socket);
    assert_eq!(exported(&test).len(), 1);
    assert_eq!(test.send(worker), ["disconnected", "closed"]);
    assert_eq!(exported(&test).len(), 0);
}

proptest! {
    #[test]
    fn maps_of_the_table_agree_and_end_empty(
        steps in prop::collection::vec((0..12u8, 0..4u8, 0..3u8), 0..120),
    ) {
        let (mut test, worker, socket) = Test::serving(Abilities::default());
        let mut workers = vec![worker];
        let mut sockets = vec![socket];
        for (step, first, second) in steps {
            let socket = sockets[sockets.len().saturating_sub(usize::from(first) + 1)];
            let worker = workers[workers.len().saturating_sub(usize::from(second) + 1)];
            test.preferred_worker = (first % 2 == 1).then_some(worker);
            match step {
                0 => sockets.push(test.socket(first, second, SocketStart::InMiddleware)),
                1 => sockets.push(test.socket(first, second, SocketStart::Connected)),
                2 => workers.push(test.worker(workers.len() as u64 + 1)),
                3 => test.router.handle_disconnected(socket, "left", &test.facts),
                4 => test.close(socket),
                5 => test.reply(worker, socket, WorkerReply::Accept),
                6 => drop(test.handle(worker)),
                7 => test.crash(worker),
                8 => test.command(worker, WorkerCommand::Release),
                9 => test.facts.superseded.extend([socket]),
                10 => test.facts.held.extend([socket]),
                _ if test.router.table.socket(socket).is_none_or(|it| it.progress.has_ended()) => {}
                _ => test.event(socket, "a"),
            }
            test.router.table.assert_consistent();
        }
        sockets.iter().for_each(|socket| test.close(*socket));
        workers.into_iter().for_each(|worker| test.command(worker, WorkerCommand::Release));
        let last = test.worker(0);
        while !test.handle(last).is_empty() {
            sockets.iter().for_each(|socket| test.reply(last, *socket, WorkerReply::Accept));
            test.router.table.assert_consistent();
        }
        prop_assert_eq!(test.router.table.leftovers(), 0);
        let is_removal = |action: &&Action| matches!(action, Action::ForgetSocket(_));
        prop_assert!(test.router.actions.iter().filter(is_removal).count() >= sockets.len());
    }
}
