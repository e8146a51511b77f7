//! Undoes what a worker's proxy has added to the forwarding headers of a handshake.
//!
//! The node needs these additions for the client's address. Handlers must not see them, because
//! the application's port was the end of the way before it had Flotilla. The proxy sends the
//! original values with a secret from `welcome`. Without that proof, a client could replace the
//! values of a load balancer.

use http::HeaderMap;
use sha2::{Digest as _, Sha256};

type Header = (Box<str>, Box<str>);

const SECRET_HEADER: &str = "flotilla-proxy";
const KEPT_HEADER: &str = "flotilla-kept";
const ORIGINAL_PREFIX: &str = "flotilla-original-";
const FORWARDING_HEADERS: [&str; 2] = ["x-forwarded-for", "x-forwarded-proto"];

/// Whether a worker's proxy has sent the request.
pub(super) fn is_proven(headers: &HeaderMap, secret: Option<&String>) -> bool {
    // The time of a comparison of hashes tells nothing about the secret.
    let pair = headers.get(SECRET_HEADER).zip(secret);
    pair.is_some_and(|(given, secret)| Sha256::digest(given) == Sha256::digest(secret))
}

/// The link of the worker that has already run this request at its own port, and the token by which
/// it keeps the request.
pub(super) fn kept_request(headers: &HeaderMap, secret: Option<&String>) -> Option<(u64, String)> {
    let (link, token) = headers.get(KEPT_HEADER)?.to_str().ok()?.split_once(' ')?;
    is_proven(headers, secret).then_some((link.parse().ok()?, token.to_owned()))
}

/// Whether `X-Forwarded-Proto` of a proven request is the worker's own, and not its client's.
pub(super) fn has_own_scheme(headers: &HeaderMap) -> bool {
    !headers.contains_key(format!("{ORIGINAL_PREFIX}x-forwarded-proto"))
}

/// Also removes the headers of the proxy if its secret is wrong: that may be another node's.
pub(super) fn restore_headers(headers: &mut Vec<Header>, is_proven: bool) {
    if headers.iter().all(|(name, _)| &**name != SECRET_HEADER) {
        return;
    }
    headers.retain_mut(|(name, _)| match name.strip_prefix(ORIGINAL_PREFIX) {
        Some(original) if is_proven && FORWARDING_HEADERS.contains(&original) => {
            *name = original.into();
            true
        }
        Some(_) => false,
        None if [SECRET_HEADER, KEPT_HEADER].contains(&&**name) => false,
        None => !(is_proven && FORWARDING_HEADERS.contains(&&**name)),
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn restored(given: &str, secret: Option<&str>) -> Vec<String> {
        let mut headers: Vec<Header> = Vec::from(
            [
                ("host", "shop"),
                ("x-forwarded-for", "client, balancer"),
                ("x-forwarded-proto", "http"),
                ("flotilla-original-x-forwarded-for", "client"),
                ("flotilla-original-x-user", "admin"),
                (KEPT_HEADER, "7 token"),
                (SECRET_HEADER, given),
            ]
            .map(|(name, value)| (name.into(), value.into())),
        );
        let sent = HeaderMap::from_iter([(SECRET_HEADER.parse().unwrap(), given.parse().unwrap())]);
        restore_headers(&mut headers, is_proven(&sent, secret.map(str::to_owned).as_ref()));
        headers.iter().map(|(name, value)| format!("{name}: {value}")).collect()
    }

    #[test]
    fn only_the_secret_names_a_kept_request() {
        let pairs = [(KEPT_HEADER, "7 token"), (SECRET_HEADER, "right")];
        let sent =
            HeaderMap::from_iter(pairs.map(|(a, b)| (a.parse().unwrap(), b.parse().unwrap())));
        let kept = |secret: &str| kept_request(&sent, Some(&secret.to_owned()));
        assert_eq!([kept("right"), kept("other")], [Some((7, "token".to_owned())), None]);
    }

    #[test]
    fn only_the_secret_restores_the_headers() {
        assert_eq!(restored("right", Some("right")), ["host: shop", "x-forwarded-for: client"]);
        for (given, secret) in [("wrong", Some("right")), ("", Some("right")), ("", None)] {
            assert_eq!(
                restored(given, secret),
                ["host: shop", "x-forwarded-for: client, balancer", "x-forwarded-proto: http"]
            );
        }
    }
}
