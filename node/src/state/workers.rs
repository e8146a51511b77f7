//! The workers of the cluster, and which of them holds each bucket of placement keys.
//!
//! A key falls into one of 65,536 *buckets*, so that clients cannot make the table grow. A bucket
//! belongs to a *holder*: the name of a worker. So a worker keeps its keys when it dials another
//! node. If several workers have one name, the one that connected first serves.
//!
//! The *epoch* of a key says when its present link got it, and grows with each move. It follows the
//! cluster's time, so that it also grows in a new cluster. Below feature level 4, it is 0.

use std::collections::BTreeMap;

use imbl::{OrdMap, Vector};

use super::buckets::BucketTable;
use super::change::Owner;
use super::change::feature_level::FeatureLevel;
use super::change::outcome::Outcome;
use super::change::worker_step::{LoadedData, WorkerStep};
use super::nodes::NodeTable;
use super::programs::{Program, Standing};
use super::tenure::{SINGLE_BUCKET, Tenure};

/// How long the buckets of a worker wait for it after its node has ended.
pub(super) const RETURN_MS: u64 = 2000;

/// The link of a worker to a node. It ends with the incarnation of that node.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct WorkerRow {
    pub(super) agent: u64,
    pub(super) owner: Owner,
    pub(super) name: u64,
    pub(super) program: Program,
    pub(super) standing: Standing,
    pub(super) data: Option<LoadedData>,
    /// Also true if its standing gives it no clients.
    pub(super) is_draining: bool,
    /// When it became the link that serves its name.
    pub(super) epoch: u64,
}

/// The link of the worker that serves a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyPlace {
    pub(crate) agent: u64,
    /// `None` for a key that is the name of a worker, and below feature level 4.
    pub(crate) epoch: Option<u64>,
}

