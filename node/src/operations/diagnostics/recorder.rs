//! Keeps the watches of this node, and notes in each what concerns its subject.

use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};
use tokio::time::Instant;
use tracing::info;

use super::recording::{
    Budget, Entry, Lines, NodeLines, Recording, WatchFilter, WatchRequest, WatchedSocket, kind_of,
};
use super::redaction::{self, name, names};
use super::subject::{Subject, user_of};
use super::verdict::Emit;
use crate::adapter::{
    Activity, EventProblem, FinishEmit, Observer, Pushed, Recipient, RefusedConnect, SocketChange,
};
use crate::metrics::events::CONNECT_EVENT;
use crate::operations::admin_ui;
use crate::protocol::socketio::Payload;
use crate::server::Io;
use crate::state::{Namespace, Packet, SocketId, State, Target, USER_KEY};
use crate::util::limits::WarningLimit;
use crate::util::lock::Lock as _;

const MAX_WATCHES: usize = 16;

/// A watch ends this long after its last poll.
const KEEP_WATCH: Duration = Duration::from_secs(15);

static UNHEARD: WarningLimit = WarningLimit::new();

pub(super) struct Recorder {
    io: Io,
    has_admin_ui: bool,
    logs_unheard: bool,
    watches: ArcSwap<Vec<Arc<Watch>>>,
    /// Held while `watches` changes.
    changing: Mutex<()>,
}

struct Watch {
    id: u64,
    filter: WatchFilter,
    last_poll: Mutex<Instant>,
    /// Hooks wait for this lock. Take no other one under it.
    recording: Mutex<Recording>,
    lines: Mutex<Lines>,
}

impl Recorder {
    pub(super) fn start(io: &Io, has_admin_ui: bool, logs_unheard: bool) -> Arc<Self> {
        let (watches, changing) = Default::default();
        let recorder =
            Arc::new(Self { io: io.clone(), has_admin_ui, logs_unheard, watches, changing });
        io.cluster().observer.set(Arc::<Self>::downgrade(&recorder));
        io.cluster().observer.set_active(logs_unheard);
        recorder
    }

    /// Returns the new lines of a watch. The first poll starts it.
    pub(super) async fn poll(self: Arc<Self>, request: WatchRequest) -> Result<NodeLines, String> {
        let (watch, is_new) = self.find_or_add(&request)?;
        let polled = tokio::task::spawn_blocking(move || {
            let mut lines = watch.lines.try_lock().map_err(|_| "it is busy".to_owned())?;
            if is_new {
                self.add_present_sockets(&watch);
            }
            let entries = watch.recording.locked_despite_panics().take_entries();
            Ok(lines.add_and_read(entries, &request))
        });
        polled.await.map_err(|error| error.to_string())?
    }

    fn find_or_add(self: &Arc<Self>, request: &WatchRequest) -> Result<(Arc<Watch>, bool), String> {
        self.change_watches(|watches| {
            if let Some(watch) = watches.iter().find(|watch| watch.id == request.id) {
                *watch.last_poll.locked_despite_panics() = Instant::now();
                return Ok((watch.clone(), false));
            }
            if watches.len() == MAX_WATCHES {
                return Err(format!("it has {MAX_WATCHES} watches already; stop one of them"));
            }
            let watch = Arc::new(Watch {
                id: request.id,
                filter: request.filter.clone(),
                last_poll: Mutex::new(Instant::now()),
                recording: Mutex::default(),
                lines: Mutex::new(Lines::new()),
            });
            info!(watch = watch.id, payloads = watch.filter.payloads, "watch started");
            watches.push(watch.clone());
            self.io.cluster().spawn(self.clone().end_when_idle(watch.clone()));
            Ok((watch, true))
        })
    }

    async fn end_when_idle(self: Arc<Self>, watch: Arc<Watch>) {
        let end = || *watch.last_poll.locked_despite_panics() + KEEP_WATCH;
        while Instant::now() < end() {
            tokio::time::sleep_until(end()).await;
        }
        self.change_watches(|watches| watches.retain(|other| other.id != watch.id));
        info!(watch = watch.id, "watch ended");
    }

    fn change_watches<T>(&self, change: impl FnOnce(&mut Vec<Arc<Watch>>) -> T) -> T {
        let _changing = self.changing.locked_despite_panics();
        let mut watches = Vec::clone(&self.watches.load());
        let result = change(&mut watches);
        self.io.cluster().observer.set_active(self.logs_unheard || !watches.is_empty());
        self.watches.store(Arc::new(watches));
        result
    }

