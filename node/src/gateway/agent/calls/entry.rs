//! Says how an agent's changes enter the log: together, persistently, and under the worker's link.

use super::pending_changes::PendingStep;
use crate::gateway::agent::cores::action_order::Mark;
use crate::gateway::agent::link::Link;
use crate::raft::{Persistence, ProposalQueue};
use crate::server::ErrorKind;
use crate::state::{Calls, Change};

/// Whether the queue has accepted the change of a call. `None` if the call has proposed nothing.
pub(crate) type Admission = Option<Result<(), ErrorKind>>;

impl Link {
    /// A handle for [`ProposalQueue::together`] that does not borrow the link.
    pub(crate) fn queue(&self) -> ProposalQueue {
        self.cluster.raft().proposals().clone()
    }

    /// For a change of the agent itself. It must arrive even if the worker has another link.
    pub(crate) fn as_agent(&self) -> Persistence {
        let incarnation = self.outage.incarnation();
        Persistence {
            incarnation,
            passes_fence: self.outage.waits_for_quorum(),
            link: None,
            call: 0,
        }
    }

    /// For acks, `done` and `data`. The state skips them together with the calls before them.
    pub(crate) fn as_reply(&self) -> Persistence {
        Persistence { link: self.session.link, ..self.as_agent() }
    }

    /// For the call with this sequence number, or with 0 for one that the worker does not resend.
    pub(crate) fn as_call(&self, call: u64) -> Persistence {
        // Without a quorum, `done` does not wait. So no worker would make a skipped call again.
        let link = self.session.link.filter(|_| call != 0 || self.outage.waits_for_quorum());
        Persistence { call, link, passes_fence: true, ..self.as_agent() }
    }

    /// Lets the state record the sequence number of a frame that has no change of its own. A later
    /// `done` for this node's router waits for that, but acks do not.
    pub(crate) fn log_number(&mut self, last: u64) -> Admission {
        let link = self.session.link.filter(|_| last != 0)?;
        let persistence = Persistence { passes_fence: true, ..self.as_agent() };
        let change = Change::Calls(Calls { link, last, count: 0 });
        let receipt = self.cluster.raft().proposals().persist(change, persistence);
        let admission = receipt.admission();
        self.pending.push(Some(receipt.into()), PendingStep::Action);
        self.pending.order.mark(Mark::OwnReply);
        admission
    }
}
