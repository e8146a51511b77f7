//! Tests the claims of tokens, and the keys of a JWKS. Tokens of other libraries are in
//! `cluster-tests/js/push/`.

use std::time::UNIX_EPOCH;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use futures_util::FutureExt as _;
use proptest::prelude::*;
use serde_json::json;

use super::*;

const NOW: Duration = Duration::from_secs(1000);

fn config(mut settings: Value) -> AuthConfig {
    settings["namespaces"] = json!(["*"]);
    settings["secrets"] = json!(["s".repeat(32)]);
    serde_json::from_value(settings).unwrap()
}

fn grant_by(settings: &Value, mut claims: Value) -> Result<Grant, TokenRefusal> {
    let claims = claims.as_object_mut().unwrap();
    claims.entry("exp").or_insert_with(|| json!(1060));
    claims.entry("sub").or_insert_with(|| json!("ann"));
    Grant::of(claims, &config(settings.clone()), NOW)
}

fn grant(claims: Value) -> Result<Grant, TokenRefusal> {
    grant_by(&json!({"session_claims": ["org"]}), claims)
}

fn tokens_beside(has_admin_ui: bool) -> Tokens {
    Tokens::new(config(json!({})), has_admin_ui)
}

#[test]
fn sub_is_always_a_text_and_no_claim_replaces_it() {
    let grant =
        grant(json!({"sub": 7, "org": 1, "session": {"user": "8"}, "rooms": ["a"]})).unwrap();
    assert_eq!(json!(grant.rights.session), json!({"user": "7", "org": 1}));
    assert_eq!(grant.rights.rooms, ["user:7", "a"]);
    assert_eq!(grant.expires_in, Duration::from_secs(60));
}

#[test]
fn refusal_names_the_claim() {
    for (claim, value) in [
        ("exp", json!("1060")),
        ("exp", json!(1_800_000_000_000_u64)),
        ("nbf", json!("soon")),
        ("iat", json!("1970-01-01T00:16:00Z")),
        ("iat", json!("")),
        ("iat", json!("1e2")),
        ("iat", json!("9".repeat(400))),
        ("iat", json!([990])),
        ("iat", json!(-1)),
        ("iat", json!(1301)),
        ("aud", json!(7)),
        ("sub", json!("")),
        ("sub", json!(1.5)),
        ("session", json!([1])),
        ("rooms", json!("a")),
        ("rooms", json!(["a".repeat(4097)])),
        ("rooms", json!(vec!["a"; 4096])),
        ("may_join", json!([7])),
    ] {
        let refusal = grant(json!({claim: value})).unwrap_err();
        assert!(matches!(&refusal, TokenRefusal::Bad(text) if text.contains(claim)), "{refusal}");
    }
    for exp in [-1, 0, 1000] {
        assert_eq!(grant(json!({"exp": exp})), Err(TokenRefusal::Expired));
    }
}

#[test]
fn hashes_depend_on_all_that_is_granted_and_on_nothing_else() {
    let claims = json!({"session": {"a": 1, "b": 2}, "rooms": ["x", "y"], "may_join": ["z"]});
    let with = |claim: &str, value: Value| {
        let mut claims = claims.clone();
        claims[claim] = value;
        let rights = grant(claims).unwrap().rights;
        (rights.binding(), rights.hashes())
    };
    let same =
        [("exp", json!(2000)), ("rooms", json!(["y", "x"])), ("session", json!({"b": 2, "a": 1}))];
    let first = with("jti", json!("other"));
    assert!(same.into_iter().all(|(claim, value)| with(claim, value) == first));
    for (claim, value) in [
        ("sub", json!("bob")),
        ("session", json!({"a": 1})),
        ("session", json!({"a": [1], "b": 2})),
        ("session", json!({"a": "1", "b": 2})),
        ("org", json!([])),
        ("rooms", json!(["x"])),
        ("rooms", json!(["x", "y", "z"])),
        ("may_join", json!([])),
    ] {
        let other = with(claim, value);
        assert!(other.0 != first.0 && other.1 != first.1, "{claim}");
    }
}