/// When a change is applied.
#[derive(Clone, Copy)]
pub(super) struct Moment {
    pub(super) stamp_ms: u64,
    pub(super) level: FeatureLevel,
    pub(super) epoch: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Holder {
    /// How many buckets it has got, except at feature level 6. See also `new_holder`.
    pub(super) buckets: u32,
    /// When a change first found that no worker has this name.
    pub(super) missed_ms: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct WorkerTable {
    /// In the order in which the workers have connected.
    pub(super) rows: Vector<WorkerRow>,
    pub(super) holders: OrdMap<u64, Holder>,
    /// A bucket whose holder is not in `holders` is free.
    pub(super) buckets: BucketTable,
    pub(super) tenure: Tenure,
    /// The last program with handlers, from feature level 12 on. It stays while that program's
    /// workers are down, so that a server without handlers does not get their clients meanwhile.
    pub(super) served: Option<Program>,
    /// The epoch of the last change of this table.
    pub(super) epoch: u64,
}

pub(crate) fn bucket_of(key: u64) -> u16 {
    key as u16
}

impl WorkerTable {
    pub(super) fn apply_step(
        &mut self,
        nodes: &NodeTable,
        link: (Owner, u64),
        step: WorkerStep,
        now: Moment,
    ) -> Outcome {
        let outcome = self.change_rows(nodes, link, step, now);
        self.record_tenure(now.level);
        outcome
    }

    fn change_rows(
        &mut self,
        nodes: &NodeTable,
        (owner, agent): (Owner, u64),
        step: WorkerStep,
        now: Moment,
    ) -> Outcome {
        self.remove_ended(nodes, now);
        let at = self.rows.iter().position(|row| row.owner == owner && row.agent == agent);
        // From feature level 6 on, a link can move to another node. Its keys keep their epochs.
        // A worker that has added its first handler repeats the step, too.
        if let WorkerStep::Up { name, ref data, ref profile, .. } = step
            && let Some(row) =
                self.rows.iter_mut().find(|row| row.agent == agent && row.name == name)
        {
            row.owner = owner;
            row.data = row.data.or_else(|| data.as_deref().copied());
            let has_handlers = profile.as_ref().is_none_or(|profile| profile.has_handlers);
            if has_handlers && row.standing == Standing::LacksHandlers {
                row.standing = Standing::HasHandlers;
                let (program, data) = (row.program.clone(), row.data);
                self.serve_program(program, data);
            }
            return Outcome::Applied;
        }
        match (step, at) {
            (WorkerStep::Up { name, application, program, data, profile }, None) => {
                let channel = profile.as_ref().map_or("", |profile| &*profile.channel);
                let ignores_channel = profile.as_ref().is_some_and(|it| it.ignores_channel);
                let program = Program::new(&application, &program, channel, ignores_channel);
                let has_handlers = profile.is_none_or(|profile| profile.has_handlers);
                let standing = match self.standing_for(&program, has_handlers) {
                    Ok(standing) => standing,
                    Err(refusal) => return refusal,
                };
                let data = data.as_deref().copied();
                if has_handlers && now.level >= FeatureLevel::TWELFTH {
                    self.serve_program(program.clone(), data);
                }
                if now.level >= FeatureLevel::TWELFTH {
                    self.tenure.note_return(data);
                }
                // A worker without clients must not stand in for a serving one of the same name.
                let name = if standing.takes_clients() { name } else { agent };
                self.rows.push_back(WorkerRow {
                    agent,
                    owner,
                    name,
                    program,
                    standing,
                    data,
                    is_draining: !standing.takes_clients(),
                    epoch: now.epoch,
                });
                if standing.takes_clients() {
                    let holder = self.new_holder(now.level);
                    self.holders.entry(name).or_insert(holder).missed_ms = None;
                }
            }
            (WorkerStep::Draining, Some(at)) => self.rows[at].is_draining = true,
            (WorkerStep::Gone { may_return }, Some(at)) => {
                let name = self.rows[at].name;
                self.remove_rows(now, |row| row.owner == owner && row.agent == agent);
                if !may_return && self.rows.iter().all(|row| row.name != name) {
                    self.holders.remove(&name);
                }
            }
            (WorkerStep::Up { .. }, Some(_)) | (_, None) => {}
        }
        Outcome::Applied
    }

    /// The standing that a new worker would get, or why it is refused.
    pub(super) fn standing_for(
        &self,
        program: &Program,
        has_handlers: bool,
    ) -> Result<Standing, Outcome> {
        let serving = || self.rows.iter().filter(|row| row.standing.takes_clients());
        let is_foreign = self.served.as_ref().is_some_and(|it| it.refusal_of(program).is_some());
        if has_handlers {
            // A worker of the served program may not have added its handlers yet.
            let mut rivals =
                serving().filter(|row| is_foreign || row.standing == Standing::HasHandlers);
            let refusal = rivals.find_map(|row| row.program.refusal_of(program));
            return refusal.map_or(Ok(Standing::HasHandlers), Err);
        }
        let mut programs = serving().map(|row| &row.program).chain(&self.served);
        if let Some(refusal) = programs.find_map(|other| other.refusal_of_emits(program)) {
            Err(refusal)
        } else if is_foreign || serving().any(|row| row.program.refusal_of(program).is_some()) {
            Ok(Standing::OnlyEmits)
        } else {
            Ok(Standing::LacksHandlers)
        }
    }

    /// Whether the served application has Redis channels, and `channel` is none of them.
    pub(super) fn is_foreign_channel(&self, channel: &str) -> bool {
        let serving = self.rows.iter().filter(|row| row.standing.takes_clients());
        let programs = serving.map(|row| &row.program).chain(&self.served);
        let mut own = programs.map(|it| &*it.channel).filter(|it| !it.is_empty()).peekable();
        own.peek().is_some() && own.all(|it| it != channel)
    }

    /// Remembers a program with handlers, and displaces the workers that must not stay beside it.
    fn serve_program(&mut self, program: Program, data: Option<LoadedData>) {
        for row in self.rows.iter_mut() {
            let refusal = match row.standing {
                Standing::LacksHandlers => program.refusal_of(&row.program),
                Standing::OnlyEmits => program.refusal_of_emits(&row.program),
                Standing::HasHandlers | Standing::Displaced => None,
            };
            if refusal.is_some() {
                if row.standing.takes_clients() {
                    self.holders.remove(&row.name);
                    self.tenure.hand_to(data);
                }
                row.standing = Standing::Displaced;
                row.is_draining = true;
            }
        }
        self.served = Some(program.completed_by(self.served.as_ref()));
    }

    /// Whether the buckets of a worker that returns may have gone to another one.
    pub(super) fn has_lost_keys(&self, name: u64) -> bool {
        !self.holders.contains_key(&name) && !self.holders.is_empty()
    }

    /// Gives a free bucket to the worker with the fewest.
    pub(super) fn place(&mut self, nodes: &NodeTable, bucket: u16, now: Moment) {
        self.remove_ended(nodes, now);
        if self.buckets.get(bucket).is_some_and(|row| self.holders.contains_key(&row.holder)) {
            return;
        }
        let names = self.candidates(bucket).map(|row| row.name);
        let count = |name: u64| self.holders.get(&name).map_or(0, |holder| holder.buckets);
        let chosen = if now.level >= FeatureLevel::SEVENTH {
            self.choose_in_turn(names).map(|name| (name, self.received(name).saturating_add(1)))
        } else if now.level == FeatureLevel::SIXTH {
            names.min_by_key(|name| self.buckets.load_of(*name)).map(|name| (name, count(name)))
        } else {
            names.min_by_key(|name| count(*name)).map(|name| (name, count(name) + 1))
        };
        if let Some((name, count)) = chosen {
            self.buckets.give(bucket, name, now.epoch);
            self.holders.entry(name).or_default().buckets = count;
        }
    }

    fn candidates(&self, bucket: u16) -> impl Iterator<Item = &WorkerRow> {
        let is_admitted =
            move |row: &WorkerRow| bucket != SINGLE_BUCKET || self.tenure.admits(row.data);
        self.rows.iter().filter(move |row| !row.is_draining && is_admitted(row))
    }

    /// The link that serves the keys of a name.
    fn serving_row(&self, name: u64) -> Option<&WorkerRow> {
        self.rows.iter().find(|row| row.name == name && row.standing.takes_clients())
    }

    fn single_holder(&self) -> Option<u64> {
        let holder = self.buckets.get(SINGLE_BUCKET)?.holder;
        self.holders.contains_key(&holder).then_some(holder)
    }

    /// Called after each change that can move the single key. A holder without a link may return.
    pub(super) fn record_tenure(&mut self, level: FeatureLevel) {
        if level < FeatureLevel::ELEVENTH {
            return;
        }
        let Some(holder) = self.single_holder() else { return self.tenure.end() };
        if let Some(row) = self.serving_row(holder) {
            self.tenure.offer(row.agent, row.data);
        }
    }

    /// Whether this worker has old data, and either holds the single key or has no rival for it.
    pub(super) fn must_restart(&self, agent: u64) -> bool {
        let row = self.rows.iter().find(|row| row.agent == agent && row.standing.takes_clients());
        let Some(row) = row else { return false };
        let is_chosen = || {
            self.single_holder() == Some(row.name) || self.candidates(SINGLE_BUCKET).count() == 0
        };
        self.tenure.has_ended && !self.tenure.admits(row.data) && is_chosen()
    }

    /// Nobody knows whether an unused key returns. So of two buckets, one goes by the buckets in
    /// use, and one by all received buckets. Their order varies. Otherwise an application that
    /// alternates short and long visits would get all long ones at one worker.
    fn choose_in_turn(&self, names: impl Iterator<Item = u64>) -> Option<u64> {
        const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;
        let turn: u64 = self.holders.keys().map(|name| u64::from(self.received(*name))).sum();
        let by_use = turn % 2 == (turn / 2).wrapping_mul(GOLDEN_RATIO) >> 63;
        names.min_by_key(|name| {
            let in_use = self.buckets.load_of(*name).in_use;
            let received = self.received(*name);
            if by_use { (in_use, received) } else { (received, in_use) }
        })
    }

    /// The held buckets stand in for those that feature level 6 has not counted.
    fn received(&self, name: u64) -> u32 {
        let counted = self.holders.get(&name).map_or(0, |holder| holder.buckets);
        counted.max(self.buckets.load_of(name).held)
    }

    /// A new worker catches up with the keys that the others have in use, not with their past.
    fn new_holder(&self, level: FeatureLevel) -> Holder {
        let unused = |name: &u64| self.received(*name) - self.buckets.load_of(*name).in_use;
        let fewest = self.holders.keys().map(unused).min().unwrap_or(0);
        Holder { buckets: if level >= FeatureLevel::SEVENTH { fewest } else { 0 }, missed_ms: None }
    }

    /// Whether the holder of the bucket has a link that serves its keys now.
    pub(super) fn is_served(&self, nodes: &NodeTable, bucket: u16) -> bool {
        let link = self.buckets.get(bucket).and_then(|row| self.serving_row(row.holder));
        link.is_some_and(|link| nodes.is_alive(link.owner))
    }

    /// How many buckets are not free.
    pub(super) fn held_buckets(&self) -> u64 {
        self.holders.keys().map(|name| u64::from(self.buckets.load_of(*name).held)).sum()
    }

    /// If a removed row has served its name, the next row with that name begins a new epoch.
    fn remove_rows(&mut self, now: Moment, is_gone: impl Fn(&WorkerRow) -> bool) {
        let mut is_served = BTreeMap::new();
        for mut row in std::mem::take(&mut self.rows) {
            if is_gone(&row) {
                is_served.entry(row.name).or_insert(false);
                continue;
            }
            if is_served.insert(row.name, true) == Some(false) {
                row.epoch = now.epoch;
            }
            self.rows.push_back(row);
        }
    }

    /// Removes the workers of ended incarnations, and the holders that have not returned in time.
    fn remove_ended(&mut self, nodes: &NodeTable, now: Moment) {
        let stamp_ms = now.stamp_ms;
        // These workers have connected below the level.
        if self.served.is_none() && now.level >= FeatureLevel::TWELFTH {
            let row = self.rows.iter().find(|row| row.standing == Standing::HasHandlers);
            self.served = row.map(|row| row.program.clone());
        }
        if self.rows.iter().any(|row| !nodes.is_alive(row.owner)) {
            self.remove_rows(now, |row| !nodes.is_alive(row.owner));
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

    /// A key that is a worker's name needs no bucket. If the link that serves a name has ended
    /// with its node, the next one begins only when a change has given it its epoch.
    pub(super) fn place_of(&self, nodes: &NodeTable, key: u64) -> Option<KeyPlace> {
        let bucket = match self.holders.contains_key(&key) {
            true => None,
            false => Some(self.buckets.get(bucket_of(key))?),
        };
        let name = bucket.map_or(key, |bucket| bucket.holder);
        let row = self.serving_row(name)?;
        if key == u64::from(SINGLE_BUCKET) && !self.tenure.admits(row.data) {
            return None;
        }
        let epoch = bucket.map(|bucket| bucket.epoch.max(row.epoch));
        nodes.is_alive(row.owner).then_some(KeyPlace { agent: row.agent, epoch })
    }

    pub(super) fn oldest_serving_agent(&self, nodes: &NodeTable) -> Option<u64> {
        let oldest = self.rows.iter().find(|row| !row.is_draining && nodes.is_alive(row.owner));
        oldest.map(|row| row.agent)
    }
}
