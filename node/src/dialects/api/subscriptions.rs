//! Keeps the subscriptions of one socket, and converts them to rooms.
//!
//! A subscriber is in two kinds of rooms: the room of the event, to which emits are sent, and one
//! room for each subscription, whose name contains the id and the query. So the cluster replicates
//! subscriptions as rooms. When a client reconnects with recovery, any node can restore its
//! subscriptions from the names of its rooms.
//!
//! | Room | Members |
//! | --- | --- |
//! | `api:myApi.event` | all subscribers of the event |
//! | `api:myApi.event⏎["#1",{"$gte":4}]` | sockets with this id and query |
//! | `api:myApi.event⏎["#1",{"$gte":4},2]` | sockets that have this subscription twice |

use std::borrow::Cow;
use std::sync::Arc;

use bytestring::ByteString;
use serde_json::Value;
use serde_json::value::RawValue;
use smallvec::SmallVec;

use super::query::query_cache::QueryCache;
use super::query::{Query, QueryError, QueryLimits};

/// Limits for the subscriptions of one socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SubscriptionLimits {
    /// The number of subscriptions at one time. Duplicates count too.
    pub max_subscriptions: usize,
    /// The length of an event's name, including the id.
    pub max_name_bytes: usize,
    /// The total length of all names and queries.
    pub max_total_bytes: usize,
    /// The number of regular expressions in all queries.
    pub max_regexes: usize,
    pub query: QueryLimits,
}

impl Default for SubscriptionLimits {
    fn default() -> Self {
        Self {
            max_subscriptions: 256,
            max_name_bytes: 256,
            max_total_bytes: 32 * 1024,
            max_regexes: 16,
            query: QueryLimits::default(),
        }
    }
}

/// The reason why a subscription is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SubscriptionError {
    #[error("an event's name is a string of 1 to {0} bytes without control characters")]
    Name(usize),
    #[error("more than {0} subscriptions")]
    TooMany(usize),
    #[error("the subscriptions are longer than {0} bytes together")]
    TooLong(usize),
    #[error("the subscriptions have more than {0} regular expressions together")]
    TooManyRegexes(usize),
    #[error(transparent)]
    Query(#[from] QueryError),
}

/// The prefix of all rooms of this dialect.
pub(super) const ROOM_PREFIX: &str = "api:";

/// Separates the event's name from the rest in the name of a subscription room. The name of an
/// event cannot contain it.
const SEPARATOR: char = '\n';

/// Returns the room of all subscribers of an event. `event` is the full name (`myApi.event3`).
pub(super) fn event_room(event: &str) -> ByteString {
    format!("{ROOM_PREFIX}{event}").into()
}

/// Returns the event of an event's room or of a subscription room. `None` for all other rooms.
pub(super) fn event_of(room: &str) -> Option<&str> {
    let event = room.strip_prefix(ROOM_PREFIX)?;
    Some(event.split_once(SEPARATOR).map_or(event, |(event, _)| event))
}

/// One subscription of a client to an event. On the wire, its name is `event` followed by
/// `suffix`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct EventSubscription {
    pub(super) event: String,
    /// The id with its `#`. Empty if the client gave none.
    pub(super) suffix: String,
    /// The query as JSON text.
    pub(super) query: Option<String>,
}

impl EventSubscription {
    /// Parses the arguments of `_subscribeToEvent`. The last `#` in `name` separates the event
    /// from the id. As in api.io, the query is ignored if there is no id, or if JavaScript treats
    /// the query as false.
    fn parse(
        name: &str,
        query: &Value,
        limits: &SubscriptionLimits,
        queries: &QueryCache,
    ) -> Result<(Self, Option<Arc<Query>>), SubscriptionError> {
        let is_name = (1..=limits.max_name_bytes).contains(&name.len());
        if !is_name || name.contains(char::is_control) {
            return Err(SubscriptionError::Name(limits.max_name_bytes));
        }
        let (event, suffix) = name.split_at(name.rfind('#').unwrap_or(name.len()));
        let is_query = match query {
            Value::Null => false,
            Value::Bool(bool) => *bool,
            Value::Number(number) => number.as_f64() != Some(0.0),
            Value::String(text) => !text.is_empty(),
            Value::Array(_) | Value::Object(_) => true,
        };
        let (text, query) = if is_query && !suffix.is_empty() {
            let (text, query) = queries.compile(query)?;
            (Some(text), Some(query))
        } else {
            (None, None)
        };
        Ok((Self { event: event.to_owned(), suffix: suffix.to_owned(), query: text }, query))
    }

    fn is_named(&self, name: &str) -> bool {
        name.strip_prefix(&*self.event) == Some(&*self.suffix)
    }

