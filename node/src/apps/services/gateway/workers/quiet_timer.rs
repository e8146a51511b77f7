//! With `gateway.one_process`, ends a worker's drain when its closes have stopped making progress.

use std::pin::Pin;
use std::task::Context;

use futures_util::FutureExt as _;
use tokio::time::Sleep;

use super::channels::Channels;
use super::link::Link;
use crate::adapter::Adapter;
use crate::apps::services::gateway::protocol::{WorkerCommand, WorkerFrame};
use crate::state::{FeatureLevel, Target};

pub(super) struct QuietTimer(pub(super) Pin<Box<Sleep>>);

impl QuietTimer {
    /// Repeats `drain` when the closes have stopped making progress. The routers then wait no more.
    pub(super) fn poll_closes(
        &mut self,
        link: &mut Link,
        channels: &mut Channels,
        context: &mut Context<'_>,
    ) {
        let has_passed = |deadline| {
            self.0.as_mut().reset(deadline);
            self.0.poll_unpin(context).is_ready()
        };
        if link.phase.take_quiet(has_passed) {
            let drain = WorkerFrame::new(r#"["drain"]"#, WorkerCommand::Drain);
            link.one_entry().run(|| {
                channels.pass_to_all(link, drain);
                channels.flush_replies(link);
            });
        }
    }
}

/// Whether an emit to the worker's own sockets needs a list of ids. Older nodes and recovery
/// windows do not know the worker of a socket.
///
/// The list comes from this node's state. So the emit must wait for earlier joins and leaves.
pub(super) fn must_list_sockets(link: &Link, adapter: &Adapter) -> bool {
    let level = link.gateway.level();
    if level >= FeatureLevel::EIGHTH {
        return false;
    }
    level < FeatureLevel::SIXTH
        || adapter.recovery().is_some()
        || adapter.cluster().raft().read_state(|state| state.keeps_packets_of(adapter.name()))
}

/// The part of a target that the worker serves. `None` if that is known to be empty.
pub(super) fn list_own_sockets(link: &mut Link, adapter: &Adapter, own: Target) -> Option<Target> {
    let members = link.sockets.own_members(&adapter.view(), adapter.name(), own.rooms);
    if members.is_empty() {
        return None;
    }
    let mut listed = Target::by_id(members.iter().map(|id| id.as_str().into()).collect());
    listed.exclude(own.except);
    listed.filter = own.filter;
    Some(listed)
}
