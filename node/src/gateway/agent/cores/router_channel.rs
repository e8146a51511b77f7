//! The agent's end of a channel: passes the worker's replies to the router of another node.
//!
//! | Situation | The replies go | Reason |
//! | --- | --- | --- |
//! | no change of the worker is pending | over the stream | they can overtake nothing |
//! | changes are pending | through the log, in their entry | see below |
//! | the same, with direct delivery | over the stream, after them | direct emits use it too |
//! | a replicated emit or a disconnect follows | through the log | it must not overtake them |
//!
//! Replies in the log have two results:
//!
//! - An ack reaches its client exactly between the emits before and after it.
//! - If this node dies or the link is replaced, the other node has the `done` of an event if and only if the cluster has
//!   its changes. So the next worker gets exactly the events whose changes were not committed.

use std::collections::BTreeSet;
use std::mem::{replace, take};
use std::ops::Range;

use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::gateway::protocol::{
    ChannelId, ChannelLoss, ConnectionNumber, FrameBatch, Frames, InOrder, Liveness, Notice,
    NoticeContent, ReceivedParts, RouterSlot, Unconfirmed, WorkerCommand, WorkerFrame, WorkerReply,
    parse_message,
};
use crate::state::{Incarnation, Namespace, NodeId, Owner};

/// How long the frames of a worker that has moved here wait for a router to resume it.
const RESUME_TICKS: u32 = 16;

/// How a notice with replies travels.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Route {
    Stream(u64),
    StreamAfterChanges(u64),
    Log,
}

pub(crate) struct RouterChannel {
    id: ChannelId,
    /// The node of the router.
    node: NodeId,
    liveness: Liveness,
    /// Whether the router has answered the offer.
    is_open: bool,
    /// See [`discard_unsent`](Self::discard_unsent).
    is_shut: bool,
    /// If the router holds the worker after a move: the ticks that are left for its answer.
    resume_ticks: Option<u32>,
    /// The router's connections that the worker serves.
    pub(super) connections: BTreeSet<ConnectionNumber>,
    frames: InOrder<Notice>,
    parts: ReceivedParts,
    /// The replies for the next notice.
    replies: Frames,
    /// The namespace of the acks in `replies`, and whether its delivery is direct.
    namespace: Option<(Namespace, bool)>,
    /// The notices with replies, kept until the router confirms them.
    notices: Unconfirmed<(Namespace, Notice)>,
    /// Whether the next notice says that actions have failed.
    pub(super) has_failed: bool,
    /// The number of the last notice that says so.
    last_failed: Option<u64>,
    /// The notices before this number were proposed to the log, or are confirmed.
    logged: u64,
    /// The notices before this number may be sent directly: no earlier change is pending.
    sendable: u64,
    /// Each sender is dropped when the notice with this number is confirmed.
    confirmations: Vec<(u64, oneshot::Sender<()>)>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct MovedRouter {
    pub(crate) slot: RouterSlot,
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) connections: BTreeSet<ConnectionNumber>,
}

impl RouterChannel {
    pub(super) fn new(id: ChannelId, node: NodeId, incarnation: Incarnation) -> Self {
        Self {
            id,
            node,
            liveness: Liveness::of_router(incarnation),
            is_open: false,
            is_shut: false,
            resume_ticks: None,
            connections: BTreeSet::new(),
            frames: InOrder::new(),
            parts: ReceivedParts::default(),
            replies: Frames::default(),
            namespace: None,
            notices: Unconfirmed::new(),
            has_failed: false,
            last_failed: None,
            logged: 0,
            sendable: 0,
            confirmations: Vec::new(),
        }
    }

    /// For a router that has known the worker through its previous agent.
    pub(super) fn import(id: ChannelId, moved: MovedRouter) -> Self {
        let MovedRouter { node, incarnation, connections, .. } = moved;
        Self { resume_ticks: Some(RESUME_TICKS), connections, ..Self::new(id, node, incarnation) }
    }

