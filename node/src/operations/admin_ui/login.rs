//! Decides who is an admin: a client with the password, or one that has logged in before.
//!
//! A page that has logged in gets the id of a login session. It logs in with this id when it is
//! loaded again. Each node remembers the sessions that it has created. If a node does not know a
//! session, it asks the other nodes.
//!
//! A session keeps its expiry and its credentials when it moves to another node. Nodes send only
//! the hash of its id, because the id is the key of the tag that stands for the credentials.
//! Without the id of a valid session, the messages between nodes cannot be used to test a guessed
//! password.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use hmac::{Hmac, KeyInit as _, Mac};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;
use tracing::{debug, info, warn};

use super::config::AdminUiConfig;
use super::{FIND_SESSION, ask_others};
use crate::server::{ConnectError, Secret, Socket};
use crate::util::limits::WarningLimit;
use crate::util::lock::Lock as _;
use crate::util::random;

/// After this time, an admin has to type the password again.
const MAX_AGE: Duration = Duration::from_secs(24 * 60 * 60);

/// How many sessions a node remembers. A further one replaces the session that expires first.
const MAX_SESSIONS: usize = 1000;

/// By address. They are apart, so that refusals cannot hide a login.
static LOGGED_LOGINS: WarningLimit = WarningLimit::new();
static LOGGED_REFUSALS: WarningLimit = WarningLimit::new();

pub(super) struct Logins {
    username: String,
    password: Secret,
    sessions: Mutex<HashMap<SessionHash, LoginSession>>,
}

/// The SHA-256 of the id of a session.
pub(super) type SessionHash = [u8; 32];

/// The HMAC of the username and the password, with the id of a session as its key.
type CredentialsTag = [u8; 32];

struct LoginSession {
    expires: Instant,
    tag: CredentialsTag,
}

/// The answer of a node that knows a session.
#[derive(Serialize, Deserialize)]
pub(super) struct FoundLogin {
    /// A duration, because the clocks of nodes may differ.
    remaining: Duration,
    tag: CredentialsTag,
}

/// The `auth` option of the page.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Credentials {
    username: Option<String>,
    password: Option<String>,
    session_id: Option<String>,
}

/// The session that a client has just got. An extension of its socket.
pub(super) struct NewSession(pub(super) String);

impl Logins {
    pub(super) fn new(config: &AdminUiConfig) -> Self {
        let (username, password) = (config.username.clone(), config.password.clone());
        Self { username, password, sessions: Mutex::default() }
    }

    /// Checks the credentials of a client that connects. After a login with the password, the
    /// socket has a [`NewSession`].
    pub(super) async fn admit(&self, socket: &Socket) -> Result<(), ConnectError> {
        let credentials = socket.auth::<Option<Credentials>>().ok().flatten().unwrap_or_default();
        let sid = &socket.handshake().sid;
        let address = socket.handshake().address.ip().to_string();
        let log_login = || {
            if LOGGED_LOGINS.admit(&address) {
                info!(%address, "an admin has logged in");
            }
        };
        if self.has_password(&credentials) {
            let session = format!("{:016x}{:016x}", random::number(), random::number());
            self.remember(&session, MAX_AGE, Instant::now());
            socket.set_extension(NewSession(session));
            log_login();
            return Ok(());
        }
        if let Some(session) = credentials.session_id
            && self.any_node_knows(&session, socket).await
        {
            log_login();
            return Ok(());
        }
        // The page also tries without a password, before it asks for one.
        if credentials.password.is_some() && LOGGED_REFUSALS.admit(&address) {
            warn!(%address, "admin login rejected");
        } else {
            debug!(%sid, %address, "admin login rejected");
        }
        // The page knows this message.
        Err(ConnectError::new("invalid credentials"))
    }

    fn has_password(&self, credentials: &Credentials) -> bool {
        let Credentials { username: Some(username), password: Some(password), .. } = credentials
        else {
            return false;
        };
        let is_username = constant_time_eq(username.as_bytes(), self.username.as_bytes());
        let is_password = constant_time_eq(password.as_bytes(), self.password.as_bytes());
        // Both are compared in any case, so that the time does not tell which one is wrong.
        is_username & is_password
    }

    /// Returns the session if this node knows it and it has not expired.
    pub(super) fn find(&self, hash: &SessionHash, now: Instant) -> Option<FoundLogin> {
        let sessions = self.sessions();
        let session = sessions.get(hash).filter(|session| now < session.expires)?;
        Some(FoundLogin { remaining: session.expires - now, tag: session.tag })
    }

    async fn any_node_knows(&self, session: &str, socket: &Socket) -> bool {
        let (hash, asked_at) = (hash_of(session), Instant::now());
        if self.find(&hash, asked_at).is_some() {
            return true;
        }
        let answers: Vec<Option<FoundLogin>> =
            ask_others(&socket.namespace(), FIND_SESSION, (hash,)).await;
        answers.iter().flatten().any(|found| self.learn(session, found, asked_at))
    }

