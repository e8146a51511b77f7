//! Decides which web pages of other origins may use polling (cross-origin resource sharing). The
//! rules are those of the npm package `cors`.
//!
//! CORS only tells browsers which pages may read a response. It does not stop WebSockets. With
//! `engine.check_origin`, the node itself refuses the requests of other pages.

use std::sync::LazyLock;

use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, Uri, header};
use regex::Regex;

use crate::protocol::engineio::{CorsConfig, EngineConfig, Origins, origin_pattern};

/// The configured policy. Without one, responses have no CORS headers, and browsers allow nothing.
#[derive(Clone, Debug)]
pub(crate) struct Cors(Option<Policy>);

#[derive(Clone, Debug)]
struct Policy {
    origin: AllowedOrigins,
    methods: HeaderValue,
    allowed_headers: Option<HeaderValue>,
    exposed_headers: Option<HeaderValue>,
    has_credentials: bool,
    max_age: Option<HeaderValue>,
    /// The status of the response to a preflight request. If there is none, Engine.IO gets the
    /// preflight request.
    preflight_status: Option<StatusCode>,
}

#[derive(Clone, Debug)]
enum AllowedOrigins {
    Any,
    Reflected,
    Off,
    One(HeaderValue),
    Listed(Box<[OriginMatcher]>),
}

#[derive(Clone, Debug)]
enum OriginMatcher {
    Exact(String),
    Pattern(Regex),
}

/// The decision about one request.
#[derive(Debug, Default)]
pub(crate) struct Decision {
    pub(crate) headers: HeaderMap,
    /// Set if the request is a preflight, which is answered with this status.
    pub(crate) preflight: Option<StatusCode>,
}

/// The application's own check of an origin. It gets `None` if the request has no origin.
pub(crate) type AllowOrigin = dyn Fn(Option<&str>) -> bool + Send + Sync;

impl Cors {
    pub(crate) fn new(config: &EngineConfig) -> Self {
        Self(config.cross_origin().as_ref().map(Policy::new))
    }

    /// Decides about a request. `origin_hook` is the application's own check, which replaces the
    /// configured origins.
    pub(crate) fn decide(
        &self,
        method: &Method,
        request: &HeaderMap,
        origin_hook: Option<&AllowOrigin>,
    ) -> Decision {
        match (&self.0, origin_hook) {
            (None, None) => Decision::default(),
            (Some(policy), origin_hook) => policy.decide(method, request, origin_hook),
            // The application decides about origins. All other options have their defaults.
            (None, origin_hook) => {
                Policy::new(&CorsConfig::default()).decide(method, request, origin_hook)
            }
        }
    }

    /// Whether the request comes from no page, from a page of this server, or from one of an
    /// allowed origin. `origin_hook` is the application's own check.
    pub(crate) fn accepts_page<B>(
        &self,
        request: &Request<B>,
        origin_hook: Option<&AllowOrigin>,
    ) -> bool {
        !is_cross_origin(request.headers(), request.uri())
            || self.allows_origin(request.headers(), origin_hook)
    }

    /// Whether the request has an origin that the policy or `origin_hook` allows.
    pub(super) fn allows_origin(
        &self,
        request: &HeaderMap,
        origin_hook: Option<&AllowOrigin>,
    ) -> bool {
        let Some(origin) = origin_of(request) else { return false };
        let origin = origin.to_str().unwrap_or_default();
        match (origin_hook, &self.0) {
            (Some(origin_hook), _) => origin_hook(Some(origin)),
            (None, Some(policy)) => policy.origin.accepts(origin),
            (None, None) => false,
        }
    }
}

/// Whether the request comes from a page of another server.
pub(super) fn is_cross_origin(headers: &HeaderMap, uri: &Uri) -> bool {
    let Some(origin) = origin_of(headers) else { return false };
    let host = match headers.get(header::HOST) {
        Some(host) => host.to_str().ok(),
        // HTTP/2 names the host in the URI.
        None => uri.authority().map(Authority::as_str),
    };
    !host.is_some_and(|host| is_page_of(origin.to_str().unwrap_or_default(), host))
}

