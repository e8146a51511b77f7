//! Tests the claims of tokens. Tokens of other libraries are in `cluster-tests/js/push/`.

use futures_util::FutureExt as _;
use proptest::prelude::*;
use serde_json::json;

use super::*;

const NOW: Duration = Duration::from_secs(1000);

fn grant(mut claims: Value) -> Result<Grant, TokenRefusal> {
    let claims = claims.as_object_mut().unwrap();
    claims.entry("exp").or_insert(json!(1060));
    claims.entry("sub").or_insert(json!("ann"));
    Grant::of(claims.clone(), &["org".to_owned()], NOW)
}

fn tokens() -> Tokens {
    tokens_beside(false)
}

fn tokens_beside(has_admin_ui: bool) -> Tokens {
    let (namespaces, secrets) = (vec!["*".to_owned()], vec!["s".repeat(32).into()]);
    Tokens::new(AuthConfig { namespaces, secrets, ..AuthConfig::default() }, has_admin_ui)
}

#[test]
fn sub_is_always_a_text_and_no_claim_replaces_it() {
    let grant =
        grant(json!({"sub": 7, "org": 1, "session": {"user": "8"}, "rooms": ["a"]})).unwrap();
    assert_eq!(json!(grant.session), json!({"user": "7", "org": 1}));
    assert_eq!(grant.rooms, ["user:7", "a"]);
    assert_eq!(grant.expires_in, Duration::from_secs(60));
}

#[test]
fn refusal_names_the_claim() {
    for (claim, value) in [
        ("exp", json!("1060")),
        ("exp", json!(1_800_000_000_000_u64)),
        ("sub", json!("")),
        ("sub", json!(1.5)),
        ("session", json!([1])),
        ("rooms", json!("a")),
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
fn binding_depends_on_all_that_is_granted_and_on_nothing_else() {
    let claims = json!({"session": {"a": 1, "b": 2}, "rooms": ["x", "y"], "may_join": ["z"]});
    let with = |claim: &str, value: Value| {
        let mut claims = claims.clone();
        claims[claim] = value;
        grant(claims).unwrap().binding()
    };
    let same =
        [("exp", json!(2000)), ("rooms", json!(["y", "x"])), ("session", json!({"b": 2, "a": 1}))];
    let binding = with("jti", json!("other"));
    assert!(same.into_iter().all(|(claim, value)| with(claim, value) == binding));
    let others = [
        ("sub", json!("bob")),
        ("session", json!({"a": 1})),
        ("org", json!(1)),
        ("rooms", json!(["x"])),
        ("may_join", json!([])),
    ];
    assert!(others.into_iter().all(|(claim, value)| with(claim, value) != binding));
}

#[test]
fn prefix_allows_no_room_of_a_user_or_a_socket() {
    let may_join = MayJoin(vec!["*".into(), "user:boss".into()]);
    let rooms = ["news", "user:ann", "user:boss"];
    assert_eq!(rooms.map(|room| may_join.allows(room, || false)), [true, false, true]);
    assert!(!may_join.allows("news", || true));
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
        let tokens = tokens();
        let verify = |token: &str| {
            tokens.verify(Some(&json!({"token": token}).to_string())).now_or_never().unwrap()
        };
        let claims = json!({"sub": "ann"}).as_object().unwrap().clone();
        let token = tokens.sign(claims, Duration::from_secs(600)).unwrap();
        prop_assert!(verify(&token).is_ok());
        let (mut changed, at) = (token.clone(), at.index(token.len()));
        changed.replace_range(at..=at, &other);
        prop_assert!(changed == token || matches!(verify(&changed), Err(TokenRefusal::Bad(_))));
    }
}