    /// Remembers the session of a peer. Returns false if the peer has other credentials.
    ///
    /// The remaining time counts from `asked_at`, so that a slow answer does not extend it.
    fn learn(&self, session: &str, found: &FoundLogin, asked_at: Instant) -> bool {
        let is_valid = constant_time_eq(&found.tag, &self.tag(session));
        if is_valid {
            self.remember(session, found.remaining.min(MAX_AGE), asked_at);
        }
        is_valid
    }

    fn remember(&self, session: &str, lifetime: Duration, now: Instant) {
        let new = LoginSession { expires: now + lifetime, tag: self.tag(session) };
        let mut sessions = self.sessions();
        sessions.retain(|_hash, known| now < known.expires);
        sessions.insert(hash_of(session), new);
        if sessions.len() > MAX_SESSIONS
            && let Some((&oldest, _)) = sessions.iter().min_by_key(|(_, known)| known.expires)
        {
            sessions.remove(&oldest);
        }
    }

    fn tag(&self, session: &str) -> CredentialsTag {
        // The hash has a fixed length, so it is clear where the password begins.
        let username = Sha256::digest(&self.username);
        let tag =
            hmac(session.as_bytes()).chain_update(username).chain_update(self.password.as_bytes());
        tag.finalize().into_bytes().into()
    }

    fn sessions(&self) -> MutexGuard<'_, HashMap<SessionHash, LoginSession>> {
        self.sessions.locked()
    }
}

fn hash_of(session: &str) -> SessionHash {
    Sha256::digest(session).into()
}

fn hmac(key: &[u8]) -> Hmac<Sha256> {
    Hmac::new_from_slice(key).expect("HMAC takes keys of any length")
}

/// Compares two texts in a time that does not tell where they differ.
fn constant_time_eq(given: &[u8], expected: &[u8]) -> bool {
    let mut key = [0; 32];
    random::fill(&mut key);
    let hash = hmac(&key);
    let expected = hash.clone().chain_update(expected).finalize().into_bytes();
    hash.chain_update(given).verify_slice(&expected).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn logins() -> Logins {
        let password = "a long password".into();
        Logins::new(&AdminUiConfig { password, ..AdminUiConfig::default() })
    }

    #[test]
    fn name_and_password_must_both_be_right() {
        let has_password = |json: &str| {
            let credentials: Credentials = serde_json::from_str(json).unwrap();
            logins().has_password(&credentials)
        };
        assert!(has_password(r#"{"username":"admin","password":"a long password"}"#));
        for json in [
            r#"{"username":"admin","password":"a long passwore"}"#,
            r#"{"username":"admin","password":""}"#,
            r#"{"username":"Admin","password":"a long password"}"#,
            r#"{"password":"a long password"}"#,
            r#"{"username":"admin"}"#,
            r#"{"sessionId":null}"#,
            "{}",
        ] {
            assert!(!has_password(json), "{json}");
        }
    }

    #[test]
    fn session_ends_a_day_after_the_login_also_at_a_node_that_learns_it_later() {
        let (first, second, login) = (logins(), logins(), Instant::now());
        first.remember("a", MAX_AGE, login);
        let late = login + MAX_AGE - Duration::from_secs(1);
        assert!(second.learn("a", &first.find(&hash_of("a"), late).unwrap(), late));
        for node in [first, second] {
            assert!(node.find(&hash_of("a"), late).is_some());
            assert!(node.find(&hash_of("b"), late).is_none());
            assert!(node.find(&hash_of("a"), login + MAX_AGE).is_none());
        }
    }

    #[test]
    fn new_session_replaces_the_oldest_one_in_a_full_table() {
        let logins = logins();
        let now = Instant::now();
        logins.remember("oldest", MAX_AGE / 2, now);
        (0..MAX_SESSIONS).for_each(|number| logins.remember(&number.to_string(), MAX_AGE, now));
        assert!(logins.find(&hash_of("oldest"), now).is_none());
        assert!(logins.find(&hash_of(&(MAX_SESSIONS - 1).to_string()), now).is_some());
    }

    #[test]
    fn node_with_other_credentials_does_not_learn_a_session() {
        let (first, now) = (logins(), Instant::now());
        first.remember("a", MAX_AGE, now);
        let found = first.find(&hash_of("a"), now).unwrap();
        for other in [
            Logins { username: "root".into(), ..logins() },
            Logins { password: "another password".into(), ..logins() },
        ] {
            assert!(!other.learn("a", &found, now));
            assert!(other.find(&hash_of("a"), now).is_none());
        }
    }
}
