//! Judges the claims of a token, and reads what they allow.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use bytestring::ByteString;
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};

use super::claims::{Claims, fill, find, present, texts};
use super::config::{AuthConfig, LONGEST_LIFETIME, assignment};
use super::refusal::TokenRefusal;
use crate::adapter::{MAX_ROOM_NAME_BYTES, PidBinding};
use crate::state::{
    MAX_USER_BYTES, RightHash, TokenLogin, USER_KEY, USER_ROOM, UserHash, WATCH_ROOM,
    right_to_join, right_to_room, rights_to_values, user_hash,
};

/// How many names a token's `rooms` may have, and its `may_join`.
pub(crate) const MAX_TOKEN_ROOMS: usize = 4096;

/// The year 5138 in seconds, and 1973 in milliseconds.
const LATEST_SECONDS: f64 = 1e11;

/// How far the clock of a token's signer may be ahead, for `nbf` and `auth.iat_offset`.
const CLOCK_SKEW_SECONDS: f64 = 30.0;

/// A token that becomes valid within this time makes its client try again. A later one is refused.
const MAX_EARLY_SECONDS: f64 = 300.0;

/// What a valid token says.
#[derive(Debug, PartialEq)]
pub(crate) struct Grant {
    pub(crate) user: UserHash,
    /// `None` without `auth.claims.login`.
    pub(crate) login: Option<TokenLogin>,
    /// 0 if the token does not say.
    pub(crate) issued_ms: u64,
    /// Its `iat` is too recent for `auth.iat_offset`, so a revocation may miss it later.
    pub(crate) lacks_offset: bool,
    pub(crate) expires_in: Duration,
    pub(crate) rights: Rights,
}

/// The login of the newest token of a socket.
#[derive(Clone, Copy)]
pub(crate) struct HeldLogin {
    pub(crate) login: TokenLogin,
    /// When that token was issued.
    pub(crate) issued_ms: u64,
}

/// What a token gives to a socket.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Rights {
    /// With [`USER_KEY`].
    pub(crate) session: Arc<Map<String, Value>>,
    /// With the user's own room.
    pub(crate) rooms: Vec<ByteString>,
    pub(crate) may_join: MayJoin,
}

/// The rooms that a client may join by itself: names, and prefixes that end in `*`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct MayJoin(pub(crate) Vec<ByteString>);

impl Grant {
    /// `now` is the time since the Unix epoch. `exp` gets no leeway: otherwise a client would
    /// return with its old token as soon as its connection is closed.
    pub(super) fn of(
        claims: &Claims,
        config: &AuthConfig,
        now: Duration,
    ) -> Result<Self, TokenRefusal> {
        check_purpose(claims, config)?;
        let now = now.as_secs_f64();
        let exp = match claims.get("exp").and_then(Value::as_f64) {
            Some(exp) if exp < LATEST_SECONDS => exp,
            Some(_) => {
                return Err(TokenRefusal::bad("exp must be in seconds, not in milliseconds"));
            }
            None => return Err(TokenRefusal::bad("it needs exp, a number of seconds since 1970")),
        };
        let expires_in = Duration::try_from_secs_f64(exp - now).unwrap_or_default();
        if expires_in.is_zero() {
            return Err(TokenRefusal::Expired);
        }
        let iat = iat(claims, now)?;
        let issued = iat.map(|iat| with_offset(iat, config, now));
        check_lifetime(issued, exp, config)?;
        let user = user(claims, &config.claims.user)?;
        let rights = Rights::of(claims, config, &user)?;
        let login_claim = Some(&config.claims.login).filter(|name| !name.is_empty());
        let login = login_claim.map(|name| login(claims, name, &user)).transpose()?;
        check_begin(claims, now)?;
        Ok(Self {
            user: user_hash(&user),
            login,
            issued_ms: (issued.unwrap_or(0.0) * 1000.0) as u64,
            lacks_offset: !config.iat_offset.is_zero() && issued.is_some() && issued == iat,
            expires_in: expires_in.min(LONGEST_LIFETIME),
            rights,
        })
    }

    pub(crate) fn held_login(&self) -> Option<HeldLogin> {
        self.login.map(|login| HeldLogin { login, issued_ms: self.issued_ms })
    }
}

/// The claim `iat` in seconds. Backends also write it as a string of digits, or in milliseconds.
/// Any other value is refused, because no revocation could be compared with it.
fn iat(claims: &Claims, now: f64) -> Result<Option<f64>, TokenRefusal> {
    let Some(claim) = present(claims, "iat") else { return Ok(None) };
    let number = match claim {
        Value::String(text) if text.bytes().all(|byte| byte.is_ascii_digit()) => text.parse().ok(),
        claim => claim.as_f64().filter(|number| *number >= 0.0),
    };
    let number: f64 =
        number.ok_or_else(|| TokenRefusal::bad("iat must be a number of seconds since 1970"))?;
    let seconds = if number > LATEST_SECONDS { number / 1000.0 } else { number };
    if seconds > now + MAX_EARLY_SECONDS {
        return Err(TokenRefusal::bad(
            "its iat is in the future; write it in seconds since 1970, and check the clocks",
        ));
    }
    Ok(Some(seconds))
}

