//! The state of one Engine.IO connection: heartbeat, transport, upgrade and close.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{
    CloseCause, CloseReason, EngineConfig, Message, Packet, ParseError, Revision, TransportKind,
};
use heartbeat::Heartbeat;

mod heartbeat;
#[cfg(test)]
mod tests;

/// One Engine.IO connection, from the handshake to the close.
///
/// After each call that takes `&mut self`, take all outputs with
/// [`poll_output`](Self::poll_output). Then wait for the next input, but not longer than until
/// [`deadline`](Self::deadline). Messages to the client do not pass through this type, because
/// they do not change its state.
#[derive(Debug)]
pub(crate) struct Connection {
    state: ConnectionState,
    /// The pings without an answer. During a pause, the pongs wait behind the client's messages.
    owed_pongs: u8,
    transport: TransportState,
    /// If the WebSocket takes no bytes until then, the connection ends.
    stall_deadline: Option<Instant>,
    config: Arc<EngineConfig>,
    outputs: VecDeque<Output>,
}

#[derive(Debug)]
enum ConnectionState {
    Open(Heartbeat),
    Closed(CloseCause),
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
    /// When to end the open poll next, so that the client can upgrade. Set when the client has
    /// sent its probe.
    noop_at: Option<Instant>,
    /// Whether the open poll arrived after this WebSocket.
    has_later_poll: bool,
}

/// How often the server ends the open poll while a client upgrades. The official server uses the
/// same interval.
const NOOP_INTERVAL: Duration = Duration::from_millis(100);

/// An action for the caller. The order matters.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Output {
    /// Pass this message to the connection handler.
    Message(Message),
    /// Tell the connection handler that the client has answered a ping, or has sent one in
    /// revision 3.
    Heartbeat,
    /// Send a packet on the current transport. A noop answers the open poll.
    Send(Packet),
    /// Send a packet on the WebSocket that is being probed.
    SendProbe(Packet),
    /// Use the probed WebSocket as the transport from now on. A poll that is still open arrived
    /// too late.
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
pub(crate) struct Overlap;

/// The connection does not accept a WebSocket, because it uses one already or another upgrade is
/// in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the connection is upgraded, or about to be")]
pub(crate) struct UpgradeRefused;

impl Connection {
    pub(crate) fn new(
        transport: TransportKind,
        revision: Revision,
        config: Arc<EngineConfig>,
        now: Instant,
    ) -> Self {
        Self {
            state: ConnectionState::Open(Heartbeat::start(revision, &config, now)),
            owed_pongs: 0,
            transport: match transport {
                TransportKind::Polling => TransportState::Polling(PollingState::default()),
                TransportKind::WebSocket => TransportState::WebSocket,
            },
            stall_deadline: None,
            config,
            outputs: VecDeque::new(),
        }
    }

    pub(crate) fn config(&self) -> &EngineConfig {
        &self.config
    }

