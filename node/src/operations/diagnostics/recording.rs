//! The lines of one watch on one node.
//!
//! The hooks only note entries, up to a limit. A poll then explains the emits and hides the
//! credentials, on a thread that serves no clients.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use humantime_serde::re::humantime::format_rfc3339_micros;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::all_sockets::AwaitedAcks;
use super::redaction;
use super::secret_names::is_secret_event;
use super::subject::Subject;
use super::verdict::Emit;
use crate::adapter::{Activity, EventProblem, Recipient};
use crate::operations::admin_ui::hidden_values::HIDDEN;
use crate::operations::admin_ui::journal::{Journal, JournalCursor};
use crate::protocol::socketio::Payload;
use crate::state::{SocketId, Target};
use crate::util::random;

/// The limits between two polls. Each kind has its own, so that a flood of packets hides no
/// disconnect.
const MAX_PACKETS: usize = 1000;
const MAX_CHANGES: usize = 500;
const MAX_EMITS: usize = 100;

/// Longer arguments are left out.
const MAX_ARGUMENT_BYTES: usize = 4096;

/// For each socket and direction. The acks of older events are hidden.
const MAX_VISIBLE_ACKS: usize = 1000;

/// After this time, a poll lists its remaining emits without an explanation.
const EXPLAIN_TIME: Duration = Duration::from_secs(2);

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct WatchFilter {
    pub(crate) subject: Option<Subject>,
    pub(crate) event: Option<String>,
    pub(crate) payloads: bool,
    /// All sockets, in place of a subject.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) all: bool,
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

    pub(super) fn shows_name(&self, event: &str) -> bool {
        self.event.as_deref().is_none_or(|wanted| wanted == event)
    }

    pub(super) fn shows_emit(&self, target: &Target, event: &Payload) -> bool {
        match (&self.event, &self.subject) {
            (None, Some(subject)) => subject.is_named_by(target),
            (None, None) if self.all => false,
            _ => self.shows_event(event),
        }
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
        self.with(json!({"event": name}))
            .with_arguments(event, event.args().text(), filter)
            .hide_arguments_if(filter.payloads && redaction::is_hidden_event(event))
    }

    /// The caller hides the arguments of an ack, if its event has secrets.
    pub(super) fn with_activity(self, activity: Activity<'_>, filter: &WatchFilter) -> Self {
        match activity {
            Activity::Event(event, id) => self.with_event(event, filter).with(json!({"ack": id})),
            Activity::EventDropped(event, why) => {
                self.with_event(event, filter).with(json!({"why": why}))
            }
            Activity::EventProblem(event, problem) => {
                let why = describe(event, problem, filter);
                self.with(json!({"event": redaction::name(event), "why": why}))
            }
            Activity::Replayed(event) => self.with_event(event, filter),
            Activity::Ack(id, pieces, attachments) => {
                let (json, attachments) = (pieces.concat().into(), attachments.to_vec());
                self.with_ack(id, &Payload { json, attachments }, filter)
            }
            Activity::ClientAck(id, ack) => self.with_ack(id, ack, filter),
            Activity::Disconnected(reason, cause) => {
                self.with(json!({"reason": reason, "why": cause.map(ToString::to_string)}))
            }
        }
    }

    fn with_ack(self, id: u64, ack: &Payload, filter: &WatchFilter) -> Self {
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
            fields["args"] = redaction::arguments(&text);
        }
        redaction::hide_in_strings(&mut fields);
        fields["time"] = timestamp(time).into();
        fields.to_string()
    }
}

/// The kind of an activity's line.
pub(super) fn kind_of(activity: Activity<'_>) -> &'static str {
    match activity {
        Activity::Event(..) => "event",
        Activity::EventProblem(_, EventProblem::Failed(_)) => "error",
        Activity::EventProblem(_, EventProblem::NoWorker) => "waiting",
        Activity::EventDropped(..) | Activity::EventProblem(..) => "drop",
        Activity::Replayed(_) => "replay",
        Activity::Ack(..) => "ack",
        Activity::ClientAck(..) => "client_ack",
        Activity::Disconnected(..) => "disconnect",
    }
}

fn describe(event: &str, problem: EventProblem<'_>, filter: &WatchFilter) -> String {
    let with_error = |sentence: &str, error: &str| {
        if filter.all && is_secret_event(event) {
            return format!("{sentence}; the error may quote a secret, see the application's log");
        }
        if error.is_empty() || is_secret_event(event) {
            return sentence.to_owned();
        }
        format!("{sentence}: {}", redaction::error_message(error))
    };
    match problem {
        EventProblem::NoListener => "no handler has this event".to_owned(),
        EventProblem::Rejected(error) => with_error("middleware has rejected it", error),
        EventProblem::Dropped(why) => why.to_owned(),
        EventProblem::Failed(error) => with_error("its handler has failed", error),
        EventProblem::NoWorker => "no worker serves this client".to_owned(),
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

impl Budget {
    fn limit(self) -> usize {
        [MAX_PACKETS, MAX_CHANGES, MAX_EMITS][self as usize]
    }
}

/// The ids of the events whose acks may be shown. The ack of any other event may have a secret,
/// also that of an event from before the watch.
#[derive(Default)]
pub(super) struct VisibleAcks(BTreeSet<u64>);

impl VisibleAcks {
    pub(super) fn note_event(&mut self, id: u64, is_secret: bool) {
        if is_secret {
            self.0.remove(&id);
        } else if self.0.insert(id) && self.0.len() > MAX_VISIBLE_ACKS {
            self.0.pop_first();
        }
    }

    /// Returns whether this ack may be shown.
    pub(super) fn take(&mut self, id: u64) -> bool {
        self.0.remove(&id)
    }
}

#[derive(Default)]
pub(super) struct SocketAcks {
    pub(super) to_client: VisibleAcks,
    pub(super) from_client: VisibleAcks,
}

/// What the hooks have noted since the last poll.
#[derive(Default)]
pub(super) struct Recording {
    pub(super) sockets: HashMap<SocketId, WatchedSocket>,
    acks: HashMap<SocketId, SocketAcks>,
    /// Only for a watch of all sockets.
    pub(super) awaited: AwaitedAcks,
    entries: Vec<Entry>,
    /// For each [`Budget`], including the skipped entries.
    counts: [usize; 3],
}

impl Recording {
    fn admit(counts: &mut [usize; 3], budget: Budget) -> bool {
        counts[budget as usize] += 1;
        counts[budget as usize] <= budget.limit()
    }

    /// Counts a line as skipped if its budget is used up, and returns whether it did.
    pub(super) fn skip_if_full(&mut self, budget: Budget) -> bool {
        let is_full = self.counts[budget as usize] >= budget.limit();
        self.counts[budget as usize] += usize::from(is_full);
        is_full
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
    pub(super) fn acks(&mut self, socket: SocketId) -> Option<&mut SocketAcks> {
        self.sockets.contains_key(&socket).then(|| self.acks.entry(socket).or_default())
    }

    pub(super) fn take_entries(&mut self) -> Vec<Entry> {
        self.sockets.retain(|_, socket| socket.recipient.strong_count() > 0);
        self.acks.retain(|id, _| self.sockets.contains_key(id));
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