/// The offset does not apply if the result would be in the future: such a token was not backdated.
fn with_offset(iat: f64, config: &AuthConfig, now: f64) -> f64 {
    let corrected = iat + config.iat_offset.as_secs_f64();
    if corrected <= now + CLOCK_SKEW_SECONDS { corrected } else { iat }
}

/// When the token was issued, in seconds. `None` without a valid `iat`.
pub(super) fn issued_at(claims: &Claims, config: &AuthConfig, now: f64) -> Option<f64> {
    iat(claims, now).ok()?.map(|iat| with_offset(iat, config, now))
}

/// Checks who has issued the token, and for what.
fn check_purpose(claims: &Claims, config: &AuthConfig) -> Result<(), TokenRefusal> {
    let values = |claim| present(claims, claim).map(texts).unwrap_or_default();
    let is_issuer = |iss: &str| config.issuer.iter().any(|issuer| issuer == iss);
    if !config.issuer.is_empty() && !values("iss").iter().any(|iss| is_issuer(iss)) {
        return Err(TokenRefusal::bad("its iss is not auth.issuer"));
    }
    let names = &config.claims.audience;
    let is_audience = |value: &str| config.audience.iter().any(|audience| audience == value);
    let is_empty_list = |value: &Value| value.as_array().is_some_and(Vec::is_empty);
    let has = |name: &&String| present(claims, name).is_some_and(|value| !is_empty_list(value));
    match names.iter().find(has) {
        Some(name) if !values(name).iter().any(|value| is_audience(value)) => {
            return Err(TokenRefusal::bad(format!("its {name} is not auth.audience")));
        }
        None if !config.audience.is_empty() => {
            return Err(TokenRefusal::bad(format!(
                "it needs {}, or name the claim that has its audience in auth.claims.audience",
                names.join(" or ")
            )));
        }
        Some(_) | None => {}
    }
    for (claim, _) in config.required_values() {
        let is_allowed = |value: &str| config.required_values().any(|it| it == (claim, value));
        if !values(claim).iter().any(|value| is_allowed(value)) {
            return Err(TokenRefusal::bad(format!(
                "its {claim} is not as in auth.required_claims"
            )));
        }
    }
    Ok(())
}

fn check_lifetime(issued: Option<f64>, exp: f64, config: &AuthConfig) -> Result<(), TokenRefusal> {
    let Some(max) = config.max_lifetime else { return Ok(()) };
    let problem = "with auth.max_lifetime it needs iat, a number of seconds since 1970";
    let issued = issued.ok_or_else(|| TokenRefusal::bad(problem))?;
    // Signers round both times.
    if exp - issued > max.as_secs_f64() + 1.0 {
        return Err(TokenRefusal::bad("it is valid for longer than auth.max_lifetime"));
    }
    Ok(())
}

fn check_begin(claims: &Claims, now: f64) -> Result<(), TokenRefusal> {
    let Some(nbf) = present(claims, "nbf") else { return Ok(()) };
    match nbf.as_f64().map(|nbf| nbf - now) {
        Some(..=CLOCK_SKEW_SECONDS) => Ok(()),
        Some(..=MAX_EARLY_SECONDS) => Err(TokenRefusal::TooEarly),
        Some(_) => Err(TokenRefusal::bad("its nbf is in the future; check the clocks")),
        None => Err(TokenRefusal::bad("nbf must be a number of seconds since 1970")),
    }
}

/// A claim as the call `revoke` can name it.
fn identifier(claim: &Value) -> Option<String> {
    match claim {
        Value::String(text) if (1..=MAX_USER_BYTES).contains(&text.len()) => Some(text.clone()),
        Value::Number(number) if !number.is_f64() => Some(number.to_string()),
        _ => None,
    }
}

fn user(claims: &Claims, claim: &str) -> Result<String, TokenRefusal> {
    present(claims, claim).and_then(identifier).ok_or_else(|| {
        TokenRefusal::bad(format!(
            "it needs {claim}, a string of 1 to 1024 bytes or a whole number; \
             auth.claims.user can name another claim"
        ))
    })
}

/// An empty string counts as missing, as Go writes it for an unset value.
pub(super) fn login(claims: &Claims, claim: &str, user: &str) -> Result<TokenLogin, TokenRefusal> {
    let wrong = || wrong_type(claim, "a string of at most 1024 bytes or a whole number", "login");
    let value = present(claims, claim).filter(|value| value.as_str() != Some(""));
    let login = value.map(|value| identifier(value).ok_or_else(wrong)).transpose()?;
    Ok(TokenLogin::new(claim, user, login.as_deref()))
}

