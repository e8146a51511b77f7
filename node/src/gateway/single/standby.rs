//! Decides when a standby that has loaded data at its start must restart, or gets a warning.

use std::time::Duration;

use super::Takeover;
use crate::gateway::Gateway;
use crate::state::FeatureLevel;

/// How long standbys wait for the exit of an active worker whose node has version 0.2.0.
const OLD_NODE_WAIT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum StandbyStep {
    Continue,
    Restart,
    WarnOfOldData,
}

#[derive(Default)]
pub(crate) struct Standby {
    /// With [`Takeover::Warn`]: whether another worker has served beside this one.
    has_old_data: bool,
}

impl Standby {
    /// Called with each lease of the worker of `agent`. `active` is the agent of the active worker.
    pub(crate) fn check(
        &mut self,
        gateway: &Gateway,
        agent: u64,
        active: Option<u64>,
    ) -> StandbyStep {
        let raft = gateway.io.cluster().raft();
        match (gateway.takeover(), active) {
            (Some(Takeover::Restart), None) if raft.read_state(|it| it.must_restart(agent)) => {
                if !may_still_save(gateway) {
                    return StandbyStep::Restart;
                }
            }
            // A reloader starts the next process while the lease of a killed one still runs.
            (Some(Takeover::Warn), Some(active)) if active != agent => {
                self.has_old_data |= gateway.router().workers.staying(active).is_some();
            }
            (Some(Takeover::Warn), Some(_)) if self.has_old_data => {
                self.has_old_data = false;
                return StandbyStep::WarnOfOldData;
            }
            _ => {}
        }
        StandbyStep::Continue
    }
}

/// A node of 0.2.0 ends the tenure at `release`, before the shutdown code has run.
fn may_still_save(gateway: &Gateway) -> bool {
    let raft = gateway.io.cluster().raft();
    let last = raft.read_state(|state| state.tenure()).agent;
    raft.feature_level() < FeatureLevel::TWELFTH
        && raft.ended_tenure().is_some_and(|(_, at)| at.elapsed() < OLD_NODE_WAIT)
        && gateway.router().workers.iter().any(|worker| worker.agent == last)
}
