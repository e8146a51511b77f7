//! Says whom an emit of this node has reached, or why the node cannot know that.

use std::sync::Arc;

use serde_json::{Value, json};

use super::explanation::Explanation;
use super::subject::Subject;
use crate::adapter::{DirectEmit, EmitOutcome};
use crate::raft::PacketState;
use crate::state::{Namespace, SocketView, State, Target};

/// An emit of this node, with its outcome.
pub(super) struct Emit {
    pub(super) namespace: Namespace,
    pub(super) target: Target,
    pub(super) outcome: EmitOutcome,
    /// Whether a socket that recovers gets the packet.
    pub(super) is_replayed: bool,
    /// Whether a projector replaces the packet.
    pub(super) is_projected: bool,
    pub(super) before: Arc<State>,
    /// Whether the node has applied no entry between the call and its outcome.
    pub(super) is_state_unchanged: bool,
    /// `None` for a direct packet.
    pub(super) position: Option<PacketState>,
}

const EACH_NODE_DECIDES: &str =
    "each node chooses the recipients of a direct or volatile emit; see the deliver and drop lines";

/// What is certain about an emit.
#[derive(Default)]
struct Verdict {
    recipients: Option<usize>,
    reached: Option<bool>,
    /// Why a value is missing.
    doubt: &'static str,
}

impl Verdict {
    fn none(doubt: &'static str) -> Self {
        Self { doubt, ..Self::default() }
    }
}

impl Emit {
    /// The fields of the emit's line.
    pub(super) fn summary(&self, subject: Option<&Subject>) -> Value {
        let subject = subject.filter(|subject| !matches!(subject, Subject::Room(_)));
        let exact = self.exact_state();
        let state = exact.as_ref().unwrap_or(&self.before);
        let explanation = self.explain(state, subject);
        let mut verdict = match &self.outcome {
            EmitOutcome::Failed(reason) => return json!({"error": reason}),
            _ if self.is_projected => Verdict::none("a projector chooses the recipients"),
            EmitOutcome::Direct(direct) => direct_verdict(direct, state, subject),
            EmitOutcome::Committed if self.target.is_volatile() => Verdict::none(EACH_NODE_DECIDES),
            EmitOutcome::Committed if exact.is_none() => {
                Verdict::none("too many concurrent changes")
            }
            EmitOutcome::Committed => Verdict {
                recipients: Some(explanation.recipients),
                reached: explanation.reached,
                doubt: "",
            },
        };
        if self.target.worker().is_some() {
            verdict.recipients = verdict.recipients.filter(|count| *count == 0);
            verdict.reached = verdict.reached.filter(|is_reached| !is_reached);
            verdict.doubt = "only the sockets of one worker get the emit";
        }
        let Verdict { recipients, reached, doubt } = verdict;
        let matching = recipients.is_none().then_some(explanation.recipients);
        let is_reached = if subject.is_some() { reached } else { recipients.map(|it| it > 0) };
        let why = match (is_reached, mismatch(explanation)) {
            (Some(true), _) => None,
            (Some(false), Some(mismatch)) => Some(mismatch).filter(|it| !it.is_empty()),
            (Some(false), None) => Some(self.cause_of_miss().to_owned()),
            (None, Some(mismatch)) if !mismatch.is_empty() => {
                Some(format!("no verdict: {doubt}. At the time of the call: {mismatch}"))
            }
            (None, _) => Some(format!("no verdict: {doubt}")),
        };
        json!({"recipients": recipients, "matching": matching, "reached": reached, "why": why})
    }

    /// Explains the emit if its target has selected no socket, not even an offline one.
    pub(super) fn explain_if_unheard(&self) -> Option<Explanation> {
        let state = match &self.outcome {
            EmitOutcome::Committed => self.exact_state()?,
            EmitOutcome::Direct(direct) if direct.local.is_empty() => self.before.clone(),
            EmitOutcome::Direct(_) | EmitOutcome::Failed(_) => return None,
        };
        (!state.selects_any(&self.namespace, &self.target)).then(|| self.explain(&state, None))
    }

    fn exact_state(&self) -> Option<Arc<State>> {
        if self.is_state_unchanged {
            return Some(self.before.clone());
        }
        self.position.as_ref()?.rebuild()
    }

    fn explain(&self, state: &State, subject: Option<&Subject>) -> Explanation {
        Explanation::new(state, &self.namespace, &self.target, subject, self.is_replayed)
    }

    /// Why a direct emit has missed a socket that matches in the replicated state.
    fn cause_of_miss(&self) -> &'static str {
        match &self.outcome {
            EmitOutcome::Direct(direct) if direct.flags.local => "a local emit stays on its node",
            _ => "the socket is leaving the room, or is disconnecting",
        }
    }
}

/// Only the node of a socket knows the rooms by which it delivers a direct packet.
fn direct_verdict(direct: &DirectEmit, state: &State, subject: Option<&Subject>) -> Verdict {
    let DirectEmit { local, peers, flags } = direct;
    let is_certain = peers.is_empty() && (local.is_empty() || !flags.volatile);
    let reached = subject.and_then(|subject| {
        let sockets = subject.sockets(state);
        let is_subject = |id| subject.is_socket(id) || sockets.iter().any(|it| it.id() == id);
        if local.iter().copied().any(is_subject) {
            return (!flags.volatile).then_some(true);
        }
        let is_at_peer = |it: &SocketView<'_>| peers.contains(&it.owner().node);
        // The state lacks a socket that is just connecting.
        let may_be_new = sockets.is_empty()
            && (!peers.is_empty() || local.iter().any(|id| state.socket(*id).is_none()));
        (!may_be_new && !sockets.iter().any(is_at_peer)).then_some(false)
    });
    Verdict { recipients: is_certain.then_some(local.len()), reached, doubt: EACH_NODE_DECIDES }
}

/// Why the subject, or else every socket, does not match. `None` if it matches.
fn mismatch(explanation: Explanation) -> Option<String> {
    let Explanation { recipients, reached, notes, sockets, .. } = explanation;
    if reached.unwrap_or(recipients > 0) {
        return None;
    }
    let nearest = sockets.into_iter().map(|socket| socket.reasons).min_by_key(Vec::len);
    Some(nearest.unwrap_or(notes).join("; "))
}
