//! Targets: which sockets receive a packet, join or leave rooms, or are disconnected.
//!
//! The state itself evaluates targets. Joins, leaves and disconnects of matching sockets are log
//! entries, so they concern exactly the sockets that match at this position in the log.

use std::borrow::Cow;

use bytestring::ByteString;
use serde_json::{Map, Number, Value};
use smallvec::SmallVec;

use super::id::SocketId;
use super::login::USER_KEY;

/// Selects sockets of one namespace. A socket matches if it is in at least one of `rooms` (an
/// empty list means all sockets), in none of `except`, and its session matches `filter`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Target {
    pub rooms: SmallVec<ByteString, 1>,
    pub except: SmallVec<ByteString, 1>,
    pub filter: Option<SessionFilter>,
}

/// As the first element of `except`, this name makes a target select [by id](Target::by_id). It is
/// a name instead of a field, so that packets keep their format. At the first feature level, it
/// is an empty room, and the target selects all members of the rooms.
pub(in crate::state) const BY_ID: &str = "flotilla:by-id";

/// In the same place, this prefix and the id of an agent restrict a packet to the sockets of
/// [one worker](Target::worker).
const OF_WORKER: &str = "flotilla:of-worker:";

/// As the last element of `except`, this name marks a
/// [volatile packet that keeps its order](Target::is_volatile).
const VOLATILE: &str = "flotilla:volatile";

/// As the last element of `except`, this prefix and two numbers mark the packet of a
/// [resent call](Target::resent_call). Otherwise the name counts as an empty room.
const RESENT: &str = "flotilla:resent:";

/// With a socket's id after it, this names the room of the other sockets that have joined that id.
pub(crate) const GUESTS_PREFIX: &str = "flotilla:room:";

fn is_marker(room: &str) -> bool {
    room == BY_ID || room.starts_with(OF_WORKER)
}

impl Target {
    /// Selects the sockets with these ids. Unlike a target with the same `rooms`, it leaves out
    /// other sockets that have joined these rooms.
    pub(crate) fn by_id(ids: SmallVec<ByteString, 1>) -> Self {
        Self { rooms: ids, except: SmallVec::from([ByteString::from_static(BY_ID)]), filter: None }
    }

    pub(crate) fn is_by_id(&self) -> bool {
        self.except.first().is_some_and(|first| first == BY_ID)
    }

    /// Makes a target that selects by id select all members of its rooms.
    pub(crate) fn include_members(&mut self) {
        if self.is_by_id() {
            self.except.remove(0);
        }
    }

    /// Restricts a packet to the sockets that the worker of `agent` serves.
    pub(crate) fn restrict_to_worker(&mut self, agent: u64) {
        self.except.insert(0, format!("{OF_WORKER}{agent:x}").into());
    }

    /// The agent of the worker to whose sockets a packet is restricted. Only the node of a socket
    /// knows its worker, so the state ignores this restriction, and replays no such packet.
    pub(crate) fn worker(&self) -> Option<u64> {
        u64::from_str_radix(self.except.first()?.strip_prefix(OF_WORKER)?, 16).ok()
    }

    /// Must be the last change of the target.
    pub(crate) fn mark_volatile(&mut self) {
        self.except.push(ByteString::from_static(VOLATILE));
    }

    /// Whether this is the target of a volatile packet that keeps its order. In the log, it is not
    /// kept for recovery. As a direct packet, it precedes all packets of its node that this node
    /// had not applied.
    pub(crate) fn is_volatile(&self) -> bool {
        self.except.last().is_some_and(|last| last == VOLATILE)
    }

    /// Must be the last change of the target.
    pub(crate) fn mark_resent(&mut self, process: u64, call: u64) {
        self.except.push(format!("{RESENT}{process}:{call}").into());
    }

    /// The worker's process and the sequence number of a resent emit that may have been a local
    /// reply.
    pub(crate) fn resent_call(&self) -> Option<(u64, u64)> {
        let (process, call) = self.except.last()?.strip_prefix(RESENT)?.split_once(':')?;
        Some((process.parse().ok()?, call.parse().ok()?))
    }

