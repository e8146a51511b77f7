//! The Socket.IO protocol, v5 and v4, without I/O: packets, payloads, and the namespaces of one
//! connection.
//!
//! - `Client` decides what a client may send, and when.
//! - [`Payload`] carries the arguments of an event or ack, as JSON text with attachments.
//!   Handlers, the log and the other nodes all use this form.
//! - `PacketLimits` has the limits of an event or ack, in both directions.
//! - `codec` is the default text form of packets. [`Parser`] is the interface for other formats,
//!   such as [`Msgpack`].
//! - `value/` converts payloads from and to Rust types, with serde.
//! - `json/` works on JSON text without parsing it into values.

pub(crate) mod client;
pub(crate) mod codec;
mod json;
mod msgpack;
mod packet;
mod packet_limits;
mod parser;
mod payload;
mod protocol_error;
mod value;

pub(crate) use client::client_limits::Limits;
pub(crate) use client::dropped_events::DroppedEvents;
pub(crate) use client::namespace_map::{InNamespace, NamespaceMap};
pub(crate) use client::{Client, Output};
pub use json::MAX_DEPTH;
pub use json::surrogates::to_well_formed;
pub use msgpack::Msgpack;
pub use packet::{Body, Packet};
pub use packet_limits::PacketLimits;
pub(crate) use packet_limits::ParserLimits;
pub use parser::{Decoder, OutgoingPacket, Parser, ParserChoice};
pub use payload::{Elements, Payload};
pub use protocol_error::ProtocolError;
pub(crate) use value::argument_errors::{argument_number, explain_argument, explain_arguments};
pub use value::binary::Binary;
pub use value::javascript::to_json;
pub use value::raw::Raw;
pub use value::{from_ack, from_element, from_event, to_payload};
