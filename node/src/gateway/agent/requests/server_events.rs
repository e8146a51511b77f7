//! Delays a worker's server-side events until all nodes have applied its earlier joins and leaves.
//!
//! They also wait for the commit of its earlier emits. Otherwise, a leave that the event causes at
//! another worker would already count for these emits.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesOrdered;

use super::Requests;
use crate::adapter::{Adapter, EmitFlags};
use crate::gateway::agent::calls::room_changes::LEASES;
use crate::gateway::agent::cores::action_order::Mark;
use crate::gateway::agent::link::Link;
use crate::gateway::agent::routers::channels::Channels;
use crate::gateway::protocol::{WorkerCommand, WorkerFrame};

/// The packages ask whether a worker is alive with these events, so they never wait.
const PROBES: [&str; 2] = [r#"["$flotilla:probe""#, r#"["$flotilla:active""#];

#[derive(Default)]
pub(crate) struct ServerEvents {
    pub(crate) waiting: FuturesOrdered<BoxFuture<'static, WorkerFrame>>,
    /// A namespace with direct delivery whose rooms have changed since the last event.
    changed_direct_rooms: Option<Arc<Adapter>>,
}

impl ServerEvents {
    pub(crate) fn note_room_change(&mut self, adapter: &Arc<Adapter>) {
        if adapter.is_direct(EmitFlags::default()) {
            self.changed_direct_rooms.get_or_insert_with(|| adapter.clone());
        }
    }

    /// Whether a server-side event or an answer with these arguments could overtake an emit, a
    /// change of rooms, or an event that waits for one.
    pub(crate) fn must_delay_event(&self, link: &Link, args: &str) -> bool {
        let is_behind = link.pending.order.awaits(Mark::RoomChange)
            || link.pending.order.awaits_packet()
            || link.pending.order.awaits(Mark::ServerEvent)
            || self.changed_direct_rooms.is_some()
            || !self.waiting.is_empty();
        is_behind && !PROBES.iter().any(|probe| args.starts_with(probe))
    }

    /// The earlier changes have ended. A direct emit sees them only once its own node has them.
    pub(crate) fn release_server_event(
        &mut self,
        link: &mut Link,
        channels: &mut Channels,
        requests: &mut Requests,
        frame: WorkerFrame,
    ) {
        let changed = self.changed_direct_rooms.take();
        if changed.is_none() && self.waiting.is_empty() {
            return send_server_event(link, channels, requests, frame);
        }
        let limit = link.gateway.node.lease * LEASES + link.gateway.stall_grace();
        self.waiting.push_back(Box::pin(async move {
            if let Some(adapter) = changed {
                // The event leaves in any case.
                let _ = tokio::time::timeout(limit, adapter.wait_for_peers()).await;
            }
            frame
        }));
    }
}

pub(crate) fn send_server_event(
    link: &mut Link,
    channels: &mut Channels,
    requests: &mut Requests,
    frame: WorkerFrame,
) {
    match frame.command {
        Some(WorkerCommand::ServerEmit { namespace, args, request }) => {
            requests.server_emit(link, &namespace, &args, request)
        }
        Some(WorkerCommand::Reply(number, _)) => channels.reply_for_worker(link, number, frame),
        _ => {}
    }
}
