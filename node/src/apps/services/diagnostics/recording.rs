//! The lines of one watch on one node.
//!
//! The hooks only note entries, up to a limit. A poll then explains the emits and hides the
//! credentials, on a thread that serves no clients.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use humantime_serde::re::humantime::format_rfc3339_micros;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::explanation::Explanation;
use super::redaction;
use super::subject::Subject;
use crate::adapter::{EmitOutcome, Recipient};
use crate::apps::services::admin_ui::hidden_values::HIDDEN;
use crate::apps::services::admin_ui::journal::{Journal, JournalCursor};
use crate::random;
use crate::socketio::Payload;
use crate::state::{Namespace, SocketId, State, Target};

/// The limits between two polls. Each kind has its own, so that a flood of packets hides no
/// disconnect.
const MAX_PACKETS: usize = 1000;
const MAX_CHANGES: usize = 500;
const MAX_EMITS: usize = 100;

/// Longer arguments are left out.
const MAX_ARGUMENT_BYTES: usize = 4096;

/// After this time, a poll lists its remaining emits without an explanation.
const EXPLAIN_TIME: Duration = Duration::from_secs(2);

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct WatchFilter {
    pub(crate) subject: Option<Subject>,
    pub(crate) event: Option<String>,
    pub(crate) payloads: bool,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct WatchRequest {
    /// The same random number in all polls of a watch.
    pub(crate) id: u64,
    pub(crate) filter: WatchFilter,
    /// The last cursor from each node.
    pub(crate) cursors: Vec<JournalCursor>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct NodeLines {
    pub(crate) cursor: JournalCursor,
    /// Whether the lines follow a cursor of the request without a gap.
    pub(crate) continues: bool,
    /// JSON objects.
    pub(crate) lines: Vec<String>,
}

pub(crate) fn timestamp(time: SystemTime) -> String {
    format_rfc3339_micros(time).to_string()
}

impl WatchFilter {
    pub(super) fn shows_event(&self, event: &Payload) -> bool {
        self.event.is_none() || self.event.as_deref() == event.event_name().as_deref()
    }

    pub(super) fn shows_emit(&self, target: &Target, event: &Payload) -> bool {
        match (&self.event, &self.subject) {
            (None, Some(subject)) => subject.is_named_by(target),
            _ => self.shows_event(event),
        }
    }
}

/// An emit of this node, with the state from before and after it.
pub(super) struct Emit {
    pub(super) namespace: Namespace,
    pub(super) target: Target,
    pub(super) outcome: EmitOutcome,
    pub(super) before: Arc<State>,
    pub(super) after: Arc<State>,
}

impl Emit {
    /// The state at the packet's own position is not kept. The earlier state lacks a join just
    /// before the emit, and the later one may have a disconnect just after it. So a socket counts
    /// as missed only if both agree.
    pub(super) fn explain(&self, subject: Option<&Subject>) -> Explanation {
        let explain = |state| Explanation::new(state, &self.namespace, &self.target, subject);
        let has_missed = |it: &Explanation| it.recipients == 0 || it.reached == Some(false);
        let mut explanation = explain(&self.after);
        if has_missed(&explanation) {
            explanation =
                Some(explain(&self.before)).filter(|it| !has_missed(it)).unwrap_or(explanation);
        }
        if let EmitOutcome::Direct { local, is_local_only } = &self.outcome {
            let is_local = |id: &str| local.iter().any(|it| it.as_str() == id);
            let has_subject = explanation.sockets.iter().any(|socket| is_local(&socket.id));
            explanation.recipients = explanation.recipients.max(local.len());
            explanation.offline = 0;
            explanation.reached =
                explanation.reached.map(|it| has_subject || (it && !is_local_only));
            if *is_local_only {
                explanation.recipients = local.len();
                explanation.notes.push("a local emit stays on its node".to_owned());
            }
        }
        explanation
    }

    fn summary(&self, subject: Option<&Subject>) -> Value {
        if let EmitOutcome::Failed(reason) = &self.outcome {
            return json!({"error": reason});
        }
        let subject = subject.filter(|subject| !matches!(subject, Subject::Room(_)));
        let Explanation { recipients, reached, notes, sockets, .. } = self.explain(subject);
        // The state does not know which of the matching sockets the worker serves.
        if self.target.worker().is_some() && reached.unwrap_or(recipients > 0) {
            return json!({"matching": recipients});
        }
        let nearest = sockets.into_iter().map(|socket| socket.reasons).min_by_key(Vec::len);
        let why = nearest.filter(|reasons| !reasons.is_empty()).unwrap_or(notes);
        let why = (!reached.unwrap_or(recipients > 0) && !why.is_empty()).then(|| why.join("; "));
        json!({"recipients": recipients, "reached": reached, "why": why})
    }
}

/// A line that may still contain credentials.
pub(super) struct Entry {
    pub(super) time: SystemTime,
    fields: Value,
    arguments: Option<String>,
    pub(super) emit: Option<Arc<Emit>>,
}

impl Entry {
    pub(super) fn new(kind: &str) -> Self {
        Self { time: SystemTime::now(), fields: json!({"kind": kind}), arguments: None, emit: None }
    }

    /// Adds the members of an object, except those that are `null`.
    pub(super) fn with(mut self, more: Value) -> Self {
        if let (Value::Object(fields), Value::Object(more)) = (&mut self.fields, more) {
            fields.extend(more.into_iter().filter(|(_, value)| !value.is_null()));
        }
        self
    }

    pub(super) fn with_event(self, event: &Payload, filter: &WatchFilter) -> Self {
        let name = event.event_name().map(|name| redaction::name(&name));
        self.with(json!({"event": name})).with_arguments(event, event.args().text(), filter)
    }

    pub(super) fn with_ack(self, id: u64, ack: &Payload, filter: &WatchFilter) -> Self {
        self.with(json!({"ack": id})).with_arguments(ack, ack.elements().text(), filter)
    }

    pub(super) fn hide_arguments_if(mut self, is_hidden: bool) -> Self {
        if is_hidden && self.arguments.take().is_some() {
            self.fields["args"] = HIDDEN.into();
        }
        self
    }

    fn with_arguments(mut self, payload: &Payload, text: &str, filter: &WatchFilter) -> Self {
        let is_long = text.len() > MAX_ARGUMENT_BYTES;
        self.arguments = (filter.payloads && !is_long).then(|| text.to_owned());
        let bytes = text.len() + payload.attachments.iter().map(|part| part.len()).sum::<usize>();
        self.with(
            json!({"bytes": bytes, "args": (filter.payloads && is_long).then_some("(too long)")}),
        )
    }

    fn into_line(mut self, subject: Option<&Subject>, explains: bool) -> String {
        if let Some(emit) = self.emit.take().filter(|_| explains) {
            self = self.with(emit.summary(subject));
        }
        let Self { time, mut fields, arguments, .. } = self;
        if let Some(text) = arguments {
            fields["args"] = redaction::arguments(fields["event"].as_str().unwrap_or(""), &text);
        }
        redaction::hide_tokens(&mut fields);
        fields["time"] = timestamp(time).into();
        fields.to_string()
    }
}

/// A socket of the subject on this node.
pub(super) struct WatchedSocket {
    /// The socket is forgotten when its connection has dropped this.
    pub(super) recipient: Weak<Recipient>,
    /// The fields that all its lines have.
    pub(super) fields: Value,
}

#[derive(Clone, Copy)]
pub(super) enum Budget {
    Packets,
    Changes,
    Emits,
}

/// The acks of a socket that may answer an event whose arguments are hidden.
#[derive(Clone, Copy, Default)]
pub(super) struct HiddenAcks {
    /// The highest ack id of such an event of the client.
    pub(super) to_client: Option<u64>,
    /// The client has got such an event. The hook for deliveries has no ack id.
    pub(super) from_client: bool,
}

/// What the hooks have noted since the last poll.
#[derive(Default)]
pub(super) struct Recording {
    pub(super) sockets: HashMap<SocketId, WatchedSocket>,
    hidden_acks: HashMap<SocketId, HiddenAcks>,
    entries: Vec<Entry>,
    /// For each [`Budget`], including the skipped entries.
    counts: [usize; 3],
}

impl Recording {
    fn admit(counts: &mut [usize; 3], budget: Budget) -> bool {
        counts[budget as usize] += 1;
        counts[budget as usize] <= [MAX_PACKETS, MAX_CHANGES, MAX_EMITS][budget as usize]
    }

    pub(super) fn add(&mut self, budget: Budget, entry: impl FnOnce() -> Entry) {
        if Self::admit(&mut self.counts, budget) {
            self.entries.push(entry());
        }
    }

    /// Does nothing unless the socket is watched, so other sockets use up no budget.
    pub(super) fn add_for(
        &mut self,
        socket: SocketId,
        budget: Budget,
        kind: &str,
        complete: impl FnOnce(Entry) -> Entry,
    ) {
        if let Some(watched) = self.sockets.get(&socket)
            && Self::admit(&mut self.counts, budget)
        {
            self.entries.push(complete(Entry::new(kind).with(watched.fields.clone())));
        }
    }

    /// `None` unless the socket is watched.
    pub(super) fn hidden_acks(&mut self, socket: SocketId) -> Option<&mut HiddenAcks> {
        self.sockets.contains_key(&socket).then(|| self.hidden_acks.entry(socket).or_default())
    }

    pub(super) fn take_entries(&mut self) -> Vec<Entry> {
        self.sockets.retain(|_, socket| socket.recipient.strong_count() > 0);
        self.hidden_acks.retain(|id, _| self.sockets.contains_key(id));
        let mut entries = std::mem::take(&mut self.entries);
        let skipped = std::mem::take(&mut self.counts).iter().sum::<usize>() - entries.len();
        if skipped > 0 {
            let why = "too many lines; watch one user, socket or event";
            entries.push(Entry::new("skipped").with(json!({"lines": skipped, "why": why})));
        }
        entries
    }
}

/// The finished lines. They stay for a while, because a response can get lost.
pub(super) struct Lines {
    journal: Journal,
    start: JournalCursor,
}

impl Lines {
    pub(super) fn new() -> Self {
        let journal = Journal::new(random::number());
        Self { start: journal.end(), journal }
    }

    pub(super) fn add_and_read(
        &mut self,
        entries: Vec<Entry>,
        request: &WatchRequest,
    ) -> NodeLines {
        let (subject, started) = (request.filter.subject.as_ref(), Instant::now());
        for entry in entries {
            self.journal.push(entry.into_line(subject, started.elapsed() < EXPLAIN_TIME));
        }
        let unread = self.journal.unread(&request.cursors);
        let continues = unread.is_some();
        let lines = unread.or_else(|| self.journal.unread(&[self.start])).unwrap_or_default();
        NodeLines { cursor: self.journal.end(), continues, lines }
    }
}
