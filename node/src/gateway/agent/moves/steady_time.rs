//! Measures for how long this node has been healthy, so that no worker returns to a flapping node.

use std::time::Duration;

use tokio::time::Instant;

use crate::gateway::Gateway;
use crate::state::Incarnation;
use crate::transport::Accept as _;
use crate::util::lock::Lock as _;

const STEADY_TIME: Duration = Duration::from_secs(5);

impl Gateway {
    /// Returns whether this node has been ready, and has reached all live nodes, for
    /// [`STEADY_TIME`]. It must be called at least once a second.
    pub(crate) fn check_steady(&self) -> bool {
        let healthy = self.healthy_incarnation();
        let mut since = self.healthy_since.locked();
        if since.map(|(incarnation, _)| incarnation) != healthy {
            *since = healthy.map(|incarnation| (incarnation, Instant::now()));
        }
        since.is_some_and(|(_, time)| time.elapsed() >= STEADY_TIME)
    }

    fn healthy_incarnation(&self) -> Option<Incarnation> {
        let cluster = self.io.cluster();
        let reaches_all = cluster.live_peers().into_iter().all(|it| cluster.is_connected_to(it));
        cluster.raft().incarnation().filter(|_| reaches_all && self.io.ready().is_ok())
    }
}