    fn add_present_sockets(&self, watch: &Watch) {
        let state = self.io.cluster().view();
        for socket in watch.filter.subject.iter().flat_map(|subject| subject.sockets(&state)) {
            let (id, name) = (socket.id(), socket.namespace());
            let namespace = self.io.namespace(name).filter(|_| !self.is_hidden(name));
            if let Some(recipient) = namespace.and_then(|it| it.adapter.local_recipient(&id)) {
                let watched = watched(name, &recipient, user_of(&state, &socket).as_ref());
                let mut recording = watch.recording.locked_despite_panics();
                recording.sockets.insert(id, watched);
                recording.add_for(id, Budget::Changes, "online", |entry| {
                    entry.with(json!({"rooms": names(socket.rooms())}))
                });
            }
        }
    }

    /// The packets of the admin UI have its sessions, and copies of the packets of all clients.
    fn is_hidden(&self, namespace: &str) -> bool {
        self.has_admin_ui && namespace == admin_ui::NAMESPACE
    }

    fn add_problem(&self, socket: SocketId, event: &str, problem: EventProblem<'_>) {
        // Released scripts know the failure of a connect handler by this name.
        let shown = if event == CONNECT_EVENT { "connection" } else { event };
        let activity = Activity::EventProblem(shown, problem);
        let shows = |filter: &WatchFilter| filter.shows_name(event) || filter.shows_name(shown);
        for watch in self.watches.load().iter().filter(|watch| shows(&watch.filter)) {
            watch.recording.locked_despite_panics().add_for(
                socket,
                Budget::Packets,
                kind_of(activity),
                |entry| entry.with_activity(activity, &watch.filter),
            );
        }
    }

    /// Notes an activity in the watches of all sockets.
    fn add_for_all(&self, namespace: Option<&str>, socket: SocketId, activity: Activity<'_>) {
        for watch in self.watches.load().iter().filter(|watch| watch.filter.all) {
            let filter = &watch.filter;
            let mut recording = watch.recording.locked_despite_panics();
            let Some(budget) = recording.awaited.select(filter, socket, activity) else { continue };
            if recording.skip_if_full(budget) {
                continue;
            }
            drop(recording);
            let fields =
                socket_fields(namespace, Some(socket), self.user_in_state(socket).as_ref());
            let entry = Entry::new(kind_of(activity)).with(fields);
            let mut recording = watch.recording.locked_despite_panics();
            let entry = recording.awaited.complete(entry, filter, socket, activity);
            recording.add(budget, || entry);
        }
    }

    fn user_in_state(&self, socket: SocketId) -> Option<Value> {
        self.io.cluster().raft().read_state(|state| user_of(state, &state.socket(socket)?))
    }
}

fn socket_fields(namespace: Option<&str>, socket: Option<SocketId>, user: Option<&Value>) -> Value {
    let user = user.map(|user| redaction::session_value(USER_KEY, user));
    json!({"socket": socket, "user": user, "namespace": namespace.map(name)})
}

fn watched(namespace: &str, socket: &Arc<Recipient>, user: Option<&Value>) -> WatchedSocket {
    let fields = socket_fields(Some(namespace), Some(socket.id), user);
    WatchedSocket { recipient: Arc::downgrade(socket), fields }
}

/// The `sub` of the token in a client's `auth`. It is not verified.
fn claimed_user(auth: &str) -> Option<Value> {
    let auth: Value = serde_json::from_str(auth).ok()?;
    let claims = URL_SAFE_NO_PAD.decode(auth["token"].as_str()?.split('.').nth(1)?).ok()?;
    serde_json::from_slice::<Value>(&claims).ok()?.get("sub").cloned()
}

fn log_if_unheard(emit: &Emit, event: &Payload, after: &State) {
    // Usually the target has sockets all the time, and the exact state is not worth its cost.
    let has_sockets = |state: &State| state.selects_any(&emit.namespace, &emit.target);
    if has_sockets(&emit.before) && has_sockets(after) {
        return;
    }
    let Some(explanation) = emit.explain_if_unheard() else { return };
    let event = name(&event.event_name().unwrap_or_default());
    let mut line = json!({"event": event, "to": redaction::target(&emit.target)});
    if UNHEARD.admit(&format!("{}{line}", emit.namespace)) {
        line["why"] = explanation.notes.join("; ").into();
        redaction::hide_in_strings(&mut line);
        let (event, why) = (line["event"].as_str(), line["why"].as_str().unwrap_or_default());
        info!(target: "flotilla::emits", namespace = &*emit.namespace, event, to = %line["to"], %why, "emit reached nobody");
    }
}