#[test]
fn claims_are_found_by_their_name_first_and_then_by_their_path() {
    let settings = json!({
        "claims": {"user": "who.id", "session": "", "rooms": "https://a.b/c.rooms"},
        "session_claims": ["a.b", "team=app.team", "x=y", "absent.claim"],
    });
    let claims = json!({
        "who": {"id": 7}, "session": "of the provider", "https://a.b/c": {"rooms": ["deck"]},
        "a.b": 1, "a": {"b": 2}, "app": {"team": "red"}, "x=y": 3, "y": 4,
    });
    let rights = grant_by(&settings, claims).unwrap().rights;
    assert_eq!(json!(rights.session), json!({"user": "7", "a.b": 1, "team": "red", "x=y": 3}));
    assert_eq!(rights.rooms, ["user:7", "deck"]);
}

#[test]
fn values_of_claims_become_rooms_but_no_users_room_and_no_prefix() {
    let settings = json!({
        "rooms": ["all", "{groups}", "{org}/{roles}", "x:{absent}", "presence:{groups}"],
        "may_join": ["doc:{org}:*", "own:{groups}"],
    });
    let claims = json!({"org": 5, "groups": ["a", "user:8", "b*", "presence:user:8", null], "roles": {"r": 1, "s": 2}});
    let rights = grant_by(&settings, claims).unwrap().rights;
    assert_eq!(
        rights.rooms,
        ["user:ann", "all", "a", "5/r", "5/s", "presence:a", "presence:presence:user:8"]
    );
    assert_eq!(rights.may_join.0, ["doc:5:*", "own:a", "own:user:8", "own:presence:user:8"]);
    let many = json!({"groups": (0..500).collect::<Vec<_>>()});
    let refusal = grant_by(&json!({"rooms": ["{groups}{groups}{groups}"]}), many).unwrap_err();
    assert!(refusal.to_string().contains("4096 names"), "{refusal}");
}

#[test]
fn first_audience_claim_that_a_token_has_decides() {
    let settings = json!({"audience": "app", "claims": {"audience": ["aud", "azp"]}});
    let is_valid = |claims| grant_by(&settings, claims).is_ok();
    assert!(is_valid(json!({"azp": "app"})) && is_valid(json!({"aud": ["x", "app"], "azp": "y"})));
    assert!(!is_valid(json!({"aud": "x", "azp": "app"})) && !is_valid(json!({})));
}

#[test]
fn token_needs_one_value_of_each_required_claim() {
    let settings = json!({"required_claims": ["use=id", "use=access", "verified=true"]});
    let is_valid = |claims| grant_by(&settings, claims).is_ok();
    assert!(is_valid(json!({"use": "access", "verified": true})));
    assert!(
        !is_valid(json!({"use": "refresh", "verified": true})) && !is_valid(json!({"use": "id"}))
    );
}

#[test]
fn no_token_outlives_a_revocation() {
    let issued_ms = |iat: Value| grant(json!({"iat": iat})).unwrap().issued_ms;
    assert_eq!([json!(999.5), json!(1300), json!(null)].map(issued_ms), [999_500, 1_300_000, 0]);
    let is_valid = |claims| grant_by(&json!({"max_lifetime": "100s"}), claims).is_ok();
    assert!(
        is_valid(json!({"iat": 960})) && !is_valid(json!({"iat": 958})) && !is_valid(json!({}))
    );
}

#[test]
fn iat_may_be_digits_or_milliseconds_but_no_microseconds() {
    const SECONDS: u64 = 1_800_000_000;
    let issued_ms = |iat: Value| {
        let claims = json!({"sub": "ann", "iat": iat, "exp": SECONDS + 60});
        let config = config(json!({"max_lifetime": "1m"}));
        Grant::of(claims.as_object().unwrap(), &config, Duration::from_secs(SECONDS))
            .map(|grant| grant.issued_ms)
    };
    for number in [SECONDS, SECONDS * 1000] {
        assert_eq!(issued_ms(json!(number)), Ok(SECONDS * 1000));
        assert_eq!(issued_ms(json!(number.to_string())), Ok(SECONDS * 1000));
    }
    let refusal = issued_ms(json!(SECONDS * 1_000_000)).unwrap_err();
    assert!(refusal.to_string().contains("its iat is in the future"), "{refusal}");
}

