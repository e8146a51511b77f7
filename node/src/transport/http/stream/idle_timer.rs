//! Keeps idle HTTP connections open for longer than a client may take to send a request's head.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use hyper::rt::{Sleep, Timer};
use hyper_util::rt::TokioTimer;

/// How long an HTTP connection may be idle by default. This is longer than common load balancers
/// keep idle connections (60 s). Otherwise the node could close a connection while the balancer
/// sends a request on it.
pub const KEEP_ALIVE: Duration = Duration::from_secs(75);

/// The timer of one HTTP connection.
///
/// hyper has a single timeout, which runs while the connection waits for a request's head. Before
/// the first request, this timer keeps hyper's deadline. Later, the connection may have been idle,
/// and gets `keep_alive` instead.
pub(in crate::transport) struct IdleTimer {
    keep_alive: Duration,
    /// The time for the first request has begun.
    has_begun: AtomicBool,
}

impl IdleTimer {
    pub(in crate::transport) fn new(keep_alive: Duration) -> Self {
        Self { keep_alive, has_begun: AtomicBool::new(false) }
    }
}

impl Timer for IdleTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        TokioTimer::new().sleep(duration)
    }

    /// hyper calls this once for each request.
    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        if self.has_begun.swap(true, Ordering::Relaxed) {
            self.sleep(self.keep_alive)
        } else {
            TokioTimer::new().sleep_until(deadline)
        }
    }

    fn now(&self) -> Instant {
        TokioTimer::new().now()
    }
}
