//! Lets the events of a socket wait for their turn, also across its connections and nodes.
//!
//! Each connection of a socket has a queue. The queue of a recovered socket starts when no node has
//! events of an earlier connection left.

use std::collections::{BTreeMap, HashMap};
use std::future::ready;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytestring::ByteString;
use futures_util::future::join_all;
use serde_json::Value;
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, sleep, timeout};

use crate::adapter::NodeCall;
use crate::protocol::engineio::ServerCause;
use crate::protocol::socketio::Payload;
use crate::raft::Status;
use crate::server::auth::HeldLogin;
use crate::server::{Io, Reason, Socket};
use crate::state::{Incarnation, SocketId, USER_KEY, UserHash, user_hash};
use crate::util::failure_log::Failure;
use crate::util::lock::Lock as _;

/// Asks a node whether it has events of a socket from before a [`Queue::claimed_at`].
const HAS_EARLIER: NodeCall<(String, u64), bool> = NodeCall::new("/", "flotilla:earlier_events");
const QUESTION_INTERVAL: Duration = Duration::from_millis(50);

/// An event fails after waiting this many times `webhook.timeout` without a response for its
/// socket. So one hanging request costs no further event, and a hanging backend builds no backlog.
const STALL_TIMEOUTS: u32 = 3;

/// Above this size of all events, those of closed connections wait only for `webhook.timeout`.
/// Open connections have their own limit.
const MAX_BYTES: usize = 256 << 20;
const TASK_BYTES: usize = 4 << 10;

/// The events of this node that wait or are under way.
pub(super) struct Queues {
    timeout: Duration,
    pending: Mutex<Pending>,
}

#[derive(Default)]
struct Pending {
    /// For each socket, the number of events by [`Queue::claimed_at`].
    counts: HashMap<SocketId, BTreeMap<u64, usize>>,
    bytes: usize,
    /// When each event has arrived whose request has not begun, by [`WaitingEvent::number`].
    unsent: BTreeMap<u64, Instant>,
    last_number: u64,
}

/// The queue of one socket on one connection.
struct Queue {
    /// A log index at which this connection had the socket. A later connection has a higher one.
    claimed_at: u64,
    user: UserHash,
    /// The user's last revocation before the first event.
    revoked_before_ms: u64,
    /// The event under way holds this lock. The value is the time of the last progress, or `None`
    /// before the first turn.
    turn: tokio::sync::Mutex<Option<Instant>>,
    end: Mutex<SocketEnd>,
}

/// What waiting events must know of a socket after the state has forgotten it.
struct SocketEnd {
    session: ByteString,
    /// One side has disconnected on purpose, so the socket cannot be recovered.
    is_final: bool,
}

/// Counts as pending until it is dropped.
pub(super) struct WaitingEvent<'a> {
    queues: &'a Queues,
    queue: Arc<Queue>,
    socket: &'a Socket,
    number: u64,
    arrived: Instant,
    incarnation: Option<Incarnation>,
    /// The login with which the client has sent the event.
    login: Option<HeldLogin>,
    bytes: usize,
}

/// The next event of the socket waits until this is dropped.
pub(super) struct Turn<'a>(tokio::sync::MutexGuard<'a, Option<Instant>>);

impl Turn<'_> {
    pub(super) fn note_progress(&mut self) {
        *self.0 = Some(Instant::now());
    }
}

impl Queues {
    pub(super) fn new(timeout: Duration) -> Self {
        Self { timeout, pending: Mutex::default() }
    }

    pub(super) fn answer_other_nodes(self: &Arc<Self>, io: &Io) {
        io.cluster().register(&HAS_EARLIER, self, |queues, (socket, claimed_at)| {
            ready(socket.parse().is_ok_and(|socket| queues.has_earlier(socket, claimed_at)))
        });
    }

    /// Only the task of the socket's connection may call this.
    pub(super) fn add<'a>(&'a self, socket: &'a Socket, event: &Payload) -> WaitingEvent<'a> {
        let queue = socket.extension().unwrap_or_else(|| Queue::attach(socket));
        let attachments: usize = event.attachments.iter().map(|part| part.len()).sum();
        let bytes = TASK_BYTES + event.json.len() + attachments;
        let (arrived, incarnation) = (Instant::now(), incarnation(socket));
        let login = socket.held_login();
        let mut pending = self.pending.locked_despite_panics();
        pending.bytes += bytes;
        *pending.counts.entry(socket.id()).or_default().entry(queue.claimed_at).or_default() += 1;
        pending.last_number += 1;
        let number = pending.last_number;
        pending.unsent.insert(number, arrived);
        WaitingEvent { queues: self, queue, socket, number, arrived, incarnation, login, bytes }
    }

    pub(super) fn event_count(&self) -> usize {
        self.pending.locked_despite_panics().counts.values().flat_map(BTreeMap::values).sum()
    }

    /// How long the oldest event has waited whose request has not begun.
    pub(super) fn longest_wait(&self) -> Duration {
        self.pending
            .locked_despite_panics()
            .unsent
            .values()
            .next()
            .map_or(Duration::ZERO, Instant::elapsed)
    }

    fn has_earlier(&self, socket: SocketId, claimed_at: u64) -> bool {
        let pending = self.pending.locked_despite_panics();
        pending.counts.get(&socket).is_some_and(|it| it.range(..claimed_at).next().is_some())
    }
}