impl Observer for Recorder {
    fn handle_change(
        &self,
        namespace: &Namespace,
        socket: &Arc<Recipient>,
        change: SocketChange<'_>,
    ) {
        let id = socket.id;
        let (kind, rooms, session) = match change {
            SocketChange::Connected { rooms, session, is_recovered } => {
                (if is_recovered { "recover" } else { "connect" }, Some(rooms), session)
            }
            SocketChange::Joined(rooms) => ("join", Some(rooms), None),
            SocketChange::Left(rooms) => ("leave", Some(rooms), None),
            SocketChange::Session(session) => ("session", None, Some(session)),
        };
        let user = session.and_then(|session| session.get(USER_KEY));
        for watch in self.watches.load().iter().filter(|_| !self.is_hidden(namespace)) {
            if watch.filter.all
                && watch.filter.shows_name(CONNECT_EVENT)
                && matches!(change, SocketChange::Connected { .. })
            {
                watch.recording.locked_despite_panics().add(Budget::Packets, || {
                    Entry::new(kind).with(socket_fields(Some(namespace), Some(id), user))
                });
            }
            let Some(subject) = &watch.filter.subject else { continue };
            let has_room = subject.is_among(rooms.unwrap_or_default());
            let is_named = has_room || subject.is_user(user) || subject.is_socket(id);
            let ends = match change {
                SocketChange::Left(_) => has_room,
                SocketChange::Session(_) => matches!(subject, Subject::User(_)) && !is_named,
                _ => false,
            };
            let stored = (is_named && session.is_none()).then(|| self.user_in_state(id)).flatten();
            let mut recording = watch.recording.locked_despite_panics();
            if is_named || (session.is_some() && recording.sockets.contains_key(&id)) {
                recording.sockets.insert(id, watched(namespace, socket, user.or(stored.as_ref())));
            }
            recording.add_for(id, Budget::Changes, kind, |entry| {
                let keys = session.map(|session| names(session.object().keys()));
                entry.with(json!({"rooms": rooms.map(names), "session_keys": keys}))
            });
            if ends {
                recording.sockets.remove(&id);
            }
        }
    }

    fn handle_activity(&self, namespace: Option<&str>, socket: SocketId, activity: Activity<'_>) {
        if namespace.is_some_and(|name| self.is_hidden(name)) {
            return;
        }
        self.add_for_all(namespace, socket, activity);
        let (budget, event) = match activity {
            Activity::Event(event, _)
            | Activity::EventDropped(event, _)
            | Activity::Replayed(event) => (Budget::Packets, Some(event)),
            Activity::EventProblem(event, problem) => {
                return self.add_problem(socket, event, problem);
            }
            Activity::Ack(..) | Activity::ClientAck(..) => (Budget::Packets, None),
            Activity::Disconnected(..) => (Budget::Changes, None),
        };
        for watch in self.watches.load().iter().filter(|watch| !watch.filter.all) {
            let filter = &watch.filter;
            let is_shown = match event {
                Some(event) => filter.shows_event(event),
                None => filter.event.is_none() || matches!(budget, Budget::Changes),
            };
            if !is_shown {
                continue;
            }
            let mut recording = watch.recording.locked_despite_panics();
            let Some(acks) = recording.acks(socket) else { continue };
            let is_visible_ack = match activity {
                Activity::Event(event, Some(id)) if filter.payloads => {
                    acks.to_client.note_event(id, redaction::is_hidden_event(event));
                    false
                }
                Activity::Ack(id, ..) => acks.to_client.take(id),
                Activity::ClientAck(id, _) => acks.from_client.take(id),
                _ => false,
            };
            let is_ack = matches!(activity, Activity::Ack(..) | Activity::ClientAck(..));
            recording.add_for(socket, budget, kind_of(activity), |entry| {
                entry.with_activity(activity, filter).hide_arguments_if(is_ack && !is_visible_ack)
            });
        }
    }

    fn handle_late_failure(&self, event: &str, error: &str) {
        let activity = Activity::EventProblem(event, EventProblem::Failed(error));
        let shows = |filter: &WatchFilter| filter.all && filter.shows_name(event);
        for watch in self.watches.load().iter().filter(|watch| shows(&watch.filter)) {
            watch.recording.locked_despite_panics().add(Budget::Changes, || {
                Entry::new(kind_of(activity)).with_activity(activity, &watch.filter)
            });
        }
    }