fn is_cors_header(name: &HeaderName) -> bool {
    name.as_str().starts_with("access-control-") || name == header::VARY
}

pub(super) fn cors_headers(response: &HeaderMap) -> HeaderMap {
    let own = response.iter().filter(|(name, _)| is_cors_header(name));
    own.map(|(name, value)| (name.clone(), value.clone())).collect()
}

pub(super) fn remove_cors_headers(response: &mut HeaderMap) {
    let names: Vec<_> = response.keys().filter(|name| is_cors_header(name)).cloned().collect();
    names.iter().for_each(|name| drop(response.remove(name)));
}

/// Whether the author of a response has rules for origins, even if they deny this one.
pub(super) fn decides_cors(response: &HeaderMap) -> bool {
    let lines = response.get_all(header::VARY).iter().filter_map(|line| line.to_str().ok());
    response.contains_key(header::ACCESS_CONTROL_ALLOW_ORIGIN)
        || lines.flat_map(|line| line.split(',')).any(|it| it.trim().eq_ignore_ascii_case("origin"))
}

/// Whether pages of `origin` may read this response.
pub(super) fn grants(response: &HeaderMap, origin: &HeaderValue) -> bool {
    let allowed = response.get(header::ACCESS_CONTROL_ALLOW_ORIGIN);
    allowed.is_some_and(|allowed| allowed == origin || allowed == "*")
}

/// The headers that allow all that a preflight asks for. `None` if it has no origin.
pub(super) fn reflect_preflight(request: &HeaderMap) -> Option<HeaderMap> {
    static ALLOWING_ALL: LazyLock<Policy> = LazyLock::new(|| {
        let origin = Origins::Reflected;
        Policy::new(&CorsConfig { origin, credentials: true, ..CorsConfig::default() })
    });
    origin_of(request).map(|_| ALLOWING_ALL.decide(&Method::OPTIONS, request, None).headers)
}

/// An empty header is the same as none.
pub(super) fn origin_of(headers: &HeaderMap) -> Option<&HeaderValue> {
    headers.get(header::ORIGIN).filter(|origin| !origin.is_empty())
}

/// Whether pages of `origin` come from `host`, which is the value of the header `Host`. Browsers
/// leave out the usual port in both. The Swift client sends the URL of its WebSocket as the origin,
/// with the port if the app has named it. No page has such an origin.
fn is_page_of(origin: &str, host: &str) -> bool {
    let (page_host, usual_port) = match origin.split_once("://") {
        Some(("https" | "wss", page_host)) => (page_host, ":443"),
        Some(("http" | "ws", page_host)) => (page_host, ":80"),
        _ => return false,
    };
    let page_host = page_host.strip_suffix(usual_port).unwrap_or(page_host);
    page_host.eq_ignore_ascii_case(host.strip_suffix(usual_port).unwrap_or(host))
}

impl Policy {
    /// `config` must have been checked.
    fn new(config: &CorsConfig) -> Self {
        let max_age = config.max_age.map(|max_age| HeaderValue::from(max_age.as_secs()));
        let status = StatusCode::from_u16(config.options_success_status);
        let status = status.expect("the settings allow 200 to 299 only");
        Self {
            origin: AllowedOrigins::new(&config.origin),
            methods: list(&config.methods).unwrap_or(HeaderValue::from_static("")),
            allowed_headers: list(&config.allowed_headers),
            exposed_headers: list(&config.exposed_headers),
            has_credentials: config.credentials,
            max_age,
            preflight_status: (!config.preflight_continue).then_some(status),
        }
    }

