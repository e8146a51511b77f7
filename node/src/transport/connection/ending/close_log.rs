//! Writes the log line `connection closed`, which `docs/disconnects.md` explains.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::time::Instant;
use tracing::{Level, event};

use crate::engineio::{CloseCause, DISCONNECTS_TARGET};
use crate::state::SocketId;
use crate::transport::connection::ConnectionTask;
use crate::transport::connection_handler::Handshake;

/// A connection can have thousands of sockets. The line names this many.
const MAX_SOCKETS: usize = 8;

impl ConnectionTask {
    pub(super) fn log_close(&self, cause: CloseCause) {
        // The level of an event must be a constant.
        macro_rules! log_at {
            ($level:expr) => {
                event!(
                    target: DISCONNECTS_TARGET,
                    $level,
                    sid = %self.registration.sid(),
                    reason = %cause.reason(),
                    %cause,
                    sockets = %self.logged_sockets(),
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

    fn logged_sockets(&self) -> String {
        let sockets = self.handler.socket_ids();
        let ids: Vec<_> = sockets.iter().take(MAX_SOCKETS).map(SocketId::as_str).collect();
        ids.join(",")
    }
}

/// The time since the handshake, in whole milliseconds.
fn age(handshake: &Handshake) -> Duration {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Duration::from_millis((now.as_millis() as u64).saturating_sub(handshake.issued_ms))
}