#[test]
fn offset_applies_to_backdated_tokens_and_to_own_ones() {
    let settings = json!({"iat_offset": "5m", "max_lifetime": "100s"});
    let read =
        |iat| grant_by(&settings, json!({"iat": iat})).map(|it| (it.issued_ms, it.lacks_offset));
    assert_eq!([690, 990].map(read), [Ok((990_000, false)), Ok((990_000, true))]);
    let tokens = Tokens::new(config(settings), false);
    let token = tokens.sign(Map::from_iter([("sub".into(), "7".into())]), Duration::from_secs(99));
    assert!(!tokens.verify(&token.unwrap()).now_or_never().unwrap().unwrap().lacks_offset);
}

#[test]
fn offset_of_a_provider_makes_no_token_with_a_secret_younger() {
    let at = |seconds: u64, settings| {
        Tokens::new(config(settings), false).with_clock(Arc::new(move || seconds * 1000))
    };
    let claims = Map::from_iter([("sub".into(), "7".into())]);
    let token = at(1000, json!({})).sign(claims, NOW).unwrap();
    let later = at(1400, json!({"iat_offset": "5m", "jwks": "keys.json"}));
    assert_eq!(later.verify(&token).now_or_never().unwrap().unwrap().issued_ms, 1_000_000);
}

#[test]
fn mistake_in_copying_a_token_is_named() {
    let tokens = tokens_beside(false);
    let token = tokens.sign(Map::from_iter([("sub".into(), "7".into())]), NOW).unwrap();
    let verify = |text: String| tokens.verify(&text).now_or_never().unwrap();
    assert!(verify(format!("\u{feff}bearer {token}\r\n")).is_ok());
    for (text, cause) in [
        (format!("{token}%"), "not base64url"),
        (format!("\"{token}\""), "quotes"),
        (token[..token.len() - 1].to_owned(), "wrong length"),
    ] {
        assert!(verify(text).unwrap_err().to_string().contains(cause), "{cause}");
    }
}

#[test]
fn refusal_names_base64_only_to_a_signer_that_has_decoded_the_secret() {
    let refusal = |secret: &str, key: &[u8]| {
        let secrets = vec!["s".repeat(32).into(), secret.into()];
        let tokens = Tokens::new(AuthConfig { secrets, ..config(json!({})) }, false);
        let key = EncodingKey::from_secret(key).unwrap();
        let token = jsonwebtoken::encode(&Header::new(Algorithm::HS256), &json!({}), &key).unwrap();
        tokens.verify(&token).now_or_never().unwrap().unwrap_err().to_string()
    };
    let key = [0xfb; 32];
    let padded = STANDARD.encode(key);
    for secret in [&padded, &URL_SAFE_NO_PAD.encode(key), &padded.replace("s=", "t")] {
        assert!(refusal(secret, &key).contains("decoded the secret from base64"), "{secret}");
    }
    let usual = "the token is not valid: its signature fits no key of auth.secrets";
    assert_eq!(refusal(&padded, &[0xfa; 32]), usual);
    assert_eq!(refusal(&padded, &key[..31]), usual);
    assert_eq!(refusal(&format!("{padded}!"), &key), usual);
}

#[test]
fn uri_as_alg_is_refused_with_the_name_to_write() {
    let refusal = |name: &str| {
        let alg = format!("http://www.w3.org/2001/04/xmldsig-more#{name}");
        let token = format!("{}.e30.", URL_SAFE_NO_PAD.encode(json!({"alg": alg}).to_string()));
        Jwt::parse(&token).err().unwrap().to_string()
    };
    assert!(refusal("hmac-sha256").contains("write HS256"));
    assert!(refusal("rsa-sha512").contains("write RS512"));
    assert!(refusal("hmac-md5").ends_with("its alg is none or unknown"));
}

#[test]
fn map_of_certificates_is_refused_with_the_url_of_the_manual() {
    let map = json!({"k1": "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"});
    let error = KeySet::of_jwks(map.to_string().as_bytes()).err().unwrap();
    let (_, url) = error.split_once("for Firebase is ").unwrap();
    let manual = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/guides/identity-providers.md");
    assert!(std::fs::read_to_string(manual).unwrap().contains(&format!("jwks = \"{url}\"")));
    assert!(!KeySet::of_jwks(b"{}").err().unwrap().contains("Firebase"));
}

