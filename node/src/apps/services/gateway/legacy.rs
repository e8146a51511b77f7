//! The older behaviours of the gateway that the setting `compatibility` keeps.

use super::clients::WorkerChoice;
use crate::compatibility::Behaviour;

/// Decided once, at the start of the node. Each flag is the opposite of a [`Behaviour`], which
/// explains it. With the newest `compatibility`, all flags are false.
#[derive(Clone, Copy)]
pub(crate) struct Legacy {
    pub(super) worker_choice: WorkerChoice,
    pub(super) refuses_without_worker: bool,
    pub(super) abandons_slow_closes: bool,
    pub(super) stays_at_silent_node: bool,
    pub(super) acks_after_direct_joins: bool,
    pub(super) keeps_unused_keys: bool,
    pub(super) shares_sessions: bool,
    pub(super) server_events_overtake: bool,
    pub(super) reports_load_late: bool,
    pub(super) volatile_overtakes: bool,
    pub(super) connects_overtake_ends: bool,
    pub(super) keeps_clients_of_lost_workers: bool,
    pub(super) uses_failing_workers: bool,
    pub(super) has_unsliced_calls: bool,
    pub(super) replays_local_emits: bool,
    pub(super) loses_data_at_crash: bool,
    pub(super) ignores_refusals: bool,
    pub(super) skips_workers_of_dead_nodes: bool,
    pub(super) waits_for_first_verdict: bool,
}

impl Legacy {
    pub(super) fn new(has: impl Fn(Behaviour) -> bool, prefers_own_workers: Option<bool>) -> Self {
        Self {
            worker_choice: match prefers_own_workers {
                None if has(Behaviour::OwnWorkersWhileEven) => WorkerChoice::OwnWhileEven,
                None if has(Behaviour::EvenWorkers) => WorkerChoice::Even,
                Some(false) => WorkerChoice::Even,
                Some(true) | None => WorkerChoice::Own,
            },
            refuses_without_worker: !has(Behaviour::RetryWithoutWorker),
            abandons_slow_closes: !has(Behaviour::HandoverAwaitsClients),
            stays_at_silent_node: !has(Behaviour::SilentNodeIsLeft),
            acks_after_direct_joins: !has(Behaviour::DirectJoinsAckAtOnce),
            keeps_unused_keys: !has(Behaviour::UnusedKeysAreFreed),
            shares_sessions: !has(Behaviour::SeparateSessions),
            server_events_overtake: !has(Behaviour::ServerEventsFollowRooms),
            reports_load_late: !has(Behaviour::OwnWorkersWhileEven),
            volatile_overtakes: !has(Behaviour::VolatileKeepsOrder),
            connects_overtake_ends: !has(Behaviour::EndsComeFirst),
            keeps_clients_of_lost_workers: !has(Behaviour::LostWorkerCloses),
            uses_failing_workers: !has(Behaviour::FailingWorkersAvoided),
            has_unsliced_calls: !has(Behaviour::LargeCallsHaveSlices),
            replays_local_emits: !has(Behaviour::LocalEmitsNotReplayed),
            loses_data_at_crash: !has(Behaviour::DataIsCopied),
            ignores_refusals: !has(Behaviour::RefusalEndsChannels),
            skips_workers_of_dead_nodes: !has(Behaviour::RecoveryAwaitsCutOffWorker),
            waits_for_first_verdict: !has(Behaviour::ProvenWorkersFirst),
        }
    }
}
