//! How the state knows users, their rights and their revocations, from feature level 4 on.

use bytestring::ByteString;
use serde_json::{Map, Value};
use sha2::{Digest as _, Sha256};

/// The key of the session that has the user of a token.
pub(crate) const USER_KEY: &str = "user";

pub(crate) const MAX_USER_BYTES: usize = 1024;

/// Each user has a room with this prefix.
pub(crate) const USER_ROOM: &str = "user:";

/// Stands for a user in the state. It is never 0.
pub(crate) type UserHash = u64;

/// Stands for one thing that a token grants. Hashes are enough to see whether a token grants all
/// that another one does.
pub(crate) type RightHash = u64;

/// Stands for one login of one user, such as that of a phone.
pub(crate) type LoginHash = u64;

/// The login that a token names in the claim `auth.claims.login`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TokenLogin {
    /// A hash of the claim's name, because nodes may disagree on the setting. It is never 0.
    pub(crate) claim: u64,
    /// 0 if the token lacks the claim.
    pub(crate) hash: LoginHash,
}

impl TokenLogin {
    pub(crate) fn new(claim: &str, user: &str, login: Option<&str>) -> Self {
        let hash = login.map_or(0, |login| hash(&["login", claim, user, login]).max(1));
        Self { claim: claim_hash(claim), hash }
    }

    /// Reads the two fields of a message, in which 0 stands for a missing field.
    pub(crate) fn from_wire(claim: u64, hash: LoginHash) -> Option<Self> {
        (claim != 0).then_some(Self { claim, hash })
    }
}

/// Restricts a [`Revoke`] to the tokens of one login. It needs feature level 6.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct RevokedLogin {
    /// The name of the claim that has the login.
    pub(crate) claim: ByteString,
    pub(crate) hash: LoginHash,
}

/// Ends all sockets of a user, and refuses the tokens that were issued before `before_ms`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Revoke {
    pub(crate) user: ByteString,
    pub(crate) login: Option<RevokedLogin>,
    /// By the system's clock, as the times in tokens are.
    pub(crate) before_ms: u64,
    /// How long the state remembers this.
    pub(crate) keep_ms: u64,
}

/// What becomes of a socket after `reconnect`. Nodes propose only `NewSocket`. Stored logs have
/// the other modes too, and must replay with the same result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReconnectMode {
    /// A recovery needs a token that grants all that calls have given.
    RequireGiven,
    /// The same, but the socket leaves the given rooms that the token lacks, and still recovers.
    LeaveGivenRooms,
    /// The socket ends.
    NewSocket,
}

fn hash(parts: &[&str]) -> u64 {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    u64::from_be_bytes(*hash.finalize().first_chunk().expect("the hash has 32 bytes"))
}

pub(crate) fn user_hash(user: &str) -> UserHash {
    hash(&[user]).max(1)
}

pub(in crate::state) fn claim_hash(name: &str) -> u64 {
    hash(&["claim", name]).max(1)
}

pub(crate) fn right_to_room(room: &str) -> RightHash {
    hash(&["room", room])
}

pub(crate) fn right_to_join(pattern: &str) -> RightHash {
    hash(&["may_join", pattern])
}

/// Each item of a list counts by itself, so a longer list of groups grants more.
pub(crate) fn rights_to_value(key: &str, value: &Value) -> Vec<RightHash> {
    let of = |kind, value: &Value| {
        let mut value = value.clone();
        value.sort_all_objects();
        hash(&[kind, key, &value.to_string()])
    };
    match value {
        Value::Array(items) => {
            items.iter().map(|item| of("item", item)).chain([hash(&["list", key])]).collect()
        }
        _ => vec![of("value", value)],
    }
}

pub(crate) fn rights_to_values(values: &Map<String, Value>) -> Vec<RightHash> {
    values.iter().flat_map(|(key, value)| rights_to_value(key, value)).collect()
}
