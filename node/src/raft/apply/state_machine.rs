//! The state machine that openraft drives: applies entries, takes snapshots and installs them.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use std::{io, mem};

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use openraft::storage::{ApplyResponder, EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use tokio::time::Instant;
use tracing::{error, info, warn};

use super::apply_outputs::ApplyOutputs;
use super::compaction::SnapshotSize;
use super::effect_batch::EffectBatch;
use super::packet_states::KeptEntry;
use super::view::SharedState;
use crate::metrics;
use crate::net::Progress;
use crate::raft::base::types::{
    Entry, LogId, ProposalResult, Snapshot, SnapshotMeta, StoredMembership, TypeConfig,
};
use crate::raft::network::wire::{decode_proposal, decode_with_markers};
use crate::raft::storage::log::SyncWaiter;
use crate::raft::storage::snapshot_files::{Snapshots, decode_state};
use crate::state::{Applied, Change, LogPosition, MANY_SOCKETS, Owner, Proposal, State, Verdict};

/// How many entries are applied, at most, before their effects are handed over. Each batch
/// reserves memory for this many entries.
const MAX_BATCH: usize = 32;

/// After the entry that completes this many changes, heartbeats get a turn. They share the thread.
/// A change counts with its weight, and with each socket that it visits.
const CHANGES_WITHOUT_PAUSE: usize = 1024;

/// How often an entry that takes long reports that it is still being applied.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// Changes the replicated state, and knows the last entry that was applied. openraft's apply task
/// owns it.
#[derive(Debug)]
pub(crate) struct StateMachine {
    /// Only the state machine changes it.
    view: Arc<SharedState>,
    applied: Option<LogId>,
    membership: StoredMembership,
    outputs: Arc<ApplyOutputs>,
    snapshots: Snapshots,
    /// The last entry of the snapshot that is on disk. When openraft installs that snapshot, it
    /// need not be written again.
    stored_snapshot: Option<LogId>,
    /// The changes of the current entry. The field keeps the allocated memory for the next one.
    changes: Vec<Applied>,
    /// The changes that were applied since the last pause.
    changes_in_a_row: usize,
    sync_waiter: Option<SyncWaiter>,
    snapshot_size: SnapshotSize,
    progress: Vec<Progress>,
}

impl StateMachine {
    pub(crate) fn new(
        view: Arc<SharedState>,
        outputs: Arc<ApplyOutputs>,
        snapshots: Snapshots,
    ) -> Self {
        Self {
            view,
            applied: None,
            membership: StoredMembership::default(),
            outputs,
            snapshots,
            stored_snapshot: None,
            changes: Vec::new(),
            changes_in_a_row: 0,
            sync_waiter: None,
            snapshot_size: SnapshotSize::default(),
            progress: Vec::new(),
        }
    }

    /// The size of the newest snapshot.
    pub(crate) fn snapshot_size(&self) -> SnapshotSize {
        self.snapshot_size.clone()
    }

    /// With a `sync_waiter`, a snapshot is stored only after the log has stored all its earlier
    /// writes.
    pub(crate) fn with_sync_waiter(self, sync_waiter: Option<SyncWaiter>) -> Self {
        Self { sync_waiter, ..self }
    }

    /// An entry that takes long counts as a transfer that moves, for each of these. So other changes
    /// wait instead of timing out, and the lag does not count as a sickness.
    pub(crate) fn reporting_to(self, progress: Vec<Progress>) -> Self {
        Self { progress, ..self }
    }

    /// Applies one entry, and adds its results to `batch`.
    async fn apply_entry(
        &mut self,
        entry: &Entry,
        batch: &mut EffectBatch,
    ) -> io::Result<ProposalResult> {
        let index = entry.log_id.index;
        let mut result = ProposalResult::default();
        match &entry.payload {
            EntryPayload::Blank => self.view.change(|state| state.advance_to(index)),
            EntryPayload::Membership(membership) => {
                self.view.change(|state| state.advance_to(index));
                self.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
            }
            // A proposal that cannot be read stops the node: a newer version wrote it, or it is
            // damaged. If the node skipped it, its state would differ from that of the other nodes.
            EntryPayload::Normal(data) => {
                let (mut proposal, markers) = decode_with_markers(&data.0)?;
                batch.add_markers(&self.outputs, index, proposal.node, &markers);
                let last_seq =
                    |node| self.view.read_state(|state| Some(state.node(node)?.last_seq));
                self.outputs.planted.renumber(&mut proposal, last_seq);
                let visits = self.view.read_state(|state| state.visits(&proposal.changes));
                let weight: usize = proposal.changes.iter().map(Change::weight).sum();
                self.changes_in_a_row += visits + weight;
                result = if visits >= MANY_SOCKETS {
                    Box::pin(self.apply_on_other_thread(index, proposal, batch)).await?
                } else {
                    self.apply_here(index, proposal, batch)
                };
            }
        }
        self.applied = Some(entry.log_id);
        Ok(result)
    }

    fn apply_here(
        &mut self,
        index: u64,
        proposal: Proposal,
        batch: &mut EffectBatch,
    ) -> ProposalResult {
        let level = self.view.agreed_level().get();
        let is_step = |change: &Change| change.is_step(level);
        let is_wide = proposal.changes.iter().any(|change| change.is_wide() && !is_step(change));
        if is_wide || proposal.changes.iter().any(is_step) {
            self.changes_in_a_row += CHANGES_WITHOUT_PAUSE;
        }
        let head = ProposalHead::of(index, &proposal, &self.outputs, &self.view);
        let apply =
            |state: &mut State| head.apply(state, proposal, &self.outputs, &mut self.changes);
        let verdict = if is_wide { self.view.change_copy(apply) } else { self.view.change(apply) };
        head.add_results(&self.outputs, &self.view, verdict, &mut self.changes, batch)
    }

    /// This thread goes on with heartbeats and leases meanwhile. Later entries wait.
    async fn apply_on_other_thread(
        &self,
        index: u64,
        proposal: Proposal,
        batch: &mut EffectBatch,
    ) -> io::Result<ProposalResult> {
        // The packets of earlier entries need not wait.
        mem::take(batch).deliver(&self.outputs, &self.view).await;
        let (outputs, view) = (self.outputs.clone(), self.view.clone());
        // The last copy of the old state frees its rows. That must not be the copy of a reader.
        let before = view.load();
        let mut applying = pin!(self.snapshots.run(move || {
            let head = ProposalHead::of(index, &proposal, &outputs, &view);
            let mut changes = Vec::new();
            let verdict =
                view.change_copy(|state| head.apply(state, proposal, &outputs, &mut changes));
            let mut batch = EffectBatch::begin(&outputs);
            (head.add_results(&outputs, &view, verdict, &mut changes, &mut batch), batch)
        }));
        let result;
        (result, *batch) = loop {
            match tokio::time::timeout(PROGRESS_INTERVAL, &mut applying).await {
                Ok(applied) => break applied?,
                Err(_elapsed) => self.progress.iter().for_each(|it| it.note(Instant::now())),
            }
        };
        self.snapshots.drop_later(before);
        Ok(result)
    }

    fn meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() }
    }
}

