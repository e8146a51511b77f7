//! Applies each call of a worker once, although the worker resends calls on its next link.
//!
//! This is the pattern of *client sessions* (Ongaro, "Consensus: Bridging Theory and Practice",
//! section 6.3), with the worker's process as the client. Each call has a sequence number, and the
//! state has that of the last applied one (`state/callers.rs`). A new link first shuts the old one
//! out in the log. Its `welcome` then tells the worker which calls it must resend.

use crate::gateway::agent::link::Link;
use crate::gateway::agent::link::worker_stream::StreamEnd;
use crate::gateway::gaps::Checkpoint;
use crate::gateway::placement::hash_of;
#[cfg(feature = "planted-bugs")]
use crate::gateway::planted::GatewayBug;
use crate::raft::Persistence;
use crate::state::{Caller, CallerLink, CallerUp, Calls, Change, Incarnation};

/// The worker gets `settled` with each tick, and after calls of this size. One frame for each commit
/// would double the messages of the link.
const SETTLE_BYTES: usize = 256 << 10;

#[derive(Default)]
pub(crate) struct ClientSession {
    /// Set once the link is in the log, or in the queue before all its calls.
    pub(crate) link: Option<CallerLink>,
    pub(crate) last_run: u64,
    /// The last call whose change the queue has accepted.
    last_queued: u64,
    /// The last value of `settled`.
    told: Option<u64>,
    /// The size of the calls since then.
    bytes: usize,
    /// See [`Caller::outdated`].
    pub(crate) outdated: u64,
    /// This node is the whole cluster, and has restarted since the worker's last link.
    pub(crate) follows_restart: bool,
    /// The incarnation of the node that had the worker's last link.
    previous_node: Option<Incarnation>,
    /// The checkpoint that the nodes already watch, until it is in the queue.
    pub(crate) checkpoint: Option<Checkpoint>,
}

impl ClientSession {
    pub(crate) fn note_run(&mut self, number: u64, bytes: usize, is_queued: bool) {
        self.last_run = number;
        self.bytes += bytes;
        #[cfg(feature = "planted-bugs")]
        let is_queued = is_queued && !GatewayBug::CallsSettleEarly.is_planted();
        if is_queued {
            self.last_queued = number;
        }
    }

    /// Only a `settled` tells the worker that its node has a lease again.
    pub(crate) fn note_fence(&mut self) {
        self.told = None;
    }

    pub(crate) fn is_due(&self) -> bool {
        self.bytes >= SETTLE_BYTES
    }
}

impl Link {
    /// Proposes the link. Returns false if the queue has refused it.
    pub(crate) fn register_calls(&mut self) -> bool {
        let raft = self.cluster.raft();
        let hello = &self.hello.calls;
        let link = CallerLink { process: self.process, number: hello.link };
        let holder = self.placement().is_some().then(|| self.holder_name());
        let up = CallerUp { link, agent: self.id, sent: hello.sent, holder };
        let previous = raft.read_state(|state| state.caller(link.process));
        self.session.previous_node = previous.map(|row| row.incarnation);
        self.session.follows_restart = raft.is_single_node()
            && previous.is_some_and(|row| row.incarnation != self.outage.incarnation());
        let change = Change::CallerUp(up.into());
        let admission = raft.proposals().persist_without_receipt(change, self.as_agent());
        self.session.link = admission.ok().map(|()| link);
        self.session.link.is_some()
    }

    /// The name under which the worker holds placement keys.
    pub(crate) fn holder_name(&self) -> u64 {
        if self.hello.name.is_empty() { self.id } else { hash_of(&self.hello.name) }
    }

    /// Returns `settled` of the `welcome`. The link must be listed.
    pub(crate) fn resume_calls(&mut self) -> Result<u64, StreamEnd> {
        if self.is_replaced() {
            return Err(StreamEnd::Replaced);
        }
        let row = self.caller();
        self.session.outdated = row.map_or(0, |row| row.outdated);
        let applied = row.map_or(0, |row| row.applied);
        // The `welcome` of a move has no `settled`, so the next tick sends it.
        self.session.told = self.hello.ticket.is_none().then_some(applied);
        #[cfg(feature = "planted-bugs")]
        if GatewayBug::CallsRepeatTwice.is_planted() {
            return Ok(0);
        }
        Ok(applied)
    }

    /// Whether the node of the last link can still pass its clients' events to another worker.
    pub(crate) fn is_previous_node_alive(&self) -> bool {
        let peers = self.cluster.heard_peers().into_iter().filter(|(_, is_heard)| *is_heard);
        let mut alive = peers.map(|(peer, _)| peer.incarnation).chain([self.outage.incarnation()]);
        alive.any(|it| Some(it) == self.session.previous_node)
    }

    fn caller(&self) -> Option<Caller> {
        let link = self.session.link?;
        self.cluster.raft().read_state(|state| state.caller(link.process))
    }

    /// Whether the state skips the changes of this link.
    pub(crate) fn is_replaced(&self) -> bool {
        let raft = self.cluster.raft();
        self.session.link.is_some_and(|link| raft.read_state(|state| state.is_link_replaced(link)))
    }

    /// Includes the calls that wait for a lost quorum.
    pub(crate) fn has_uncommitted_calls(&self) -> bool {
        self.caller().is_some_and(|row| row.applied < self.session.last_queued)
    }

    /// A node without a lease cannot tell a cut from a lost quorum. So the worker keeps even the
    /// calls that have failed, and repeats them if the others have declared this node dead.
    pub(crate) fn settle_calls(&mut self) {
        // The lease is read first, because a new one may belong to the next incarnation.
        let raft = self.cluster.raft();
        if raft.proposals().is_fenced() || raft.lease_left().is_zero() || self.has_node_ended() {
            return;
        }
        let settled = match self.caller() {
            Some(row) if row.applied < self.session.last_queued => row.applied,
            _ => self.session.last_run,
        };
        if self.session.told.is_none_or(|told| told < settled) {
            self.session.told = Some(settled);
            self.session.bytes = 0;
            self.outgoing.queue_frame("settled", format_args!("{settled}"));
        }
    }

    /// Called when the outage or the link has ended, so that the checkpoint follows all calls that
    /// a `done` has overtaken. If the queue refuses it, the next call tries again.
    pub(crate) fn queue_checkpoint(&mut self) {
        let Some(checkpoint) = self.session.checkpoint else { return };
        let persistence = Persistence { passes_fence: true, ..self.as_reply() };
        let proposals = self.cluster.raft().proposals();
        if proposals.persist_without_receipt(checkpoint.change(0), persistence).is_ok() {
            self.session.checkpoint = None;
        }
    }

    /// Called at the end of the link. A single node delivers most emits without the log.
    pub(crate) fn log_last_call(&self) {
        let raft = self.cluster.raft();
        if let Some(link) = self.session.link.filter(|_| raft.is_single_node()) {
            let calls = Change::Calls(Calls { link, last: self.session.last_run, count: 0 });
            // A queue that refuses this is not idle, so the last emits are in the log.
            let _ = raft.proposals().persist_without_receipt(calls, self.as_agent());
        }
    }
}