    fn decide(
        &self,
        method: &Method,
        request: &HeaderMap,
        origin_hook: Option<&AllowOrigin>,
    ) -> Decision {
        let mut decision = Decision::default();
        let origin = origin_of(request);
        let is_refused = origin_hook
            .is_some_and(|origin_hook| !origin_hook(origin.and_then(|o| o.to_str().ok())));
        if is_refused || matches!((&self.origin, origin_hook), (AllowedOrigins::Off, None)) {
            // The response is the same as without a policy. A preflight request then goes to
            // Engine.IO, which refuses it.
            return decision;
        }
        let headers = &mut decision.headers;
        let named = if origin_hook.is_some() { &AllowedOrigins::Reflected } else { &self.origin };
        named.allow(origin, headers);
        if self.has_credentials {
            let yes = HeaderValue::from_static("true");
            headers.insert(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, yes);
        }
        if method == Method::OPTIONS {
            self.add_preflight_headers(request, headers);
            decision.preflight = self.preflight_status;
        }
        if let Some(names) = &self.exposed_headers {
            decision.headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, names.clone());
        }
        decision
    }

    /// Adds the headers that answer a preflight request. A browser sends one before each request
    /// that is not a simple one.
    fn add_preflight_headers(&self, request: &HeaderMap, headers: &mut HeaderMap) {
        headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, self.methods.clone());
        let names = match &self.allowed_headers {
            Some(names) => Some(names),
            None => {
                vary(headers, "Access-Control-Request-Headers");
                request.get(header::ACCESS_CONTROL_REQUEST_HEADERS)
            }
        };
        if let Some(names) = names.filter(|names| !names.is_empty()) {
            headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, names.clone());
        }
        if let Some(max_age) = &self.max_age {
            headers.insert(header::ACCESS_CONTROL_MAX_AGE, max_age.clone());
        }
    }
}

impl AllowedOrigins {
    fn new(config: &Origins) -> Self {
        match config {
            Origins::Any => Self::Any,
            Origins::Reflected => Self::Reflected,
            Origins::Off => Self::Off,
            Origins::One(origin) => {
                Self::One(HeaderValue::try_from(origin).expect("the settings allow ASCII only"))
            }
            Origins::Listed(origins) => {
                Self::Listed(origins.iter().map(OriginMatcher::new).collect())
            }
        }
    }

    fn accepts(&self, origin: &str) -> bool {
        match self {
            Self::Any | Self::Reflected => true,
            Self::Off => false,
            Self::One(one) => one == origin,
            Self::Listed(entries) => entries.iter().any(|entry| entry.is_match(origin)),
        }
    }

    /// Adds the header that names the allowed origin.
    fn allow(&self, origin: Option<&HeaderValue>, headers: &mut HeaderMap) {
        let named = match self {
            Self::Any => {
                let any = HeaderValue::from_static("*");
                headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, any);
                return;
            }
            Self::One(one) => Some(one),
            Self::Reflected => origin,
            Self::Listed(entries) => origin.filter(|&origin| {
                let origin = origin.to_str().unwrap_or_default();
                entries.iter().any(|entry| entry.is_match(origin))
            }),
            Self::Off => return,
        };
        if let Some(named) = named {
            headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, named.clone());
        }
        // The response depends on the origin, and caches must know that.
        vary(headers, "Origin");
    }
}

impl OriginMatcher {
    fn new(origin: impl AsRef<str>) -> Self {
        let origin = origin.as_ref();
        match origin_pattern(origin) {
            Some(pattern) => Self::Pattern(pattern.expect("the settings were checked")),
            None => Self::Exact(origin.to_owned()),
        }
    }

    fn is_match(&self, origin: &str) -> bool {
        match self {
            Self::Exact(exact) => exact == origin,
            Self::Pattern(pattern) => pattern.is_match(origin),
        }
    }
}

/// Adds a name to the single `Vary` header, like the npm package `vary`.
fn vary(headers: &mut HeaderMap, name: &'static str) {
    let value = match headers.get(header::VARY) {
        None => HeaderValue::from_static(name),
        Some(names) => {
            let names = names.to_str().unwrap_or_default();
            HeaderValue::try_from(format!("{names}, {name}")).expect("names are valid values")
        }
    };
    headers.insert(header::VARY, value);
}