/// What is still needed of a proposal after the state has consumed it.
struct ProposalHead {
    index: u64,
    proposer: Owner,
    first_seq: u64,
    stamp_ms: u64,
    begins_drain: bool,
    /// Only while `watch` waits for a packet of this node.
    kept: Option<Arc<KeptEntry>>,
}

impl ProposalHead {
    fn of(index: u64, proposal: &Proposal, outputs: &ApplyOutputs, view: &SharedState) -> Self {
        let is_own = proposal.node == outputs.me;
        Self {
            kept: is_own.then(|| outputs.packet_states.keep(view, index, proposal)).flatten(),
            index,
            proposer: Owner { node: proposal.node, incarnation: proposal.incarnation },
            first_seq: proposal.first_seq,
            stamp_ms: proposal.stamp_ms,
            begins_drain: proposal.changes.iter().any(|it| matches!(it, Change::NodeDraining)),
        }
    }

    fn apply(
        &self,
        state: &mut State,
        proposal: Proposal,
        outputs: &ApplyOutputs,
        changes: &mut Vec<Applied>,
    ) -> Verdict {
        let verdict = state.apply(self.index, proposal, changes);
        outputs.history.add_entry(state, self.stamp_ms);
        verdict
    }

    /// Moves the results of the proposal from `changes` into `batch`.
    fn add_results(
        self,
        outputs: &ApplyOutputs,
        view: &SharedState,
        verdict: Verdict,
        changes: &mut Vec<Applied>,
        batch: &mut EffectBatch,
    ) -> ProposalResult {
        let Self { index, proposer, first_seq, stamp_ms, begins_drain, kept } = self;
        if begins_drain {
            batch.note_changed_peers();
        }
        if let Verdict::Gap { expected } = verdict {
            let node = proposer.node;
            let name = view.read_state(|state| Some(state.node(node)?.up.name.to_string()));
            error!(node, name, first_seq, expected, "a node's proposals have a gap");
        }
        if proposer.node == outputs.me {
            // Each packet may have a waiter.
            Applied::split_runs(changes);
        }
        outputs.own_packets.unpack(proposer, changes);
        if proposer.node == outputs.me {
            outputs.history.add_own_entry(view, changes, stamp_ms);
        }
        if let Some(entry) = kept {
            outputs.packet_states.answer(&entry, changes);
        }
        for mut change in changes.drain(..) {
            outputs.planted.shift_backlog(&mut change.effects);
            let position = LogPosition::of(index, first_seq, change.seq);
            batch.add(outputs, view, position, proposer, change);
        }
        ProposalResult { refused: !matches!(verdict, Verdict::Applied { .. }) }
    }
}

