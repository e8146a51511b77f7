//! With the placement `single`, reports when a worker's process has started, and ends the link of a
//! worker whose turn comes while its data is old. `state/tenure.rs` has the rule.

use std::time::Duration;

use crate::gateway::agent::cores::link_phase::LinkStep;
use crate::gateway::agent::link::Link;
use crate::gateway::agent::link::worker_stream::StreamEnd;
use crate::gateway::agent::warnings::{Refused, code};
use crate::gateway::{Gateway, Placement};
use crate::state::LoadedData;

/// How long standbys wait for the exit of the last active worker. Its shutdown code may still save.
const EXIT_WAIT: Duration = Duration::from_secs(5);

const OLD_DATA: &str = "this standby takes over with the data that it loaded at its start. In \
    production it would exit, and its supervisor would start it again. If the application loads \
    nothing at its start, set FLOTILLA_TAKEOVER=immediate";

impl Gateway {
    /// The field `takeover` of `welcome`.
    pub(crate) fn takeover(&self) -> Option<&'static str> {
        let kind = if self.node.is_for_development { "warn" } else { "restart" };
        (self.config.placement == Some(Placement::Single)).then_some(kind)
    }

    fn has_link(&self, agent: u64) -> bool {
        self.router().workers.iter().any(|worker| worker.agent == agent)
    }
}

impl Link {
    /// `None` if the state need not know the age of this worker's data.
    pub(crate) fn loaded_data(&self) -> Option<LoadedData> {
        let age_ms = self.hello.age_ms.filter(|_| self.gateway.takeover() == Some("restart"));
        let age = Duration::from_millis(age_ms?);
        let ended = self.cluster.raft().ended_tenure();
        let ended = ended.filter(|(_, at)| self.hello.sent_at.duration_since(*at) > age);
        Some(LoadedData { process: self.process, after_tenure: ended.map_or(0, |it| it.0) })
    }

    /// Called at `release`. A process that starts from now on is new enough, even before the commit.
    pub(crate) fn end_tenure(&self) {
        let raft = self.cluster.raft();
        let tenure = raft.read_state(|state| state.tenure());
        if tenure.agent == self.id {
            raft.note_ended_tenure(tenure.number);
        }
    }
}

#[derive(Default)]
pub(crate) struct Takeover {
    /// In development: whether another worker has served beside this one.
    has_old_data: bool,
}

impl Takeover {
    /// Called with each lease. `active` is the agent of the active worker.
    pub(crate) fn check(&mut self, link: &mut Link, active: Option<u64>) {
        match active {
            _ if link.hello.age_ms.is_none() => {}
            None => end_if_outdated(link),
            Some(_) if !link.gateway.node.is_for_development => {}
            // A reloader starts the next process while the lease of a killed one still runs.
            Some(agent) if agent != link.id => {
                self.has_old_data |= link.gateway.router().workers.staying(agent).is_some();
            }
            Some(_) => {
                if std::mem::take(&mut self.has_old_data) {
                    link.warn(Refused::Frame, code::OLD_DATA, OLD_DATA);
                }
            }
        }
    }
}

fn end_if_outdated(link: &mut Link) {
    let raft = link.cluster.raft();
    let (tenure, is_due) = raft.read_state(|state| (state.tenure(), state.must_restart(link.id)));
    let may_still_save = raft.ended_tenure().is_some_and(|(_, at)| at.elapsed() < EXIT_WAIT)
        && link.gateway.has_link(tenure.agent);
    if is_due && !may_still_save && link.phase.is(LinkStep::Serving) {
        link.end = Some(StreamEnd::OldData);
    }
}
