//! The calls of a worker across its links.

use super::*;

const MINUTE_MS: u64 = 60_000;

fn link(number: u64) -> CallerLink {
    CallerLink { process: 7, number }
}

impl Log {
    /// The agent of a link has the link's number.
    fn link_up(&mut self, node: NodeId, stamp_ms: u64, link: CallerLink, sent: u64) -> Outcome {
        let (agent, name) = (link.process * 100 + link.number, link.process);
        let up = Change::CallerUp(Box::new(CallerUp { link, agent, sent, holder: Some(name) }));
        let step = WorkerStep::Up {
            name,
            application: "chat".into(),
            program: "".into(),
            data: None,
            profile: None,
        };
        let changes = vec![up, Change::Worker { agent, step }];
        self.propose_all(node, stamp_ms, changes).remove(0).outcome
    }

    fn join_as_call(&mut self, node: NodeId, link: CallerLink, last: u64, room: &str) {
        let marker = Change::Calls(Calls { link, last, count: 1 });
        let (namespace, target) = ("/".into(), Box::default());
        let call = Change::JoinMatching { namespace, target, rooms: rooms(&[room]) };
        let applied = self.propose_all(node, 0, vec![marker, call, Change::HearDeparted]);
        assert_eq!(applied[1].outcome, applied[0].outcome);
        assert_eq!(applied[2].outcome, Outcome::Applied);
    }

    fn caller(&self) -> (u64, u64) {
        self.state.caller(7).map(|row| (row.applied, row.outdated)).unwrap()
    }
}

#[test]
fn new_link_shuts_the_old_one_out_and_learns_its_last_call() {
    let mut log = Log::at(FeatureLevel::ELEVENTH);
    log.propose(3, socket_up(1, "/", &[]));
    log.link_up(1, 0, link(1), 0);
    log.join_as_call(1, link(1), 1, "first");
    log.link_up(2, 0, link(3), 2);
    log.join_as_call(1, link(1), 2, "late");
    assert_eq!(log.link_up(1, 0, link(2), 2), Outcome::LinkReplaced);
    assert_eq!(log.caller(), (1, 0));
    assert_eq!(log.link_up(3, 0, link(3), 2), Outcome::Applied, "a move keeps the number");
    log.join_as_call(3, link(3), 2, "repeated");
    assert_eq!(log.rooms_of_socket(1), ["first", "repeated"]);
    assert_eq!(log.caller(), (2, 0));
}

#[test]
fn calls_are_outdated_once_another_worker_can_have_the_keys() {
    for (other_is_linked, outdated) in [(false, 0), (true, 5)] {
        let mut log = Log::at(FeatureLevel::ELEVENTH);
        log.link_up(1, 0, link(1), 0);
        if other_is_linked {
            log.link_up(2, 0, CallerLink { process: 8, number: 1 }, 0);
        }
        log.step(1, 0, 701, WorkerStep::Gone { may_return: false });
        log.link_up(2, 0, link(2), 5);
        log.link_up(2, 0, link(3), 5);
        assert_eq!(log.caller(), (0, outdated));
    }
}

#[test]
fn row_outlives_its_link_by_five_minutes() {
    let mut log = Log::at(FeatureLevel::ELEVENTH);
    log.link_up(1, 0, link(1), 0);
    let has_row_at = |log: &mut Log, minute: u64| {
        log.link_up(2, minute * MINUTE_MS, CallerLink { process: 8, number: minute }, 0);
        log.state.caller(7).is_some()
    };
    assert!(has_row_at(&mut log, 1) && has_row_at(&mut log, 10));
    log.declare_down(2, 1, 10 * MINUTE_MS);
    assert_eq!([11, 15, 16].map(|minute| has_row_at(&mut log, minute)), [true, true, false]);
    log.link_up(2, 16 * MINUTE_MS, link(2), 5);
    assert_eq!(log.caller(), (0, 5));
}
