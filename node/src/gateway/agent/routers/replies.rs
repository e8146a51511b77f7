//! Passes the replies of a worker to the routers of their clients, in order with its actions.

use std::mem::replace;
use std::time::Duration;

use tokio::time::Instant;

use super::channels::{Channels, flush};
use crate::gateway::agent::calls::pending_changes::PendingStep;
use crate::gateway::agent::cores::action_order::Mark;
use crate::gateway::agent::link::Link;
use crate::gateway::agent::listing::worker_load::count_dropped;
use crate::gateway::agent::warnings::{Refused, code};
use crate::gateway::gaps::Checkpoint;
use crate::gateway::protocol::{
    AgentCommand, Json, Notice, NoticeContent, SocketNumber, WorkerCommand, WorkerFrame,
    WorkerReply, slot_of,
};
use crate::protocol::engineio::ServerCause;
use crate::protocol::socketio::Payload;
use crate::server::Agreed;
use crate::state::{Namespace, Owner, TextPatch};

/// After its last close, a worker gets this long to see the connection end, and to hand over.
const TIME_AFTER_CLOSE: Duration = Duration::from_secs(5);

/// Smaller data is not worth the agent's memory for the base of a patch.
const MIN_PATCHED_BYTES: usize = 256;

impl Channels {
    /// Passes a reply on to its router, unless it must be changed or refused.
    pub(crate) fn handle_reply(&mut self, link: &mut Link, number: u64, frame: WorkerFrame) {
        let Some(WorkerCommand::Reply(_, reply)) = &frame.command else { return };
        let socket = SocketNumber(number);
        match reply {
            WorkerReply::Data(text) if text.len() > link.gateway.config.max_data_bytes => {
                let problem = "socket.data exceeds gateway.max_data_bytes, and is not kept";
                link.warn(Refused::Frame, code::DATA_TOO_LARGE, problem);
                return self.pass_unsaved(link, socket);
            }
            WorkerReply::DataUnsaved => return self.pass_unsaved(link, socket),
            WorkerReply::Data(text) if socket.slot() == self.routers.own_slot() => {
                return pass_local_data(link, socket, WorkerReply::Data(text.clone()));
            }
            WorkerReply::Data(text) => {
                let frame = patch_for_router(link, socket, text).unwrap_or(frame);
                return self.pass_on(link, number, frame);
            }
            // A worker refuses the socket that it replaces. Its client must not take that as final.
            WorkerReply::Refuse(_) if link.sockets.is_displaced(socket) => {
                return self.pass_on(link, number, WorkerFrame::accept(socket));
            }
            &WorkerReply::Close { planned_in } => {
                return self.pass_close(link, number, planned_in.is_some(), frame);
            }
            &WorkerReply::WatchOutbox(mark) => return self.watch_outbox(link, socket, mark, frame),
            WorkerReply::CheckEmit(_) => link.pending.order.start_recording(),
            WorkerReply::Accept => link.sockets.handle_accept(socket),
            WorkerReply::Dropped(event) => count_dropped(event.cause),
            _ => {}
        }
        self.pass_on(link, number, frame)
    }