    fn bytes(&self) -> usize {
        self.event.len() + self.suffix.len() + self.query.as_ref().map_or(0, String::len)
    }

    /// Returns the room of the sockets that have this subscription at least `times` times.
    fn room(&self, times: usize) -> ByteString {
        let suffix = Value::from(&*self.suffix);
        let query = self.query.as_deref();
        let json = match (times, query) {
            (1, None) => format!("[{suffix}]"),
            (1, Some(query)) => format!("[{suffix},{query}]"),
            (times, query) => format!("[{suffix},{},{times}]", query.unwrap_or("null")),
        };
        format!("{ROOM_PREFIX}{}{SEPARATOR}{json}", self.event).into()
    }

    /// Parses the name of a subscription room: the subscription, and how many times its members
    /// have it at least.
    pub(super) fn of_room(room: &str) -> Option<(Self, usize)> {
        let (event, json) = room.strip_prefix(ROOM_PREFIX)?.split_once(SEPARATOR)?;
        let parts: Vec<&RawValue> = serde_json::from_str(json).ok()?;
        let suffix: Cow<'_, str> = serde_json::from_str(parts.first()?.get()).ok()?;
        let query = parts.get(1).map(|query| query.get()).filter(|query| *query != "null");
        let times = parts.get(2).map_or(Some(1), |times| times.get().parse().ok())?;
        let (event, suffix) = (event.to_owned(), suffix.into_owned());
        Some((Self { event, suffix, query: query.map(str::to_owned) }, times))
    }
}

/// The subscriptions of one socket, in the order in which they were made.
#[derive(Debug, Default)]
pub(super) struct Subscriptions(Vec<CountedSubscription>);

#[derive(Debug)]
struct CountedSubscription {
    subscription: EventSubscription,
    times: usize,
    /// Keeps the compiled query in the cache while the socket has the subscription.
    query: Option<Arc<Query>>,
}

impl CountedSubscription {
    fn regexes(&self) -> usize {
        self.query.as_ref().map_or(0, |query| query.regexes())
    }
}

pub(super) type RoomNames = SmallVec<ByteString, 2>;

/// The rooms that a socket has to leave and join after a subscription could not be committed.
#[derive(Debug, Default)]
pub(super) struct Undone {
    pub(super) leave: RoomNames,
    pub(super) join: RoomNames,
}