    /// Whether a client that recovers its socket can get a packet with this target.
    pub(crate) fn is_replayed(&self) -> bool {
        !self.is_volatile() && self.worker().is_none()
    }

    /// Whether a name in `except` may have the effect that a packet is not replayed.
    pub(super) fn prevents_replay(name: &[u8]) -> bool {
        name == VOLATILE.as_bytes() || name.starts_with(OF_WORKER.as_bytes())
    }

    /// Leaves out the members of these rooms. Ignores the reserved names that mark a target, such
    /// as [by id](Self::by_id), because clients may choose the names.
    pub(crate) fn exclude(&mut self, rooms: impl IntoIterator<Item = ByteString>) {
        let is_reserved =
            |room: &str| is_marker(room) || room == VOLATILE || room.starts_with(RESENT);
        self.except.extend(rooms.into_iter().filter(|room| !is_reserved(room)));
    }

    /// The rooms whose members the target leaves out.
    pub(crate) fn excluded_rooms(&self) -> &[ByteString] {
        let start = usize::from(self.begins_with_marker());
        let ends_with_marker = self.is_volatile() || self.resent_call().is_some();
        &self.except[start..self.except.len() - usize::from(ends_with_marker)]
    }

    /// Whether the first element of `except` is a reserved name, and no room.
    pub(in crate::state) fn begins_with_marker(&self) -> bool {
        self.except.first().is_some_and(|first| is_marker(first))
    }

    /// Whether a recovery window can tell for certain who missed a packet with this target, after
    /// it has evicted the packet. It knows the rooms, and one excluded socket. Of a filter it knows
    /// at most one key.
    pub(crate) fn is_exact_in_window(&self) -> bool {
        self.filter.is_none() && Self::is_exact_except(self.except.iter().map(|room| &**room))
    }

    /// The same for a target without a filter, by the names in its `except`.
    pub(crate) fn is_exact_except<'a>(mut names: impl Iterator<Item = &'a str>) -> bool {
        names.next().is_none_or(|first| first.parse::<SocketId>().is_ok() && names.next().is_none())
    }

    /// An upper bound of the size on the wire.
    pub(crate) fn max_wire_bytes(&self) -> usize {
        let rooms = self.rooms.iter().chain(&self.except).map(|room| room.len());
        let filter = self.filter.as_ref().map(|it| it.max_json_bytes() + 2 * FLAG_BYTES);
        rooms.chain(filter).map(|bytes| bytes + FIELD_HEADER_BYTES).sum()
    }

    /// The size that the target counts in a recovery window: the texts, and a few bytes for each.
    /// It decides which packets are evicted, so a new formula needs a new feature level.
    #[cfg(test)]
    pub(crate) fn bytes(&self) -> usize {
        let rooms = self.rooms.iter().chain(&self.except).map(|room| room.len() + TEXT_BYTES);
        rooms.sum::<usize>() + self.filter.as_ref().map_or(0, SessionFilter::bytes)
    }
}

/// The most that protobuf adds to a text or an attachment: a tag of one byte, and the length.
pub(crate) const FIELD_HEADER_BYTES: usize = 6;

/// The size of a boolean field in protobuf.
const FLAG_BYTES: usize = 2;

/// The length of the longest JSON scalar that is not a string: `-1.7976931348623157e+308`.
const MAX_SCALAR_BYTES: usize = 24;

/// The overhead of a text in a recovery window, in bytes.
pub(in crate::state) const TEXT_BYTES: usize = 4;

/// A JSON object of scalars. A session matches if it has every key with a strictly equal value,
/// like JavaScript's `filter[key] === session[key]`. So 1 equals 1.0. Integers of up to 64
/// bits compare exactly. Under the key `user`, a whole number also equals its decimal string.
#[derive(Clone, Debug, PartialEq)]
pub struct SessionFilter {
    pairs: Vec<(String, Value)>,
    /// Stored logs have filters that round large integers, and must replay with the same result.
    /// Indexes and their hashes always round, and only find candidates.
    is_exact: bool,
    /// Whether the filter also accepts the [`user_twin`] of its user. Filters from before level 11
    /// do not, and must replay with the same result.
    has_user_twin: bool,
}

