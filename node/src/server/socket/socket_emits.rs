//! The calls that emit to a socket, or from it to others.

use std::time::Duration;

use serde::Serialize;

use crate::adapter::Phase;
use crate::raft::Receipt;
use crate::server::broadcast::ack_emit::AckEmit;
use crate::server::broadcast::into_rooms::IntoRooms;
use crate::server::broadcast::operator::{Operator, check_event};
use crate::server::broadcast::receipts::{Agreed, EmitError};
use crate::server::objects::socket_object::Socket;
use crate::socketio::codec::Kind;
use crate::socketio::{Payload, to_payload};
use crate::state::Target;

impl Socket {
    /// Sends an event to this client. A tuple or an array of fixed length is several arguments,
    /// `()` is none, and any other value is one. A reference counts as its value.
    ///
    /// In middleware, the client gets the event before it is connected. `Ok` does not mean that
    /// the client has received the event: use [`emit_with_ack`](Self::emit_with_ack) for that.
    pub fn emit(&self, event: &str, args: impl Serialize) -> Agreed {
        match to_payload(Some(event), &args) {
            Ok(payload) => self.emit_payload(payload),
            Err(error) => Agreed::refused(EmitError::Encode(error)),
        }
    }

    /// Sends an event that is encoded already, for example by
    /// [`Args::into_event`](crate::server::Args::into_event).
    pub fn emit_payload(&self, payload: Payload) -> Agreed {
        if let Err(error) = check_event(&payload) {
            return Agreed::refused(error);
        }
        if self.recipient().phase() == Phase::Connecting {
            let adapter = self.adapter();
            let payload = adapter.stamped_early(payload, self.raw_auth());
            let packet = adapter.encoder().packet(Kind::Event, adapter.name(), None, &payload);
            self.recipient().outbox.push_own(packet);
            self.call_outgoing(&payload);
            return Receipt::done().into();
        }
        let target = Target::by_id(self.id().into_rooms());
        self.adapter().emit(target, payload, Default::default()).into()
    }

    /// Sends the event `message`.
    pub fn send(&self, args: impl Serialize) -> Agreed {
        self.emit("message", args)
    }

    /// Sends an event, and expects an ack from the client. Read it with [`AckEmit::answer`].
    pub fn emit_with_ack(&self, event: &str, args: impl Serialize) -> AckEmit {
        self.itself().emit_with_ack(event, args)
    }

    /// Returns an operator for this socket alone, for example `socket.itself().direct()`.
    pub fn itself(&self) -> Operator {
        Operator::for_socket(self.adapter().clone(), self.id())
    }

    /// Returns an operator for this socket whose events may be lost: see [`Operator::volatile`].
    pub fn volatile(&self) -> Operator {
        self.itself().volatile()
    }

    /// Returns an operator for this socket with this compression: see [`Operator::compress`].
    pub fn compress(&self, compress: bool) -> Operator {
        self.itself().compress(compress)
    }

    /// Returns an operator for this socket that waits this long for an ack: see
    /// [`Operator::timeout`].
    pub fn timeout(&self, timeout: Duration) -> Operator {
        self.itself().timeout(timeout)
    }

    /// Selects all sockets of the namespace on this node, except this one.
    pub fn local(&self) -> Operator {
        self.broadcast().local()
    }

    /// Selects all sockets of the namespace, except this one.
    pub fn broadcast(&self) -> Operator {
        Operator::new(self.adapter().clone()).except(self.id())
    }

    /// Selects the sockets in these rooms, except this one: see [`Operator::to`].
    pub fn to(&self, rooms: impl IntoRooms) -> Operator {
        self.broadcast().to(rooms)
    }

    /// Same as [`to`](Self::to) (`in` in Socket.IO, which is a keyword of Rust).
    pub fn within(&self, rooms: impl IntoRooms) -> Operator {
        self.to(rooms)
    }

    /// Selects all sockets of the namespace, except this one and those in these rooms.
    pub fn except(&self, rooms: impl IntoRooms) -> Operator {
        self.broadcast().except(rooms)
    }

    /// Disconnects the client from the namespace, after the events that were emitted before. If
    /// `close` is true, also closes the connection.
    ///
    /// If the cluster has no quorum, this call fails, but it still disconnects the client. In
    /// middleware the call has no effect: return an error there to reject the client.
    pub fn disconnect(&self, close: bool) -> Agreed {
        self.itself().disconnect_sockets(close)
    }
}
