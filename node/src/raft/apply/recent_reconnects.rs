//! Decides whether a new socket may have permissions from before a call of `reconnect`.
//!
//! A call finds no socket for a client that is offline or is just fetching its token. So each node
//! remembers whom the recent calls have named. It closes the connection of such a client once, and
//! the client fetches its token again. A needless close only costs a reconnect, so the comparison
//! with a target is rough: it ignores `except`, and uses either the rooms or one session value.

use std::collections::VecDeque;
use std::hash::{BuildHasher as _, Hash};
use std::time::Duration;

use bytestring::ByteString;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use serde_json::{Map, Value};
use tokio::time::Instant;

use crate::state::{ReconnectCall, SocketId, Target, USER_KEY, large_integer};

/// How long a call is remembered.
const KEEP: Duration = Duration::from_secs(600);

/// The longest time in which a token counts as being on its way.
const UNDER_WAY: Duration = Duration::from_secs(60);

/// Beyond this number, the oldest marks are dropped.
const MAX_MARKS: usize = 200_000;

/// A socket that is about to connect.
pub(crate) struct NewSocket<'a> {
    pub(crate) namespace: &'a str,
    pub(crate) rooms: &'a [ByteString],
    pub(crate) session: &'a Map<String, Value>,
    pub(crate) token: Option<ShownToken>,
    /// The socket that its client has tried to recover.
    pub(crate) previous: Option<SocketId>,
    pub(crate) connection_age: Duration,
}

#[derive(Clone, Copy, Hash)]
pub(crate) struct ShownToken {
    pub(crate) user: u64,
    /// 0 if the token does not say when it was issued.
    pub(crate) issued_ms: u64,
}

#[derive(Hash)]
enum Subject<'a> {
    Everyone,
    Room(&'a str),
    Value(&'a str, String),
    /// A large integer of an exact filter.
    Integer(&'a str, i128),
    User(u64),
}

#[derive(Clone, Copy, Debug)]
struct Mark {
    at: Instant,
    /// The cluster's time of the call.
    stamp_ms: u64,
}

#[derive(Debug, Default)]
pub(crate) struct RecentReconnects {
    /// The last call for each subject, and the last close for each token, by their hashes.
    marks: HashMap<u64, Mark, FixedState>,
    oldest_first: VecDeque<(u64, Instant)>,
}

impl RecentReconnects {
    pub(super) fn add(&mut self, call: &ReconnectCall, now: Instant) {
        let users = call.users.iter().take(MAX_MARKS / 2).map(|user| Subject::User(*user));
        for subject in users.chain(subjects_of(&call.target)) {
            self.mark(
                hash((&*call.namespace, subject)),
                Mark { at: now, stamp_ms: call.stamp_ms },
                now,
            );
        }
    }

    /// Whether no call can concern a new socket.
    pub(crate) fn is_empty(&mut self, now: Instant) -> bool {
        self.expire(now);
        self.marks.is_empty()
    }

    /// Whether the client must connect once more. If so, the caller must close its connection.
    pub(crate) fn must_reconnect(&mut self, socket: &NewSocket<'_>, now: Instant) -> bool {
        let Some(call) = self.last_call_for(socket) else { return false };
        let was_under_way = now - call.at <= socket.connection_age.min(UNDER_WAY);
        let Some(token) = socket.token else { return was_under_way };
        let client = hash((token, socket.previous));
        let was_asked = self.marks.get(&client).is_some_and(|asked| asked.at >= call.at);
        let must_reconnect = was_under_way || (token.issued_ms < call.stamp_ms && !was_asked);
        if must_reconnect {
            self.mark(client, Mark { at: now, ..call }, now);
        }
        must_reconnect
    }

    fn last_call_for(&self, socket: &NewSocket<'_>) -> Option<Mark> {
        let rooms = socket.rooms.iter().map(|room| &**room);
        let rooms = rooms.chain(socket.previous.iter().map(|id| id.as_str())).map(Subject::Room);
        let values = socket.session.iter().filter_map(|(key, value)| subject_of_value(key, value));
        let integers = socket.session.iter().filter_map(|(key, value)| exact_subject(key, value));
        let user = socket.token.map(|token| Subject::User(token.user));
        let subjects = rooms.chain(values).chain(integers).chain(user).chain([Subject::Everyone]);
        let calls =
            subjects.filter_map(|subject| self.marks.get(&hash((socket.namespace, subject))));
        calls.max_by_key(|call| call.at).copied()
    }

    fn mark(&mut self, key: u64, mark: Mark, now: Instant) {
        self.marks.insert(key, mark);
        self.oldest_first.push_back((key, mark.at));
        self.expire(now);
    }

    fn expire(&mut self, now: Instant) {
        while let Some(&(key, at)) = self.oldest_first.front()
            && (now - at > KEEP || self.oldest_first.len() > MAX_MARKS)
        {
            self.oldest_first.pop_front();
            if self.marks.get(&key).is_some_and(|mark| mark.at == at) {
                self.marks.remove(&key);
            }
        }
    }
}

/// Each socket that matches the target has at least one of these subjects.
fn subjects_of(target: &Target) -> Vec<Subject<'_>> {
    let pairs = target.filter.as_ref().map_or(&[][..], |filter| filter.pairs());
    let user = pairs.iter().find(|(key, _)| key == USER_KEY);
    if user.is_none() && !target.rooms.is_empty() {
        return target.rooms.iter().map(|room| Subject::Room(room)).collect();
    }
    let Some((filter, (key, _))) = target.filter.as_ref().zip(user.or_else(|| pairs.first()))
    else {
        return vec![Subject::Everyone];
    };
    let is_exact = filter.is_exact() || filter.accepts_twin_for(key);
    let subject = |value: &Value| {
        exact_subject(key, value).filter(|_| is_exact).or_else(|| subject_of_value(key, value))
    };
    filter.values_of(key).into_iter().flatten().filter_map(|value| subject(&value)).collect()
}

fn exact_subject<'a>(key: &'a str, value: &Value) -> Option<Subject<'a>> {
    Some(Subject::Integer(key, large_integer(value.as_number()?)?))
}

