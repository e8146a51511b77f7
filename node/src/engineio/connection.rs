//! The state of one Engine.IO connection: heartbeat, transport, upgrade and close.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{
    CloseCause, CloseReason, EngineConfig, Message, Packet, ParseError, Revision, TransportKind,
};

#[cfg(test)]
mod tests;

/// One Engine.IO connection, from the handshake to the close.
///
/// After each call that takes `&mut self`, take all outputs with
/// [`poll_output`](Self::poll_output). Then wait for the next input, but not longer than until
/// [`deadline`](Self::deadline). Messages to the client do not pass through this type, because they
/// do not change its state.
#[derive(Debug)]
pub struct Connection {
    state: ConnectionState,
    transport: TransportState,
    config: Arc<EngineConfig>,
    outputs: VecDeque<Output>,
}

#[derive(Debug)]
enum ConnectionState {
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
    /// The server does not read from the client. It still sends heartbeats, so that the client does
    /// not time out.
    Paused {
        heartbeat_at: Instant,
        revision: Revision,
    },
    Closed(Option<CloseCause>),
}

#[derive(Debug)]
enum TransportState {
    Polling(PollingState),
    WebSocket,
}

#[derive(Debug, Default)]
struct PollingState {
    /// A GET request is open and waits for packets.
    has_poll: bool,
    /// The server is reading a POST request.
    has_post: bool,
    upgrade: Option<Upgrade>,
}

/// An upgrade in progress: a WebSocket that will replace polling.
#[derive(Debug)]
struct Upgrade {
    finish_by: Instant,
    /// When to end the open poll next, so that the client can upgrade. Set when the client has sent
    /// its probe.
    noop_at: Option<Instant>,
    /// Whether the open poll arrived after this WebSocket.
    has_later_poll: bool,
}

/// How often the server ends the open poll while a client upgrades. The official server uses the
/// same interval.
const NOOP_INTERVAL: Duration = Duration::from_millis(100);

/// How late the server may send a ping without moving the deadline for the pong. If the ping is
/// later, because the node was stalled, the client gets a new deadline.
const MAX_TIMER_DELAY: Duration = Duration::from_millis(20);

/// An action for the caller. The order matters.
#[derive(Debug, PartialEq, Eq)]
pub enum Output {
    /// Pass this message to the connection handler.
    Message(Message),
    /// Tell the connection handler that the client has answered a ping, or has sent one in revision
    /// 3.
    Heartbeat,
    /// Send a packet on the current transport. A noop answers the open poll.
    Send(Packet),
    /// Send a packet on the WebSocket that is being probed.
    SendProbe(Packet),
    /// Use the probed WebSocket as the transport from now on. A poll that is still open arrived too
    /// late.
    Upgrade,
    /// Close the WebSocket that was being probed.
    CloseProbe,
    /// Close the connection, and answer an open poll with a close packet. This is always the last
    /// output.
    Close(CloseReason),
}

/// The client has opened a second GET or a second POST. Only one of each is allowed, so the
/// connection ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a request of this kind is already open")]
pub struct Overlap;

/// The connection does not accept a WebSocket, because it uses one already or another upgrade is in
/// progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the connection is upgraded, or about to be")]
pub struct UpgradeRefused;

impl Connection {
    pub fn new(
        transport: TransportKind,
        revision: Revision,
        config: Arc<EngineConfig>,
        now: Instant,
    ) -> Self {
        let ping_at = now + config.ping_interval;
        Self {
            state: match revision {
                Revision::V4 => ConnectionState::Idle { ping_at },
                Revision::V3 => {
                    ConnectionState::AwaitingPing { ping_by: ping_at + config.ping_timeout }
                }
            },
            transport: match transport {
                TransportKind::Polling => TransportState::Polling(PollingState::default()),
                TransportKind::WebSocket => TransportState::WebSocket,
            },
            config,
            outputs: VecDeque::new(),
        }
    }

