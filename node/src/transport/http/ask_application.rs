//! Lets the application's own server decide about each request that has no `sid`, and combines its
//! answer with the node's settings. An option wins, and a setting applies where there is none.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};

use super::cors::{
    cors_headers, decides_cors, grants, is_cross_origin, origin_of, remove_cors_headers,
};
use super::worker_proxy;
use crate::protocol::engineio::{EngineConfig, Sid};
use crate::transport::Transport;
use crate::transport::application::{
    Admission, Answer, ApplicationResponse, ApplicationServer, ForeignOrigin, PartialAccess,
    Question, RequestKind,
};
use crate::transport::connection::connection_registry::ConnectionTerms;
use crate::transport::connection_options::ConnectionOptions;
use crate::transport::embedding::engine_hooks::{EngineHooks, head};
use crate::transport::websocket;

/// Asks the application about one request of a client.
pub(super) struct Inquiry<'a> {
    pub(super) transport: &'a Transport,
    pub(super) application: &'a Arc<dyn ApplicationServer>,
    pub(super) hooks: &'a EngineHooks,
    pub(super) peer: SocketAddr,
}

/// Whose CORS headers a response gets.
pub(super) enum CorsSource {
    Settings,
    /// The application has rules, and they do not allow this page. But the settings do, for the
    /// namespaces that the node serves itself.
    SettingsForOtherNamespaces,
    Application(HeaderMap),
}

impl CorsSource {
    /// `None` if the settings give the headers.
    fn into_headers(self) -> Option<HeaderMap> {
        match self {
            Self::Application(headers) => Some(headers),
            Self::Settings | Self::SettingsForOtherNamespaces => None,
        }
    }
}