    /// Tells the router that its `socket.data` is outdated, so that no socket lives on with it.
    fn pass_unsaved(&mut self, link: &mut Link, socket: SocketNumber) {
        if socket.slot() == self.routers.own_slot() {
            return pass_local_data(link, socket, WorkerReply::DataUnsaved);
        }
        let command = WorkerCommand::Reply(socket.0, WorkerReply::DataUnsaved);
        let frame = WorkerFrame::new(format!(r#"["data_unsaved",{socket}]"#), command);
        self.pass_on(link, socket.0, frame);
    }

    /// Passes `close` on, with its delay.
    fn pass_close(&mut self, link: &mut Link, number: u64, is_marked: bool, frame: WorkerFrame) {
        // A worker without `package` need not mark a close as planned.
        let is_planned = is_marked || (link.phase.paces_closes() && link.hello.package.is_none());
        if !is_planned {
            return self.pass_on(link, number, frame);
        }
        let now = Instant::now();
        // The next process starts only after this one, so all clients would wait for a sleeping one.
        let awaits_client = !link.gateway.config.one_process;
        let delay = link.phase.plan_close(awaits_client, now);
        if link.phase.paces_closes() {
            link.gateway.wait_for_workers_until(now + delay + TIME_AFTER_CLOSE);
        }
        let text = format!(r#"["close",{number},true,{}]"#, delay.as_millis());
        let command = WorkerCommand::Reply(number, WorkerReply::Close { planned_in: Some(delay) });
        self.pass_on(link, number, WorkerFrame::new(text, command));
    }

    /// Passes `watch_outbox` to the client's router, behind the worker's earlier packets.
    fn watch_outbox(
        &mut self,
        link: &mut Link,
        socket: SocketNumber,
        mark: u64,
        frame: WorkerFrame,
    ) {
        if socket.slot() == self.routers.own_slot() {
            let watch = WorkerReply::WatchOutbox(mark);
            reply_behind_actions(link, WorkerCommand::Reply(socket.0, watch))
        } else {
            self.pass_on(link, socket.0, frame)
        }
    }

    /// Passes a frame to the router that `number` belongs to.
    pub(crate) fn pass_on(&mut self, link: &mut Link, number: u64, frame: WorkerFrame) {
        if let Some(channel) = self.routers.get(slot_of(number)) {
            // These replies must follow the earlier packets of their socket. For `close`, the
            // lookup finds the connection's first socket, which has the same number.
            if let Some(WorkerCommand::Reply(_, reply)) = &frame.command
                && let WorkerReply::Ack(..)
                | WorkerReply::CheckEmit(_)
                | WorkerReply::Close { .. }
                | WorkerReply::WatchOutbox(_) = reply
                && let Some(mut socket) = link.sockets.get(SocketNumber(number))
            {
                if channel.has_other_namespace(socket.namespace.adapter.name()) {
                    flush(channel, link);
                    socket =
                        link.sockets.get(SocketNumber(number)).expect("a flush ends no socket");
                }
                let is_direct = socket.namespace.is_direct();
                channel.set_namespace(socket.namespace.adapter.name(), is_direct);
                if matches!(reply, WorkerReply::Ack(..)) && !is_direct {
                    link.pending.order.note_unsent_ack(socket.id);
                }
            }
            channel.replies().push_text(&frame.text);
            channel.replies().attach(frame.attachments());
        } else if slot_of(number) == self.routers.own_slot()
            && let Some(command) = frame.command
        {
            link.tell_own_router(command);
        }
    }

    pub(crate) fn pass_to_all(&mut self, link: &mut Link, frame: WorkerFrame) {
        self.routers.iter_mut().for_each(|channel| channel.replies().push_text(&frame.text));
        self.pass_on(link, self.routers.own_slot(), frame);
    }

    pub(crate) fn reply_for_worker(&mut self, link: &mut Link, number: u64, reply: WorkerFrame) {
        link.queue().together(|| {
            self.pass_on(link, number, reply);
            self.flush_replies(link);
        });
    }

    pub(crate) fn report_survivor(&mut self, link: &mut Link, agent: u64) {
        self.pass_to_all(
            link,
            AgentCommand::Survived(agent).frame(format!(r#"["survived",{agent}]"#)),
        );
    }

    /// Without a quorum, lets all nodes watch whether the worker's immediate effects get lost.
    pub(crate) fn announce_checkpoint(&mut self, link: &mut Link) {
        let is_needed = !link.outage.waits_for_quorum()
            && !link.hello.reconnects
            && link.session.checkpoint.is_none()
            && link.pending.order.awaits(Mark::Unnumbered);
        let Some(caller) = link.session.link.filter(|_| is_needed) else { return };
        let raft = link.cluster.raft();
        let owner = Owner { node: raft.node_id(), incarnation: link.outage.incarnation() };
        let id = crate::util::random::number();
        let checkpoint = Checkpoint { id, owner, link: caller };
        link.session.checkpoint = Some(checkpoint);
        link.cluster.spawn(checkpoint.watch(link.cluster.clone()));
        let frame = format!(r#"["checkpoint",{id},{},{}]"#, caller.process, caller.number);
        self.routers.iter_mut().for_each(|channel| channel.replies().push_text(&frame));
    }

    /// Splits a `done` for `left` frames among the routers that have sent these frames.
    pub(crate) fn pass_done(&mut self, link: &mut Link, mut left: usize, is_numbered: bool) {
        while let Some((slot, done)) = link.outgoing.pop_done(&mut left) {
            if slot == self.routers.own_slot() {
                reply_behind_actions(link, WorkerCommand::Done(done));
            } else if let Some(channel) = self.routers.get(slot) {
                if is_numbered {
                    // The notice then shares the log entry of the number.
                    link.pending.order.mark(Mark::RemoteDone);
                }
                channel.replies().push("done", format_args!("{done}"));
            }
        }
    }

    /// Answers a client of this node, once the earlier actions are committed. The ack must still
    /// come before later packets, so the delivery task sends it.
    pub(crate) fn ack_local_client(
        &self,
        link: &mut Link,
        socket: SocketNumber,
        ack: u64,
        answer: Payload,
    ) {
        let (channel, persistence) = (self.channel_id(link), Some(link.as_reply()));
        let Some(known) = link.sockets.get_mut(socket) else { return };
        let socket = socket.without_slot();
        let adapter = &known.namespace.adapter;
        let last_action = link.pending.order.last_with(Mark::Action);
        if link.outage.has_message_failed() {
            return link.gateway.route(|router, _| router.withhold_ack(socket, ack));
        }
        if !link.pending.order.has(last_action.max(known.last_ack)) {
            return link.gateway.route(|router, _| router.send_ack(socket, ack, answer));
        }
        if last_action > known.last_ack && link.pending.can_buffer_ack(adapter.name()) {
            link.pending.order.note_ack(known.id);
            return link.pending.buffer_ack(&link.gateway, socket, ack, answer);
        }
        let notice = Notice::new(channel, 0, NoticeContent::Ack { socket, ack });
        let notice = notice.with(answer.json.clone(), answer.attachments.clone());
        let payload = notice.encode();
        let receipt = adapter.cluster().propose_notice(
            channel.node,
            adapter.name().clone(),
            payload,
            persistence,
        );
        link.pending.push(Some(receipt.into()), PendingStep::Ack { socket, ack, answer });
        known.last_ack = link.pending.order.last();
        link.pending.order.mark(Mark::BeforeDirect);
    }

    pub(crate) fn track_action(
        &mut self,
        link: &mut Link,
        action: Agreed,
        step: PendingStep,
        packet_of: Option<&Namespace>,
    ) {
        if action.has_failed() && !matches!(step, PendingStep::Volatile) {
            self.fail_message(link);
        }
        link.pending.push_action(action, step, packet_of)
    }

    /// Withholds the acks from here to the end of the worker's message.
    pub(crate) fn fail_message(&mut self, link: &mut Link) {
        link.fail_connects();
        link.outage.set_message_failed(true);
        self.routers.set_failed(true);
    }
}

impl Link {
    /// Changes of the worker have failed or lack a quorum, and any unconfirmed `connection`
    /// handler may have made them. Other routers learn of a failure from their next notice.
    pub(crate) fn fail_connects(&self) {
        self.gateway.route(|it, _| it.fail_connects(self.worker, ServerCause::SocketNotCommitted));
    }
}

/// Returns the difference to the socket's previous `data`, if that is much smaller than `text`.
/// Replies go through the log whenever their handler emits, so every node would store the text.
fn patch_for_router(link: &mut Link, socket: SocketNumber, text: &str) -> Option<WorkerFrame> {
    let is_patched = text.len() >= MIN_PATCHED_BYTES;
    let known = link.sockets.get_mut(socket)?;
    let old = replace(&mut known.passed_data, is_patched.then(|| text.into()))?;
    let patch = Box::new(TextPatch::between(&old, text)?);
    let base = crc32fast::hash(old.as_bytes());
    let frame = format!(r#"["data_patch",{socket},{base},{}]"#, Json(&patch));
    Some(AgentCommand::PatchData { socket, base, patch }.frame(frame))
}

/// Sets a held socket's `data` at once. Otherwise `admit` would overtake it, and a fetch would see
/// old data.
fn pass_local_data(link: &mut Link, socket: SocketNumber, reply: WorkerReply) {
    let data = WorkerCommand::Reply(socket.0, reply);
    let known = link.sockets.get(socket);
    let is_accepted = known.is_some_and(|it| it.phase().is_accepted());
    let is_held = || link.gateway.route(|_, facts| facts.is_held(socket.without_slot()));
    // The copy of a new socket's data goes into the entry of its connect, so it cannot wait either.
    let is_new = known.is_some_and(|it| it.copy_claim.is_some() && !it.phase().is_connected());
    if is_new || (!is_accepted && is_held()) {
        link.tell_own_router(data);
    } else {
        reply_behind_actions(link, data);
    }
}

/// Passes a reply such as `done` to this node's router, once the earlier actions are committed.
/// If they are lost, the next worker then gets the event, and the data from before it.
fn reply_behind_actions(link: &mut Link, reply: WorkerCommand) {
    if link.pending.order.awaits(Mark::Action) || link.pending.order.awaits(Mark::OwnReply) {
        link.pending.push(None, PendingStep::OwnReply(Box::new(reply)));
        link.pending.order.mark(Mark::OwnReply);
    } else {
        link.tell_own_router(reply);
    }
}
