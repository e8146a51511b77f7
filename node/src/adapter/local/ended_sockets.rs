//! Remembers the last sockets that have ended on this node, for the command `explain`.
//!
//! The adapter adds a socket's rooms and user, and its connection adds the cause. Either can come
//! first. A record has no payload, token or `socket.data`, and of the session only the user.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use bytestring::ByteString;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use serde_json::Value;

use super::recipient::Recipient;
use crate::state::{SessionValue, SocketId, USER_KEY};
use crate::util::lock::Lock as _;

/// Beyond this size, the oldest records are dropped.
const MAX_BYTES: usize = 4 << 20;

/// A record keeps the rooms that were joined first, up to this size.
const MAX_ROOM_BYTES: usize = 16 << 10;

const MAX_USER_BYTES: usize = 1024;

#[derive(Clone, Debug)]
pub(crate) struct EndedSocket {
    key: u64,
    pub(crate) id: SocketId,
    pub(crate) namespace: Box<str>,
    pub(crate) ended_at: SystemTime,
    pub(crate) user: Option<Box<Value>>,
    pub(crate) rooms: Box<[ByteString]>,
    pub(crate) has_more_rooms: bool,
    /// `None` until the connection has handled the end.
    pub(crate) ending: Option<Ending>,
}

/// What only the connection knows about the end of a socket.
#[derive(Clone, Debug)]
pub(crate) struct Ending {
    /// Milliseconds since the Unix epoch.
    pub(crate) connected_ms: u64,
    pub(crate) reason: &'static str,
    /// Set if the whole connection has ended.
    pub(crate) cause: Option<Arc<str>>,
}

impl EndedSocket {
    fn bytes(&self) -> usize {
        // For the index, the cause and the box of the user.
        const OVERHEAD: usize = 200;
        let user = self.user.as_deref().and_then(Value::as_str).map_or(0, str::len);
        let rooms: usize = self.rooms.iter().map(room_bytes).sum();
        size_of::<Self>() + OVERHEAD + self.namespace.len() + user + rooms
    }
}

/// The name also has a reference count on the heap.
fn room_bytes(room: &ByteString) -> usize {
    2 * size_of::<ByteString>() + room.len()
}

#[derive(Debug)]
pub(crate) struct EndedSockets(Mutex<Records>);

#[derive(Debug)]
struct Records {
    queue: VecDeque<EndedSocket>,
    /// The position of each record, counted from the first one that was ever added.
    positions: HashMap<u64, usize, FixedState>,
    dropped: usize,
    bytes: usize,
    complete_since: SystemTime,
}

impl EndedSockets {
    pub(in crate::adapter) fn new() -> Self {
        Self(Mutex::new(Records {
            queue: VecDeque::new(),
            positions: HashMap::default(),
            dropped: 0,
            bytes: 0,
            complete_since: SystemTime::now(),
        }))
    }

    pub(super) fn note_rooms<'a>(
        &self,
        namespace: &str,
        socket: &Recipient,
        rooms: impl ExactSizeIterator<Item = &'a ByteString>,
        session: Option<&SessionValue>,
    ) {
        let is_user = |it: &&Value| {
            it.is_number() || it.as_str().is_some_and(|it| it.len() <= MAX_USER_BYTES)
        };
        let user = session.and_then(|it| it.get(USER_KEY)).filter(is_user);
        let mut bytes = 0;
        let total = rooms.len();
        let fitting = rooms.take_while(|room| {
            bytes += room_bytes(room);
            bytes <= MAX_ROOM_BYTES
        });
        let kept: Box<[ByteString]> = fitting.cloned().collect();
        self.0.locked().update(namespace, socket, |record| {
            record.user = user.cloned().map(Box::new);
            record.has_more_rooms = kept.len() < total;
            record.rooms = kept;
        });
    }

    pub(crate) fn note_ending(&self, namespace: &str, socket: &Recipient, ending: Ending) {
        self.0.locked().update(namespace, socket, |record| _ = record.ending.get_or_insert(ending));
    }

    /// Visits the records, the newest first. Returns the time from which none is missing.
    pub(crate) fn visit(&self, visitor: impl FnMut(&EndedSocket)) -> SystemTime {
        let records = self.0.locked();
        records.queue.iter().rev().for_each(visitor);
        records.complete_since
    }
}

impl Records {
    fn update(&mut self, namespace: &str, socket: &Recipient, fill: impl FnOnce(&mut EndedSocket)) {
        let key = socket.key();
        let position = *self.positions.entry(key).or_insert(self.dropped + self.queue.len());
        let index = position - self.dropped;
        match self.queue.get(index) {
            Some(record) => self.bytes -= record.bytes(),
            None => self.queue.push_back(EndedSocket {
                key,
                id: socket.id,
                namespace: namespace.into(),
                ended_at: SystemTime::now(),
                user: None,
                rooms: Box::default(),
                has_more_rooms: false,
                ending: None,
            }),
        }
        fill(&mut self.queue[index]);
        self.bytes += self.queue[index].bytes();
        while self.bytes > MAX_BYTES
            && let Some(oldest) = self.queue.pop_front()
        {
            self.positions.remove(&oldest.key);
            self.dropped += 1;
            self.bytes -= oldest.bytes();
            self.complete_since = oldest.ended_at;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::adapter::{Outbox, OutboxLimits};

    #[test]
    fn newest_records_stay_within_the_limit_and_have_both_parts() {
        let history = EndedSockets::new();
        let started_at = history.visit(|_| {});
        let outbox = Arc::new(Outbox::new(OutboxLimits::default()));
        let rooms = vec![ByteString::from("r".repeat(1000)); 100];
        let session = SessionValue::parse(r#"{"user":7,"token":"private"}"#);
        let id = SocketId::random();
        for claim in 0..1000 {
            let socket = Recipient::claiming(id, outbox.clone(), claim);
            history.note_rooms("/", &socket, rooms.iter(), session.as_ref());
            let ending = Ending { connected_ms: claim, reason: "ping timeout", cause: None };
            history.note_ending("/", &socket, ending);
        }
        let mut kept = Vec::new();
        assert!(history.visit(|record| kept.push(record.clone())) > started_at);
        assert!((200..300).contains(&kept.len()));
        assert_eq!(history.0.locked().positions.len(), kept.len());
        assert_eq!(kept[0].ending.as_ref().unwrap().connected_ms, 999);
        assert!(kept.iter().all(|it| it.has_more_rooms && it.user.as_deref() == Some(&7.into())));
        assert!(!format!("{history:?}").contains("private"));
    }
}