/// A filter must be an object whose values are strings, numbers, booleans or null.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FilterError {
    #[error("an empty session filter would select everybody; to do that, leave the filter out")]
    Empty,
    #[error("a session filter is an object")]
    NotAnObject,
    #[error("session filter key {key:?} is not a string, number, boolean or null")]
    NotAScalar { key: String },
}

impl SessionFilter {
    pub(crate) fn matches(&self, session: &Map<String, Value>) -> bool {
        self.matches_by(|key| session.get(key))
    }

    /// `get` reads one key of the session.
    pub(crate) fn matches_by<V: std::ops::Deref<Target = Value>>(
        &self,
        get: impl Fn(&str) -> Option<V>,
    ) -> bool {
        self.pairs.iter().all(|pair| get(&pair.0).is_some_and(|it| self.accepts(pair, &it)))
    }

    pub(crate) fn pairs(&self) -> &[(String, Value)] {
        &self.pairs
    }

    /// The filter that demands both. `None` if they want different values for one key.
    pub(crate) fn and(mut self, other: &Self) -> Option<Self> {
        for pair in &other.pairs {
            match self.value(&pair.0) {
                Some(own) if other.accepts(pair, own) => {}
                Some(_) => return None,
                None => self.pairs.push(pair.clone()),
            }
        }
        Some(self)
    }

    pub(crate) fn is_exact(&self) -> bool {
        self.is_exact
    }

    pub(crate) fn exact(self, is_exact: bool) -> Self {
        Self { is_exact, ..self }
    }

    pub(crate) fn has_user_twin(&self) -> bool {
        self.has_user_twin
    }

    /// Has no effect unless the filter's user is a whole number, or the decimal string of one.
    pub(crate) fn with_user_twin(self, is_wanted: bool) -> Self {
        let has_user_twin = is_wanted && self.value(USER_KEY).and_then(user_twin).is_some();
        Self { has_user_twin, ..self }
    }

    fn value(&self, key: &str) -> Option<&Value> {
        self.pairs.iter().find(|(name, _)| name == key).map(|(_, value)| value)
    }

    /// The one or two values that a matching session can have for `key`. An index must look up
    /// each of them. `None` if the filter lacks this key.
    pub(crate) fn values_of(
        &self,
        key: &str,
    ) -> Option<impl Iterator<Item = Cow<'_, Value>> + use<'_>> {
        let wanted = self.value(key)?;
        let twin = self.accepts_twin_for(key).then(|| user_twin(wanted)).flatten();
        Some([Cow::Borrowed(wanted)].into_iter().chain(twin.map(Cow::Owned)))
    }

    pub(crate) fn accepts_twin_for(&self, key: &str) -> bool {
        self.has_user_twin && key == USER_KEY
    }

    /// Whether a session's `value` matches one pair of this filter.
    pub(crate) fn accepts(&self, (key, wanted): &(String, Value), value: &Value) -> bool {
        match (wanted, value) {
            (Value::Number(a), Value::Number(b)) => {
                a.as_f64() == b.as_f64() && (!self.is_exact || large_integer(a) == large_integer(b))
            }
            (Value::Number(number), Value::String(text))
            | (Value::String(text), Value::Number(number)) => {
                self.accepts_twin_for(key)
                    && whole_number(number).is_some_and(|it| decimal_number(text) == Some(it))
            }
            _ => wanted == value,
        }
    }

    /// A sentence for the user, if the filter has a number that JavaScript rounds.
    pub(crate) fn rounding_hint(&self) -> Option<String> {
        let is_large = |value: &Value| value.as_number().and_then(large_integer).is_some();
        let (key, _) = self.pairs.iter().find(|(_, value)| is_large(value))?;
        Some(format!(
            "the session filter has a number of 2^53 or more for {key:?}; JavaScript rounds such \
             numbers, so the filter can select the wrong clients. Use strings for large ids"
        ))
    }