#[test]
fn own_tokens_fit_the_settings_for_a_provider() {
    let settings = json!({
        "issuer": "i", "audience": "a", "required_claims": ["typ=Bearer"], "max_lifetime": "1m",
        "claims": {"audience": ["azp"], "user": "who.id", "rooms": ""},
    });
    let tokens = Tokens::new(config(settings), false);
    let sign = |claims: Value, seconds| {
        tokens.sign(claims.as_object().unwrap().clone(), Duration::from_secs(seconds))
    };
    let token = sign(json!({"sub": "7"}), 60).unwrap();
    assert_eq!(tokens.verify(&token).now_or_never().unwrap().unwrap().rights.rooms, ["user:7"]);
    assert!(sign(json!({"sub": "7"}), 62).unwrap_err().contains("auth.max_lifetime"));
    assert!(sign(json!({"sub": "7", "rooms": []}), 9).unwrap_err().contains("auth.claims.rooms"));
}

#[test]
fn login_is_a_text_or_a_number_and_belongs_to_its_user() {
    let settings = json!({"claims": {"login": "sid"}});
    let login = |claims| grant_by(&settings, claims).map(|grant| grant.login.unwrap().hash);
    assert_eq!(login(json!({"sid": 7})), login(json!({"sid": "7"})));
    assert_ne!(login(json!({"sid": "7"})), login(json!({"sid": "8"})));
    assert_ne!(login(json!({"sid": "7"})), login(json!({"sid": "7", "sub": "bob"})));
    for missing in [json!({}), json!({"sid": null}), json!({"sid": ""})] {
        assert_eq!(login(missing), Ok(0));
    }
    for wrong in [json!(1.5), json!(["a"]), json!("a".repeat(1025))] {
        assert!(login(json!({"sid": wrong})).unwrap_err().to_string().contains("sid must be"));
    }
    assert_eq!(grant(json!({"sid": ["a"]})).unwrap().login, None);
}

#[test]
fn claim_of_the_login_needs_a_lifetime_and_a_name_of_its_own() {
    let wrong_key = |settings| config(settings).check().err().map(|wrong| wrong.key);
    assert_eq!(wrong_key(json!({"claims": {"login": "sid"}, "max_lifetime": "1h"})), None);
    assert_eq!(wrong_key(json!({"claims": {"login": "sid"}})), Some("claims.login"));
    let as_user = json!({"claims": {"login": "sub"}, "max_lifetime": "1h"});
    assert_eq!(wrong_key(as_user), Some("claims.login"));
}

#[test]
fn wrong_settings_are_named() {
    for (key, value) in [
        ("rooms", json!(["a{b"])),
        ("rooms", json!(["{}"])),
        ("may_join", json!(["{a}}"])),
        ("required_claims", json!(["typ"])),
        ("session_claims", json!(["user=oid"])),
        ("jwks_proxy", json!("proxy:3128")),
        ("max_token_bytes", json!(10)),
        ("max_lifetime", json!("2years")),
        ("iat_offset", json!("2h")),
        ("iat_offset", json!("300ms")),
    ] {
        assert_eq!(config(json!({key: value})).check().unwrap_err().key, key);
    }
    let warned = |settings| config(settings).warnings().map(|(key, _)| key).collect::<Vec<_>>();
    assert_eq!(warned(json!({"audience": "web,ios"})), ["auth.audience"]);
}

#[test]
fn pattern_in_the_namespaces_is_refused() {
    let check = |name: &str| {
        AuthConfig { namespaces: vec!["/".into(), name.into()], ..config(json!({})) }.check()
    };
    for name in ["/team-*", "/*", r"/^\/team-\d+$/", "/team-.+", "/team/:id", "/{team}", "/a|/b"] {
        assert!(check(name).unwrap_err().reason.starts_with("contains a pattern"), "{name}");
    }
    for name in ["*", "/c++", "/$system", "/team:7", "/v1.2/chat"] {
        assert!(check(name).is_ok(), "{name}");
    }
}