    pub fn config(&self) -> &EngineConfig {
        &self.config
    }

    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// The time at which to call [`handle_deadline`](Self::handle_deadline). None after the close.
    pub fn deadline(&self) -> Option<Instant> {
        let heartbeat = match self.state {
            ConnectionState::Idle { ping_at } => ping_at,
            ConnectionState::AwaitingPong { pong_by, .. } => pong_by,
            ConnectionState::AwaitingPing { ping_by } => ping_by,
            ConnectionState::Paused { heartbeat_at, .. } => heartbeat_at,
            ConnectionState::Closed(_) => return None,
        };
        let upgrade = match &self.transport {
            TransportState::Polling(PollingState { upgrade: Some(upgrade), .. }) => upgrade,
            TransportState::Polling(_) | TransportState::WebSocket => return Some(heartbeat),
        };
        let noop_at = upgrade.noop_at.unwrap_or(upgrade.finish_by);
        Some(heartbeat.min(upgrade.finish_by).min(noop_at))
    }

    pub fn handle_deadline(&mut self, now: Instant) {
        match self.state {
            ConnectionState::Idle { ping_at } if ping_at <= now => {
                self.outputs.push_back(Output::Send(Packet::Ping("".into())));
                // Counted from the time at which the ping was due. Otherwise small timer delays
                // would add up.
                let soonest = now + self.config.ping_timeout.saturating_sub(MAX_TIMER_DELAY);
                let pong_by = soonest.max(ping_at + self.config.ping_timeout);
                self.state = ConnectionState::AwaitingPong { pong_by, is_extended: false };
            }
            ConnectionState::Paused { heartbeat_at, revision } if heartbeat_at <= now => {
                self.outputs.push_back(Output::Send(match revision {
                    Revision::V4 => Packet::Ping("".into()),
                    Revision::V3 => Packet::Pong("".into()),
                }));
                self.state = ConnectionState::Paused {
                    heartbeat_at: now + self.config.ping_interval,
                    revision,
                };
            }
            ConnectionState::AwaitingPong { pong_by, .. } if pong_by <= now => {
                return self.close_because(CloseCause::NoPong);
            }
            ConnectionState::AwaitingPing { ping_by } if ping_by <= now => {
                return self.close_because(CloseCause::NoPing);
            }
            ConnectionState::Idle { .. }
            | ConnectionState::AwaitingPong { .. }
            | ConnectionState::AwaitingPing { .. }
            | ConnectionState::Paused { .. } => {}
            ConnectionState::Closed(_) => return,
        }
        self.handle_upgrade_deadline(now);
    }

    pub(crate) fn is_paused(&self) -> bool {
        matches!(self.state, ConnectionState::Paused { .. })
    }

    /// Call this when the server stops reading from the client, or continues. There is no ping
    /// timeout in between.
    pub(crate) fn set_paused(&mut self, is_paused: bool, now: Instant) {
        let paused = |heartbeat_at, revision| ConnectionState::Paused { heartbeat_at, revision };
        self.state = match (&self.state, is_paused) {
            (&ConnectionState::Idle { ping_at }, true) => paused(ping_at, Revision::V4),
            (ConnectionState::AwaitingPong { .. }, true) => paused(now, Revision::V4),
            (&ConnectionState::AwaitingPing { ping_by }, true) => {
                paused(ping_by - self.config.ping_timeout, Revision::V3)
            }
            (&ConnectionState::Paused { heartbeat_at, revision: Revision::V4 }, false) => {
                ConnectionState::Idle { ping_at: heartbeat_at }
            }
            (ConnectionState::Paused { .. }, false) => self.next_ping_state(now),
            _ => return,
        };
    }

    fn handle_upgrade_deadline(&mut self, now: Instant) {
        let TransportState::Polling(polling) = &mut self.transport else { return };
        let Some(upgrade) = &mut polling.upgrade else { return };
        if upgrade.finish_by <= now {
            // The upgrade took too long. The connection continues with polling.
            polling.upgrade = None;
            self.outputs.push_back(Output::CloseProbe);
        } else if upgrade.noop_at.is_some_and(|noop_at| noop_at <= now) {
            upgrade.noop_at = Some(now + NOOP_INTERVAL);
            if polling.has_poll {
                self.outputs.push_back(Output::Send(Packet::Noop));
            }
        }
    }

