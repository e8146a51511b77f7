//! Lets a new worker compare its application's options with the settings, before it gets a client.

use std::future::poll_fn;

use serde_json::json;
use tokio::time::timeout;
use tracing::warn;

use super::worker_stream::{StreamEnd, WorkerStream};
use crate::gateway::Gateway;
use crate::gateway::protocol::{Frames, Hello};

/// A worker that cannot serve with these settings closes its link.
pub(crate) async fn check(
    gateway: &Gateway,
    hello: &Hello,
    stream: &mut WorkerStream,
) -> Result<(), StreamEnd> {
    let options = timeout(gateway.config.link_timeout(hello), ask(gateway, hello, stream));
    let options = tokio::select! {
        options = options => options.map_err(|_elapsed| StreamEnd::Silent)??,
        () = gateway.stopping.cancelled() => return Err(StreamEnd::OutOfService),
    };
    let Some(trial) = &gateway.node.trial else { return Ok(()) };
    // Such a worker gets no clients, so its options must not restart the nodes.
    let raft = gateway.io.cluster().raft();
    let standing = raft.read_state(|it| it.standing_for(&hello.program(), !hello.lacks_handlers));
    let is_foreign = !standing.is_ok_and(|standing| standing.takes_clients());
    if is_foreign || options == trial.applied {
        return Ok(());
    }
    if let Err(error) = trial.request(&gateway.node.name, &options) {
        warn!(%error, path = %trial.path.display(), "cannot save the application's options");
    }
    Err(StreamEnd::NewOptions)
}

/// Returns the options as a block of settings. Only a trial gets any.
async fn ask(
    gateway: &Gateway,
    hello: &Hello,
    stream: &mut WorkerStream,
) -> Result<String, StreamEnd> {
    let Gateway { config, node, .. } = gateway;
    let content = json!({
        "path": node.client_path,
        "timeout_ms": config.link_timeout(hello).as_millis() as u64,
        "settings": node.settings,
        "written": node.written_settings,
        "trial": node.trial.is_some(),
    });
    let mut frames = Frames::one("settings", format_args!("{content}"));
    poll_fn(|context| stream.poll_write(context, &mut frames)).await?;
    let reply = poll_fn(|context| stream.poll_message(context)).await?;
    match serde_json::from_str::<(u8, (&str, String))>(&reply.text) {
        Ok((0, ("options", options))) => Ok(options),
        _ => Err(StreamEnd::NoOptions),
    }
}
