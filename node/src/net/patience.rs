//! Extends the time limits of a connection while its peer is a live member of the cluster.

use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The default extends nothing.
#[derive(Clone, Default)]
pub(crate) struct Patience {
    pub(crate) max_silence: Duration,
    /// After this is cancelled, the usual limits apply. Bytes that are under way still arrive.
    pub(crate) peer_ended: CancellationToken,
}

impl Patience {
    /// Resolves `max_silence` after `silent_since`, or when the peer ends.
    pub(super) async fn run_out(self, silent_since: Instant) {
        let end = silent_since + self.max_silence;
        if Instant::now() < end {
            self.peer_ended.run_until_cancelled(tokio::time::sleep_until(end)).await;
        }
    }
}
