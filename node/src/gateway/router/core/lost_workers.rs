//! Hands over the connections of a worker that has stopped or died, and finds poison messages.
//!
//! The result for a dead worker's events depends on its handover:
//!
//! - `reconnect`, the default for unchanged applications: the events are lost. The router closes
//!   the connections that the worker has served, and their clients reconnect. A `reconnect` worker
//!   that takes over such a connection closes it too, and drops its events. If this node was
//!   declared dead, the router drops them itself, so that no recovered socket inherits them.
//! - `seamless`: the clients stay connected. The events that the worker has not confirmed with
//!   `done` go to the next worker. A confirmed event without its ack does so only with
//!   `gateway.redeliver`.
//!
//! In both cases, unconfirmed items first return to their connections. Without a next worker, they
//! wait, and a full queue pauses the client. `task.rs` and `remote_workers.rs` report the loss.
//!
//! After a crash, each unhandled item may be a *poison message*: one that crashes every worker. So
//! the next agent gives it to its worker alone (`cores/isolation.rs`). If that worker is lost before
//! it has handled the item, its agent reports the item as poison, and the router drops it.
//!
//! A broken link looks like a crash. So a connection that would lose something is *quarantined*: it
//! waits for 5 seconds, or 25 without any worker, and loses nothing if the worker links again.

use std::collections::BTreeSet;
use std::mem::take;

use tracing::warn;

use super::crashes::{UnconfirmedCrash, losses_of};
use super::router::Router;
use super::{Action, Facts, HandoverCause, Item, LastEvents, SocketStep, Suspension, WorkerId};
#[cfg(feature = "planted-bugs")]
use crate::gateway::planted::GatewayBug;
use crate::gateway::protocol::{AgentCommand, AgentUpdate, ConnectionNumber, SocketNumber};
use crate::metrics::DROPS_EVENT_WORKER;
use crate::metrics::worker_metrics::{MOVES_LOST, MOVES_RELEASED};
use crate::protocol::engineio::ServerCause;
use crate::protocol::socketio::Payload;
use crate::server::Reason;

/// Isolation cannot find a handler that crashes its worker after an `await`. So an event for
/// `gateway.redeliver`, or a socket without a verdict, is dropped after this many lost workers.
const MAX_ATTEMPTS: u8 = 3;

type Connections = BTreeSet<ConnectionNumber>;

impl Router {
    /// Hands over the connections of a worker that stops. It can still send its remaining acks.
    pub(super) fn release_worker(&mut self, id: WorkerId, facts: &dyn Facts) {
        let connections = self.take_connections(id);
        MOVES_RELEASED.add(connections.len() as u64);
        self.reassign(&connections, HandoverCause::Released, facts);
        let Some(worker) = self.workers.get_mut(id) else { return };
        worker.is_released = true;
        // The handover has dropped the queued reports, and a running handler may await one.
        for socket in worker.outbox_watches.queue_all() {
            self.push_to(id, Item::Outbox(socket));
        }
        self.push_to(id, Item::AgentUpdate(AgentUpdate::Released.into()));
    }

    /// The worker's link has ended, or this node has lost the worker's node.
    pub(crate) fn remove_worker(
        &mut self,
        id: WorkerId,
        may_have_crashed: bool,
        facts: &dyn Facts,
    ) {
        if let Some(worker) = self.workers.get(id).filter(|worker| !worker.is_released) {
            MOVES_LOST.add(worker.queue.connections.len() as u64);
            self.fail_connects(id, ServerCause::WorkerLost);
            self.close_served_connections(id, facts);
        }
        if may_have_crashed {
            self.hand_over_after_crash(id, facts);
        } else {
            let connections = self.take_connections(id);
            let cause = HandoverCause::Lost { at: facts.now(), has_crashed: false };
            self.reassign(&connections, cause, facts);
        }
        self.workers.remove(id);
        self.actions.push(Action::ForgetWorker(id));
        self.report_workers();
    }

