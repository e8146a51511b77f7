//! Holds a worker's emits to its own clients at this node, until they can skip the log.
//!
//! Such a *local reply* (`adapter/namespace/local_replies.rs`) waits for the worker's earlier calls,
//! and for the entries that this node had received when the reply arrived. If it used the log
//! whenever a call is pending, it would be a pending call itself, and a steady stream of replies
//! would never leave the log again.
//!
//! Only a whole message skips the log, and only if it has no other call. So its effects stay atomic
//! with its `done`. The agent goes on reading meanwhile. When another call arrives, the held replies
//! go into the log entry that this call needs anyway. So they never delay a call.
//!
//! An emit to the room of a socket's id is no reply, because a socket of another node may just have
//! joined that room.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;

use super::used_namespace::UsedNamespace;
use crate::gateway::agent::link::Link;
#[cfg(feature = "planted-bugs")]
use crate::gateway::planted::GatewayBug;
use crate::gateway::protocol::{RouterSlot, SocketAction, WorkerCommand, WorkerFrame, WorkerReply};
use crate::state::FeatureLevel;

/// The agent stops reading while it holds this much. Each frame counts [`FRAME_CHARGE`] more than
/// its size.
const MAX_HELD_BYTES: usize = 64 << 10;
const FRAME_CHARGE: usize = 256;

/// A reply uses the log if this node needs longer to apply the entries that it has received.
const CATCH_UP_LIMIT: Duration = Duration::from_millis(100);

/// Replies use the log for this long after the barrier of an HTTP call. A handler may await that
/// call and then reply, and the other nodes can commit the call before this node receives it.
const LOGGED_AFTER_BARRIER: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(crate) struct HeldReplies {
    messages: VecDeque<HeldMessage>,
    bytes: usize,
    /// The log index for which the first message waits, and that wait.
    catch_up: Option<(u64, BoxFuture<'static, ()>)>,
}

struct HeldMessage {
    frames: Vec<WorkerFrame>,
    content: Content,
    /// The last log index that this node had when the message arrived.
    received_index: u64,
}

/// What a message without other calls contains.
#[derive(Default)]
struct Content {
    /// The namespace of all replies. `None` if there are no replies.
    namespace: Option<Arc<UsedNamespace>>,
    has_numbered: bool,
    has_unnumbered: bool,
    /// For how many frames the message has a `done`.
    done: usize,
    bytes: usize,
}

/// Frames whose turn has come.
pub(crate) struct Released {
    pub(crate) frames: Vec<WorkerFrame>,
    pub(crate) skips_log: bool,
}

impl HeldReplies {
    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= MAX_HELD_BYTES
    }

    /// Holds a message, or returns it behind all held frames, which must then use the log.
    pub(crate) fn hold(
        &mut self,
        link: &Link,
        own_slot: RouterSlot,
        frames: Vec<WorkerFrame>,
    ) -> Option<Vec<WorkerFrame>> {
        match Content::of(link, own_slot, &frames) {
            Some(content) if content.namespace.is_some() || !self.messages.is_empty() => {
                self.bytes += content.bytes;
                let received_index = link.cluster.raft().received_index();
                self.messages.push_back(HeldMessage { frames, content, received_index });
                None
            }
            _ if self.messages.is_empty() => Some(frames),
            _ => {
                let mut all = self.take_all();
                all.extend(frames);
                Some(all)
            }
        }
    }

    pub(crate) fn take_all(&mut self) -> Vec<WorkerFrame> {
        std::mem::take(self).messages.into_iter().flat_map(|message| message.frames).collect()
    }

    /// Takes the first message once it can skip the log, or all messages if it cannot. The caller
    /// must poll again when a pending step has finished, at a barrier, and at each tick.
    pub(crate) fn poll_next(
        &mut self,
        link: &Link,
        own_slot: RouterSlot,
        must_log: bool,
        context: &mut Context<'_>,
    ) -> Poll<Released> {
        if self.messages.is_empty() {
            return Poll::Pending;
        }
        let skips_log = !must_log && ready!(self.poll_turn(link, own_slot, context));
        let frames = match self.messages.pop_front_if(|_| skips_log) {
            Some(message) => {
                self.bytes -= message.content.bytes;
                message.frames
            }
            None => self.take_all(),
        };
        Poll::Ready(Released { frames, skips_log })
    }

    /// Resolves with whether the first message can skip the log.
    fn poll_turn(
        &mut self,
        link: &Link,
        own_slot: RouterSlot,
        context: &mut Context<'_>,
    ) -> Poll<bool> {
        let HeldMessage { content, received_index, .. } = &self.messages[0];
        let Some(namespace) = &content.namespace else { return Poll::Ready(true) };
        let (adapter, raft) = (&namespace.adapter, link.cluster.raft());
        if !adapter.allows_local_replies()
            || !allows_local_replies(link)
            || !content.is_atomic_without_log(link, own_slot)
        {
            return Poll::Ready(false);
        }
        #[cfg(feature = "planted-bugs")]
        if GatewayBug::RepliesSkipTheirWait.is_planted() {
            return Poll::Ready(true);
        }
        if !link.pending.is_empty() {
            self.catch_up = None;
            return Poll::Pending;
        }
        // The applied entries include the worker's earlier calls.
        let index = raft.applied_index().max(*received_index);
        if self.catch_up.is_none() && !adapter.has_delivered(index) {
            let (cluster, name) = (link.cluster.clone(), adapter.name().clone());
            let wait =
                async move { cluster.wait_until_delivered(&name, index, CATCH_UP_LIMIT).await };
            self.catch_up = Some((index, wait.boxed()));
        }
        if let Some((index, wait)) = &mut self.catch_up {
            ready!(wait.poll_unpin(context));
            let is_caught_up = adapter.has_delivered(*index);
            self.catch_up = None;
            if !is_caught_up {
                return Poll::Ready(false);
            }
        }
        Poll::Ready(true)
    }
}