/// `None` for a value that no filter can match.
fn subject_of_value<'a>(key: &'a str, value: &Value) -> Option<Subject<'a>> {
    let text = match value {
        Value::Array(_) | Value::Object(_) => return None,
        Value::Number(number) => number.as_f64()?.to_string(),
        scalar => scalar.to_string(),
    };
    Some(Subject::Value(key, text))
}

fn hash(value: impl Hash) -> u64 {
    FixedState::default().hash_one(value)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const CALL_MS: u64 = 5000;

    fn after_call(target: Target, users: Vec<u64>) -> (RecentReconnects, Instant) {
        let mut recent = RecentReconnects::default();
        let now = Instant::now();
        recent.add(&ReconnectCall { namespace: "/".into(), target, users, stamp_ms: CALL_MS }, now);
        (recent, now + 2 * SECOND)
    }

    /// User 7 on a connection that is one second old.
    fn socket(session: &Value, issued_ms: u64) -> NewSocket<'_> {
        NewSocket {
            namespace: "/",
            rooms: &[],
            session: session.as_object().unwrap(),
            token: Some(ShownToken { user: 7, issued_ms }),
            previous: None,
            connection_age: SECOND,
        }
    }

    #[test]
    fn older_token_is_asked_for_once_for_each_client_and_call() {
        let (mut recent, now) = after_call(Target::default(), Vec::new());
        let session = json!({});
        assert!(!recent.must_reconnect(&socket(&session, CALL_MS), now));
        for previous in [None, Some(SocketId::random())] {
            let older = NewSocket { previous, ..socket(&session, CALL_MS - 1) };
            assert!(recent.must_reconnect(&older, now));
            assert!(!recent.must_reconnect(&older, now));
        }
        let target = Target::default();
        let call = ReconnectCall { namespace: "/".into(), target, users: vec![], stamp_ms: 9000 };
        recent.add(&call, now + SECOND);
        assert!(recent.must_reconnect(&socket(&session, CALL_MS - 1), now + 3 * SECOND));
        assert!(recent.is_empty(now + KEEP + 4 * SECOND));
    }

    #[test]
    fn each_connection_from_before_the_call_is_closed_whatever_its_token() {
        let (mut recent, now) = after_call(Target::default(), Vec::new());
        let session = json!({});
        let fresh = Some(ShownToken { user: 7, issued_ms: u64::MAX });
        for token in [fresh, fresh, None] {
            let waiting = NewSocket { token, connection_age: 3 * SECOND, ..socket(&session, 0) };
            assert!(recent.must_reconnect(&waiting, now));
        }
    }

    #[test]
    fn call_concerns_only_its_namespace_target_and_users() {
        let filter = |filter: Value| Target { filter: filter.try_into().ok(), ..Target::default() };
        let room = |name: &str| Target { rooms: [name.into()].into(), ..Target::default() };
        let exact = |id: u64| Target {
            filter: filter(json!({"id": id})).filter.map(|it| it.exact(true)),
            ..Target::default()
        };
        let session = json!({"user": "7", "team": 1, "id": u64::MAX});
        let rooms = ["staff".into()];
        for (target, users, is_meant) in [
            (filter(json!({"team": 1.0})), vec![], true),
            (filter(json!({"team": "1"})), vec![], false),
            (filter(json!({"team": 1, "user": "8"})), vec![8], false),
            (filter(json!({"id": u64::MAX - 1})), vec![], true),
            (exact(u64::MAX - 1), vec![], false),
            (exact(u64::MAX), vec![], true),
            (room("staff"), vec![], true),
            (room("board"), vec![8], false),
            (room("board"), vec![7], true),
        ] {
            let (mut recent, now) = after_call(target.clone(), users);
            let older = NewSocket { rooms: &rooms, ..socket(&session, 0) };
            assert!(!recent.must_reconnect(&NewSocket { namespace: "/other", ..older }, now));
            assert_eq!(recent.must_reconnect(&older, now), is_meant, "{target:?}");
        }
    }
}