    /// Handles a packet from the current transport.
    pub fn handle_packet(&mut self, packet: Packet, now: Instant) {
        match &mut self.state {
            ConnectionState::Closed(_) => return,
            // Any packet shows that the client is alive; its pong may be behind a large message.
            // This extends the deadline only once, so that a client that never sends a pong is
            // still closed.
            ConnectionState::AwaitingPong { pong_by, is_extended }
                if !*is_extended && !matches!(packet, Packet::Pong(_)) =>
            {
                *pong_by = now + self.config.ping_timeout;
                *is_extended = true;
            }
            ConnectionState::Idle { .. }
            | ConnectionState::AwaitingPong { .. }
            | ConnectionState::AwaitingPing { .. }
            | ConnectionState::Paused { .. } => {}
        }
        match packet {
            Packet::Message(message) => self.outputs.push_back(Output::Message(message)),
            Packet::Ping(_) | Packet::Pong(_) => self.handle_heartbeat(&packet, now),
            Packet::Close => {
                self.end_poll();
                self.close_because(CloseCause::ClientClosed);
            }
            // The official server ignores these packets.
            Packet::Open(_) | Packet::Upgrade | Packet::Noop => {}
        }
    }

    /// Handles a ping or pong. In each revision, one side sends the pings and the other side the
    /// pongs. A client that sends the wrong one speaks the other revision, so the connection
    /// closes.
    fn handle_heartbeat(&mut self, packet: &Packet, now: Instant) {
        match (packet, &self.state) {
            (Packet::Ping(_), ConnectionState::AwaitingPing { .. }) => {
                self.state = self.next_ping_state(now);
                self.outputs.push_back(Output::Heartbeat);
                // The official server does not return the content of the ping either.
                self.outputs.push_back(Output::Send(Packet::Pong("".into())));
            }
            (
                Packet::Pong(_),
                ConnectionState::Idle { .. } | ConnectionState::AwaitingPong { .. },
            ) => {
                self.state = ConnectionState::Idle { ping_at: now + self.config.ping_interval };
                self.outputs.push_back(Output::Heartbeat);
            }
            (_, ConnectionState::Paused { .. }) => {}
            _ => self.close_because(CloseCause::WrongHeartbeat),
        }
    }

    fn next_ping_state(&self, now: Instant) -> ConnectionState {
        ConnectionState::AwaitingPing {
            ping_by: now + self.config.ping_interval + self.config.ping_timeout,
        }
    }

    /// Handles data from the current transport that is not a valid packet.
    pub fn handle_parse_error(&mut self, error: ParseError) {
        self.close_because(CloseCause::InvalidPacket(error));
    }

    /// Handles the start of a GET request.
    pub fn handle_poll(&mut self) -> Result<(), Overlap> {
        let TransportState::Polling(polling) = &mut self.transport else { return Err(Overlap) };
        if std::mem::replace(&mut polling.has_poll, true) {
            self.close_because(CloseCause::OverlappingPolls);
            return Err(Overlap);
        }
        if let Some(upgrade) = &mut polling.upgrade {
            upgrade.has_later_poll = true;
        }
        Ok(())
    }

    /// Call this when the GET request has been answered.
    pub fn handle_poll_answered(&mut self) {
        if let TransportState::Polling(polling) = &mut self.transport {
            polling.has_poll = false;
            if let Some(upgrade) = &mut polling.upgrade {
                upgrade.has_later_poll = false;
            }
        }
    }

    /// Handles the start of a POST request. Pass its packets to
    /// [`handle_packet`](Self::handle_packet) afterwards.
    pub fn handle_post(&mut self) -> Result<(), Overlap> {
        let TransportState::Polling(polling) = &mut self.transport else { return Err(Overlap) };
        if std::mem::replace(&mut polling.has_post, true) {
            self.close_because(CloseCause::OverlappingPosts);
            return Err(Overlap);
        }
        Ok(())
    }

