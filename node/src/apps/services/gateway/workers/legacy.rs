//! The agent's paths for an older `compatibility` or feature level.

use std::pin::Pin;
use std::sync::Once;
use std::task::Context;

use futures_util::FutureExt as _;
use tokio::time::Sleep;
use tracing::warn;

use super::channels::Channels;
use super::link::Link;
use crate::adapter::Adapter;
use crate::apps::services::gateway::protocol::{WorkerCommand, WorkerFrame};
use crate::state::{FeatureLevel, Target};

/// Runs only with `Legacy::abandons_slow_closes` or `gateway.one_process`.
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
    if level >= FeatureLevel::EIGHTH && !link.gateway.legacy.replays_local_emits {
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
    // The clients of a kept adapter do not recover.
    if members.len() > 1 && !link.hello.kept_adapter && link.gateway.legacy.replays_local_emits {
        warn_of_listed_sockets(adapter);
    }
    let mut listed = Target::by_id(members.iter().map(|id| id.as_str().into()).collect());
    listed.exclude(own.except);
    listed.filter = own.filter;
    Some(listed)
}

fn warn_of_listed_sockets(adapter: &Adapter) {
    static WARNING: Once = Once::new();
    if adapter.recovery().is_some() {
        WARNING.call_once(|| {
            warn!(
                target: "flotilla::apps::services::gateway::workers::worker_actions",
                namespace = ?adapter.name(),
                "a worker's local emit (io.local, ignore_queue) stores the id of each recipient in \
                 the recovery window, so other clients may fail to recover; set compatibility to 0.1.7"
            );
        });
    }
}