    pub(crate) fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// The time at which to call [`handle_deadline`](Self::handle_deadline). None after the close.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let ConnectionState::Open(heartbeat) = &self.state else { return None };
        let heartbeat = heartbeat.deadline();
        let upgrade = match &self.transport {
            TransportState::Polling(PollingState { upgrade: Some(upgrade), .. }) => upgrade,
            TransportState::Polling(_) => return Some(heartbeat),
            TransportState::WebSocket => {
                return Some(self.stall_deadline.map_or(heartbeat, |stall| stall.min(heartbeat)));
            }
        };
        let noop_at = upgrade.noop_at.unwrap_or(upgrade.finish_by);
        Some(heartbeat.min(upgrade.finish_by).min(noop_at))
    }

    pub(crate) fn handle_deadline(&mut self, now: Instant) {
        let ConnectionState::Open(heartbeat) = &mut self.state else { return };
        match heartbeat.handle_deadline(&self.config, now) {
            Ok(None) => {}
            Ok(Some(packet)) => {
                if matches!(packet, Packet::Ping(_)) {
                    self.owed_pongs = self.owed_pongs.saturating_add(1);
                }
                self.outputs.push_back(Output::Send(packet));
                if matches!(&self.transport, TransportState::Polling(polling) if !polling.has_poll)
                {
                    heartbeat.start_awaiting_poll(&self.config, now);
                }
            }
            Err(cause) => return self.close_because(cause),
        }
        if self.stall_deadline.is_some_and(|deadline| deadline <= now) {
            return self.close_because(CloseCause::WriteStalled);
        }
        self.handle_upgrade_deadline(now);
    }

    /// Call this after each write to the WebSocket. If the stream did not take all bytes, the
    /// client has `ping_timeout` to read some.
    pub(crate) fn handle_written(&mut self, is_stalled: bool, now: Instant) {
        self.stall_deadline = is_stalled.then(|| now + self.config.ping_timeout);
    }

    pub(crate) fn is_paused(&self) -> bool {
        matches!(&self.state, ConnectionState::Open(heartbeat) if heartbeat.is_paused())
    }

    /// Call this when the server stops reading from the client, or continues. In between, the
    /// client need not answer heartbeats, but a polling client must fetch them.
    pub(crate) fn set_paused(&mut self, is_paused: bool, now: Instant) {
        let ConnectionState::Open(heartbeat) = &mut self.state else { return };
        if is_paused {
            heartbeat.pause(&self.config, now);
        } else {
            heartbeat.resume(&self.config, now);
        }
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
    pub(crate) fn handle_packet(&mut self, packet: Packet, now: Instant) {
        let ConnectionState::Open(heartbeat) = &mut self.state else { return };
        heartbeat.extend_once(&self.config, now);
        match packet {
            Packet::Message(message) => self.outputs.push_back(Output::Message(message)),
            // A pong from a pause must not delay the next ping: the client counts from the last one.
            Packet::Pong(_)
                if self.owed_pongs > 0 && matches!(heartbeat, Heartbeat::Idle { .. }) =>
            {
                self.owed_pongs -= 1;
                self.outputs.push_back(Output::Heartbeat);
            }
            Packet::Ping(_) | Packet::Pong(_) => {
                self.owed_pongs = self.owed_pongs.saturating_sub(1);
                match heartbeat.handle_ping_or_pong(&packet, &self.config, now) {
                    Ok(answer) => {
                        self.outputs.push_back(Output::Heartbeat);
                        self.outputs.extend(answer.map(Output::Send));
                    }
                    Err(cause) => self.close_because(cause),
                }
            }
            Packet::Close => {
                self.end_poll();
                self.close_because(CloseCause::ClosePacket);
            }
            // The official server ignores these packets.
            Packet::Open(_) | Packet::Upgrade | Packet::Noop => {}
        }
    }

    /// Handles data from the current transport that is not a valid packet.
    pub(crate) fn handle_parse_error(&mut self, error: ParseError) {
        self.close_because(CloseCause::InvalidPacket(error));
    }

    /// Handles the start of a GET request.
    pub(crate) fn handle_poll(&mut self) -> Result<(), Overlap> {
        let TransportState::Polling(polling) = &mut self.transport else { return Err(Overlap) };
        if std::mem::replace(&mut polling.has_poll, true) {
            self.close_because(CloseCause::OverlappingPolls);
            return Err(Overlap);
        }
        if let Some(upgrade) = &mut polling.upgrade {
            upgrade.has_later_poll = true;
        }
        if let ConnectionState::Open(heartbeat) = &mut self.state {
            heartbeat.stop_awaiting_poll(&self.config);
        }
        Ok(())
    }

    /// Call this when the GET request has been answered.
    pub(crate) fn handle_poll_answered(&mut self) {
        if let TransportState::Polling(polling) = &mut self.transport {
            polling.has_poll = false;
            if let Some(upgrade) = &mut polling.upgrade {
                upgrade.has_later_poll = false;
            }
        }
    }

    /// Handles the start of a POST request. Pass its packets to
    /// [`handle_packet`](Self::handle_packet) afterwards.
    pub(crate) fn handle_post(&mut self) -> Result<(), Overlap> {
        let TransportState::Polling(polling) = &mut self.transport else { return Err(Overlap) };
        if std::mem::replace(&mut polling.has_post, true) {
            self.close_because(CloseCause::OverlappingPosts);
            return Err(Overlap);
        }
        Ok(())
    }

    /// Call this when the POST request has been answered.
    pub(crate) fn handle_post_answered(&mut self) {
        if let TransportState::Polling(polling) = &mut self.transport {
            polling.has_post = false;
        }
    }

    /// Starts an upgrade. Call this before the server accepts the WebSocket. Every poll that
    /// arrives later is then known to be newer than the WebSocket.
    pub(crate) fn handle_probe_opened(&mut self, now: Instant) -> Result<(), UpgradeRefused> {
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
    pub(crate) fn handle_probe_packet(&mut self, packet: &Packet, now: Instant) {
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
                if let ConnectionState::Open(heartbeat) = &mut self.state {
                    heartbeat.handle_upgrade(&self.config, now);
                }
            }
            _ => self.handle_probe_lost(),
        }
    }

    /// The probed WebSocket has closed, or the client has sent an invalid packet on it. The
    /// connection continues with polling.
    pub(crate) fn handle_probe_lost(&mut self) {
        if let TransportState::Polling(polling) = &mut self.transport
            && polling.upgrade.take().is_some()
        {
            self.outputs.push_back(Output::CloseProbe);
        }
    }

    /// Closes the connection. Only the first call has an effect, so the first cause counts.
    pub(crate) fn close_because(&mut self, cause: CloseCause) {
        if matches!(self.state, ConnectionState::Closed(_)) {
            return;
        }
        self.state = ConnectionState::Closed(cause);
        self.handle_probe_lost();
        self.outputs.push_back(Output::Close(cause.reason()));
    }

    /// The cause behind [`Output::Close`]. `None` while the connection is open.
    pub(crate) fn close_cause(&self) -> Option<CloseCause> {
        match self.state {
            ConnectionState::Closed(cause) => Some(cause),
            ConnectionState::Open(_) => None,
        }
    }

    fn end_poll(&mut self) {
        if let TransportState::Polling(PollingState { has_poll: true, .. }) = &self.transport {
            self.outputs.push_back(Output::Send(Packet::Noop));
        }
    }
}
