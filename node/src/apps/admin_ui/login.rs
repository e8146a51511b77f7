//! Decides who is an admin: a client with the password, or one that has logged in before.
//!
//! A page that has logged in gets the id of a login session. It logs in with this id when it is
//! loaded again. Each node remembers the sessions that it has created. If a node does not know a
//! session, it asks the other nodes.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use hmac::{Hmac, Mac};
use serde::Deserialize;
use sha2::Sha256;
use tokio::time::Instant;
use tracing::debug;

use super::config::AdminUiConfig;
use super::{HAS_SESSION, ask_others};
use crate::random;
use crate::server::{ConnectError, Secret, Socket};

/// After this time, an admin has to type the password again.
const MAX_AGE: Duration = Duration::from_secs(24 * 60 * 60);

/// How many sessions a node remembers. Admins who log in beyond that type the password each time.
const MAX_SESSIONS: usize = 1000;

pub(super) struct Logins {
    username: String,
    password: Secret,
    /// When each session was created or first used at this node.
    sessions: Mutex<HashMap<String, Instant>>,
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
        if self.has_password(&credentials) {
            let session = format!("{:016x}{:016x}", random::number(), random::number());
            self.remember(session.clone());
            socket.set_extension(NewSession(session));
            return Ok(());
        }
        if let Some(session) = credentials.session_id
            && self.any_node_knows(&session, socket).await
        {
            return Ok(());
        }
        debug!(sid = %socket.handshake().sid, "login of an admin is refused");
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

    /// Whether this node knows the session.
    pub(super) fn knows(&self, session: &str) -> bool {
        self.sessions().get(session).is_some_and(|since| since.elapsed() < MAX_AGE)
    }

    /// Whether any node knows the session.
    async fn any_node_knows(&self, session: &str, socket: &Socket) -> bool {
        if self.knows(session) {
            return true;
        }
        let answers: Vec<bool> = ask_others(&socket.namespace(), HAS_SESSION, session).await;
        let is_found = answers.contains(&true);
        if is_found {
            self.remember(session.to_owned());
        }
        is_found
    }

    fn remember(&self, session: String) {
        let mut sessions = self.sessions();
        sessions.retain(|_session, since| since.elapsed() < MAX_AGE);
        if sessions.len() < MAX_SESSIONS {
            sessions.insert(session, Instant::now());
        }
    }

    fn sessions(&self) -> MutexGuard<'_, HashMap<String, Instant>> {
        self.sessions.lock().expect("nothing panics while it holds the sessions")
    }
}

/// Compares two texts in a time that does not tell where they differ.
fn constant_time_eq(given: &[u8], expected: &[u8]) -> bool {
    let mut key = [0; 32];
    random::fill(&mut key);
    let hash = Hmac::<Sha256>::new_from_slice(&key).expect("HMAC takes keys of any length");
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

    #[tokio::test(start_paused = true)]
    async fn session_ends_after_a_day() {
        let logins = logins();
        logins.remember("a".to_owned());
        assert!(logins.knows("a") && !logins.knows("b"));
        tokio::time::advance(MAX_AGE).await;
        assert!(!logins.knows("a"));
    }
}