#[test]
fn keys_from_another_machine_need_tls_or_a_trusted_network() {
    for (jwks, proxy, is_exposed) in [
        ("http://login.example.com/keys", None, true),
        ("HTTP://10.0.0.1/keys", None, true),
        ("http://localhost.example.com/keys", None, true),
        ("http://127.0.0.1/keys", Some("http://proxy:3128"), true),
        ("https://login.example.com/keys", Some("http://proxy:3128"), false),
        ("http://localhost:8080/keys", None, false),
        ("http://[::1]:80/keys", Some("http://127.0.0.1:3128"), false),
    ] {
        let mut config =
            config(json!({"jwks": jwks, "jwks_proxy": proxy, "issuer": "a", "audience": "b"}));
        let names_fix = config.check().err().map(|it| it.reason.contains("auth.jwks_allow_plain"));
        assert_eq!(names_fix, is_exposed.then_some(true), "{jwks}");
        config.jwks_allow_plain = true;
        assert!(config.check().is_ok(), "{jwks}");
    }
}

#[test]
fn key_set_without_a_usable_key_says_why_for_each() {
    let keys = json!({"keys": [
        {"kid": "short", "kty": "RSA", "n": "AQAB", "e": "AQAB"},
        {"kid": "wraps", "kty": "RSA", "key_ops": ["encrypt"]},
        {"kid": "line\nbreak", "kty": "EC", "crv": "P-521"},
        7,
    ]});
    let error = KeySet::of_jwks(keys.to_string().as_bytes()).err().unwrap();
    for part in [r#""short": an RSA"#, r#""wraps": its use"#, r#"\nbreak": its crv"#, "no kid"] {
        assert!(error.contains(part), "{error}");
    }
    let discovery = KeySet::of_jwks(br#"{"jwks_uri": "https://a/keys"}"#).err().unwrap();
    assert!(discovery.ends_with(r#"jwks_uri, "https://a/keys""#), "{discovery}");
}

#[test]
fn retry_after_is_seconds_or_a_date_and_has_a_limit() {
    let headers =
        ["60", "Thu, 01 Jan 1970 00:17:10 GMT", "Thu, 01 Jan 1970 00:00:01 GMT", "", "99999"];
    let seconds = headers.map(|it| jwks_source::retry_after(it, UNIX_EPOCH + NOW).as_secs());
    assert_eq!(seconds, [60, 30, 0, 0, 3600]);
}

#[test]
fn prefix_allows_no_room_of_a_user_or_a_socket() {
    let may_join = MayJoin(vec!["*".into(), "user:boss".into()]);
    let rooms = ["news", "user:ann", "user:boss"];
    assert_eq!(rooms.map(|room| may_join.allows(room, false, || false)), [true, false, true]);
    assert!(!may_join.allows("news", false, || true));
}

#[test]
fn star_guards_all_namespaces_but_that_of_the_admin_ui() {
    let guarded = ["/", "/admins", "/admin"].map(|name| tokens_beside(true).guards(name));
    assert_eq!(guarded, [true, true, false]);
    assert!(tokens_beside(false).guards("/admin"), "it is the application's own");
}

proptest! {
    #[test]
    fn changed_token_is_refused(at in any::<prop::sample::Index>(), other in "[A-Za-z0-9.=é_-]{0,2}") {
        let tokens = tokens_beside(false);
        let verify = |token: &str| tokens.verify(token).now_or_never().unwrap();
        let claims = json!({"sub": "ann"}).as_object().unwrap().clone();
        let token = tokens.sign(claims, Duration::from_secs(600)).unwrap();
        prop_assert!(verify(&token).is_ok());
        let (mut changed, at) = (token.clone(), at.index(token.len()));
        changed.replace_range(at..=at, &other);
        prop_assert!(changed == token || matches!(verify(&changed), Err(TokenRefusal::Bad(_))));
    }
}

#[tokio::test(start_paused = true)]
async fn tokens_and_revocations_use_the_given_clock() {
    let tokens = tokens_beside(false).with_clock(Arc::new(|| NOW.as_millis() as u64));
    let claims = Map::from_iter([("sub".to_owned(), json!("ann"))]);
    let token = tokens.sign(claims, Duration::from_secs(60)).unwrap();
    assert_eq!(tokens.verify(&token).await.unwrap().expires_in, Duration::from_secs(60));
    assert!(tokens_beside(false).verify(&token).await.is_err());
    assert_eq!(tokens.next_second().await, 1_001_000);
}
