//! The workers of the cluster, and which of them holds each bucket of placement keys.
//!
//! A key falls into one of 65,536 *buckets*, so that clients cannot make the table grow. A bucket
//! belongs to a *holder*: the name of a worker. So a worker keeps its keys when it dials another
//! node. If several workers have one name, the one that connected first serves.

use imbl::{OrdMap, Vector};

use super::change::Owner;
use super::change::level_three::WorkerStep;
use super::change::outcome::Outcome;
use super::nodes::NodeTable;

/// How long the buckets of a worker wait for it after its node has ended.
pub(super) const RETURN_MS: u64 = 2000;

/// The link of a worker to a node. It ends with the incarnation of that node.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct WorkerRow {
    pub(super) agent: u64,
    pub(super) owner: Owner,
    pub(super) name: u64,
    pub(super) application: Box<str>,
    pub(super) is_draining: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Holder {
    pub(super) buckets: u32,
    /// When a change first found that no worker has this name.
    pub(super) missed_ms: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct WorkerTable {
    /// In the order in which the workers have connected.
    pub(super) rows: Vector<WorkerRow>,
    pub(super) holders: OrdMap<u64, Holder>,
    /// The holder of each bucket. A bucket whose holder is not in `holders` is free.
    pub(super) buckets: OrdMap<u16, u64>,
}

pub(crate) fn bucket_of(key: u64) -> u16 {
    key as u16
}

impl WorkerTable {
    pub(super) fn apply_step(
        &mut self,
        nodes: &NodeTable,
        (owner, agent): (Owner, u64),
        step: WorkerStep,
        stamp_ms: u64,
    ) -> Outcome {
        self.remove_ended(nodes, stamp_ms);
        let at = self.rows.iter().position(|row| row.owner == owner && row.agent == agent);
        match (step, at) {
            (WorkerStep::Up { name, application }, None) => {
                if let Some(other) = self.rows.iter().find(|row| *row.application != *application) {
                    return Outcome::OtherApplication((*other.application).into());
                }
                let application = (*application).into();
                self.rows.push_back(WorkerRow {
                    agent,
                    owner,
                    name,
                    application,
                    is_draining: false,
                });
                self.holders.entry(name).or_default().missed_ms = None;
            }
            (WorkerStep::Draining, Some(at)) => self.rows[at].is_draining = true,
            (WorkerStep::Gone { may_return }, Some(at)) => {
                let name = self.rows.remove(at).name;
                if !may_return && self.rows.iter().all(|row| row.name != name) {
                    self.holders.remove(&name);
                }
            }
            (WorkerStep::Up { .. }, Some(_)) | (_, None) => {}
        }
        Outcome::Applied
    }

    /// Gives a free bucket to the worker with the fewest.
    pub(super) fn place(&mut self, nodes: &NodeTable, bucket: u16, stamp_ms: u64) {
        self.remove_ended(nodes, stamp_ms);
        if self.buckets.get(&bucket).is_some_and(|name| self.holders.contains_key(name)) {
            return;
        }
        let names = self.rows.iter().filter(|row| !row.is_draining).map(|row| row.name);
        let count = |name: &u64| self.holders.get(name).map_or(0, |holder| holder.buckets);
        if let Some(name) = names.min_by_key(count) {
            self.buckets.insert(bucket, name);
            self.holders.entry(name).or_default().buckets += 1;
        }
    }

    /// Removes the workers of ended incarnations, and the holders that have not returned in time.
    fn remove_ended(&mut self, nodes: &NodeTable, stamp_ms: u64) {
        if self.rows.iter().any(|row| !nodes.is_alive(row.owner)) {
            self.rows = self.rows.iter().filter(|row| nodes.is_alive(row.owner)).cloned().collect();
        }
        let mut present: Vec<u64> = self.rows.iter().map(|row| row.name).collect();
        present.sort_unstable();
        let missing = self.holders.keys().filter(|name| present.binary_search(name).is_err());
        for name in missing.copied().collect::<Vec<_>>() {
            let missed_ms =
                *self.holders.entry(name).or_default().missed_ms.get_or_insert(stamp_ms);
            if stamp_ms >= missed_ms.saturating_add(RETURN_MS) {
                self.holders.remove(&name);
            }
        }
    }

    /// The agent of the worker that serves a key. A key that is a worker's name needs no bucket.
    pub(super) fn agent_of(&self, nodes: &NodeTable, key: u64) -> Option<u64> {
        let name = if self.holders.contains_key(&key) {
            key
        } else {
            *self.buckets.get(&bucket_of(key))?
        };
        let row = self.rows.iter().find(|row| row.name == name && nodes.is_alive(row.owner))?;
        Some(row.agent)
    }

    pub(super) fn takes_buckets(&self, nodes: &NodeTable) -> bool {
        self.rows.iter().any(|row| !row.is_draining && nodes.is_alive(row.owner))
    }
}