fn allows_local_replies(link: &Link) -> bool {
    // A node of 0.2.0 would not mark a resent reply.
    link.cluster.raft().feature_level() >= FeatureLevel::TWELFTH
        && link.outage.waits_for_quorum()
        && link.outage.lost_action().is_none()
        && !link.pending.has_parked()
        && !link.is_replaced()
        && !link.gateway.local_links.has_barrier_within(LOGGED_AFTER_BARRIER)
}

impl Content {
    /// Returns `None` if a frame needs the log, or must not wait.
    fn of(link: &Link, own_slot: RouterSlot, frames: &[WorkerFrame]) -> Option<Self> {
        let mut content = Self::default();
        for frame in frames {
            content.bytes += frame.bytes() + FRAME_CHARGE;
            match frame.command.as_ref()? {
                WorkerCommand::Socket(number, action) if number.slot() == own_slot => {
                    let socket =
                        link.sockets.get(*number).filter(|it| it.phase().is_connected())?;
                    content.add_reply(link, &socket.namespace, action, frame.call)?;
                }
                _ if frame.call != 0 => return None,
                WorkerCommand::Done(count) => content.done = content.done.saturating_add(*count),
                // An array is the answer to a server-side event, and not a verdict.
                WorkerCommand::Reply(_, WorkerReply::Answer(text)) if !text.starts_with('[') => {}
                WorkerCommand::Backlog(_)
                | WorkerCommand::Reply(
                    _,
                    WorkerReply::Ack(..)
                    | WorkerReply::Accept
                    | WorkerReply::Data(_)
                    | WorkerReply::Dropped(_)
                    | WorkerReply::WatchOutbox(_),
                ) => {}
                _ => return None,
            }
        }
        Some(content)
    }

    /// Returns `None` if the action cannot be a local reply of this message.
    fn add_reply(
        &mut self,
        link: &Link,
        namespace: &Arc<UsedNamespace>,
        action: &SocketAction,
        call: u64,
    ) -> Option<()> {
        let SocketAction::Emit { flags, own_sockets: false, .. } = action else { return None };
        let adapter = &namespace.adapter;
        let first = self.namespace.get_or_insert_with(|| namespace.clone());
        self.has_numbered |= call != 0;
        self.has_unnumbered |= call == 0;
        let is_reply = Arc::ptr_eq(&first.adapter, adapter)
            && !adapter.is_direct(*flags)
            && adapter.recovery().is_none()
            && !(1..=link.hello.calls.sent).contains(&call);
        is_reply.then_some(())
    }

    /// With the handover `seamless`, an event runs again if its `done` is lost. That can happen on
    /// the way to another node's router, or if the link ends at a numbered reply.
    fn is_atomic_without_log(&self, link: &Link, own_slot: RouterSlot) -> bool {
        link.hello.reconnects
            || !self.has_unnumbered
            || (!self.has_numbered && link.outgoing.is_done_only_for(own_slot, self.done))
    }
}