    /// Takes the connections.
    pub(crate) fn export(&mut self) -> MovedRouter {
        let incarnation = self.liveness.incarnation();
        let connections = take(&mut self.connections);
        MovedRouter { slot: self.id.slot, node: self.node, incarnation, connections }
    }

    pub(crate) fn id(&self) -> ChannelId {
        self.id
    }

    pub(crate) fn node(&self) -> NodeId {
        self.node
    }

    pub(crate) fn owner(&self) -> Owner {
        Owner { node: self.node, incarnation: self.liveness.incarnation() }
    }

    pub(crate) fn has_connections(&self) -> bool {
        !self.connections.is_empty()
    }

    pub(crate) fn is_open(&self) -> bool {
        self.is_open
    }

    pub(crate) fn awaits_resume(&self) -> bool {
        self.resume_ticks.is_some()
    }

    pub(crate) fn received(&self) -> u64 {
        self.frames.received()
    }

    pub(crate) fn replies(&mut self) -> &mut Frames {
        &mut self.replies
    }

    /// Returns the cause if the router is lost. `alive` is the live incarnation of its node.
    pub(crate) fn handle_tick(
        &mut self,
        alive: Option<Incarnation>,
        is_taken_out: bool,
        has_lease: bool,
    ) -> Option<ChannelLoss> {
        self.resume_ticks = self.resume_ticks.map(|ticks| ticks.saturating_sub(1));
        if let Some(loss) = self.liveness.handle_tick(alive) {
            Some(loss)
        } else if is_taken_out {
            Some(ChannelLoss::TakenOut)
        } else if self.resume_ticks == Some(0) {
            Some(ChannelLoss::NotResumed)
        } else {
            // Without a quorum, the router may wait for log entries that the replies follow.
            (self.notices.is_stuck() && has_lease).then_some(ChannelLoss::Stuck)
        }
    }

    /// Counts a tick, and returns the notices to send again. The flags describe the stream to the
    /// router's node: whether it is up, and whether data waits in each direction.
    pub(crate) fn due_repeats(
        &mut self,
        is_up: bool,
        is_receiving: bool,
        is_sending: bool,
    ) -> Range<u64> {
        let is_late = is_receiving && self.liveness.excuse_silence();
        let is_in_log = self.notices.since(0).take(1).any(|(first, _)| first >= self.sendable);
        if is_late || is_in_log || is_sending {
            self.notices.postpone_resend();
        }
        0..if self.notices.handle_tick(is_up) { self.sendable } else { 0 }
    }

    pub(crate) fn handle_notice(&mut self, notice: Notice) {
        self.is_open = true;
        self.resume_ticks = None;
        self.liveness.handle_notice();
        self.notices.confirm(notice.received);
        self.confirmations.retain(|(number, _)| *number >= notice.received);
        if let NoticeContent::Frames { number, .. } | NoticeContent::Part { number, .. } =
            notice.content
        {
            self.frames.insert(number, notice);
        }
    }

    /// Takes the next frames in order. Confirms each part of a large notice at once.
    pub(crate) fn next_batch(&mut self, confirm: impl Fn(&Self)) -> Option<FrameBatch> {
        loop {
            let mut notice = self.frames.pop()?;
            if let NoticeContent::Part { is_last, .. } = notice.content {
                notice.attachments.iter().for_each(|part| self.parts.push(part));
                confirm(self);
                let Some(whole) = is_last.then(|| self.parts.take()).flatten() else { continue };
                notice = whole;
            }
            if let NoticeContent::Frames { count, updates, losses, .. } = notice.content {
                let mut frames = Frames::default();
                frames.append_parts(&notice.text, count, &notice.attachments);
                return Some(FrameBatch { frames, updates, losses });
            }
        }
    }