    /// An upper bound of the filter's length as JSON, in which form it is sent.
    fn max_json_bytes(&self) -> usize {
        let scalar = |value: &Value| value.as_str().map_or(MAX_SCALAR_BYTES, max_quoted_bytes);
        let pairs = self
            .pairs
            .iter()
            .map(|(key, value)| max_quoted_bytes(key) + scalar(value) + ":,".len());
        pairs.sum::<usize>() + "{}".len()
    }

    pub(in crate::state) fn bytes(&self) -> usize {
        let text = |value: &Value| value.as_str().map_or(size_of::<f64>(), str::len);
        self.pairs.iter().map(|(key, value)| key.len() + text(value) + TEXT_BYTES).sum()
    }
}

impl TryFrom<Value> for SessionFilter {
    type Error = FilterError;

    fn try_from(value: Value) -> Result<Self, FilterError> {
        let Value::Object(object) = value else { return Err(FilterError::NotAnObject) };
        for (key, value) in &object {
            if value.is_object() || value.is_array() {
                return Err(FilterError::NotAScalar { key: key.clone() });
            }
        }
        Ok(Self { pairs: object.into_iter().collect(), is_exact: false, has_user_twin: false })
    }
}

/// `"7"` for `7`, and `7` for `"7"`. Both name the same user.
pub(crate) fn user_twin(user: &Value) -> Option<Value> {
    match user {
        Value::Number(number) => Some(whole_number(number)?.to_string().into()),
        Value::String(text) => Number::from_i128(decimal_number(text)?).map(Value::Number),
        _ => None,
    }
}

/// A float counts only below 2^53, where it cannot be a rounded id.
fn whole_number(number: &Number) -> Option<i128> {
    let float =
        || number.as_f64().filter(|it| it.fract() == 0.0 && large_integer(number).is_none());
    number.as_i128().or_else(|| float().map(|it| it as i128))
}

/// Only the shortest form counts, so `"007"` and `"+7"` are other users than 7.
fn decimal_number(text: &str) -> Option<i128> {
    let is_shortest =
        text == "0" || text.trim_start_matches('-').starts_with(|c| matches!(c, '1'..='9'));
    text.parse().ok().filter(|_| is_shortest)
}

/// An upper bound of the length of `text` as a JSON string.
fn max_quoted_bytes(text: &str) -> usize {
    let escaped = |byte| match byte {
        0..0x20 => r"\u0000".len(),
        b'"' | b'\\' => 2,
        _ => 1,
    };
    text.bytes().map(escaped).sum::<usize>() + 2
}

