//! Which workers of different programs may connect, and which of them get clients.

use super::*;

const GONE: WorkerStep = WorkerStep::Gone { may_return: false };

impl Log {
    /// `program` has the application, the program and the channel, with slashes between them. A
    /// fourth part makes the worker ignore its channel.
    fn link_program(&mut self, agent: u64, program: &str, has_handlers: bool) -> Outcome {
        let mut names = program.split('/').map(ByteString::from);
        let [application, program, channel] = [(); 3].map(|()| names.next().unwrap_or_default());
        let profile = Profile::unless_plain(channel, names.next().is_some(), has_handlers);
        let data = Some(Box::new(LoadedData { process: agent, after_tenure: 0 }));
        self.step(1, 0, agent, WorkerStep::Up { name: agent, application, program, data, profile })
    }

    fn standing_after_link(&mut self, agent: u64, program: &str, has_handlers: bool) -> Standing {
        assert_eq!(self.link_program(agent, program, has_handlers), Outcome::Applied);
        self.state.standing_of(agent).unwrap()
    }

    fn single_agent(&mut self) -> Option<u64> {
        self.propose_all(3, 0, vec![Change::PlaceBucket(0)]);
        self.state.place_of(0).map(|place| place.agent)
    }
}

#[test]
fn channels_tell_applications_apart_only_if_both_name_one() {
    let mut log = Log::at(FeatureLevel::TWELFTH);
    for (agent, program) in [(10, "/main"), (11, "/main/staff"), (12, "/main"), (13, "//staff")] {
        assert_eq!(log.standing_after_link(agent, program, true), Standing::HasHandlers);
    }
    let refusal = Outcome::OtherChannel("staff".into());
    assert_eq!(log.link_program(20, "/main/shop", true), refusal);
    assert_eq!(log.link_program(21, "/api/shop", false), refusal);
}

#[test]
fn emitter_is_foreign_only_if_the_application_has_channels_and_all_of_them_differ() {
    let mut log = Log::at(FeatureLevel::TWELFTH);
    let foreign = |log: &Log| ["shop", "staff"].map(|it| log.state.is_foreign_channel(it));
    log.link_program(10, "app", true);
    assert_eq!(foreign(&log), [false, false]);
    log.link_program(11, "app//shop/ignored", true);
    assert_eq!(foreign(&log), [false, true]);
    assert_eq!(log.standing_after_link(12, "app//staff/ignored", true), Standing::HasHandlers);
    assert_eq!(foreign(&log), [false, false]);
    log.step(1, 0, 11, GONE);
    log.step(1, 0, 12, GONE);
    log.link_program(13, "app", true);
    assert_eq!(foreign(&log), [true, false], "the last channel outlasts its adapter");
}

#[test]
fn server_without_handlers_only_emits_beside_another_program_even_while_that_restarts() {
    let mut log = Log::at(FeatureLevel::TWELFTH);
    log.link_program(10, "chat/chat.js", true);
    assert_eq!(log.standing_after_link(20, "api/api.js", false), Standing::OnlyEmits);
    assert_eq!(log.link_program(21, "named", false), Outcome::OtherApplication("chat".into()));
    log.step(1, 0, 10, GONE);
    assert_eq!(log.standing_after_link(22, "chat/api.js", false), Standing::OnlyEmits);
    assert_eq!(log.link_program(21, "named", false), Outcome::OtherApplication("chat".into()));
    assert!(!log.state.takes_buckets() && !log.state.has_workers_at(1));

    assert_eq!(log.standing_after_link(11, "chat/chat.js", false), Standing::LacksHandlers);
    let refusal = Outcome::OtherProgram("chat.js".into());
    assert_eq!(log.link_program(23, "chat/api.js", true), refusal);
    log.step(1, 0, 11, GONE);
    assert_eq!(log.standing_after_link(24, "chat/api.js", true), Standing::HasHandlers);
}

#[test]
fn program_with_handlers_displaces_one_without_and_is_active_without_a_restart() {
    let mut log = Log::at(FeatureLevel::TWELFTH);
    assert_eq!(log.standing_after_link(20, "/api", false), Standing::LacksHandlers);
    assert_eq!(log.standing_after_link(30, "/billing", false), Standing::OnlyEmits);
    assert_eq!(log.single_agent(), Some(20));
    assert_eq!(log.standing_after_link(10, "/chat", true), Standing::HasHandlers);
    let standings = [20, 30].map(|agent| log.state.standing_of(agent).unwrap());
    assert_eq!(standings, [Standing::Displaced, Standing::OnlyEmits]);
    assert_eq!(log.single_agent(), Some(10));
    assert!(log.state.has_displaced_workers());
    log.step(1, 0, 20, GONE);
    assert!(!log.state.has_displaced_workers());
}

#[test]
fn worker_that_adds_a_handler_is_no_longer_displaced() {
    let mut log = Log::at(FeatureLevel::TWELFTH);
    log.link_program(10, "/chat", false);
    assert_eq!(log.standing_after_link(10, "/chat", true), Standing::HasHandlers);
    assert_eq!(log.link_program(20, "/staff", true), Outcome::OtherProgram("chat".into()));
}

#[test]
fn program_from_before_the_level_is_remembered_when_its_worker_leaves() {
    let mut log = Log::at(FeatureLevel::ELEVENTH);
    log.link_program(10, "/chat", true);
    log.propose_all(1, 0, vec![Change::RaiseFeatureLevel { level: FeatureLevel::TWELFTH }]);
    log.step(1, 0, 10, GONE);
    assert_eq!(log.standing_after_link(20, "/api", false), Standing::OnlyEmits);
}