    /// A notice has only one namespace, so the replies for another one must be flushed first.
    pub(crate) fn has_other_namespace(&self, name: &Namespace) -> bool {
        self.namespace.as_ref().is_some_and(|(present, _)| present != name)
    }

    /// Orders the next reply behind the packets of a namespace.
    pub(crate) fn set_namespace(&mut self, name: &Namespace, is_direct: bool) {
        self.namespace.get_or_insert_with(|| (name.clone(), is_direct));
    }

    /// Makes a notice of the replies, if the router needs one.
    pub(crate) fn flush(&mut self, awaits_action: bool) -> Option<Route> {
        let is_idle = self.replies.count == 0 && !self.needs_confirmation() && !self.has_failed;
        if is_idle || !self.is_open || self.is_shut {
            return None;
        }
        let is_direct = matches!(self.namespace, Some((_, true)));
        let number = self.seal(false);
        // In the log, the acks could overtake direct emits.
        let behind_actions = if is_direct { Route::StreamAfterChanges(number) } else { Route::Log };
        Some(if awaits_action { behind_actions } else { Route::Stream(number) })
    }

    /// Returns the notices that were not proposed to the log yet, also one for the last replies.
    pub(crate) fn flush_to_log(&mut self) -> Range<u64> {
        if self.replies.count > 0 && self.is_open {
            self.seal(false);
        }
        replace(&mut self.logged, self.notices.next_number())..self.logged
    }

    /// Returns the copy of a notice that goes into the log. There, it follows all earlier notices
    /// of its namespace, so its acks keep their order if they pass those of other namespaces. They
    /// must not pass a failure, which may withhold them.
    pub(crate) fn copy_for_log(&self, notice: &Notice) -> Notice {
        let mut copy = notice.clone();
        if let NoticeContent::Replies { acks_may_pass, .. } = &mut copy.content {
            *acks_may_pass = self.last_failed.is_none_or(|it| self.notices.is_confirmed(it));
        }
        copy
    }

    /// Asks a router with clients of the worker to confirm the next notice at once.
    pub(crate) fn ask_for_confirmation(&mut self) -> Option<oneshot::Receiver<()>> {
        let (sender, confirmation) = (!self.connections.is_empty()).then(oneshot::channel)?;
        self.confirmations.push((self.notices.next_number(), sender));
        Some(confirmation)
    }

    /// Whether a `fetch` waits for the confirmation of the next notice.
    fn needs_confirmation(&self) -> bool {
        self.confirmations.last().is_some_and(|(number, _)| *number == self.notices.next_number())
    }

    /// Makes a notice of the replies, and returns its number.
    pub(crate) fn seal(&mut self, is_last: bool) -> u64 {
        let number = self.notices.next_number();
        let (text, attachments) = take(&mut self.replies).into_message();
        let notice = Notice::new(
            self.id,
            self.frames.received(),
            NoticeContent::Replies {
                number,
                is_last,
                needs_confirmation: self.needs_confirmation(),
                has_failed: self.has_failed,
                acks_may_pass: false,
            },
        );
        if self.has_failed {
            self.last_failed = Some(number);
        }
        let namespace =
            self.namespace.take().map_or_else(|| Namespace::from_static("/"), |(name, _)| name);
        self.notices.push((namespace, notice.with(text, attachments)));
        number
    }

