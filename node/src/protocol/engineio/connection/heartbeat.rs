//! Decides when a connection sends a heartbeat, and when its client has timed out.

use std::time::Duration;

use tokio::time::Instant;

use crate::protocol::engineio::{CloseCause, EngineConfig, Packet, Revision};
use crate::util::ticks;

/// How late the server may send a ping without moving the deadline for the pong. If the ping is
/// later, because the node was stalled, the client gets a new deadline.
pub(super) const MAX_TIMER_DELAY: Duration = Duration::from_millis(20);

/// From this interval on, a ping may leave up to 50 ms early, together with those of other
/// connections. Otherwise each idle client wakes its node three times in an interval.
const MIN_COALESCED_INTERVAL: Duration = Duration::from_secs(10);

/// The heartbeat of an open connection.
#[derive(Clone, Copy, Debug)]
pub(super) enum Heartbeat {
    Idle {
        ping_at: Instant,
    },
    AwaitingPong {
        pong_by: Instant,
        is_extended: bool,
    },
    /// In revision 3 the client sends the pings. No other packet counts as a sign of life.
    AwaitingPing {
        ping_by: Instant,
    },
    /// The server does not read from the client. It still sends heartbeats, so that the client
    /// does not time out.
    Paused {
        heartbeat_at: Instant,
        revision: Revision,
    },
    /// Like `Paused`, but no poll has fetched the last heartbeat yet. The server cannot see pongs
    /// during a pause, so only a poll shows that the client is alive.
    PausedAwaitingPoll {
        poll_by: Instant,
        revision: Revision,
    },
}

/// The packet to send, if any, or why the connection must close.
type Reaction = Result<Option<Packet>, CloseCause>;

impl Heartbeat {
    /// Starts an interval: after the handshake, or after a heartbeat of the client.
    pub(super) fn start(revision: Revision, config: &EngineConfig, now: Instant) -> Self {
        let ping_at = now + config.ping_interval;
        match revision {
            Revision::V4 if config.ping_interval >= MIN_COALESCED_INTERVAL => {
                Self::Idle { ping_at: ticks::ping_time(ping_at) }
            }
            Revision::V4 => Self::Idle { ping_at },
            Revision::V3 => Self::AwaitingPing { ping_by: ping_at + config.ping_timeout },
        }
    }

    pub(super) fn deadline(&self) -> Instant {
        match *self {
            Self::Idle { ping_at } => ping_at,
            Self::AwaitingPong { pong_by, .. } => pong_by,
            Self::AwaitingPing { ping_by } => ping_by,
            Self::Paused { heartbeat_at, .. } => heartbeat_at,
            Self::PausedAwaitingPoll { poll_by, .. } => poll_by,
        }
    }

    pub(super) fn handle_deadline(&mut self, config: &EngineConfig, now: Instant) -> Reaction {
        if now < self.deadline() {
            return Ok(None);
        }
        match *self {
            Self::Idle { ping_at } => {
                // Counted from the time at which the ping was due. Otherwise small timer delays
                // would add up.
                let soonest = now + config.ping_timeout.saturating_sub(MAX_TIMER_DELAY);
                let pong_by = soonest.max(ping_at + config.ping_timeout);
                *self = Self::AwaitingPong { pong_by, is_extended: false };
                Ok(Some(server_heartbeat(Revision::V4)))
            }
            Self::Paused { revision, .. } => {
                *self = Self::Paused { heartbeat_at: now + config.ping_interval, revision };
                Ok(Some(server_heartbeat(revision)))
            }
            Self::AwaitingPong { .. } => Err(CloseCause::NoPong),
            Self::AwaitingPing { .. } => Err(CloseCause::NoPing),
            Self::PausedAwaitingPoll { .. } => Err(CloseCause::NoPoll),
        }
    }