/// Applies `entries` to `state`, to inspect the data of a node that is not running.
pub(crate) fn replay(state: &mut State, entries: Vec<Entry>) -> io::Result<()> {
    let mut changes = Vec::new();
    for entry in entries {
        match entry.payload {
            EntryPayload::Normal(data) => {
                let proposal = decode_proposal(&data.0)?;
                state.apply(entry.log_id.index, proposal, &mut changes);
                changes.clear();
            }
            EntryPayload::Blank | EntryPayload::Membership(_) => {
                state.advance_to(entry.log_id.index);
            }
        }
    }
    Ok(())
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied, self.membership.clone()))
    }

    /// Applies all entries that are ready, then hands over their effects, then answers their
    /// proposers. The last two steps happen once for each batch.
    async fn apply<Strm>(&mut self, entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let outputs = self.outputs.clone();
        let mut answers: Vec<(ApplyResponder<TypeConfig>, ProposalResult)> = Vec::new();
        let mut ready = entries.ready_chunks(MAX_BATCH);
        while let Some(chunk) = ready.next().await {
            let mut chunk = chunk.into_iter();
            while chunk.len() > 0 {
                let mut batch = EffectBatch::begin(&outputs);
                while self.changes_in_a_row < CHANGES_WITHOUT_PAUSE
                    && let Some(item) = chunk.next()
                {
                    let (entry, responder) = item?;
                    let result =
                        self.apply_entry(&entry, &mut batch).await.inspect_err(|error| {
                            let index = entry.log_id.index;
                            outputs.set_failure(format!("log entry {index}: {error}"));
                        })?;
                    answers.extend(responder.map(|responder| (responder, result)));
                }
                batch.deliver(&outputs, &self.view).await;
                for (responder, result) in answers.drain(..) {
                    responder.send(result);
                }
                if self.changes_in_a_row >= CHANGES_WITHOUT_PAUSE {
                    self.changes_in_a_row = 0;
                    // Unlike `yield_to_ready`, this also polls the sockets.
                    tokio::task::yield_now().await;
                }
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder {
            state: State::clone(&self.view.load()),
            meta: self.meta(),
            snapshots: self.snapshots.clone(),
            sync_waiter: self.sync_waiter.clone(),
            snapshot_size: self.snapshot_size.clone(),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: Bytes) -> io::Result<()> {
        // To decode a large state takes seconds. Another thread does it, because this node must
        // renew its lease meanwhile.
        let (bytes, keys) =
            (snapshot.clone(), self.view.read_state(|state| state.session_keys().clone()));
        let decode = move || Ok::<_, io::Error>(decode_state(bytes)?.with_session_keys(keys));
        let state = self.snapshots.run(decode).await??;
        self.snapshot_size.set(snapshot.len());
        if self.stored_snapshot.is_none() || self.stored_snapshot != meta.last_log_id {
            // openraft may have just truncated entries that contradict the snapshot. If a power cut
            // kept them beside it, the node could not start again.
            if let Some(sync_waiter) = &self.sync_waiter {
                sync_waiter.wait_synced().await?;
            }
            self.snapshots.store(Snapshot { meta: meta.clone(), snapshot }).await?;
            self.stored_snapshot = meta.last_log_id;
        }
        info!(index = state.index(), "snapshot installed");
        let before = self.view.replace(state);
        self.snapshots.run(move || drop(before)).await?;
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.outputs.snapshot_installed(&self.view.load()).await;
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let newest = match self.snapshots.newest().await {
            // The state in memory already has all that the file had.
            lost @ (Ok(None) | Err(_)) if self.snapshot_size.get() > 0 => {
                let error = lost.err().unwrap_or_else(|| io::ErrorKind::NotFound.into());
                warn!(%error, "cannot read the snapshot, so this node takes a new one; check its disk");
                metrics::SNAPSHOTS_DAMAGED.add(1);
                Some(self.get_snapshot_builder().await.build_snapshot().await?)
            }
            newest => newest?,
        };
        self.stored_snapshot = newest.as_ref().and_then(|snapshot| snapshot.meta.last_log_id);
        Ok(newest)
    }
}

/// Writes a snapshot of the state as it was when the builder was made. Entries are applied
/// meanwhile.
pub(crate) struct SnapshotBuilder {
    state: State,
    meta: SnapshotMeta,
    snapshots: Snapshots,
    sync_waiter: Option<SyncWaiter>,
    snapshot_size: SnapshotSize,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        // The other thread takes the state and also drops it: to free the rows that only this copy
        // still has takes a while too.
        let state = mem::take(&mut self.state);
        let index = state.index();
        let bytes = self.snapshots.run(move || Bytes::from(state.encode())).await?;
        self.snapshot_size.set(bytes.len());
        let snapshot = Snapshot { meta: self.meta.clone(), snapshot: bytes };
        // An entry is applied once a majority has stored it. This node need not be part of that
        // majority.
        if let Some(sync_waiter) = &self.sync_waiter {
            sync_waiter.wait_synced().await?;
        }
        self.snapshots.store_own(snapshot.clone()).await?;
        info!(index, bytes = snapshot.snapshot.len(), "snapshot taken");
        Ok(snapshot)
    }
}

/// The handle of openraft.
pub(crate) type Consensus = openraft::Raft<TypeConfig, StateMachine>;
