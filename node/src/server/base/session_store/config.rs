//! The settings of sessions: the section `[session]`.

use std::time::Duration;

use serde::Deserialize;

use crate::protocol::engineio::{CookieConfig, InvalidSetting, SameSite};
pub use crate::server::auth::Secret;

/// The settings of sessions: the section `[session]`. If `sources` is empty, each connection has a
/// session of its own.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SessionConfig {
    /// Where clients present their session. The first source that names an existing session
    /// counts.
    pub sources: Vec<SessionSource>,
    pub cookie: SessionCookieConfig,
    /// The keys for signatures. The first one signs, all of them verify. So you can replace a key
    /// while sessions signed with the old key continue.
    pub secrets: Vec<Secret>,
    /// Whether the node refuses session ids without a signature.
    pub require_signed: bool,
    /// Whether the node refuses clients that present no session, like express.io.
    pub required: bool,
    /// How long an unused session is kept.
    #[serde(with = "humantime_serde")]
    pub max_age: Duration,
    /// The longest JSON text of a session. Longer writes fail. Applies without `sources`, too.
    pub max_bytes: usize,
    /// For the source `auth`: the field of the client's `auth` option that has the token.
    pub auth_field: String,
    /// For the source `query`: the parameter that has the token. Its value can also be a whole
    /// cookie header, as with express.io.
    pub query_parameter: String,
    /// The session keys that emits often filter by. With an index, an emit does not look at every
    /// socket.
    pub index: Vec<String>,
    /// The memory for all sessions of the cluster, on each node.
    pub max_total_bytes: u64,
}

impl Default for SessionConfig {
    fn default() -> Self {
        Self {
            sources: Vec::new(),
            cookie: SessionCookieConfig::default(),
            secrets: Vec::new(),
            require_signed: true,
            required: false,
            max_age: Duration::from_secs(24 * 60 * 60),
            max_bytes: 64 * 1024,
            auth_field: "session".to_owned(),
            query_parameter: "session".to_owned(),
            index: Vec::new(),
            // About a million sessions with a few keys.
            max_total_bytes: 1 << 30,
        }
    }
}

/// Where a client presents its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SessionSource {
    /// In a cookie. The response to the handshake sets the cookie if the client has none.
    Cookie,
    /// In the `auth` option of the client.
    Auth,
    /// In the query of the handshake.
    Query,
}

/// The cookie with the session token.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SessionCookieConfig {
    pub name: String,
    /// The attribute `Path`. If empty, the cookie has no such attribute.
    pub path: String,
    pub domain: Option<String>,
    pub http_only: bool,
    pub same_site: SameSite,
    pub secure: bool,
    /// The attribute `Max-Age`: how long the browser keeps the cookie after it was last set.
    /// Without it, the browser deletes the cookie when it closes.
    #[serde(with = "humantime_serde")]
    pub max_age: Option<Duration>,
}

impl Default for SessionCookieConfig {
    fn default() -> Self {
        Self {
            name: "flotilla.sid".to_owned(),
            path: "/".to_owned(),
            domain: None,
            http_only: true,
            same_site: SameSite::Lax,
            secure: false,
            max_age: None,
        }
    }
}

impl SessionCookieConfig {
    /// Converts the settings for the function that writes cookies.
    pub(in crate::server) fn attributes(&self) -> CookieConfig {
        CookieConfig {
            name: self.name.clone(),
            path: self.path.clone(),
            domain: self.domain.clone(),
            max_age: self.max_age,
            http_only: self.http_only,
            secure: self.secure,
            partitioned: false,
            priority: None,
            same_site: self.same_site,
        }
    }
}

/// One year. The limit keeps timestamps in milliseconds far from an overflow.
const LONGEST_MAX_AGE: Duration = Duration::from_secs(366 * 24 * 60 * 60);

/// A write of a session is one change in the log, whose size is limited to 16 MiB.
const LARGEST_MAX_BYTES: usize = 8 << 20;

/// The query parameters that Engine.IO uses itself.
const ENGINE_PARAMETERS: [&str; 6] = ["EIO", "transport", "sid", "t", "b64", "j"];