impl Subscriptions {
    /// Restores the subscriptions of a recovered socket from its rooms.
    pub(super) fn restore<'a>(rooms: impl Iterator<Item = &'a str>, queries: &QueryCache) -> Self {
        let mut restored = Self::default();
        for (subscription, times) in rooms.filter_map(EventSubscription::of_room) {
            match restored.find(&subscription) {
                Some(entry) => entry.times = entry.times.max(times),
                None => {
                    let query =
                        subscription.query.as_deref().and_then(|text| queries.compile_text(text));
                    restored.0.push(CountedSubscription { subscription, times, query });
                }
            }
        }
        restored
    }

    /// Adds a subscription. Returns the rooms that the socket has to join.
    pub(super) fn subscribe(
        &mut self,
        name: &str,
        query: &Value,
        limits: &SubscriptionLimits,
        queries: &QueryCache,
    ) -> Result<RoomNames, SubscriptionError> {
        let (subscription, query) = EventSubscription::parse(name, query, limits, queries)?;
        if self.0.iter().map(|entry| entry.times).sum::<usize>() >= limits.max_subscriptions {
            return Err(SubscriptionError::TooMany(limits.max_subscriptions));
        }
        let bytes = self.0.iter().map(|entry| entry.subscription.bytes()).sum::<usize>();
        if bytes + subscription.bytes() > limits.max_total_bytes {
            return Err(SubscriptionError::TooLong(limits.max_total_bytes));
        }
        if let Some(entry) = self.find(&subscription) {
            entry.times += 1;
            return Ok([subscription.room(entry.times)].into_iter().collect());
        }
        let rooms = [event_room(&subscription.event), subscription.room(1)];
        let entry = CountedSubscription { subscription, times: 1, query };
        let regexes =
            self.0.iter().map(CountedSubscription::regexes).sum::<usize>() + entry.regexes();
        if regexes > limits.max_regexes {
            return Err(SubscriptionError::TooManyRegexes(limits.max_regexes));
        }
        self.0.push(entry);
        Ok(rooms.into_iter().collect())
    }

    /// Removes the first subscription with this name. If the socket has it several times, removes
    /// it once. Returns the rooms that the socket has to leave: none if there is no such
    /// subscription.
    pub(super) fn unsubscribe(&mut self, name: &str) -> RoomNames {
        match self.0.iter().position(|entry| entry.subscription.is_named(name)) {
            Some(at) => self.take(at),
            None => RoomNames::new(),
        }
    }

    /// Removes a subscription that could not be committed. `rooms` is what
    /// [`subscribe`](Self::subscribe) returned for it.
    pub(super) fn undo(&mut self, rooms: &[ByteString]) -> Undone {
        let failed = rooms.last().and_then(|room| EventSubscription::of_room(room));
        let Some((subscription, times)) = failed else { return Undone::default() };
        let at = self.0.iter().position(|entry| entry.subscription == subscription);
        // The client may have unsubscribed in the meantime.
        let Some(at) = at.filter(|at| times <= self.0[*at].times) else {
            return Undone::default();
        };
        // The client has made the same subscription again in the meantime. That one takes the
        // place of the failed one, so the socket needs the rooms of the failed one.
        let join = if times < self.0[at].times { RoomNames::from(rooms) } else { RoomNames::new() };
        Undone { leave: self.take(at), join }
    }

    /// Removes the subscription at an index, once. Returns the rooms that the socket has to leave.
    fn take(&mut self, at: usize) -> RoomNames {
        let entry = &mut self.0[at];
        let mut rooms = RoomNames::new();
        rooms.push(entry.subscription.room(entry.times));
        entry.times -= 1;
        if entry.times == 0 {
            let CountedSubscription { subscription, .. } = self.0.remove(at);
            if !self.0.iter().any(|entry| entry.subscription.event == subscription.event) {
                rooms.push(event_room(&subscription.event));
            }
        }
        rooms
    }

    fn find(&mut self, subscription: &EventSubscription) -> Option<&mut CountedSubscription> {
        self.0.iter_mut().find(|entry| entry.subscription == *subscription)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn subscribe(of: &mut Subscriptions, name: &str, query: Value) -> Vec<String> {
        let limits = SubscriptionLimits::default();
        let rooms = of.subscribe(name, &query, &limits, &QueryCache::default()).unwrap();
        rooms.iter().map(ToString::to_string).collect()
    }

    fn unsubscribe(of: &mut Subscriptions, name: &str) -> Vec<String> {
        of.unsubscribe(name).iter().map(ToString::to_string).collect()
    }

    fn refused(of: &mut Subscriptions, name: &str, query: Value) -> String {
        let limits = SubscriptionLimits { max_subscriptions: 3, ..SubscriptionLimits::default() };
        of.subscribe(name, &query, &limits, &QueryCache::default()).unwrap_err().to_string()
    }

    #[test]
    fn subscriber_is_in_the_events_room_and_in_its_own() {
        let mut all = Subscriptions::default();
        let rooms = subscribe(&mut all, "myApi.event3#1", json!({"$gte": 4}));
        assert_eq!(rooms, ["api:myApi.event3", "api:myApi.event3\n[\"#1\",{\"$gte\":4}]"]);
        let rooms = subscribe(&mut all, "myApi.event3", json!(false));
        assert_eq!(rooms, ["api:myApi.event3", "api:myApi.event3\n[\"\"]"]);
        let left = unsubscribe(&mut all, "myApi.event3#1");
        assert_eq!(left, ["api:myApi.event3\n[\"#1\",{\"$gte\":4}]"]);
        let left = unsubscribe(&mut all, "myApi.event3");
        assert_eq!(left, ["api:myApi.event3\n[\"\"]", "api:myApi.event3"]);
        assert_eq!(unsubscribe(&mut all, "myApi.event3"), [""; 0]);
    }

    #[test]
    fn query_is_ignored_without_an_id_or_if_it_is_falsy() {
        let query_of = |name, query| {
            let limits = SubscriptionLimits::default();
            EventSubscription::parse(name, &query, &limits, &QueryCache::default()).unwrap().0.query
        };
        for none in [json!(false), json!(null), json!(0), json!("")] {
            assert_eq!(query_of("a.b#1", none), None);
        }
        assert_eq!(query_of("a.b", json!({"$where": "ignored"})), None);
        assert_eq!(query_of("a.b#1", json!(5)).as_deref(), Some("5"));
        assert_eq!(query_of("a.b#1", json!({})).as_deref(), Some("{}"));
    }

    #[test]
    fn last_hash_begins_the_id() {
        let limits = SubscriptionLimits::default();
        let (parsed, _) =
            EventSubscription::parse("a.b#c#1", &Value::Null, &limits, &QueryCache::default())
                .unwrap();
        assert_eq!((&*parsed.event, &*parsed.suffix), ("a.b#c", "#1"));
        assert!(parsed.is_named("a.b#c#1") && !parsed.is_named("a.b#c"));
    }

    #[test]
    fn second_subscription_of_the_same_name_and_query_is_counted() {
        let mut all = Subscriptions::default();
        subscribe(&mut all, "a.b", json!(false));
        assert_eq!(subscribe(&mut all, "a.b", json!(false)), ["api:a.b\n[\"\",null,2]"]);
        assert_eq!(unsubscribe(&mut all, "a.b"), ["api:a.b\n[\"\",null,2]"]);
        assert_eq!(unsubscribe(&mut all, "a.b"), ["api:a.b\n[\"\"]", "api:a.b"]);
    }

    #[test]
    fn subscription_that_failed_is_undone_and_no_other_of_its_name() {
        let limits = SubscriptionLimits::default();
        let mut all = Subscriptions::default();
        let mut subscribe =
            |query: Value| all.subscribe("a.b#1", &query, &limits, &QueryCache::default()).unwrap();
        subscribe(json!({"x": 1}));
        let failed = subscribe(json!({"x": 2}));
        let later = [subscribe(json!({"x": 3})), subscribe(json!({"x": 3}))];
        let undone = all.undo(&failed);
        assert_eq!(undone.leave.to_vec(), ["api:a.b\n[\"#1\",{\"x\":2}]"]);
        assert_eq!(undone.join.to_vec(), [""; 0]);
        // One of two equal subscriptions is left. Its socket has to be in the room of the first
        // one.
        let undone = all.undo(&later[0]);
        assert_eq!(undone.leave.to_vec(), ["api:a.b\n[\"#1\",{\"x\":3},2]"]);
        assert_eq!(undone.join.to_vec(), later[0].to_vec());
        assert!(all.undo(&failed).leave.is_empty(), "it is gone");
        assert_eq!(unsubscribe(&mut all, "a.b#1"), ["api:a.b\n[\"#1\",{\"x\":1}]"]);
        let left = unsubscribe(&mut all, "a.b#1");
        assert_eq!(left, ["api:a.b\n[\"#1\",{\"x\":3}]", "api:a.b"]);
    }

    #[test]
    fn subscriptions_are_restored_from_their_rooms() {
        let mut all = Subscriptions::default();
        let mut rooms = vec!["SOCKET".to_owned(), "other".to_owned()];
        for (name, query) in [
            ("a.b#1", json!({"x": "\n\"é\""})),
            ("a.b#1", json!({"x": "\n\"é\""})),
            ("a.b", json!(false)),
            ("a.c#\"", json!(null)),
        ] {
            rooms.extend(subscribe(&mut all, name, query));
        }
        let queries = QueryCache::default();
        let mut restored = Subscriptions::restore(rooms.iter().map(|room| &**room), &queries);
        for name in ["a.b#1", "a.b#1", "a.c#\"", "a.b", "a.b"] {
            assert_eq!(unsubscribe(&mut restored, name), unsubscribe(&mut all, name), "{name}");
        }
    }

    #[test]
    fn other_rooms_are_no_subscriptions() {
        for room in
            ["a.b", "api:a.b", "api:a.b\n", "api:a.b\n[1]", "api:a.b\n{}", "api:a.b\n[\"\",1,-1]"]
        {
            assert_eq!(EventSubscription::of_room(room), None, "{room}");
        }
        assert_eq!(event_of("api:a.b"), Some("a.b"));
        assert_eq!(event_of("api:a.b\n[\"\"]"), Some("a.b"));
        assert_eq!(event_of("a.b"), None);
    }

    #[test]
    fn subscriptions_of_a_socket_are_limited() {
        let mut all = Subscriptions::default();
        for bad in ["", "a\nb", &"x".repeat(257)] {
            assert!(refused(&mut all, bad, json!(null)).starts_with("an event's name is a string"));
        }
        assert_eq!(
            refused(&mut all, "a.b#1", json!({"$where": "1"})),
            "operator $where is not supported"
        );
        let regexes = json!({"$or": vec![json!({"$regex": "a"}); 8]});
        subscribe(&mut all, "a.b#1", regexes.clone());
        subscribe(&mut all, "a.b#2", regexes.clone());
        assert_eq!(
            refused(&mut all, "a.b#3", regexes),
            "the subscriptions have more than 16 regular expressions together"
        );
        subscribe(&mut all, "a.b", json!(false));
        assert_eq!(refused(&mut all, "a.b", json!(false)), "more than 3 subscriptions");
        let mut all = Subscriptions::default();
        let long = json!({"a": "x".repeat(2000)});
        for id in 0..16 {
            subscribe(&mut all, &format!("a.b#{id}"), long.clone());
        }
        let limits = SubscriptionLimits::default();
        assert_eq!(
            all.subscribe("a.b#16", &long, &limits, &QueryCache::default()).unwrap_err(),
            SubscriptionError::TooLong(32 * 1024)
        );
    }
}