    /// This node has no link to the worker's node. Returns true if that ends the worker's service.
    ///
    /// With the handover `reconnect`, the clients need not wait for that node's lease, if the worker
    /// has a new link or the node refuses connections. The worker stays listed until its channel
    /// ends, so that returning clients still wait for its `disconnect` handlers.
    pub(crate) fn handle_broken_channel(
        &mut self,
        id: WorkerId,
        is_refused: bool,
        facts: &dyn Facts,
    ) -> bool {
        self.set_reachable(id, false, facts);
        let Some(worker) = self.workers.get_mut(id) else { return false };
        worker.loss.is_refused = is_refused;
        let is_lost = worker.loss.has_survived || is_refused;
        let is_serving = !worker.queue.is_draining() && worker.suspension == Suspension::None;
        if !(is_lost && is_serving && worker.abilities.is_replaced_by_reconnect()) {
            return false;
        }
        // The log may still bring the effects of these events, so they must not run again.
        DROPS_EVENT_WORKER.add(worker.queue.retain_sent_events(|_| false) as u64);
        MOVES_LOST.add(worker.queue.connections.len() as u64);
        // For the same reason, no other worker may run these `connection` handlers.
        for socket in worker.queue.sent().iter().filter_map(|(_, item)| item.lifecycle_of()) {
            if let Some(routed) =
                self.table.socket_mut(socket).filter(|it| !it.progress.has_ended())
            {
                // The handlers may not have run, and a recovered socket would skip their set-up.
                if !routed.progress.is_served() {
                    self.actions.push(Action::Socket(socket, SocketStep::SetRecoverable(false)));
                }
                routed.progress.handle_served();
            }
        }
        worker.questions.clear();
        self.fail_connects(id, ServerCause::WorkerLost);
        self.close_served_connections(id, facts);
        let connections = self.take_connections(id);
        let cause = HandoverCause::Lost { at: facts.now(), has_crashed: false };
        self.reassign(&connections, cause, facts);
        self.report_workers();
        true
    }

    /// With the handover `reconnect`, the next worker would close these connections, and drop the
    /// events that have come until then. A client that knows of the close buffers its events.
    fn close_served_connections(&mut self, id: WorkerId, facts: &dyn Facts) {
        let lost = self.workers.get(id).filter(|it| it.abilities.is_replaced_by_reconnect());
        #[cfg(feature = "planted-bugs")]
        let lost = lost.filter(|_| !GatewayBug::LostWorkerKeepsClients.is_planted());
        let Some(lost) = lost else {
            return;
        };
        let sockets = self.table.sockets_in(&lost.queue.connections).map(|(number, _)| number);
        for number in sockets.filter(|it| !facts.is_held(*it)).collect::<Vec<_>>() {
            let Some(socket) = self.table.socket_mut(number) else { continue };
            let is_served = socket.progress.is_served();
            if is_served || socket.progress.has_ended() {
                socket.last_events = LastEvents::Orphaned;
            }
            if is_served {
                self.actions.push(Action::Close(socket.connection(), ServerCause::WorkerLost));
            }
        }
        // The worker may live, and repeat the calls of these events. So they must not run again.
        if let Some(worker) = self.workers.get_mut(id).filter(|it| !it.loss.has_poison) {
            let is_kept =
                |it| self.table.socket(it).is_some_and(|it| it.last_events == LastEvents::Kept);
            DROPS_EVENT_WORKER.add(worker.queue.retain_sent_events(is_kept) as u64);
        }
    }

    /// Called before the events of a socket go to another worker, or to the recovered socket.
    pub(super) fn drop_stale_events(
        &mut self,
        number: SocketNumber,
        facts: &dyn Facts,
    ) -> Option<()> {
        let orphaned =
            self.table.socket_mut(number).filter(|it| it.last_events != LastEvents::Kept);
        let socket = orphaned.filter(|_| facts.has_outlived_node(number))?;
        socket.last_events = LastEvents::Stale;
        let owner = socket.connection();
        for item in self.table.connection_mut(owner)?.queue.take_events_of(number) {
            if let Item::Event { payload, .. } = item {
                self.drop_stale_event(number, payload);
            }
        }
        Some(())
    }

    pub(super) fn drop_stale_event(&mut self, socket: SocketNumber, event: Payload) {
        self.act(socket, SocketStep::CountDrop(event, "its node was declared dead"));
    }

    /// The packets of a worker's kept adapter bypass the log, and cannot be replayed. So a client
    /// that may have missed some must get a new socket.
    pub(super) fn close_for_kept_adapter(&mut self, number: SocketNumber) {
        if let Some(socket) = self.table.socket(number).filter(|it| !it.progress.has_ended()) {
            self.actions.push(Action::Socket(number, SocketStep::SetRecoverable(false)));
            self.actions.push(Action::Close(socket.connection(), ServerCause::KeptAdapter));
        }
    }

    /// The agent has given this router up. Its worker still handles all frames but the newest
    /// `unreceived` ones, so the next worker must not get them too.
    pub(crate) fn handle_given_up(&mut self, id: WorkerId, unreceived: usize, facts: &dyn Facts) {
        self.fail_connects(id, ServerCause::WorkerLost);
        let sent = self.workers.get(id).map_or(0, |worker| worker.queue.sent().len());
        self.handle_done(id, sent.saturating_sub(unreceived), facts);
    }

