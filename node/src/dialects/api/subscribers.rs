//! Converts an emitted event to the packets that the subscribers of this node get.
//!
//! In the log and between nodes, an emit is one packet to the room of the event. A subscriber gets
//! it under the name with which it subscribed, and only if its query matches. So each node
//! replaces the packet when it delivers it: [`Subscribers`] is the [`Projector`] of the rooms that
//! begin with `api:`. It knows the subscription rooms that have members on this node, and
//! evaluates the queries in their names. The result is one packet for each name on the wire, such
//! as `myApi.event` and `myApi.event#1`, with the rooms of the subscriptions that match.
//!
//! When a client reconnects with recovery, the packets that it missed are made in the same way,
//! from the rooms in which its socket was when each packet was emitted.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use bytestring::ByteString;
use imbl::OrdMap;
use serde_json::Value;
use tracing::warn;

use super::query::query_cache::QueryCache;
use super::query::{Query, Work};
use super::subscriptions::{EventSubscription, event_of};
use crate::metrics;
use crate::protocol::socketio::{Payload, to_well_formed};
use crate::server::{Part, Projector};
use crate::util::lock::Lock as _;

/// The subscription rooms with members on this node, by event.
#[derive(Debug)]
pub(super) struct Subscribers {
    events: Mutex<HashMap<String, EventRooms>>,
    queries: Arc<QueryCache>,
    /// True once a warning about a slow query has been logged. It is logged only once.
    has_warned: AtomicBool,
}

/// The steps that all queries together may use for one emit. This is half a second at worst,
/// during which the namespace delivers nothing else. After that, each further query gets
/// [`MIN_QUERY_WORK`].
const EMIT_WORK: usize = 1 << 24;

/// The steps that all queries of a recovered socket may use for each packet that it missed.
const RECOVERY_WORK: usize = 1 << 20;

/// The steps that one query may use for one emit.
const QUERY_WORK: usize = 1 << 20;

/// The steps that each query gets in any case. So small queries still work if a hostile client's
/// queries have used up the rest.
const MIN_QUERY_WORK: usize = 256;

/// The subscription rooms of one event. Each emit clones this map, which is cheap, because clones
/// share their entries.
type EventRooms = OrdMap<ByteString, Arc<SubscriptionRoom>>;

/// A subscription room. Its name is parsed when an event is emitted to it for the first time.
#[derive(Debug)]
struct SubscriptionRoom {
    name: ByteString,
    subscription: OnceLock<Option<EventSubscription>>,
    query: OnceLock<Option<Arc<Query>>>,
}

impl SubscriptionRoom {
    fn new(name: ByteString) -> Self {
        Self { name, subscription: OnceLock::new(), query: OnceLock::new() }
    }

    /// Returns the subscription. `None` for the room of a duplicate: the room of the first one
    /// covers it.
    fn subscription(&self) -> Option<&EventSubscription> {
        let parse = || EventSubscription::of_room(&self.name).filter(|(_, times)| *times == 1);
        self.subscription.get_or_init(|| parse().map(|(subscription, _)| subscription)).as_ref()
    }

    fn query(&self, text: &str, queries: &QueryCache) -> Option<&Query> {
        self.query.get_or_init(|| queries.compile_text(text)).as_deref()
    }
}

impl Subscribers {
    pub(super) fn new(queries: Arc<QueryCache>) -> Self {
        Self { events: Mutex::default(), queries, has_warned: AtomicBool::new(false) }
    }

