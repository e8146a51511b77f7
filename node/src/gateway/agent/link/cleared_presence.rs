//! On the node of a test process, holds a new worker back until the previous server's presence is gone.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::gateway::Gateway;
use crate::state::State;

/// Clients of a seamless handover stay connected, so their presence may never be cleared.
const TIMEOUT: Duration = Duration::from_secs(1);

const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub(crate) async fn wait(gateway: &Gateway) {
    if !gateway.node.is_for_tests() {
        return;
    }
    let raft = gateway.io.cluster().raft();
    let has_leftovers =
        |state: &State| !state.has_serving_worker() && state.presence().roster.len() > 0;
    let cleared = async {
        while raft.read_state(has_leftovers) {
            sleep(POLL_INTERVAL).await;
        }
    };
    let _ = timeout(TIMEOUT, cleared).await;
}