    /// This node was declared dead or is out of service, and cannot learn what the worker has got.
    /// The events of the closed sockets may have taken effect, so the router drops them instead of
    /// delivering them twice.
    pub(crate) fn drop_unconfirmed_events(&mut self, id: WorkerId, facts: &dyn Facts) {
        let Some(worker) = self.workers.get_mut(id) else { return };
        if let events @ 1.. = worker.queue.retain_sent_events(|it| facts.is_connected(it)) {
            DROPS_EVENT_WORKER.add(events as u64);
            warn!(
                events,
                "events of closed sockets may be lost: this node was declared dead or is out of service"
            );
        }
    }

    /// Returns a worker's items to their connections, which buffer them until `reassign`.
    fn take_connections(&mut self, id: WorkerId) -> Connections {
        let Some(worker) = self.workers.get_mut(id) else { return BTreeSet::new() };
        // A worker that only this router has lost may go on serving other clients.
        let worker_stops = worker.queue.is_draining();
        let has_kept_adapter = worker.abilities.kept_adapter;
        worker.admissions = Default::default();
        worker.queue.start_draining();
        for (number, item) in worker.queue.take_items().rev() {
            if let Some(connection) = number.and_then(|number| self.table.connection_mut(number)) {
                connection.queue.put_back(item);
            }
        }
        let connections = take(&mut worker.queue.connections);
        let sockets = self.table.sockets_in(&connections);
        let sockets = sockets.map(|(number, socket)| (number, socket.progress.is_decided()));
        for (number, is_decided) in sockets.collect::<Vec<_>>() {
            self.act(number, SocketStep::LeaveWorker(worker_stops));
            if has_kept_adapter && is_decided {
                self.close_for_kept_adapter(number);
            }
        }
        connections
    }

    /// Gives connections to their next workers, or lets them wait for one.
    fn reassign(&mut self, connections: &Connections, cause: HandoverCause, facts: &dyn Facts) {
        for &number in connections {
            let sockets = self.table.sockets_of(number).to_vec();
            let reset: Vec<_> =
                sockets.iter().map(|&it| (it, self.reset_socket(it, cause))).collect();
            let Some(connection) = self.table.connection_mut(number) else { continue };
            connection.queue.unassign(reset);
            self.let_wait(number);
            self.forward(number);
        }
        self.assign_waiting(facts);
        if self.workers.active().next().is_none() {
            let waiting = connections.iter().filter_map(|number| self.table.connection(*number));
            for (socket, event) in waiting.flat_map(|connection| connection.queue.events()) {
                self.actions
                    .push(Action::Socket(socket, SocketStep::ReportNoWorker(event.clone())));
            }
        }
    }

    /// Prepares a socket for its next worker. Returns the handled events that this worker must get
    /// again: see `gateway.redeliver`.
    fn reset_socket(&mut self, socket: SocketNumber, cause: HandoverCause) -> Vec<Item> {
        let Some(routed) = self.table.socket_mut(socket) else { return Vec::new() };
        routed.has_stale_rooms = false;
        routed.has_stale_session = false;
        let HandoverCause::Lost { at, has_crashed } = cause else {
            routed.acks.take_kept();
            routed.progress.handle_worker_released();
            return Vec::new();
        };
        if routed.progress.handle_worker_lost() {
            warn!(socket = %routed.details().id, "client rejected: its workers were lost before they responded");
            self.actions.push(Action::Socket(socket, SocketStep::CancelAdmission));
        }
        routed.acks.count_loss(at, has_crashed);
        let mut events = Vec::new();
        for (ack, payload, crashes) in routed.acks.take_kept() {
            if crashes < MAX_ATTEMPTS {
                events.push(Item::Event { socket, payload, ack, read_at: at, losses: 0 });
            } else {
                let cause = "three workers were lost before its ack";
                self.act(socket, SocketStep::RefuseEvent(payload, cause));
            }
        }
        events
    }

    pub(super) fn handle_loss_report(
        &mut self,
        id: WorkerId,
        of: &AgentCommand,
        facts: &dyn Facts,
    ) {
        match (of, self.workers.get_mut(id)) {
            (AgentCommand::Poison, Some(worker)) => worker.loss.has_poison = true,
            (AgentCommand::Broken, Some(worker)) => worker.loss.is_broken = true,
            (AgentCommand::Displaced, Some(worker)) => {
                // A recovered socket would keep what it has got without the new program's checks.
                for (socket, _) in self.table.sockets_in(&worker.queue.connections) {
                    self.actions.push(Action::Socket(socket, SocketStep::SetRecoverable(false)));
                }
                let close = |it: &ConnectionNumber| Action::Close(*it, ServerCause::WorkerClosed);
                self.actions.extend(worker.queue.connections.iter().map(close));
            }
            (&AgentCommand::Survived(agent), _) => {
                // The new link can be known before the end of the old one.
                let old = self.workers.iter_mut().filter(|worker| worker.agent == agent);
                old.for_each(|worker| worker.loss.has_survived = true);
                self.actions.push(Action::WakeChannelCheck);
                if let Some(crash) = self.crashes.take_survivor(agent) {
                    self.resolve_crash(crash, false, facts);
                }
            }
            _ => {}
        }
    }