impl SessionConfig {
    /// Whether clients can return to their sessions: `sources` is not empty.
    pub fn is_on(&self) -> bool {
        !self.sources.is_empty()
    }

    pub(in crate::server) fn has(&self, source: SessionSource) -> bool {
        self.sources.contains(&source)
    }

    /// Checks the settings. The error names the invalid key and the reason.
    pub fn check(&self) -> Result<(), InvalidSetting> {
        let require = |holds: bool, key, reason| {
            if holds { Ok(()) } else { Err(InvalidSetting { key, reason }) }
        };
        self.cookie.attributes().check()?;
        let is_secure = self.cookie.secure || self.cookie.same_site != SameSite::None;
        require(
            is_secure,
            "cookie.same_site",
            "\"none\" needs cookie.secure, or browsers drop it",
        )?;
        let are_keys = self.secrets.iter().all(|secret| !secret.as_bytes().is_empty());
        require(are_keys, "secrets", "must not be empty strings")?;
        let can_verify = !self.is_on() || !self.require_signed || !self.secrets.is_empty();
        require(can_verify, "secrets", "must have a key; or set session.require_signed = false")?;
        let is_age = (Duration::from_secs(1)..=LONGEST_MAX_AGE).contains(&self.max_age);
        require(is_age, "max_age", "must be from one second to one year")?;
        let is_size = (64..=LARGEST_MAX_BYTES).contains(&self.max_bytes);
        require(is_size, "max_bytes", "must be from 64 bytes to 8 MiB")?;
        require(!self.auth_field.is_empty(), "auth_field", "must not be empty")?;
        require(!self.query_parameter.is_empty(), "query_parameter", "must not be empty")?;
        let is_own = !ENGINE_PARAMETERS.contains(&self.query_parameter.as_str());
        require(is_own, "query_parameter", "is an Engine.IO parameter")?;
        let is_key = |key: &String| !key.is_empty();
        require(self.index.iter().all(is_key), "index", "must be names of keys")?;
        require(self.index.len() <= 64, "index", "must be 64 keys at most")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(json: &str) -> SessionConfig {
        serde_json::from_str(json).unwrap()
    }

    fn refused(json: &str) -> &'static str {
        parse(json).check().unwrap_err().key
    }

    #[test]
    fn clients_cannot_return_to_sessions_without_a_source() {
        assert_eq!(SessionConfig::default().check(), Ok(()));
        assert!(!SessionConfig::default().is_on());
        let on = parse(r#"{"sources":["auth","cookie"],"secrets":["s"],"max_age":"7days"}"#);
        assert_eq!((on.check(), on.is_on()), (Ok(()), true));
        assert_eq!(on.sources, [SessionSource::Auth, SessionSource::Cookie]);
    }

    #[test]
    fn invalid_settings_are_refused_by_name() {
        assert_eq!(refused(r#"{"sources":["cookie"]}"#), "secrets");
        assert_eq!(refused(r#"{"sources":["cookie"],"secrets":["a",""]}"#), "secrets");
        assert_eq!(refused(r#"{"max_age":"0s"}"#), "max_age");
        assert_eq!(refused(r#"{"max_age":"3years"}"#), "max_age");
        assert_eq!(refused(r#"{"max_bytes":10}"#), "max_bytes");
        assert_eq!(refused(r#"{"cookie":{"name":"a b"}}"#), "cookie.name");
        assert_eq!(refused(r#"{"cookie":{"same_site":"none"}}"#), "cookie.same_site");
        assert_eq!(refused(r#"{"auth_field":""}"#), "auth_field");
        assert_eq!(refused(r#"{"query_parameter":"sid"}"#), "query_parameter");
        assert_eq!(refused(r#"{"index":[""]}"#), "index");
        let unsigned = parse(r#"{"sources":["cookie"],"require_signed":false}"#);
        assert_eq!(unsigned.check(), Ok(()));
    }

    #[test]
    fn debug_output_hides_secrets() {
        let config = parse(r#"{"secrets":["hunter2"]}"#);
        assert!(!format!("{config:?}").contains("hunter2"));
    }
}
