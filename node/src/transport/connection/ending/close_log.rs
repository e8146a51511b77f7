//! Writes the log line `connection closed`, which `docs/disconnects.md` explains.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::time::Instant;
use tracing::{Level, event};

use crate::engineio::CloseCause;
use crate::transport::connection::ConnectionTask;
use crate::transport::connection_handler::Handshake;

/// Only this line has this target, so that operators can keep it on without the other debug lines.
const TARGET: &str = "flotilla::disconnects";

impl ConnectionTask {
    pub(super) fn log_close(&self, cause: CloseCause) {
        // The level of an event must be a constant.
        macro_rules! log_at {
            ($level:expr) => {
                event!(
                    target: TARGET,
                    $level,
                    sid = %self.registration.sid(),
                    reason = %cause.reason(),
                    %cause,
                    address = self.handler.handshake().map(|handshake| display(handshake.address)),
                    transport = %self.transport.kind().as_str(),
                    age = self.handler.handshake().map(|handshake| debug(age(handshake))),
                    "connection closed"
                )
            };
        }
        if cause.concerns_operator() && self.registration.may_report_close(Instant::now()) {
            log_at!(Level::INFO);
        } else {
            log_at!(Level::DEBUG);
        }
    }
}

/// The time since the handshake, in whole milliseconds.
fn age(handshake: &Handshake) -> Duration {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Duration::from_millis((now.as_millis() as u64).saturating_sub(handshake.issued_ms))
}