impl Inquiry<'_> {
    pub(super) async fn ask(&self, kind: RequestKind, request: Parts, sid: Sid) -> Answer {
        let secret = self.transport.proxy_secret.as_ref();
        let (link, kept_as) = worker_proxy::kept_request(&request.headers, secret).unzip();
        let question = Question { link, kept_as, ..self.question(kind, request, sid) };
        Arc::clone(self.application).ask(question).await
    }

    fn question(&self, kind: RequestKind, request: Parts, sid: Sid) -> Question {
        let mut request = Request::from_parts(request, ());
        Question {
            kind,
            method: request.method().clone(),
            is_origin_allowed: self.settings_allow(request.headers()),
            handshake: self.transport.handshake(sid, &mut request, self.peer),
            link: None,
            kept_as: None,
        }
    }

    fn settings_allow(&self, request: &HeaderMap) -> bool {
        self.transport.cors.allows_origin(request, self.hooks.allow_origin.as_deref())
    }

    /// Sends the preflight that a page of `origin` would send before `request`. It has neither the
    /// client's credentials nor its query, so the application cannot act for the user or spend a ticket.
    async fn ask_preflight(
        &self,
        mut request: Parts,
        origin: HeaderValue,
        link: Option<u64>,
    ) -> Answer {
        let transport =
            if websocket::is_upgrade(&request.headers) { "websocket" } else { "polling" };
        let uri = format!("{}?EIO=4&transport={transport}", self.transport.prefix);
        request.uri = uri.parse().expect("the settings allow only a valid path");
        request.method = Method::OPTIONS;
        let headers = &mut request.headers;
        for name in [header::COOKIE, header::AUTHORIZATION, header::CONNECTION, header::UPGRADE] {
            headers.remove(name);
        }
        headers.insert(header::ORIGIN, origin);
        headers.insert(header::ACCESS_CONTROL_REQUEST_METHOD, HeaderValue::from_static("GET"));
        let question = self.question(RequestKind::Preflight, request, self.transport.new_sid());
        Arc::clone(self.application).ask(Question { link, ..question }).await
    }

    /// For `engine.check_origin`: whether the application allows the request's origin by name. One
    /// that also allows a random origin allows every page, which does not count. Fails with the text
    /// of a 503.
    pub(super) async fn allows_origin_explicitly(
        &self,
        request: Parts,
    ) -> Result<bool, &'static str> {
        let Some(origin) = origin_of(&request.headers).cloned() else { return Ok(false) };
        let link = match self.ask_preflight(request.clone(), origin.clone(), None).await {
            Answer::Responded(answer)
                if answer.response.headers().get(header::ACCESS_CONTROL_ALLOW_ORIGIN)
                    == Some(&origin) =>
            {
                answer.link
            }
            Answer::Unavailable(why) => return Err(why),
            _ => return Ok(false),
        };
        let scheme = if origin.as_bytes().starts_with(b"http:") { "http" } else { "https" };
        let random = format!("{scheme}://{:x}.invalid", crate::util::random::number());
        let random = HeaderValue::from_bytes(random.as_bytes()).expect("the text is ASCII");
        match self.ask_preflight(request, random.clone(), Some(link)).await {
            // Another worker may run another version of the application.
            Answer::Responded(answer) if answer.link == link && !is_outage(&answer.response) => {
                Ok(!grants(answer.response.headers(), &random))
            }
            _ => Err("the application has failed during the origin check"),
        }
    }

    /// The application's CORS headers for the client's script. `None` if the settings give them.
    pub(super) async fn cors_of_script(&self, request: Parts) -> Option<HeaderMap> {
        let origin = origin_of(&request.headers)?.clone();
        let Answer::Responded(answer) = self.ask_preflight(request.clone(), origin, None).await
        else {
            return None;
        };
        let source = self.cors_source(&request, answer.response.headers(), &answer.options);
        let mut headers = source.into_headers()?;
        for only_for_preflights in [
            header::ACCESS_CONTROL_ALLOW_METHODS,
            header::ACCESS_CONTROL_ALLOW_HEADERS,
            header::ACCESS_CONTROL_MAX_AGE,
        ] {
            headers.remove(only_for_preflights);
        }
        Some(headers)
    }

    /// `response` has the headers that the application has written for `request`.
    pub(super) fn cors_source(
        &self,
        request: &Parts,
        response: &HeaderMap,
        options: &ConnectionOptions,
    ) -> CorsSource {
        let has_rules = options.has_own_cors || decides_cors(response);
        let only_settings_allow = self.settings_allow(&request.headers)
            && origin_of(&request.headers).is_some_and(|origin| !grants(response, origin));
        let headers = cors_headers(response);
        if !has_rules && (only_settings_allow || headers.is_empty()) {
            CorsSource::Settings
        } else if only_settings_allow
            && is_cross_origin(&request.headers, &request.uri)
            && self.application.has_other_namespaces()
        {
            CorsSource::SettingsForOtherNamespaces
        } else {
            CorsSource::Application(headers)
        }
    }

    /// Takes the CORS headers out of the application's response. They are `None` if the settings give
    /// them.
    pub(super) fn split_cors(
        &self,
        request: &Parts,
        answer: ApplicationResponse,
    ) -> (Response<Bytes>, Option<HeaderMap>) {
        let ApplicationResponse { mut response, options, .. } = answer;
        let source = self.cors_source(request, response.headers(), &options);
        remove_cors_headers(response.headers_mut());
        (response, source.into_headers())
    }

    /// Turns a refusal into the admission to the node's other namespaces, if it has any.
    pub(super) fn admit_to_other_namespaces(
        &self,
        refusal: Box<ApplicationResponse>,
    ) -> Result<Admission, Box<ApplicationResponse>> {
        if refusal.is_for_all_namespaces || !self.application.has_other_namespaces() {
            return Err(refusal);
        }
        let mut admission =
            Admission { headers: cors_headers(refusal.response.headers()), ..Admission::default() };
        admission.options.has_own_cors = refusal.options.has_own_cors;
        admission.extensions.insert(if may_pass(&refusal.response) {
            PartialAccess::NotAdmittedYet
        } else {
            PartialAccess::RefusedByApplication
        });
        Ok(admission)
    }

    /// Decides what applies to an admitted connection, and moves the CORS headers there. `is_foreign` means that only the application
    /// allows the page's origin, and that the node checks origins.
    pub(super) fn terms<B>(
        &self,
        request: &Request<B>,
        admission: &mut Admission,
        is_foreign: bool,
    ) -> ConnectionTerms {
        let Admission { headers, options, extensions } = admission;
        let source = self.cors_source(&head(request), headers, options);
        // Browsers do not apply CORS to WebSockets, so the application's rules do not either.
        let is_polling = !websocket::is_upgrade(request.headers());
        if is_polling && matches!(source, CorsSource::SettingsForOtherNamespaces) {
            extensions.get_or_insert(PartialAccess::RefusedByApplication);
        }
        if is_foreign {
            extensions.insert(ForeignOrigin);
        }
        remove_cors_headers(headers);
        if *options != ConnectionOptions::default() {
            extensions.insert(options.clone());
        }
        ConnectionTerms {
            config: self.transport.shared_config(options),
            cors: source.into_headers(),
            foreign_origin: origin_of(request.headers()).filter(|_| is_foreign).cloned(),
        }
    }
}

impl Transport {
    /// The connections of one application have equal options, so they share one copy of the result.
    fn shared_config(&self, options: &ConnectionOptions) -> Arc<EngineConfig> {
        if *options == ConnectionOptions::default() {
            return Arc::clone(&self.config);
        }
        let config = options.apply(&self.config);
        let last = self.last_config.load_full();
        if *last == config {
            return last;
        }
        let config = Arc::new(config);
        self.last_config.store(Arc::clone(&config));
        config
    }
}

/// The reason of a refusal, for `flotilla watch`. `None` if the response is not an error.
pub(super) fn denial(answer: &ApplicationResponse) -> Option<String> {
    let (status, body) = (answer.response.status(), answer.response.body());
    let json: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
    // For a WebSocket, Engine.IO sends the message of `allowRequest` as plain text.
    let text = str::from_utf8(body).ok().filter(|_| answer.is_for_all_namespaces);
    let message = json["message"].as_str().or(text).filter(|message| !message.is_empty());
    (status.as_u16() >= 400).then(|| message.map_or_else(|| status.to_string(), str::to_owned))
}

/// Whether the same request may be admitted later. Engine.IO responds with 400 if middleware fails,
/// for example because its session store is down.
fn may_pass(refusal: &Response<Bytes>) -> bool {
    refusal.status() == StatusCode::BAD_REQUEST || is_outage(refusal)
}

fn is_outage(response: &Response<Bytes>) -> bool {
    let status = response.status();
    status.is_server_error()
        || [StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_MANY_REQUESTS].contains(&status)
}