/// The value of a number that has the same `f64` as a neighbouring integer.
pub(crate) fn large_integer(number: &Number) -> Option<i128> {
    let rounded = number.as_f64().filter(|it| it.abs() >= (1_u64 << 53) as f64)?;
    Some(number.as_i128().unwrap_or(rounded as i128))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn matches(filter: Value, session: Value) -> bool {
        let Value::Object(session) = session else { panic!("a session is an object") };
        SessionFilter::try_from(filter).unwrap().matches(&session)
    }

    #[test]
    fn every_key_must_be_strictly_equal() {
        assert!(matches(json!({"a": 1, "b": "x"}), json!({"b": "x", "a": 1.0, "c": true})));
        assert!(!matches(json!({"a": 1, "b": "x"}), json!({"a": 1})));
        assert!(!matches(json!({"a": 1}), json!({"a": "1"})));
        assert!(!matches(json!({"a": 0}), json!({"a": false})));
    }

    #[test]
    fn everything_that_a_client_may_choose_is_counted() {
        let filter = json!({"a": "x".repeat(1000), "b".repeat(1000): 1});
        let target = Target {
            rooms: SmallVec::from(["r".repeat(1000).into()]),
            except: SmallVec::from(["e".repeat(1000).into()]),
            filter: Some(SessionFilter::try_from(filter).unwrap()),
        };
        assert!((4000..4100).contains(&target.bytes()), "{}", target.bytes());
    }

    #[test]
    fn mark_of_a_volatile_packet_is_no_room() {
        for mut target in [Target::default(), Target::by_id(SmallVec::from(["id".into()]))] {
            target.exclude(["muted".into(), VOLATILE.into()]);
            assert!(!target.is_volatile());
            target.mark_volatile();
            assert!(target.is_volatile());
            assert_eq!(target.excluded_rooms(), ["muted"]);
        }
    }

    #[test]
    fn excluded_room_cannot_restrict_a_target_to_a_worker() {
        let mut restricted =
            Target { except: SmallVec::from(["muted".into()]), ..Target::default() };
        restricted.restrict_to_worker(u64::MAX);
        assert_eq!(restricted.worker(), Some(u64::MAX));
        assert_eq!(restricted.excluded_rooms(), ["muted"]);
        let mut chosen = Target::default();
        chosen.exclude(restricted.except);
        assert_eq!(chosen.worker(), None);
    }

    #[test]
    fn only_an_exact_filter_tells_large_neighbours_apart() {
        let large = 1_i64 << 53;
        for (a, b, are_equal) in [
            (json!(large), json!(large + 1), false),
            (json!(-large), json!(-large - 1), false),
            (json!(u64::MAX), json!(u64::MAX - 1), false),
            (json!(u64::MAX), json!(u64::MAX as f64), false),
            (json!(large + 1), json!(large + 1), true),
            (json!(large), json!(large as f64), true),
            (json!(1), json!(1.0), true),
            (json!(0), json!(-0.0), true),
        ] {
            let filter = SessionFilter::try_from(json!({"id": a})).unwrap();
            let (of_a, of_b) = (("id".to_owned(), a.clone()), ("id".to_owned(), b.clone()));
            assert!(filter.accepts(&of_a, &b));
            let exact = filter.exact(true);
            let results = [exact.accepts(&of_a, &b), exact.accepts(&of_b, &a)];
            assert_eq!(results, [are_equal; 2], "{a}, {b}");
        }
    }

    #[test]
    fn whole_number_and_its_decimal_string_are_one_user() {
        for (number, text, are_equal) in [
            (json!(7), "7", true),
            (json!(7.0), "7", true),
            (json!(0), "0", true),
            (json!(-7), "-7", true),
            (json!(u64::MAX), "18446744073709551615", true),
            (json!(u64::MAX), "18446744073709551614", false),
            (json!((1_u64 << 53) as f64), "9007199254740992", false),
            (json!(7), "007", false),
            (json!(7), "+7", false),
            (json!(7), "7.0", false),
            (json!(0), "-0", false),
            (json!(7.5), "7.5", false),
        ] {
            for (wanted, value) in [(number.clone(), json!(text)), (json!(text), number)] {
                let accepts = |key: &str, has_twin| {
                    let filter = SessionFilter::try_from(json!({"user": wanted, "team": wanted}));
                    let filter = filter.unwrap().with_user_twin(has_twin);
                    filter.accepts(&(key.to_owned(), wanted.clone()), &value)
                };
                assert_eq!(accepts("user", true), are_equal, "{wanted}, {value}");
                assert!(!accepts("user", false) && !accepts("team", true), "{wanted}, {value}");
            }
        }
    }

    #[test]
    fn null_is_not_absence() {
        assert!(matches(json!({"a": null}), json!({"a": null})));
        assert!(!matches(json!({"a": null}), json!({})));
    }

    #[test]
    fn empty_filter_matches_every_session() {
        assert!(matches(json!({}), json!({})));
    }

    #[test]
    fn only_objects_of_scalars_are_filters() {
        assert_eq!(SessionFilter::try_from(json!([1])), Err(FilterError::NotAnObject));
        let nested = SessionFilter::try_from(json!({"a": {"b": 1}}));
        assert_eq!(nested, Err(FilterError::NotAScalar { key: "a".into() }));
    }
}