    /// Returns the packets for the subscriptions of `rooms`. Equal queries are evaluated once. All
    /// queries together may use `work` steps. After that, each one gets [`MIN_QUERY_WORK`].
    fn parts<'a>(
        &self,
        payload: &Payload,
        rooms: impl Iterator<Item = &'a Arc<SubscriptionRoom>>,
        mut work: usize,
    ) -> Vec<Part> {
        let data = OnceLock::new();
        let mut answers: HashMap<&str, bool> = HashMap::new();
        let mut parts: HashMap<&str, Part> = HashMap::new();
        for room in rooms {
            let Some(subscription) = room.subscription() else { continue };
            let is_match = subscription.query.as_deref().is_none_or(|text| {
                *answers.entry(text).or_insert_with(|| {
                    let data: &Option<Value> = data.get_or_init(|| first_argument(payload));
                    let query = room.query(text, &self.queries);
                    query.is_some_and(|query| self.evaluate(query, data.as_ref(), &mut work))
                })
            });
            if is_match {
                let part = parts.entry(&subscription.suffix);
                part.or_insert_with(|| part_of(payload, subscription))
                    .rooms
                    .push(room.name.clone());
            }
        }
        parts.into_values().collect()
    }

    /// Returns whether a query matches, and subtracts the steps that it used from `work`. A query
    /// that needs more steps than it gets does not match.
    fn evaluate(&self, query: &Query, data: Option<&Value>, work: &mut usize) -> bool {
        let share = (*work).clamp(MIN_QUERY_WORK, QUERY_WORK);
        let own = Work::new(share);
        let is_match = query.matches(data, &own);
        *work = work.saturating_sub(share - own.left());
        if own.left() == 0 {
            metrics::QUERIES_GIVEN_UP.add(1);
            if !self.has_warned.swap(true, Ordering::Relaxed) {
                warn!(share, "a subscriber's query exceeded its step limit, so it does not match");
            }
        }
        is_match
    }

    fn events(&self) -> MutexGuard<'_, HashMap<String, EventRooms>> {
        self.events.locked()
    }
}

impl Projector for Subscribers {
    fn handle_room(&self, room: &ByteString, is_there: bool) {
        let Some(event) = event_of(room) else { return };
        if event.len() + super::subscriptions::ROOM_PREFIX.len() == room.len() {
            // This is the room of the event, not of a subscription.
            return;
        }
        let mut events = self.events();
        if is_there {
            let group = events.entry(event.to_owned()).or_default();
            group.insert(room.clone(), Arc::new(SubscriptionRoom::new(room.clone())));
        } else if let Some(group) = events.get_mut(event) {
            group.remove(room);
            if group.is_empty() {
                events.remove(event);
            }
        }
    }

    fn project(&self, room: &str, payload: &Payload) -> Vec<Part> {
        let group = event_of(room).and_then(|event| self.events().get(event).cloned());
        group.map(|group| self.parts(payload, group.values(), EMIT_WORK)).unwrap_or_default()
    }

    fn project_for(&self, room: &str, payload: &Payload, rooms: &[&str]) -> Vec<Part> {
        let own = rooms.iter().filter(|other| event_of(other) == event_of(room));
        let own = own.map(|room| SubscriptionRoom::new(ByteString::from(*room)));
        let own: Vec<_> = own.map(Arc::new).collect();
        self.parts(payload, own.iter(), RECOVERY_WORK)
    }
}

/// Returns the data of an emit. `None` stands for JavaScript's `undefined`.
fn first_argument(payload: &Payload) -> Option<Value> {
    payload.args().next().and_then(|text| serde_json::from_str(&to_well_formed(text)).ok())
}

