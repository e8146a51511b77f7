//! Refuses a worker's emit or ack that has a reserved name or exceeds the limits of a packet.

use crate::gateway::agent::link::Link;
use crate::gateway::agent::warnings::Refused;
use crate::gateway::protocol::{
    SocketAction, SocketNumber, WorkerCommand, WorkerFrame, WorkerReply,
};
use crate::protocol::socketio::{PacketLimits, Payload};
use crate::server::{ErrorKind, check_event};
use crate::util::limits::shorten;

enum OutgoingPacket<'a> {
    /// `request` is 0 unless the worker waits for acks.
    Event {
        payload: &'a Payload,
        request: u64,
    },
    Ack(&'a Payload),
}

/// Returns false, and warns the worker, if the frame has a packet that exceeds a limit. The limits
/// are the node's settings, or those of the application's own parser where they are higher.
pub(crate) fn admit_packet(link: &mut Link, frame: &WorkerFrame) -> bool {
    let Some(command) = &frame.command else { return true };
    let Some(packet) = packet_of(command) else { return true };
    let check = |limits: PacketLimits, payload: &Payload| {
        limits.check_counted(&payload.json, frame.payload_elements, payload.attachments.len())
    };
    let limits = link.cluster.packet_limits().raised_by(link.hello.parser_limits);
    let (checked, request) = match packet {
        OutgoingPacket::Event { payload, request: 0 } => {
            // The namespace is looked up only for an event that has no room for an offset.
            let checked = check(limits.before_offset(), payload).or_else(|exceeded| {
                if has_recovery(link, command) { Err(exceeded) } else { check(limits, payload) }
            });
            (checked, 0)
        }
        OutgoingPacket::Event { payload, request } => (check(limits, payload), request),
        OutgoingPacket::Ack(payload) => (check(limits, payload), 0),
    };
    let checked = checked.map_err(ErrorKind::from).and_then(|()| match packet {
        OutgoingPacket::Event { payload, .. } => check_event(payload).map_err(|error| error.kind()),
        OutgoingPacket::Ack(_) => Ok(()),
    });
    let Err(error) = checked else { return true };
    let problem = match packet {
        OutgoingPacket::Event { payload, .. } => {
            let name = payload.event_name().unwrap_or_default();
            format!("the event {:?} was dropped: {error}", shorten(&name))
        }
        OutgoingPacket::Ack(_) => format!("an ack was dropped: {error}"),
    };
    link.warn(Refused::Request(request), error.as_str(), &problem);
    link.outgoing.end_request(request, false);
    false
}

fn packet_of(command: &WorkerCommand) -> Option<OutgoingPacket<'_>> {
    match command {
        WorkerCommand::Socket(_, SocketAction::Emit { event, request, .. })
        | WorkerCommand::Selected(_, SocketAction::Emit { event, request, .. }) => {
            Some(OutgoingPacket::Event { payload: event, request: *request })
        }
        WorkerCommand::Reply(_, WorkerReply::CheckEmit(emit)) => {
            Some(OutgoingPacket::Event { payload: &emit.event, request: emit.request })
        }
        WorkerCommand::Reply(_, WorkerReply::Ack(answer, _)) => Some(OutgoingPacket::Ack(answer)),
        _ => None,
    }
}

fn has_recovery(link: &Link, command: &WorkerCommand) -> bool {
    let of_socket = |number| {
        link.sockets.get(number).is_some_and(|socket| socket.namespace.adapter.recovery().is_some())
    };
    match command {
        WorkerCommand::Socket(number, _) => of_socket(*number),
        WorkerCommand::Reply(number, _) => of_socket(SocketNumber(*number)),
        WorkerCommand::Selected(selection, _) => link.gateway.io.has_recovery(&selection.namespace),
        _ => false,
    }
}
