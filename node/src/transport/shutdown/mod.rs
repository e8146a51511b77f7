//! The three phases of a node that stops.
//!
//! 1. *Draining*: connections are asked to end. Clients still get their queued packets.
//! 2. *Port closed*: no new requests arrive. The token `stop_accepting` begins this phase.
//! 3. *Cut-off*: the node no longer waits for clients that do not read or do not finish a request.

pub(super) mod pacing;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use crate::random;

/// How long a draining node waits for the next request of a polling client. Clients poll again as
/// soon as they have a response.
const LAST_POLL_TIMEOUT: Duration = Duration::from_secs(2);

/// Tells the tasks of all connections how far the shutdown is.
#[derive(Clone)]
pub(crate) struct ShutdownPhases {
    draining: CancellationToken,
    stop_accepting: CancellationToken,
    cut_off: CancellationToken,
    /// The drain window: the time over which the disconnects are spread. If it is not set, all
    /// clients are disconnected at once.
    window: Arc<OnceLock<Duration>>,
}

impl ShutdownPhases {
    /// Draining begins with `stop_accepting`, unless [`start_draining`](Self::start_draining) was
    /// called before.
    pub(crate) fn new(stop_accepting: &CancellationToken) -> Self {
        let (draining, cut_off) = (stop_accepting.child_token(), CancellationToken::new());
        Self { draining, stop_accepting: stop_accepting.clone(), cut_off, window: Arc::default() }
    }

    pub(crate) fn start_draining(&self) {
        self.draining.cancel();
    }

    /// Begins to drain. The clients leave within `window`.
    pub(crate) fn start_draining_over(&self, window: Duration) {
        let _ = self.window.set(window);
        self.start_draining();
    }

    /// Resolves at a random moment of the drain window, so that relayed clients do not all
    /// reconnect together. Resolves at once when the port closes.
    pub(crate) async fn until_relayed_client_must_leave(&self) {
        let random_moment = async {
            self.draining.cancelled().await;
            let window = self.window.get().copied().unwrap_or_default();
            let wait = window * (random::number() % 1000) as u32 / 1000;
            // Boxed, because each relayed stream has memory for this future.
            Box::pin(tokio::time::sleep(wait)).await;
        };
        self.stop_accepting.run_until_cancelled(random_moment).await;
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.draining.is_cancelled()
    }

    /// Begins the last phase, which ends every wait in [`until_cut_off`](Self::until_cut_off).
    pub(crate) fn cut_off(&self) {
        self.cut_off.cancel();
    }

    /// Runs `work`, unless draining begins first.
    pub(crate) async fn until_draining<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        self.draining.run_until_cancelled(work).await
    }

    /// Runs `work`, which waits for requests of a polling client. Once the node drains, `work` has
    /// only [`last_poll_timeout`](Self::last_poll_timeout) left. When the port closes, `work`
    /// ends.
    pub(crate) async fn until_polling_ends<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let missed = async {
            self.draining.cancelled().await;
            tokio::time::sleep(self.last_poll_timeout()).await;
        };
        tokio::select! {
            biased;
            done = work => Some(done),
            () = missed => None,
            () = self.stop_accepting.cancelled() => None,
        }
    }

    /// How long to wait for a client's next poll.
    pub(crate) fn last_poll_timeout(&self) -> Duration {
        if self.stop_accepting.is_cancelled() { Duration::ZERO } else { LAST_POLL_TIMEOUT }
    }

    /// Runs `work` until the cut-off. If `work` can finish without waiting, it always does.
    pub(crate) async fn until_cut_off<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            () = self.cut_off.cancelled() => None,
        }
    }
}
