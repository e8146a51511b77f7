//! Reads what the verified claims of a token allow.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytestring::ByteString;
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};

use super::TokenRefusal;
use crate::adapter::{MAX_ROOM_NAME_BYTES, PidBinding};

/// The key of the session that has `sub`.
pub(crate) const USER_KEY: &str = "user";

/// Each user has a room with this prefix.
const USER_ROOM: &str = "user:";

const MAX_SUB_BYTES: usize = 1024;

/// The year 5138 in seconds, and 1973 in milliseconds.
const LATEST_EXP: f64 = 1e11;

/// The limit prevents an overflow of the clock. A client with a longer token just reconnects.
const LONGEST_LIFETIME: Duration = Duration::from_secs(366 * 24 * 60 * 60);

/// What a valid token says.
#[derive(Debug, PartialEq)]
pub(crate) struct Grant {
    pub(crate) expires_in: Duration,
    /// With [`USER_KEY`].
    pub(crate) session: Map<String, Value>,
    /// With the user's own room.
    pub(crate) rooms: Vec<ByteString>,
    pub(crate) may_join: MayJoin,
}

/// The rooms that a client may join by itself: names, and prefixes that end in `*`.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct MayJoin(pub(crate) Vec<ByteString>);

impl Grant {
    /// `now` is the time since the Unix epoch. `exp` gets no leeway: otherwise a client would
    /// return with its old token as soon as its connection is closed.
    pub(super) fn of(
        mut claims: Map<String, Value>,
        session_claims: &[String],
        now: Duration,
    ) -> Result<Self, TokenRefusal> {
        let exp = match claims.get("exp").and_then(Value::as_f64) {
            Some(exp) if exp < LATEST_EXP => exp,
            Some(_) => {
                return Err(TokenRefusal::bad("exp must be in seconds, not in milliseconds"));
            }
            None => return Err(TokenRefusal::bad("it needs exp, a number of seconds since 1970")),
        };
        let expires_in = Duration::try_from_secs_f64(exp - now.as_secs_f64()).unwrap_or_default();
        if expires_in.is_zero() {
            return Err(TokenRefusal::Expired);
        }
        let user = match claims.get("sub") {
            Some(Value::String(sub)) if (1..=MAX_SUB_BYTES).contains(&sub.len()) => sub.clone(),
            Some(Value::Number(sub)) if !sub.is_f64() => sub.to_string(),
            _ => {
                return Err(TokenRefusal::bad(
                    "it needs sub, a text of 1 to 1024 bytes or a whole number",
                ));
            }
        };
        let mut session = match claims.remove("session") {
            Some(Value::Object(session)) => session,
            // PHP writes an empty object as a list.
            Some(Value::Array(items)) if items.is_empty() => Map::new(),
            None | Some(Value::Null) => Map::new(),
            Some(_) => return Err(TokenRefusal::bad("session must be an object")),
        };
        for name in session_claims {
            session.extend(claims.get(name).map(|value| (name.clone(), value.clone())));
        }
        session.insert(USER_KEY.to_owned(), user.as_str().into());
        let mut rooms = names(&mut claims, "rooms")?;
        rooms.insert(0, [USER_ROOM, &user].concat().into());
        let may_join = MayJoin(names(&mut claims, "may_join")?);
        Ok(Self { expires_in: expires_in.min(LONGEST_LIFETIME), session, rooms, may_join })
    }

    /// A hash of all that the token grants, in any order. A socket that a client recovers keeps
    /// its rooms and its session, so the client must show the same grant again.
    pub(crate) fn binding(&self) -> PidBinding {
        let sorted = |names: &[ByteString]| {
            let mut names = names.to_vec();
            names.sort_unstable();
            names
        };
        let mut all = json!([self.session, sorted(&self.rooms), sorted(&self.may_join.0)]);
        all.sort_all_objects();
        PidBinding(*Sha256::digest(all.to_string()).first_chunk().expect("the hash has 32 bytes"))
    }
}

fn names(claims: &mut Map<String, Value>, claim: &str) -> Result<Vec<ByteString>, TokenRefusal> {
    let name = |item| match item {
        Value::String(name) if name.len() <= MAX_ROOM_NAME_BYTES => Some(name.into()),
        _ => None,
    };
    let names = match claims.remove(claim) {
        None | Some(Value::Null) => Some(Vec::new()),
        Some(Value::Array(items)) => items.into_iter().map(name).collect(),
        Some(_) => None,
    };
    names.ok_or_else(|| {
        TokenRefusal::bad(format!("{claim} must be a list of texts of at most 4096 bytes"))
    })
}

impl MayJoin {
    /// A prefix never allows the room of a user, or that of a socket.
    pub(crate) fn allows(&self, room: &str, is_socket: impl Fn() -> bool) -> bool {
        self.0.iter().any(|allowed| match allowed.strip_suffix('*') {
            Some(prefix) => {
                room.starts_with(prefix) && !room.starts_with(USER_ROOM) && !is_socket()
            }
            None => **allowed == *room,
        })
    }
}

/// The time since the Unix epoch.
pub(super) fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}