/// Creates a packet under the name on the wire of this subscription, without any rooms yet.
fn part_of(payload: &Payload, EventSubscription { event, suffix, .. }: &EventSubscription) -> Part {
    Part {
        key: crc32fast::hash(suffix.as_bytes()),
        rooms: Default::default(),
        payload: Payload::event(
            &format!("{event}{suffix}"),
            payload.args().text(),
            payload.attachments.clone(),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::super::subscriptions::{SubscriptionLimits, Subscriptions};
    use super::*;
    use crate::protocol::socketio::to_payload;
    use serde_json::json;

    fn room(name: &str, query: Value) -> ByteString {
        let limits = SubscriptionLimits::default();
        let queries = QueryCache::default();
        let rooms = Subscriptions::default().subscribe(name, &query, &limits, &queries).unwrap();
        rooms.last().unwrap().clone()
    }

    fn subscribers(rooms: &[ByteString]) -> Subscribers {
        let subscribers = Subscribers::new(Arc::default());
        for room in rooms {
            subscribers.handle_room(room, true);
        }
        subscribers
    }

    /// The JSON of each packet, and the number of rooms to which it is sent.
    fn sent(mut parts: Vec<Part>) -> Vec<(String, usize)> {
        parts.sort_by_key(|part| part.payload.json.clone());
        parts.iter().map(|part| (part.payload.json.to_string(), part.rooms.len())).collect()
    }

    fn emit(data: Value) -> Payload {
        to_payload(Some("a.b"), &(data,)).unwrap()
    }

    #[test]
    fn each_name_on_the_wire_is_one_packet_for_the_rooms_that_match() {
        let rooms = [
            room("a.b", json!(false)),
            room("a.b#1", json!({"$gte": 4})),
            room("a.b#1", json!({"$lt": 9})),
            room("a.b#2", json!({"$gte": 9})),
            room("a.c", json!(false)),
        ];
        let subscribers = subscribers(&rooms);
        let of = |data| sent(subscribers.project("api:a.b", &emit(data)));
        assert_eq!(
            of(json!(5)),
            [(r#"["a.b",5]"#.to_owned(), 1), (r#"["a.b#1",5]"#.to_owned(), 2)]
        );
        assert_eq!(
            of(json!(9)),
            [(r#"["a.b",9]"#, 1), (r#"["a.b#1",9]"#, 1), (r#"["a.b#2",9]"#, 1)]
                .map(|(json, rooms)| (json.to_owned(), rooms))
        );
    }

    #[test]
    fn data_with_half_of_a_character_can_be_queried() {
        let data = r#"["a.b",{"name":"\ud83c","age":7}]"#;
        let payload = Payload::parse(data.into(), Vec::new()).unwrap();
        let subscribers = subscribers(&[room("a.b", json!({"age": 7}))]);
        assert_eq!(sent(subscribers.project("api:a.b", &payload)), [(data.to_owned(), 1)]);
    }

    /// Each of the slow queries uses up its steps. Together they use all steps of an emit before
    /// the small query is evaluated.
    #[test]
    fn hostile_queries_cost_others_no_packet() {
        let slow = json!({"$and": vec![json!({"$gt": []}); 100]});
        let mut rooms = Vec::new();
        for n in 0..20 {
            let mut query = slow.clone();
            query["x"] = json!({"$ne": n});
            rooms.push(room("a.b#0", query));
        }
        rooms.push(room("a.b#1", json!({"$not": {"$size": 2}})));
        let subscribers = subscribers(&rooms);
        let before = metrics::QUERIES_GIVEN_UP.total();
        let nested = (0..100).fold(json!("x".repeat(1 << 20)), |inner, _| json!([inner]));
        let parts = subscribers.project("api:a.b", &emit(nested));
        let names: Vec<_> = parts.iter().map(|part| part.payload.event_name().unwrap()).collect();
        assert_eq!(names, ["a.b#1"]);
        assert_eq!(metrics::QUERIES_GIVEN_UP.total() - before, 20);
    }

    #[test]
    fn rooms_of_duplicates_and_removed_rooms_get_no_packet() {
        let limits = SubscriptionLimits::default();
        let mut twice = Subscriptions::default();
        let mut rooms = Vec::new();
        for _ in 0..2 {
            let queries = QueryCache::default();
            rooms.extend(twice.subscribe("a.b", &json!(false), &limits, &queries).unwrap());
        }
        let subscribers = subscribers(&rooms);
        let of = || sent(subscribers.project("api:a.b", &emit(json!(1))));
        assert_eq!(of(), [(r#"["a.b",1]"#.to_owned(), 1)]);
        rooms.iter().for_each(|room| subscribers.handle_room(room, false));
        assert_eq!(of(), []);
        assert!(subscribers.events().is_empty());
    }

    #[test]
    fn recovered_socket_gets_the_packets_of_its_subscription_rooms() {
        let subscribers = subscribers(&[]);
        let own = [room("a.b#1", json!({"$gte": 4})), room("a.bc", json!(false))];
        let rooms: Vec<&str> = ["api:a.b", &own[0], &own[1]].to_vec();
        let of = |data| sent(subscribers.project_for("api:a.b", &emit(data), &rooms));
        assert_eq!(of(json!(4)), [(r#"["a.b#1",4]"#.to_owned(), 1)]);
        assert_eq!(of(json!(3)), []);
    }
}