impl Queue {
    fn attach(socket: &Socket) -> Arc<Self> {
        let (raft, session) = (socket.cluster().raft(), socket.session());
        let user = user_hash(session.get().get(USER_KEY).and_then(Value::as_str).unwrap_or(""));
        let claimed_at = socket.adapter().claim_holds_at(socket.recipient());
        socket.set_extension(Self {
            claimed_at: claimed_at.filter(|_| socket.recovered()).unwrap_or(0),
            user,
            revoked_before_ms: raft.read_state(|state| state.revoked_before(user)),
            turn: tokio::sync::Mutex::default(),
            end: Mutex::new(SocketEnd { session: session.text().0, is_final: false }),
        });
        socket.on_disconnecting(async |socket: Socket, Reason(reason): Reason| {
            if let Some(queue) = socket.extension::<Self>() {
                queue.refresh_session(&socket);
                queue.end.locked_despite_panics().is_final =
                    reason == Reason::SERVER || reason == Reason::CLIENT;
            }
        });
        socket.extension().expect("it was set above")
    }

    fn refresh_session(&self, socket: &Socket) -> ByteString {
        let mut end = self.end.locked_despite_panics();
        // Revision 0 is a session that has ended.
        if let (session, 1..) = socket.session().text() {
            end.session = session;
        }
        end.session.clone()
    }
}

impl WaitingEvent<'_> {
    /// The first poll takes the event's place in the order of its socket.
    pub(super) async fn turn(&self) -> Result<Turn<'_>, Failure> {
        let mut turn = Turn(unconstrained(self.queue.turn.lock()).await);
        while turn.0.is_none() && self.follows_other_connection().await {
            sleep(QUESTION_INTERVAL).await;
        }
        let progress = *turn.0.get_or_insert_with(Instant::now);
        if progress.max(self.arrived).elapsed() > self.queues.timeout * STALL_TIMEOUTS {
            return Err(Failure::new("backlog", "the earlier events of a socket keep failing"));
        }
        self.check_if_ended().await?;
        Ok(turn)
    }

    /// Fails if the socket has ended, and its event must wait no longer.
    pub(super) async fn check_if_ended(&self) -> Result<(), Failure> {
        let has_ended = !self.socket.is_connected();
        if has_ended
            && self.arrived.elapsed() > self.queues.timeout
            && self.queues.pending.locked_despite_panics().bytes > MAX_BYTES
        {
            return Err(Failure::new(
                "backlog",
                "too many events are waiting; set limits.event_rate",
            ));
        }
        if has_ended && self.may_be_overtaken().await {
            let problem = "this node was cut off, and another one may have sent later events";
            return Err(Failure::new("overtaken", problem));
        }
        Ok(())
    }

    /// A node that is unreachable or silent counts as having no events.
    async fn follows_other_connection(&self) -> bool {
        let (id, claimed_at) = (self.socket.id(), self.queue.claimed_at);
        if claimed_at == 0 {
            return false;
        }
        if self.queues.has_earlier(id, claimed_at) {
            return true;
        }
        let cluster = self.socket.cluster();
        let request = (id.to_string(), claimed_at);
        let ask = |node| cluster.call(&HAS_EARLIER, node, &request, self.queues.timeout);
        let responses = join_all(cluster.other_nodes().into_iter().map(ask)).await;
        responses.into_iter().any(|response| response.unwrap_or(false))
    }

    /// Other nodes do not wait for one that is declared dead. Without a lease, this node does not
    /// know whether that has happened.
    async fn may_be_overtaken(&self) -> bool {
        let socket = self.socket;
        let is_final = self.queue.end.locked_despite_panics().is_final;
        let Some(recovery) = socket.adapter().recovery().filter(|_| !is_final) else {
            return false;
        };
        let mut status = socket.cluster().raft().status();
        let has_lease = status.wait_for(|it| matches!(it, Status::Ready | Status::Draining));
        timeout(self.queues.timeout.max(recovery.max_age), has_lease).await.is_err()
            || (incarnation(socket) != self.incarnation
                && socket.adapter().claim_holds_at(socket.recipient()).is_none())
    }

    pub(super) fn note_sent(&self) {
        self.queues.pending.locked_despite_panics().unsent.remove(&self.number);
    }

    /// Whether the backend has revoked the user or the login.
    pub(super) fn is_cancelled(&self) -> bool {
        let Self { socket, queue, .. } = self;
        let (raft, recipient) = (socket.cluster().raft(), socket.recipient());
        let is_logged_out = |HeldLogin { login, issued_ms }| {
            issued_ms < raft.read_state(|state| state.login_revoked_before(login.hash))
        };
        raft.read_state(|state| state.revoked_before(queue.user)) > queue.revoked_before_ms
            || self.login.is_some_and(is_logged_out)
            || matches!(recipient.outbox.close_cause(), Some(ServerCause::TokenRevoked))
    }

    /// The session as it is now, or as it was at its end.
    pub(super) fn session(&self) -> ByteString {
        self.queue.refresh_session(self.socket)
    }

    pub(super) fn user(&self) -> UserHash {
        self.queue.user
    }
}

impl Drop for WaitingEvent<'_> {
    fn drop(&mut self) {
        let mut pending = self.queues.pending.locked_despite_panics();
        pending.bytes -= self.bytes;
        pending.unsent.remove(&self.number);
        let counts = pending.counts.entry(self.socket.id()).or_default();
        counts.entry(self.queue.claimed_at).and_modify(|count| *count -= 1);
        counts.retain(|_, count| *count > 0);
        if counts.is_empty() {
            pending.counts.remove(&self.socket.id());
        }
    }
}

fn incarnation(socket: &Socket) -> Option<Incarnation> {
    let raft = socket.cluster().raft();
    raft.read_state(|state| state.alive(raft.node_id()))
}
