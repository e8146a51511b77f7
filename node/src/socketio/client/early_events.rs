//! Queues the events that a client sends before its namespace has accepted it.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use bytestring::ByteString;

use super::Output;
use super::client_limits::Limits;
use crate::socketio::{Payload, ProtocolError};

/// Events that wait until their namespace accepts the client.
///
/// The official server answers a CONNECT before it reads the next packet, unless middleware delays
/// the answer. Clients therefore may send events at once. Here the answer can take longer because
/// the cluster must commit the socket, so the events wait too.
#[derive(Debug, Default)]
pub(super) struct EarlyEvents {
    /// By namespace, each in the order of arrival.
    pub(super) waiting: BTreeMap<ByteString, Vec<Output>>,
    /// The number of events that arrived before the answer to their CONNECT, and their size.
    unanswered: usize,
    unanswered_bytes: usize,
    /// The size of the events that arrived after an early accept.
    pub(super) provisional_bytes: usize,
    /// Events whose namespaces have accepted the client.
    pub(super) ready: VecDeque<Output>,
}

impl EarlyEvents {
    /// Counts an event against the limits. Call this before the event is queued.
    pub(super) fn reserve(
        &mut self,
        payload: &Payload,
        is_provisional: bool,
        limits: &Limits,
    ) -> Result<(), ProtocolError> {
        let attachments: usize = payload.attachments.iter().map(Bytes::len).sum();
        let bytes = payload.json.len() + attachments;
        if is_provisional {
            // The client knows that it is connected, so it may send any number of events. Only
            // their total size is limited, and the first event may exceed the limit.
            let is_first = self.provisional_bytes == 0;
            self.provisional_bytes += size_of::<Output>() + bytes;
            if !is_first && self.provisional_bytes > limits.max_welcomed_bytes as usize {
                return Err(ProtocolError::TooManyEarlyEvents);
            }
        } else {
            self.unanswered += 1;
            self.unanswered_bytes += bytes;
            let is_full = self.unanswered > usize::from(limits.max_early_packets);
            if is_full || self.unanswered_bytes > limits.max_early_bytes as usize {
                return Err(ProtocolError::TooManyEarlyEvents);
            }
        }
        Ok(())
    }
}