    /// Call this when the POST request has been answered.
    pub fn handle_post_answered(&mut self) {
        if let TransportState::Polling(polling) = &mut self.transport {
            polling.has_post = false;
        }
    }

    /// Starts an upgrade. Call this before the server accepts the WebSocket. Every poll that
    /// arrives later is then known to be newer than the WebSocket.
    pub fn handle_probe_opened(&mut self, now: Instant) -> Result<(), UpgradeRefused> {
        match &mut self.transport {
            TransportState::Polling(polling) if polling.upgrade.is_none() => {
                let finish_by = now + self.config.upgrade_timeout;
                polling.upgrade = Some(Upgrade { finish_by, noop_at: None, has_later_poll: false });
                Ok(())
            }
            TransportState::Polling(_) | TransportState::WebSocket => Err(UpgradeRefused),
        }
    }

    /// Handles a packet from the WebSocket that is being probed.
    pub fn handle_probe_packet(&mut self, packet: &Packet, now: Instant) {
        let TransportState::Polling(polling) = &mut self.transport else { return };
        let Some(upgrade) = &mut polling.upgrade else { return };
        match packet {
            Packet::Ping(content) if content == "probe" => {
                upgrade.noop_at = Some(now + NOOP_INTERVAL);
                self.outputs.push_back(Output::SendProbe(Packet::Pong("probe".into())));
            }
            Packet::Upgrade => {
                // A client sends this packet when it has no open poll. If a poll is open that
                // arrived after the WebSocket, the client sent it after this packet, and it
                // overtook the packet on another TCP connection. It gets no noop, because polling
                // has ended.
                if !upgrade.has_later_poll {
                    self.end_poll();
                }
                self.transport = TransportState::WebSocket;
                self.outputs.push_back(Output::Upgrade);
                // The server may have sent a ping on the old transport. The client gets new time to
                // answer it on the new one.
                match &mut self.state {
                    ConnectionState::AwaitingPong { pong_by, .. } => {
                        *pong_by = now + self.config.ping_timeout
                    }
                    ConnectionState::AwaitingPing { .. } => self.state = self.next_ping_state(now),
                    ConnectionState::Idle { .. }
                    | ConnectionState::Paused { .. }
                    | ConnectionState::Closed(_) => {}
                }
            }
            _ => self.handle_probe_lost(),
        }
    }

    /// The probed WebSocket has closed, or the client has sent an invalid packet on it. The
    /// connection continues with polling.
    pub fn handle_probe_lost(&mut self) {
        if let TransportState::Polling(polling) = &mut self.transport
            && polling.upgrade.take().is_some()
        {
            self.outputs.push_back(Output::CloseProbe);
        }
    }

    /// Closes the connection. Only the first call has an effect, so the first reason counts.
    pub fn close(&mut self, reason: CloseReason) {
        self.close_once(reason, None);
    }

    /// Like [`close`](Self::close), and remembers the cause.
    pub(crate) fn close_because(&mut self, cause: CloseCause) {
        self.close_once(cause.reason(), Some(cause));
    }

    /// `None` while the connection is open, and if it was closed with a reason only.
    pub(crate) fn close_cause(&self) -> Option<CloseCause> {
        match self.state {
            ConnectionState::Closed(cause) => cause,
            _ => None,
        }
    }

    fn close_once(&mut self, reason: CloseReason, cause: Option<CloseCause>) {
        if matches!(self.state, ConnectionState::Closed(_)) {
            return;
        }
        self.state = ConnectionState::Closed(cause);
        self.handle_probe_lost();
        self.outputs.push_back(Output::Close(reason));
    }

    fn end_poll(&mut self) {
        if let TransportState::Polling(PollingState { has_poll: true, .. }) = &self.transport {
            self.outputs.push_back(Output::Send(Packet::Noop));
        }
    }
}
