//! The node's side of the placement `single`: decides when a tenure ends, and who may serve next.
//!
//! A *tenure* is the time in which one link belongs to the active worker. `state/tenure.rs` admits
//! only a process that has started after the end of the last tenure, or has had that tenure itself.
//!
//! - This file tells the state whether a process has started late enough.
//! - `last_save.rs` keeps the tenure of a stopping worker open while its shutdown code runs.
//! - `standby.rs` decides what happens to a standby whose turn has come.
//! - `tenure_report.rs` gives a worker the facts that it needs to decide on a save without a link.
//!
//! `agent/listing/` calls all of these for each worker. `raft/apply/view.rs` records the time at
//! which this node has learnt of a tenure's end.

mod last_save;
mod standby;
mod tenure_report;

use std::time::Duration;

use serde::Serialize;

use super::Gateway;
use super::placement::{Placement, SINGLE_KEY};
use super::protocol::Hello;
use crate::state::LoadedData;

pub(super) use last_save::LastSave;
pub(super) use standby::{Standby, StandbyStep};
pub(super) use tenure_report::TENURE_HEADER;

/// What happens when the turn of a standby with old data comes: the field `takeover` of `welcome`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Takeover {
    /// The standby exits, and its supervisor starts it again.
    Restart,
    /// The standby takes over with a warning, because development has no supervisor.
    Warn,
}

impl Gateway {
    /// `None` unless the placement is `single`.
    pub(super) fn takeover(&self) -> Option<Takeover> {
        let kind = if self.node.is_for_development { Takeover::Warn } else { Takeover::Restart };
        (self.config.placement == Some(Placement::Single)).then_some(kind)
    }

    /// `None` if the state does not need to know the age of this worker's data.
    pub(super) fn loaded_data(&self, hello: &Hello, process: u64) -> Option<LoadedData> {
        let age_ms = hello.age_ms.filter(|_| self.takeover() == Some(Takeover::Restart));
        let age = Duration::from_millis(age_ms?);
        let ended = self.io.cluster().raft().ended_tenure();
        let ended = ended.filter(|(_, at)| hello.sent_at.duration_since(*at) > age);
        Some(LoadedData { process, after_tenure: ended.map_or(0, |(number, _)| number) })
    }

    /// Called when a worker has ended its link, for example by exiting or crashing. If it was the
    /// active worker, a process that starts from now on has current data. The state records the end
    /// only after the lease has expired, which is too late for a supervisor's restart.
    ///
    /// A worker that is still running links again, and so begins another tenure. Without a quorum it
    /// cannot do that, and may still save.
    pub(super) fn note_end_of_link(&self, agent: u64) {
        let raft = self.io.cluster().raft();
        let tenure = raft.read_state(|state| state.tenure());
        if tenure.agent == agent && !raft.lease_left().is_zero() {
            raft.note_ended_tenure(tenure.number);
        }
    }

    /// Whether the active worker was lost with its node. Only a change can end such a tenure.
    pub(super) fn is_tenure_abandoned(&self) -> bool {
        self.io.cluster().raft().read_state(|state| {
            let tenure = state.tenure();
            tenure.number > 0 && !tenure.has_ended && state.place_of(SINGLE_KEY).is_none()
        })
    }
}