fn list(names: &[String]) -> Option<HeaderValue> {
    let names = (!names.is_empty()).then(|| names.join(","))?;
    Some(HeaderValue::try_from(names).expect("the settings allow ASCII only"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All headers of the response, sorted, and the status for a preflight request.
    fn decide(
        config: &str,
        method: Method,
        origin: &'static str,
        origin_hook: Option<&AllowOrigin>,
    ) -> (Vec<String>, Option<u16>) {
        let config: EngineConfig = serde_json::from_str(config).unwrap();
        config.check().unwrap();
        let mut request = HeaderMap::new();
        if !origin.is_empty() {
            request.insert(header::ORIGIN, HeaderValue::from_static(origin));
        }
        let asked = HeaderValue::from_static("x-one,x-two");
        request.insert(header::ACCESS_CONTROL_REQUEST_HEADERS, asked);
        let decision = Cors::new(&config).decide(&method, &request, origin_hook);
        let lines = decision.headers.iter().map(|(name, value)| {
            let name = name.as_str().trim_start_matches("access-control-");
            format!("{name}: {}", value.to_str().unwrap())
        });
        let mut lines: Vec<_> = lines.collect();
        lines.sort();
        (lines, decision.preflight.map(|status| status.as_u16()))
    }

    fn get(config: &str, origin: &'static str) -> Vec<String> {
        decide(config, Method::GET, origin, None).0
    }

    #[test]
    fn response_without_a_policy_has_no_headers() {
        assert_eq!(decide("{}", Method::OPTIONS, "http://a", None), (vec![], None));
        let off = r#"{"cors":{"origin":false,"credentials":true}}"#;
        assert_eq!(decide(off, Method::OPTIONS, "http://a", None), (vec![], None));
    }

    #[test]
    fn any_origin_is_a_star_without_vary() {
        for config in [r#"{"cors":true}"#, r#"{"cors_origins":"*"}"#] {
            assert_eq!(get(config, "http://a"), ["allow-origin: *"]);
            assert_eq!(get(config, ""), ["allow-origin: *"]);
        }
    }

    #[test]
    fn single_origin_is_named_in_every_response() {
        let config = r#"{"cors":{"origin":"http://a"}}"#;
        for origin in ["http://a", "http://b", ""] {
            assert_eq!(get(config, origin), ["allow-origin: http://a", "vary: Origin"]);
        }
    }

    #[test]
    fn listed_origins_are_named_when_they_ask() {
        let config = r#"{"cors":{"origin":["http://a","/\\.example\\.com$/i"]}}"#;
        assert_eq!(get(config, "http://a"), ["allow-origin: http://a", "vary: Origin"]);
        let other = "https://b.EXAMPLE.com";
        assert_eq!(get(config, other), [format!("allow-origin: {other}"), "vary: Origin".into()]);
        assert_eq!(get(config, "http://ab"), ["vary: Origin"]);
        assert_eq!(get(config, ""), ["vary: Origin"]);
        let short = r#"{"cors_origins":["http://a"]}"#;
        assert_eq!(get(short, "http://a"), ["allow-origin: http://a", "vary: Origin"]);
        assert_eq!(get(short, "http://b"), ["vary: Origin"]);
    }

    #[test]
    fn reflected_origin_is_that_of_the_request() {
        let config = r#"{"cors":{"origin":true,"credentials":true}}"#;
        assert_eq!(
            get(config, "http://b"),
            ["allow-credentials: true", "allow-origin: http://b", "vary: Origin"]
        );
        assert_eq!(get(config, ""), ["allow-credentials: true", "vary: Origin"]);
    }

    #[test]
    fn preflight_is_answered_as_npm_cors_does() {
        let (lines, status) = decide(r#"{"cors":true}"#, Method::OPTIONS, "http://a", None);
        assert_eq!(
            lines,
            [
                "allow-headers: x-one,x-two",
                "allow-methods: GET,HEAD,PUT,PATCH,POST,DELETE",
                "allow-origin: *",
                "vary: Access-Control-Request-Headers",
            ]
        );
        assert_eq!(status, Some(204));
    }

    #[test]
    fn preflight_has_all_that_is_configured() {
        let config = r#"{"cors":{"origin":["http://a"],"methods":["GET","POST"],
            "allowed_headers":["x-a","x-b"],"exposed_headers":["x-c"],"credentials":true,
            "max_age":"10min","options_success_status":200}}"#;
        let (lines, status) = decide(config, Method::OPTIONS, "http://a", None);
        assert_eq!(
            lines,
            [
                "allow-credentials: true",
                "allow-headers: x-a,x-b",
                "allow-methods: GET,POST",
                "allow-origin: http://a",
                "expose-headers: x-c",
                "max-age: 600",
                "vary: Origin",
            ]
        );
        assert_eq!(status, Some(200));
        let actual = get(config, "http://a");
        let expected = ["allow-credentials: true", "allow-origin: http://a", "expose-headers: x-c"];
        assert_eq!(actual[..3], expected);
    }

    #[test]
    fn varying_by_both_is_one_header() {
        let config = r#"{"cors":{"origin":true}}"#;
        let (lines, _) = decide(config, Method::OPTIONS, "http://a", None);
        assert_eq!(lines.last().unwrap(), "vary: Origin, Access-Control-Request-Headers");
    }

    #[test]
    fn preflight_goes_to_engine_io_if_configured() {
        let config = r#"{"cors":{"preflight_continue":true}}"#;
        let (lines, status) = decide(config, Method::OPTIONS, "http://a", None);
        assert_eq!((lines.len(), status), (4, None));
    }

    #[test]
    fn foreign_pages_are_told_from_others() {
        let accepts = |config: &str, origin: &'static str, origin_hook: Option<&AllowOrigin>| {
            let config: EngineConfig = serde_json::from_str(config).unwrap();
            let mut request = Request::new(());
            request.headers_mut().insert(header::HOST, HeaderValue::from_static("Node:3001"));
            request.headers_mut().insert(header::ORIGIN, HeaderValue::from_static(origin));
            Cors::new(&config).accepts_page(&request, origin_hook)
        };
        for own in ["", "http://node:3001", "https://node:3001"] {
            assert!(accepts("{}", own, None), "{own}");
        }
        for foreign in ["null", "file://", "http://a", "http://node", "http://anode:3001", "node"] {
            assert!(!accepts("{}", foreign, None), "{foreign}");
            assert!(!accepts(r#"{"cors":false}"#, foreign, None), "{foreign}");
            assert!(accepts(r#"{"cors":true}"#, foreign, None), "{foreign}");
        }
        let listed = r#"{"cors_origins":["http://a","file://"]}"#;
        assert!(accepts(listed, "http://a", None) && accepts(listed, "file://", None));
        assert!(!accepts(listed, "http://b", None));
        let one = r#"{"cors":{"origin":"http://a"}}"#;
        assert!(accepts(one, "http://a", None) && !accepts(one, "http://b", None));
        let origin_hook: &AllowOrigin = &|origin| origin == Some("http://b");
        assert!(
            accepts(listed, "http://b", Some(origin_hook))
                && !accepts(listed, "http://a", Some(origin_hook))
        );
    }

    #[test]
    fn usual_port_may_be_left_out() {
        assert!(is_page_of("https://a.example", "a.example:443"));
        assert!(is_page_of("http://[::1]", "[::1]:80"));
        assert!(!is_page_of("http://a.example", "a.example:443"));
    }

    #[test]
    fn application_decides_in_place_of_the_settings() {
        let origin_hook: &AllowOrigin = &|origin| origin == Some("http://a");
        for config in ["{}", r#"{"cors":{"origin":"http://other"}}"#] {
            let (lines, _) = decide(config, Method::GET, "http://a", Some(origin_hook));
            assert_eq!(lines, ["allow-origin: http://a", "vary: Origin"]);
            let refused = decide(config, Method::OPTIONS, "http://b", Some(origin_hook));
            assert_eq!(refused, (vec![], None));
            assert_eq!(decide(config, Method::OPTIONS, "", Some(origin_hook)), (vec![], None));
        }
    }
}
