//! The present link and the last applied call of each worker's process.

use std::collections::BTreeSet;

use imbl::OrdMap;

use super::State;
use super::change::calls::{CallerLink, CallerUp, Calls};
use super::change::outcome::Outcome;
use super::change::{ChangeContext, Incarnation};

/// A row outlives its link by at least this time.
const KEPT_MS: u64 = 5 * 60 * 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Caller {
    /// The number of the present link.
    pub(crate) link: u64,
    pub(super) agent: u64,
    /// That of the link's node.
    pub(crate) incarnation: Incarnation,
    pub(crate) applied: u64,
    /// Up to this number, only removals may be repeated. Either another worker has got the
    /// placement keys since, or the state no longer knows whether it has applied these calls.
    pub(crate) outdated: u64,
    /// When a change first found that the link has ended.
    pub(super) ended_ms: Option<u64>,
}

/// By the id of the process.
pub(super) type Callers = OrdMap<u64, Caller>;

impl State {
    pub(crate) fn caller(&self, process: u64) -> Option<Caller> {
        self.callers.get(&process).copied()
    }

    /// Whether the worker's process has a later link.
    pub(crate) fn is_link_replaced(&self, link: CallerLink) -> bool {
        self.caller(link.process).is_some_and(|row| row.link > link.number)
    }

    /// A stalled node can commit this change after the worker has given its link up.
    pub(super) fn caller_up(&mut self, context: ChangeContext, up: &CallerUp) -> Outcome {
        self.expire_callers(context.stamp_ms);
        if self.is_link_replaced(up.link) {
            return Outcome::LinkReplaced;
        }
        let known = self.caller(up.link.process);
        let has_lost_keys = up.holder.is_some_and(|name| self.workers.has_lost_keys(name));
        let row = Caller {
            link: up.link.number,
            agent: up.agent,
            incarnation: context.owner.incarnation,
            applied: known.map_or(0, |row| row.applied),
            outdated: known.filter(|_| !has_lost_keys).map_or(up.sent, |row| row.outdated),
            ended_ms: None,
        };
        self.callers.insert(up.link.process, row);
        Outcome::Applied
    }

    /// A link that its worker has released can outlive its row.
    pub(super) fn admit_calls(&mut self, calls: Calls) -> Outcome {
        match self.callers.get_mut(&calls.link.process) {
            Some(row) if row.link > calls.link.number => return Outcome::LinkReplaced,
            Some(row) => row.applied = row.applied.max(calls.last),
            None => {}
        }
        Outcome::Applied
    }

    fn expire_callers(&mut self, now_ms: u64) {
        let live = self.workers.rows.iter().filter(|row| self.nodes.is_alive(row.owner));
        let agents: BTreeSet<u64> = live.map(|row| row.agent).collect();
        let ended = self.callers.iter().filter(|(_, row)| !agents.contains(&row.agent));
        for (process, row) in ended.map(|(process, row)| (*process, *row)).collect::<Vec<_>>() {
            match row.ended_ms {
                None => self.callers.insert(process, Caller { ended_ms: Some(now_ms), ..row }),
                Some(ms) if now_ms >= ms.saturating_add(KEPT_MS) => self.callers.remove(&process),
                Some(_) => None,
            };
        }
    }
}
