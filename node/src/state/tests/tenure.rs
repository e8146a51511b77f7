//! Which worker may become the active one of the placement `single`.

use super::*;

impl Log {
    /// The agent 12 is the second link of the process 1.
    fn link_with_data(&mut self, node: NodeId, agent: u64, name: u64, after_tenure: u64) {
        let data = Some(Box::new(LoadedData { process: agent / 10, after_tenure }));
        let step = WorkerStep::Up {
            name,
            application: "chat".into(),
            program: "".into(),
            data,
            profile: None,
        };
        self.step(node, 0, agent, step);
    }

    fn active_at(&mut self, stamp_ms: u64) -> Option<u64> {
        self.propose_all(3, stamp_ms, vec![Change::PlaceBucket(0)]);
        self.state.place_of(0).map(|place| place.agent)
    }
}

/// The agent 11 is active at the node 1, and 21 is its standby at the node 2.
fn with_standby(name_of_standby: u64) -> Log {
    let mut log = Log::at(FeatureLevel::ELEVENTH);
    log.link_with_data(1, 11, 100, 0);
    log.link_with_data(2, 21, name_of_standby, 0);
    assert_eq!(log.active_at(0), Some(11));
    assert!(!log.state.must_restart(21));
    log
}

#[test]
fn standby_serves_only_after_a_restart_also_under_the_name_of_the_active_worker() {
    for name in [100, 200] {
        let mut log = with_standby(name);
        log.step(1, 0, 11, WorkerStep::Gone { may_return: false });
        assert_eq!(log.active_at(0), None);
        assert!(log.state.must_restart(21));
        log.step(2, 0, 21, WorkerStep::Gone { may_return: false });
        log.link_with_data(2, 31, name, 1);
        assert_eq!(log.active_at(0), Some(31), "a worker that restarts has not served");
    }
}

#[test]
fn last_active_process_may_return_until_another_has_served() {
    let mut log = with_standby(200);
    log.declare_down(2, 1, 0);
    assert_eq!(log.active_at(0), None);
    assert!(!log.state.must_restart(21), "the key still waits for its holder");
    assert_eq!(log.active_at(5000), None);
    assert!(log.state.must_restart(21));

    log.link_with_data(2, 12, 100, 0);
    assert!(!log.state.must_restart(21));
    log.link_with_data(2, 31, 300, 1);
    assert_eq!(log.active_at(5000), Some(12));
    log.step(2, 5000, 12, WorkerStep::Gone { may_return: false });
    assert_eq!(log.active_at(5000), None, "the process 3 has missed the second tenure");

    log.link_with_data(2, 41, 400, 2);
    assert_eq!(log.active_at(5000), Some(41));
    log.step(2, 5000, 41, WorkerStep::Gone { may_return: false });
    log.link_with_data(2, 13, 100, 0);
    assert_eq!(log.active_at(5000), None);
}

#[test]
fn worker_without_loaded_data_takes_over_at_once_and_may_report_its_data_later() {
    let mut log = with_standby(200);
    let (application, program) = ("chat".into(), "".into());
    log.step(
        2,
        0,
        31,
        WorkerStep::Up { name: 300, application, program, data: None, profile: None },
    );
    log.step(1, 0, 11, WorkerStep::Gone { may_return: false });
    assert_eq!(log.active_at(0), Some(31));
    log.link_with_data(2, 31, 300, 0);
    assert_eq!(log.active_at(0), Some(31));
    log.step(2, 0, 31, WorkerStep::Gone { may_return: false });
    log.link_with_data(2, 32, 300, 0);
    assert_eq!(log.active_at(0), Some(32));
}

#[test]
fn process_that_starts_between_two_links_of_the_active_worker_has_old_data() {
    let mut log = Log::at(FeatureLevel::TWELFTH);
    log.link_with_data(1, 11, 100, 0);
    assert_eq!(log.active_at(0), Some(11));
    log.link_with_data(2, 12, 100, 0);
    log.link_with_data(2, 21, 200, 1);
    log.step(2, 0, 12, WorkerStep::Gone { may_return: false });
    log.step(1, 0, 11, WorkerStep::Gone { may_return: false });
    assert_eq!(log.active_at(0), None);
}
