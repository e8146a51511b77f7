//! The names that most applications need: `use flotilla::prelude::*;`
//!
//! [`Args`] is the arguments of an event here. For the flags of a program, import
//! [`config::Args`](crate::config::Args) by name.

pub use crate::config::{Config, DeliveryMode, FullConfig, RecoveryConfig};
pub use crate::node::Node;
pub use crate::protocol::socketio::Binary;
pub use crate::server::{
    Ack, AckError, Args, Auth, ConnectError, Data, EmitError, EventName, ExtractError, Io,
    NamespaceHandle, Operator, Reason, ServerEvent, Session, SessionError, Socket, SocketId,
};