    fn handle_refusal(&self, refused: RefusedConnect<'_>) {
        let RefusedConnect { namespace, socket, auth, is_recovery, reason } = refused;
        let user = socket.and_then(|id| self.user_in_state(id)).or_else(|| claimed_user(auth?));
        let entry = |why: Value| {
            Entry::new(if is_recovery { "not_recovered" } else { "refused" })
                .with(socket_fields(Some(namespace), socket, user.as_ref()))
                .with(json!({"why": why}))
        };
        for watch in self.watches.load().iter() {
            if watch.filter.all && watch.filter.shows_name(CONNECT_EVENT) {
                watch
                    .recording
                    .locked_despite_panics()
                    .add(Budget::Changes, || entry(redaction::message_start(reason).into()));
            }
            let Some(subject) = &watch.filter.subject else { continue };
            let is_member = |id| {
                let raft = self.io.cluster().raft();
                raft.read_state(|state| {
                    state.socket(id).is_some_and(|it| subject.is_among(it.rooms()))
                })
            };
            if subject.is_user(user.as_ref())
                || socket.is_some_and(|id| subject.is_socket(id) || is_member(id))
            {
                watch
                    .recording
                    .locked_despite_panics()
                    .add(Budget::Changes, || entry(name(reason)));
            }
        }
    }

    fn handle_delivery(
        &self,
        sockets: &[(SocketId, Pushed)],
        target: Option<&Target>,
        event: &Payload,
        ack_id: Option<u64>,
        is_volatile: bool,
    ) {
        let shows = |filter: &WatchFilter| !filter.all && filter.shows_event(event);
        for watch in self.watches.load().iter().filter(|watch| shows(&watch.filter)) {
            let mut recording = watch.recording.locked_despite_panics();
            let ack_id = ack_id.filter(|_| watch.filter.payloads);
            let is_hidden = ack_id.is_some() && redaction::is_hidden_event(event);
            for &(socket, pushed) in sockets {
                if let Some(id) = ack_id
                    && let Some(acks) = recording.acks(socket)
                {
                    acks.from_client.note_event(id, is_hidden);
                }
                let (kind, why) = match pushed {
                    Pushed::Queued => ("deliver", None),
                    Pushed::Dropped if is_volatile => {
                        ("drop", Some("the emit is volatile, and the client is not ready"))
                    }
                    Pushed::Dropped => ("drop", Some("the connection is closing")),
                };
                recording.add_for(socket, Budget::Packets, kind, |entry| {
                    let more = json!({"to": target.map(redaction::target), "why": why});
                    entry.with_event(event, &watch.filter).with(more)
                });
            }
        }
    }

    fn begin_emit(
        self: Arc<Self>,
        namespace: &Namespace,
        target: &Target,
        event: &Payload,
        replicated: Option<&Packet>,
    ) -> Option<FinishEmit> {
        let all = self.watches.load();
        let watches: Vec<_> =
            all.iter().filter(|watch| watch.filter.shows_emit(target, event)).cloned().collect();
        if (watches.is_empty() && !self.logs_unheard) || self.is_hidden(namespace) {
            return None;
        }
        let is_replayed = replicated.is_some_and(|it| it.ack.is_none())
            && target.worker().is_none()
            && !target.is_volatile();
        let is_projected =
            self.io.namespace(namespace).is_some_and(|it| it.adapter.is_projected(target));
        let position = replicated.map(|it| self.io.cluster().raft().request_packet_state(it));
        let (namespace, target, event) = (namespace.clone(), target.clone(), event.clone());
        let (time, before) = (SystemTime::now(), self.io.cluster().view());
        Some(Box::new(move |outcome| {
            let after = self.io.cluster().view();
            let emit = Arc::new(Emit {
                namespace,
                target,
                outcome,
                is_replayed,
                is_projected,
                is_state_unchanged: before.index() == after.index(),
                before,
                position,
            });
            if self.logs_unheard {
                log_if_unheard(&emit, &event, &after);
            }
            for watch in watches {
                watch.recording.locked_despite_panics().add(Budget::Emits, || {
                    let mut entry = Entry::new("emit")
                        .with(json!({"namespace": name(&emit.namespace)}))
                        .with_event(&event, &watch.filter)
                        .with(json!({"to": redaction::target(&emit.target)}));
                    (entry.time, entry.emit) = (time, Some(emit.clone()));
                    entry
                });
            }
        }))
    }
}
