//! The Engine.IO protocol, v4 and v3, without I/O: packets, handshake, heartbeat, upgrade and
//! close.
//!
//! The code is written for revision 4. [`v3`] contains what revision 3 encodes differently, and
//! [`Revision`] tells which one a connection uses.

mod close_reason;
mod config;
mod connection;
mod encoding;
mod handshake;
mod http_config;
mod message;
mod packet;
pub mod payload;
mod proxies;
mod sid;
pub mod v3;

pub use close_reason::CloseReason;
pub(crate) use close_reason::{CloseCause, DISCONNECTS_TARGET, ServerCause};
pub use config::{EngineConfig, InvalidSetting};
pub(crate) use config::{LONGEST_TIMEOUT, MAX_PAYLOAD_BYTES};
pub(crate) use connection::{Connection, Output};
pub(crate) use encoding::Encoding;
pub use encoding::Revision;
pub use handshake::Request;
pub(crate) use handshake::open_packet;
pub use handshake::{RequestError, TransportKind};
pub(crate) use handshake::{decode, query_parameter};
pub use http_config::{
    CompressionConfig, CookieConfig, CookiePriority, CorsConfig, Origins, SameSite,
};
pub(crate) use http_config::{pattern as origin_pattern, switch};
pub use message::Message;
pub use packet::{Packet, ParseError};
pub use proxies::TrustProxy;
pub(crate) use proxies::forwarded_origin;
pub use sid::Sid;
