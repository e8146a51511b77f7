//! The protocol errors of clients, and the close reasons that they lead to.

use crate::protocol::engineio::{CloseReason, ServerCause};

/// A violation of the Socket.IO protocol. The server closes the connection, unless the variant
/// says otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum ProtocolError {
    #[error("unknown packet type")]
    UnknownType,
    #[error("illegal attachments")]
    IllegalAttachments,
    #[error("too many attachments")]
    TooManyAttachments,
    /// The array of an event or ack is longer than `socketio.max_elements`.
    #[error("too many elements")]
    TooManyElements,
    #[error("attachments too large")]
    AttachmentsTooLarge,
    /// The `num` of a placeholder is not the number of an attachment.
    #[error("illegal placeholder")]
    IllegalPlaceholder,
    #[error("illegal packet id")]
    IllegalId,
    /// The name is too long, or (msgpack) is missing or not a string. If the name in a CONNECT is
    /// too long, the server refuses only that CONNECT, and the connection stays open.
    #[error("illegal namespace")]
    IllegalNamespace,
    /// The payload is not JSON, or its type does not match the packet type.
    #[error("invalid payload")]
    InvalidPayload,
    #[error("payload nested too deep")]
    PayloadTooDeep,
    #[error("reserved event name")]
    ReservedEvent,
    #[error("text while attachments are awaited")]
    UnexpectedText,
    #[error("attachment without a packet")]
    UnexpectedBinary,
    #[error("second CONNECT to a namespace")]
    AlreadyConnected,
    /// A packet for a namespace to which the client is not connected (yet).
    #[error("packet for a namespace that the client is not connected to")]
    NotConnected,
    /// Only servers send CONNECT_ERROR.
    #[error("unexpected connect error")]
    UnexpectedConnectError,
    /// Only the CONNECT is refused, and the connection stays open.
    #[error("too many namespaces")]
    TooManyNamespaces,
    /// The events that wait for the answer to a CONNECT, or for the commit of the socket, exceed
    /// one of three `Limits`: `max_early_packets` or `max_early_bytes` before the
    /// answer, and `max_welcomed_bytes` after it.
    #[error("too many events or bytes before the namespace accepted the client")]
    TooManyEarlyEvents,
    /// The client did not connect to any namespace in time.
    #[error("not connected to any namespace within socketio.connect_timeout")]
    ConnectTimeout,
}

impl ProtocolError {
    /// A short name. The label in the metrics has underscores instead of the spaces.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::UnknownType => "unknown type",
            Self::IllegalAttachments => "illegal attachments",
            Self::TooManyAttachments => "too many attachments",
            Self::TooManyElements => "too many elements",
            Self::AttachmentsTooLarge => "attachments too large",
            Self::IllegalPlaceholder => "illegal placeholder",
            Self::IllegalId => "illegal id",
            Self::IllegalNamespace => "illegal namespace",
            Self::InvalidPayload => "invalid payload",
            Self::PayloadTooDeep => "payload too deep",
            Self::ReservedEvent => "reserved event",
            Self::UnexpectedText => "unexpected text",
            Self::UnexpectedBinary => "unexpected binary",
            Self::AlreadyConnected => "already connected",
            Self::NotConnected => "not connected",
            Self::UnexpectedConnectError => "unexpected connect error",
            Self::TooManyNamespaces => "too many namespaces",
            Self::TooManyEarlyEvents => "too many early events",
            Self::ConnectTimeout => "connect timeout",
        }
    }

    /// A correct client can exceed a limit of its packets, so these errors have causes that name it.
    pub(crate) fn close_cause(self) -> ServerCause {
        match self {
            Self::TooManyAttachments => ServerCause::TooManyAttachments,
            Self::TooManyElements => ServerCause::TooManyElements,
            Self::PayloadTooDeep => ServerCause::TooDeep,
            error => ServerCause::ProtocolError(error.into()),
        }
    }
}

impl From<ProtocolError> for CloseReason {
    /// The official server uses two reasons: "forced close" for packets that it cannot parse, and
    /// "forced server close" for valid packets at the wrong time. Applications see the reason in
    /// `disconnect`.
    fn from(error: ProtocolError) -> Self {
        match error {
            ProtocolError::UnknownType
            | ProtocolError::IllegalAttachments
            | ProtocolError::TooManyAttachments
            | ProtocolError::TooManyElements
            | ProtocolError::AttachmentsTooLarge
            | ProtocolError::IllegalPlaceholder
            | ProtocolError::IllegalId
            | ProtocolError::IllegalNamespace
            | ProtocolError::InvalidPayload
            | ProtocolError::PayloadTooDeep
            | ProtocolError::ReservedEvent
            | ProtocolError::UnexpectedText
            | ProtocolError::UnexpectedBinary => Self::ForcedClose,
            ProtocolError::AlreadyConnected
            | ProtocolError::NotConnected
            | ProtocolError::UnexpectedConnectError
            | ProtocolError::TooManyNamespaces
            | ProtocolError::TooManyEarlyEvents
            | ProtocolError::ConnectTimeout => Self::ForcedServerClose,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::engineio::CloseCause;
    use crate::protocol::socketio::MAX_DEPTH;

    #[test]
    fn cause_of_a_limit_names_it_and_ends_the_connection_like_an_invalid_packet() {
        for (error, limit) in [
            (ProtocolError::TooManyAttachments, "socketio.max_attachments".to_owned()),
            (ProtocolError::TooManyElements, "socketio.max_elements".to_owned()),
            (ProtocolError::PayloadTooDeep, "socketio.max_depth".to_owned()),
            (ProtocolError::PayloadTooDeep, format!(" {MAX_DEPTH} levels")),
        ] {
            let cause = CloseCause::from(error.close_cause());
            assert!(cause.to_string().contains(&limit), "{cause}");
            assert!(cause.concerns_operator() && !cause.expects_return(), "{cause}");
            assert_eq!(cause.reason(), error.into());
        }
        assert!(!CloseCause::from(ProtocolError::InvalidPayload.close_cause()).concerns_operator());
    }
}