/// The key of the session and the claim that an item of `auth.session_claims` names.
pub(super) fn session_claim<'a>(item: &'a str, claims: &Claims) -> (&'a str, &'a str) {
    assignment(item).filter(|_| !claims.contains_key(item)).unwrap_or((item, item))
}

fn names(claims: &Claims, claim: &str, key: &str) -> Result<Vec<ByteString>, TokenRefusal> {
    let names = match present(claims, claim) {
        None => Some(Vec::new()),
        Some(Value::Array(items)) => items.iter().map(|it| Some(it.as_str()?.into())).collect(),
        Some(_) => None,
    };
    names.ok_or_else(|| wrong_type(claim, "a list of strings", key))
}

fn wrong_type(claim: &str, wanted: &str, key: &str) -> TokenRefusal {
    TokenRefusal::bad(format!(
        "{claim} must be {wanted}; if it means something else, set auth.claims.{key} to \"\""
    ))
}

/// The names that the templates of a setting give. The value of a claim, which users can often
/// choose, makes no user's room, room of watchers or prefix out of a template that is none.
fn filled<'a>(templates: &'a [String], claims: &'a Claims) -> impl Iterator<Item = ByteString> {
    templates.iter().flat_map(|template| {
        let kind = |name: &str| {
            let watched = name.strip_prefix(WATCH_ROOM);
            (watched.unwrap_or(name).starts_with(USER_ROOM), watched.is_some(), name.ends_with('*'))
        };
        let names = fill(template, claims).into_iter();
        names.filter(move |name| kind(name) == kind(template)).map(ByteString::from)
    })
}

impl Rights {
    fn of(claims: &Claims, config: &AuthConfig, user: &str) -> Result<Self, TokenRefusal> {
        let mut session = match present(claims, &config.claims.session) {
            Some(Value::Object(session)) => session.clone(),
            // PHP writes an empty object as a list.
            Some(Value::Array(items)) if items.is_empty() => Map::new(),
            None => Map::new(),
            Some(_) => return Err(wrong_type(&config.claims.session, "an object", "session")),
        };
        for item in &config.session_claims {
            let (key, claim) = session_claim(item, claims);
            session.extend(find(claims, claim).map(|value| (key.to_owned(), value.clone())));
        }
        session.insert(USER_KEY.to_owned(), user.into());
        let mut rooms = names(claims, &config.claims.rooms, "rooms")?;
        rooms.insert(0, [USER_ROOM, user].concat().into());
        rooms.extend(filled(&config.rooms, claims));
        let mut may_join = names(claims, &config.claims.may_join, "may_join")?;
        may_join.extend(filled(&config.may_join, claims));
        for (what, names) in [("rooms", &rooms), ("may_join", &may_join)] {
            if names.len() > MAX_TOKEN_ROOMS
                || names.iter().any(|it| it.len() > MAX_ROOM_NAME_BYTES)
            {
                let problem = format!("its {what} may be 4096 names, each of at most 4096 bytes");
                return Err(TokenRefusal::bad(problem));
            }
        }
        Ok(Self { session: Arc::new(session), rooms, may_join: MayJoin(may_join) })
    }

    /// `max_bytes` is the setting `session.max_bytes`.
    pub(crate) fn check_session_size(&self, max_bytes: usize) -> Result<(), TokenRefusal> {
        let text = serde_json::to_string(&self.session).expect("a JSON object is JSON");
        if text.len() > max_bytes {
            return Err(TokenRefusal::bad("its session exceeds session.max_bytes"));
        }
        Ok(())
    }

    /// A hash for each right, sorted.
    pub(crate) fn hashes(&self) -> Box<[RightHash]> {
        let values = rights_to_values(&self.session).into_iter();
        let rooms = self.rooms.iter().map(|room| right_to_room(room));
        let patterns = self.may_join.0.iter().map(|pattern| right_to_join(pattern));
        let mut hashes: Vec<_> = values.chain(rooms).chain(patterns).collect();
        hashes.sort_unstable();
        hashes.dedup();
        hashes.into()
    }

    /// The rooms that `other` lacks.
    pub(crate) fn rooms_beyond(&self, other: &Self) -> Vec<ByteString> {
        let mut seen: HashSet<&str> = other.rooms.iter().map(|room| &**room).collect();
        self.rooms.iter().filter(|room| seen.insert(room)).cloned().collect()
    }

    /// A hash of all rights, in any order.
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

impl MayJoin {
    /// A prefix never allows the room of a user, or that of a socket. It allows a room of watchers
    /// only if it begins like one.
    pub(crate) fn allows(
        &self,
        room: &str,
        is_of_watchers: bool,
        is_socket: impl Fn() -> bool,
    ) -> bool {
        self.0.iter().any(|allowed| match allowed.strip_suffix('*') {
            Some(prefix) => {
                room.starts_with(prefix)
                    && !room.starts_with(USER_ROOM)
                    && (!is_of_watchers || prefix.starts_with(WATCH_ROOM))
                    && !is_socket()
            }
            None => **allowed == *room,
        })
    }
}