    /// In each revision, one side sends the pings and the other side the pongs. A client that
    /// sends the wrong one speaks the other revision. A pause goes on.
    pub(super) fn handle_ping_or_pong(
        &mut self,
        packet: &Packet,
        config: &EngineConfig,
        now: Instant,
    ) -> Reaction {
        match (packet, *self) {
            (Packet::Ping(_), Self::AwaitingPing { .. }) => {
                *self = Self::start(Revision::V3, config, now);
                // The official server does not return the content of the ping either.
                Ok(Some(server_heartbeat(Revision::V3)))
            }
            (Packet::Pong(_), Self::Idle { .. } | Self::AwaitingPong { .. }) => {
                *self = Self::start(Revision::V4, config, now);
                Ok(None)
            }
            (_, Self::Paused { revision, .. } | Self::PausedAwaitingPoll { revision, .. }) => {
                let awaits_pong = revision == Revision::V3 && matches!(packet, Packet::Ping(_));
                Ok(awaits_pong.then(|| server_heartbeat(revision)))
            }
            _ => Err(CloseCause::WrongHeartbeat),
        }
    }

    /// Any packet shows that the client is alive; its pong may be behind a large message. This
    /// extends the deadline only once, so that a client that never sends a pong is still closed.
    pub(super) fn extend_once(&mut self, config: &EngineConfig, now: Instant) {
        if let Self::AwaitingPong { is_extended: false, .. } = self {
            *self = Self::AwaitingPong { pong_by: now + config.ping_timeout, is_extended: true };
        }
    }

    /// The server may have sent a ping on the old transport. The client gets new time to answer it
    /// on the new one.
    pub(super) fn handle_upgrade(&mut self, config: &EngineConfig, now: Instant) {
        match self {
            Self::AwaitingPong { pong_by, .. } => *pong_by = now + config.ping_timeout,
            Self::AwaitingPing { .. } => *self = Self::start(Revision::V3, config, now),
            Self::PausedAwaitingPoll { .. } => self.stop_awaiting_poll(config),
            Self::Idle { .. } | Self::Paused { .. } => {}
        }
    }

    /// Call this when a heartbeat was queued at `now`, and no poll is open for it.
    pub(super) fn start_awaiting_poll(&mut self, config: &EngineConfig, now: Instant) {
        if let Self::Paused { revision, .. } = *self {
            *self = Self::PausedAwaitingPoll { poll_by: now + config.ping_timeout, revision };
        }
    }

    pub(super) fn stop_awaiting_poll(&mut self, config: &EngineConfig) {
        if let Self::PausedAwaitingPoll { poll_by, revision } = *self {
            let queued_at = poll_by - config.ping_timeout;
            *self = Self::Paused { heartbeat_at: queued_at + config.ping_interval, revision };
        }
    }

    pub(super) fn is_paused(&self) -> bool {
        matches!(self, Self::Paused { .. } | Self::PausedAwaitingPoll { .. })
    }

    pub(super) fn pause(&mut self, config: &EngineConfig, now: Instant) {
        let (heartbeat_at, revision) = match *self {
            Self::Idle { ping_at } => (ping_at, Revision::V4),
            Self::AwaitingPong { .. } => (now, Revision::V4),
            Self::AwaitingPing { ping_by } => (ping_by - config.ping_timeout, Revision::V3),
            Self::Paused { .. } | Self::PausedAwaitingPoll { .. } => return,
        };
        *self = Self::Paused { heartbeat_at, revision };
    }

    pub(super) fn resume(&mut self, config: &EngineConfig, now: Instant) {
        self.stop_awaiting_poll(config);
        let Self::Paused { heartbeat_at, revision } = *self else { return };
        *self = match revision {
            Revision::V4 => Self::Idle { ping_at: heartbeat_at },
            Revision::V3 => Self::start(revision, config, now),
        };
    }
}

fn server_heartbeat(revision: Revision) -> Packet {
    match revision {
        Revision::V4 => Packet::Ping("".into()),
        Revision::V3 => Packet::Pong("".into()),
    }
}