    /// Takes the acks out of the notices that wait for a commit, so that their other replies can go.
    pub(crate) fn take_unsent_acks(&mut self) -> Vec<(u64, WorkerFrame)> {
        let mut acks = Vec::new();
        for (_, notice) in self.notices.since_mut(self.sendable) {
            let mut others = Frames::default();
            // Otherwise, a `done` would release a CONNECT before the joins of its handlers.
            others.push_text(r#"["uncommitted"]"#);
            for frame in
                parse_message(&notice.text, take(&mut notice.attachments)).into_iter().flatten()
            {
                if let Some(WorkerCommand::Reply(socket, WorkerReply::Ack(..))) = frame.command {
                    acks.push((socket, frame));
                } else {
                    others.push_text(&frame.text);
                    others.attach(frame.attachments());
                }
            }
            let (text, attachments) = others.into_message();
            (notice.text, notice.attachments) = (text.into(), attachments);
        }
        acks
    }

    /// The state has skipped an action, so the router must get no later reply. From now on, only
    /// the last notice is made.
    pub(crate) fn discard_unsent(&mut self) {
        self.notices.truncate(self.sendable);
        self.logged = self.logged.min(self.notices.next_number());
        self.replies = Frames::default();
        self.is_shut = true;
    }

    /// Allows a notice to be repeated directly. All earlier changes must be committed or have
    /// failed.
    pub(crate) fn mark_sendable(&mut self, number: u64) {
        self.sendable = self.sendable.max(number + 1);
    }

    pub(crate) fn unconfirmed(
        &self,
        numbers: Range<u64>,
    ) -> impl Iterator<Item = (u64, &(Namespace, Notice))> {
        self.notices.since(numbers.start).take_while(move |(number, _)| *number < numbers.end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: ChannelId = ChannelId { node: 1, agent: 2, slot: 3 };

    fn with_ack(is_direct: bool) -> RouterChannel {
        let mut channel = RouterChannel::new(ID, 2, 7);
        channel.set_namespace(&"/".into(), is_direct);
        channel.replies().push("ack", format_args!(""));
        assert_eq!(channel.flush(false), None, "the router has not answered the offer");
        channel.handle_notice(Notice::new(ID, 0, NoticeContent::Heartbeat));
        channel
    }

    #[test]
    fn replies_take_the_way_of_the_packets_before_them() {
        assert_eq!(with_ack(false).flush(false), Some(Route::Stream(0)));
        assert_eq!(with_ack(true).flush(true), Some(Route::StreamAfterChanges(0)));
        assert_eq!(with_ack(false).flush(true), Some(Route::Log));
    }

    #[test]
    fn acks_in_the_log_pass_no_unconfirmed_failure() {
        let may_pass = |channel: &RouterChannel, number| {
            let (_, (_, notice)) = channel.unconfirmed(number..number + 1).next().unwrap();
            let copy = channel.copy_for_log(notice);
            matches!(copy.content, NoticeContent::Replies { acks_may_pass: true, .. })
        };
        let mut channel = with_ack(false);
        channel.has_failed = true;
        channel.seal(false);
        channel.has_failed = false;
        channel.seal(false);
        assert!(!may_pass(&channel, 0) && !may_pass(&channel, 1));
        channel.handle_notice(Notice::new(ID, 1, NoticeContent::Heartbeat));
        assert!(may_pass(&channel, 1));
    }

    #[test]
    fn last_notice_takes_the_number_of_the_first_discarded_one() {
        let mut channel = with_ack(false);
        assert_eq!(channel.flush_to_log(), 0..1);
        channel.discard_unsent();
        channel.replies().push("broken", format_args!(""));
        assert_eq!(channel.flush(false), None);
        assert_eq!(channel.seal(true), 0);
        let (_, (_, last)) = channel.unconfirmed(0..1).next().unwrap();
        assert_eq!(last.text, r#"[0,["broken"]]"#);
    }

    #[test]
    fn notice_is_proposed_once_and_repeated_only_between_its_commit_and_its_confirmation() {
        let repeats = |channel: &mut RouterChannel| {
            (0..20).any(|_| channel.due_repeats(true, false, false).contains(&0))
        };
        let mut channel = with_ack(false);
        assert_eq!([(); 2].map(|()| channel.flush_to_log().count()), [1, 0]);
        assert!(!repeats(&mut channel));
        channel.mark_sendable(0);
        assert!(repeats(&mut channel));
        channel.handle_notice(Notice::new(ID, 1, NoticeContent::Heartbeat));
        assert!(!repeats(&mut channel));
    }
}