    fn hand_over_after_crash(&mut self, id: WorkerId, facts: &dyn Facts) {
        let Some(worker) = self.workers.get(id) else { return };
        let oldest = worker.queue.sent().front();
        let losses = oldest.map_or(0, |(_, item)| losses_of(item, &self.table));
        let has_crashed = worker.loss.has_crashed(losses);
        let agent = worker.agent;
        let mut poisoned = None;
        if let Some((connection, oldest)) = oldest.filter(|_| worker.loss.has_poison) {
            poisoned = connection.filter(|_| matches!(oldest, Item::Event { losses: 1.., .. }));
            if let Some(socket) = oldest.lifecycle_of().and_then(|it| self.table.socket_mut(it)) {
                socket.crashes.attempts = MAX_ATTEMPTS;
            }
        }
        self.count_losses(id);
        let connections = self.take_connections(id);
        let (quarantined, others) = connections.iter().partition(|&number| {
            let sockets = self.table.sockets_in([number]).map(|(_, socket)| socket);
            let attempts = sockets.map(|it| it.crashes.attempts.max(it.acks.most_crashes() + 1));
            poisoned == Some(*number) || attempts.max() >= Some(MAX_ATTEMPTS)
        });
        let at = facts.now();
        let crash = UnconfirmedCrash { agent, at, poisoned, quarantined, others };
        self.reassign(&crash.others, HandoverCause::Lost { at, has_crashed: true }, facts);
        if let Some(has_crashed) = has_crashed {
            self.resolve_crash(crash, has_crashed, facts);
        } else if !connections.is_empty() {
            self.crashes.add(crash);
        }
    }

    /// Counts the loss of a worker for each event and socket that may have crashed it.
    fn count_losses(&mut self, id: WorkerId) {
        let Some(worker) = self.workers.get_mut(id) else { return };
        let mut unhandled = BTreeSet::new();
        for item in worker.queue.sent_mut() {
            if let Item::Event { losses, .. } = item {
                *losses += 1;
            }
            unhandled.extend(item.lifecycle_of());
        }
        let unsent: BTreeSet<_> = worker.queue.unsent().filter_map(Item::lifecycle_of).collect();
        let connections = worker.queue.connections.iter();
        let adopted =
            connections.filter_map(|it| self.table.connection(*it)?.queue.adopted_socket());
        let begun: BTreeSet<_> = adopted.filter(|socket| !unsent.contains(socket)).collect();
        for number in begun.union(&unhandled) {
            match self.table.socket_mut(*number) {
                Some(socket) if unhandled.contains(number) => socket.crashes.losses += 1,
                Some(socket) => socket.crashes.attempts += 1,
                None => {}
            }
        }
    }

    /// Ends the quarantine. After a real crash, drops the poison messages first.
    pub(super) fn resolve_crash(
        &mut self,
        crash: UnconfirmedCrash,
        is_real: bool,
        facts: &dyn Facts,
    ) {
        let UnconfirmedCrash { at, poisoned, quarantined, others, .. } = crash;
        let poisoned = poisoned.filter(|_| is_real);
        let poison = poisoned.and_then(|it| self.table.connection_mut(it)?.queue.take_first());
        if let Some(Item::Event { socket, payload, .. }) = poison {
            let cause = "two workers were lost while they handled it";
            self.act(socket, SocketStep::RefuseEvent(payload, cause));
        }
        let connections = quarantined.iter().chain(others.iter().filter(|_| !is_real));
        for number in self.table.sockets_in(connections).map(|(it, _)| it).collect::<Vec<_>>() {
            let Some(socket) = self.table.socket_mut(number) else { continue };
            if !is_real {
                socket.crashes.attempts = 0;
                socket.acks.forget_crashes();
            } else if socket.crashes.attempts >= MAX_ATTEMPTS {
                self.discard(number, "its workers were lost while they ran its handlers", facts);
            }
        }
        self.reassign(&quarantined, HandoverCause::Lost { at, has_crashed: is_real }, facts);
    }

    /// Closes the connection of a socket that no worker may get, and drops its events.
    pub(crate) fn discard(&mut self, number: SocketNumber, cause: &'static str, facts: &dyn Facts) {
        self.act(number, SocketStep::Discard(cause));
        let owner = self.table.socket(number).and_then(|it| self.table.connection(it.connection()));
        for (_, event) in owner.iter().flat_map(|it| it.queue.events()).filter(|it| it.0 == number)
        {
            let step = SocketStep::CountDrop(event.clone(), "no worker can take its socket");
            self.actions.push(Action::Socket(number, step));
        }
        self.handle_disconnected(number, Reason::SERVER, facts);
        self.withdraw_socket(number);
    }
}
