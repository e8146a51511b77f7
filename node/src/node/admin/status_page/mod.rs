//! Serves the status page, which a browser gets at the root of the admin port.
//!
//! The page is one response, so it works below any prefix of a proxy. Its script draws `/status`:
//! see `cluster_report.rs`. Its verdict follows `program/status_command.rs`.

use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{
    ACCEPT, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, VARY,
    X_CONTENT_TYPE_OPTIONS,
};
use http::{HeaderMap, Response};
use http_body_util::Full;
use sha2::{Digest as _, Sha256};

struct Page {
    html: String,
    /// Allows only the page's own style and script, and requests to its own origin.
    policy: String,
}

static PAGE: LazyLock<Page> = LazyLock::new(|| {
    // A checkout on Windows may have CRLF, but browsers hash the text with LF.
    let style = include_str!("page.css").replace('\r', "");
    let script = include_str!("page.mjs").replace('\r', "");
    let hash = |text: &str| STANDARD.encode(Sha256::digest(text));
    Page {
        html: include_str!("page.html").replace("@STYLE@", &style).replace("@SCRIPT@", &script),
        policy: format!(
            "default-src 'none'; style-src 'sha256-{}'; script-src 'sha256-{}'; \
             connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; \
             frame-ancestors 'none'; require-trusted-types-for 'script'",
            hash(&style),
            hash(&script),
        ),
    }
});

/// Whether a request asks for HTML by name, as a browser does. Other clients send `*/*`, or nothing.
pub(super) fn is_wanted(headers: &HeaderMap) -> bool {
    let values = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let mut wants_html = false;
    for range in values.flat_map(|value| value.split(',')) {
        let mut parts = range.split(';').map(str::trim);
        let media_type = parts.next().unwrap_or_default();
        // The default of Java's HttpURLConnection names HTML too, beside this invalid range.
        if media_type == "*" {
            return false;
        }
        let quality = parts.find_map(|part| part.strip_prefix("q=")?.parse::<f32>().ok());
        wants_html |= media_type.eq_ignore_ascii_case("text/html") && quality.unwrap_or(1.0) > 0.0;
    }
    wants_html
}

pub(super) fn response() -> Response<Full<Bytes>> {
    Response::builder()
        .header(CONTENT_TYPE, "text/html; charset=utf-8")
        .header(CONTENT_SECURITY_POLICY, PAGE.policy.as_str())
        .header(X_CONTENT_TYPE_OPTIONS, "nosniff")
        .header(REFERRER_POLICY, "no-referrer")
        .header(CACHE_CONTROL, "no-store")
        .header(VARY, "accept")
        .body(Full::new(Bytes::from_static(PAGE.html.as_bytes())))
        .expect("the headers are ASCII")
}
