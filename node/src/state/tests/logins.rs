//! Tests logins and revocations, and that a snapshot keeps what they store.

use serde_json::Value;

use super::recovery::{LARGE_WINDOW, claim, detached, disconnect, up};
use super::*;
use crate::state::recovery::socket_rights::RightsEvent;
use crate::state::revocations::Revocations;
use crate::state::{RevokedLogin, TokenLogin};

const FEWER_RIGHTS: Outcome = Outcome::Refused(ClaimRefusal::OtherPid);

/// The login of `ann` at the socket `n`, with a token that grants these rooms and this session.
pub(super) fn login(
    n: u8,
    issued_ms: u64,
    names: &[&str],
    values: &Value,
    changes: Vec<Change>,
) -> Change {
    let mut rights = values.as_object().map(rights_to_values).unwrap_or_default();
    rights.extend(names.iter().map(|name| right_to_room(name)));
    rights.sort_unstable();
    let (user, rights) = (user_hash("ann"), rights.into());
    let socket = socket(n);
    let login = Login { socket, claim: 0, user, login: None, issued_ms, rights, changes };
    Change::Login(Box::new(login))
}

pub(super) fn merge(target: Target, edit: SessionEdit) -> Change {
    let (namespace, max_bytes, max_total_bytes) = ("/".into(), 1000, 1 << 20);
    let merge = SessionMerge { namespace, target, edit, salt: 1, max_bytes, max_total_bytes };
    Change::SessionMerge(merge.into())
}

/// The claim has the key 7.
pub(super) fn recovery(n: u8, names: &[&str], values: &Value) -> Change {
    let edit = SessionEdit { set: values.as_object().unwrap().clone(), remove: Vec::new() };
    let merge = merge(Target::by_id(rooms(&[socket(n).as_str()])), edit);
    login(n, 1, names, values, vec![claim(n, LogPosition::default(), 7), merge, join(n, names)])
}

fn revoke(before_ms: u64) -> Change {
    Change::Revoke(Box::new(Revoke { user: "ann".into(), login: None, before_ms, keep_ms: 500 }))
}

pub(super) fn step(log: &mut Log, node: NodeId, change: Change) -> Applied {
    log.propose_all(node, 0, vec![change]).remove(0)
}

fn closed(applied: &Applied) -> Vec<SocketId> {
    let closed = |effect: &Effect| match effect {
        Effect::Close { socket, .. } => Some(*socket),
        _ => None,
    };
    applied.effects.iter().filter_map(closed).collect()
}

#[test]
fn revocation_ends_each_kind_of_socket_of_its_user_and_no_other() {
    let mut log = Log::at(FeatureLevel::FOURTH);
    for (n, node) in [(1, 1), (2, 1), (3, 3)] {
        step(&mut log, node, login(n, 5, &["a"], &Value::Null, vec![up(n, LARGE_WINDOW, &[])]));
    }
    step(&mut log, 1, detached(2, 0));
    log.declare_down(1, 3, 0);
    // The first has connected before level 4. The second has no token.
    for (n, room) in [(4, "user:ann"), (5, "other")] {
        step(&mut log, 2, socket_up(n, "/chat", &[room]));
        step(&mut log, 2, put(n, 0, r#"{"user":"ann"}"#));
    }
    assert_eq!(closed(&step(&mut log, 2, revoke(10))), [socket(1), socket(4)]);
    step(&mut log, 1, detached(1, 0));
    assert_eq!(log.state.sockets().map(|it| it.id()).collect::<Vec<_>>(), [socket(4), socket(5)]);
    assert_eq!(log.state.sockets.of_user(user_hash("ann")).count(), 0);
}

#[test]
fn revoked_token_that_is_on_its_way_does_nothing_until_the_revocation_expires() {
    let mut log = Log::at(FeatureLevel::FOURTH);
    step(&mut log, 2, revoke(10));
    step(&mut log, 3, revoke(4));
    let connect =
        |n, issued_ms| login(n, issued_ms, &[], &Value::Null, vec![socket_up(n, "/", &[])]);
    let refused = step(&mut log, 1, connect(1, 9));
    assert_eq!((refused.outcome, refused.effects.len()), (Outcome::Revoked, 0));
    assert_eq!(step(&mut log, 1, connect(1, 10)).outcome, Outcome::Applied);
    assert_eq!(log.state.revocations_to_expire(499), None);
    log.propose_all(1, 500, log.state.revocations_to_expire(500).into_iter().collect());
    assert_eq!(log.state.revocations_len(), 0);
}

#[test]
fn claim_needs_all_old_rights_and_adds_only_the_new_ones() {
    let mut log = Log::at(FeatureLevel::FOURTH);
    let old = json!({"role": "admin", "groups": [1]});
    step(&mut log, 1, login(1, 1, &["a", "b"], &old, vec![up(1, LARGE_WINDOW, &["a", "b"])]));
    step(&mut log, 1, put(1, 0, r#"{"role":"guest","groups":[1]}"#));
    step(&mut log, 1, leave(1, &["b"]));
    for fewer in [recovery(1, &["a", "c"], &old), recovery(1, &["a", "b"], &json!({"groups": [1]}))]
    {
        let refused = step(&mut log, 2, fewer);
        assert_eq!((refused.outcome, refused.effects.len()), (FEWER_RIGHTS, 0));
    }
    let more = json!({"role": "admin", "groups": [2, 1]});
    assert_eq!(step(&mut log, 2, recovery(1, &["a", "b", "c"], &more)).outcome, Outcome::Applied);
    assert_eq!(log.rooms_of_socket(1), ["a", "c"]);
    let text = &log.state.session(session(1)).unwrap().value.text().to_string();
    assert_eq!(text, r#"{"role":"guest","groups":[2,1]}"#);
    assert_eq!(step(&mut log, 3, recovery(1, &["a", "b"], &old)).outcome, FEWER_RIGHTS);
    step(&mut log, 3, disconnect(1));
    assert!(step(&mut log, 3, recovery(1, &["a", "b"], &old)).effects.is_empty());
}

#[test]
fn other_socket_of_a_session_keeps_new_values_only_with_a_token_that_has_them() {
    let mut log = Log::at(FeatureLevel::FOURTH);
    let (old, more) = (json!({"user": "ann"}), json!({"user": "ann", "role": "admin"}));
    for n in [1, 2] {
        let Change::SocketUp(mut up) = up(n, LARGE_WINDOW, &[]) else { unreachable!() };
        up.session = session(1);
        step(&mut log, 1, login(n, 1, &[], &old, vec![Change::SocketUp(up)]));
    }
    assert_eq!(closed(&step(&mut log, 2, recovery(1, &[], &more))), [socket(2)]);
    assert_eq!(step(&mut log, 2, recovery(2, &[], &old)).outcome, FEWER_RIGHTS);
    let second = step(&mut log, 2, recovery(2, &[], &more));
    assert_eq!((closed(&second).len(), second.outcome), (0, Outcome::Applied));
}

#[test]
fn only_the_connection_that_has_a_socket_renews_it() {
    let mut log = Log::at(FeatureLevel::FOURTH);
    step(&mut log, 1, login(1, 1, &["a"], &json!({}), vec![up(1, LARGE_WINDOW, &["a"])]));
    let renewal = |room| login(1, 1, &[room], &json!({}), vec![leave(1, &["a"]), join(1, &[room])]);
    assert_eq!(step(&mut log, 2, renewal("b")).outcome, Outcome::UnknownSocket);
    assert_eq!(step(&mut log, 1, renewal("b")).outcome, Outcome::Applied);
    assert_eq!(step(&mut log, 1, recovery(1, &["b"], &json!({}))).outcome, Outcome::Applied);
    assert_eq!(step(&mut log, 1, renewal("c")).outcome, Outcome::UnknownSocket);
    assert_eq!(log.rooms_of_socket(1), ["b"]);
}

/// Gives the token of a login the claim `claim`.
fn on_device(mut change: Change, claim: &str, device: Option<&str>) -> Change {
    let Change::Login(login) = &mut change else { unreachable!() };
    login.login = Some(TokenLogin::new(claim, "ann", device));
    change
}

fn log_out(device: &str, before_ms: u64) -> Change {
    let hash = TokenLogin::new("sid", "ann", Some(device)).hash;
    let login = Some(RevokedLogin { claim: "sid".into(), hash });
    Change::Revoke(Box::new(Revoke { user: "ann".into(), login, before_ms, keep_ms: 500 }))
}

fn first_token(n: u8, issued_ms: u64) -> Change {
    login(n, issued_ms, &["a"], &json!({}), vec![up(n, LARGE_WINDOW, &["a"])])
}

fn restart(log: &mut Log) {
    let restored = State::decode(log.state.encode()).unwrap();
    assert_eq!(restored, log.state);
    log.state = restored;
}

#[test]
fn logout_ends_each_kind_of_socket_of_its_login_and_no_other() {
    let mut log = Log::at(FeatureLevel::SIXTH);
    let phone = Some("phone");
    for (n, node, device) in
        [(1, 1, phone), (2, 1, phone), (3, 3, phone), (4, 1, Some("laptop")), (5, 1, None)]
    {
        step(&mut log, node, on_device(first_token(n, 5), "sid", device));
    }
    step(&mut log, 1, detached(2, 0));
    log.declare_down(1, 3, 0);
    restart(&mut log);
    assert_eq!(closed(&step(&mut log, 2, log_out("phone", 10))), [socket(1)]);
    step(&mut log, 1, detached(1, 0));
    assert_eq!(log.state.sockets().map(|it| it.id()).collect::<Vec<_>>(), [socket(4), socket(5)]);
    restart(&mut log);

    let mut outcome = |change, device| step(&mut log, 1, on_device(change, "sid", device)).outcome;
    let refresh = || login(4, 9, &["a"], &json!({}), Vec::new());
    assert_eq!(outcome(first_token(6, 9), phone), Outcome::Revoked);
    assert_eq!(outcome(refresh(), phone), Outcome::Revoked);
    assert_eq!(outcome(recovery(4, &["a"], &json!({})), phone), Outcome::Revoked);
    assert_eq!(outcome(refresh(), Some("laptop")), Outcome::Applied);
    assert_eq!(outcome(first_token(6, 10), phone), Outcome::Applied);
    assert_eq!((log.state.revocations_len(), log.state.revoked_logins_len()), (0, 1));
}

#[test]
fn socket_has_the_login_of_its_newest_token() {
    let mut log = Log::at(FeatureLevel::SIXTH);
    step(&mut log, 1, on_device(first_token(1, 5), "sid", Some("old")));
    step(&mut log, 1, on_device(login(1, 5, &["a"], &json!({}), Vec::new()), "sid", Some("new")));
    assert_eq!(closed(&step(&mut log, 2, log_out("old", 10))), []);
    assert_eq!(closed(&step(&mut log, 2, log_out("new", 10))), [socket(1)]);
}

#[test]
fn socket_with_an_unknown_login_must_show_its_token_and_then_recovers() {
    let mut log = Log::at(FeatureLevel::SIXTH);
    step(&mut log, 1, first_token(1, 5));
    step(&mut log, 1, on_device(first_token(2, 5), "another claim", Some("laptop")));
    step(&mut log, 3, first_token(3, 5));
    log.declare_down(1, 3, 0);
    assert_eq!(closed(&step(&mut log, 2, log_out("phone", 10))), [socket(1), socket(2)]);
    restart(&mut log);
    for n in [1, 2, 3] {
        assert!(!log.state.allows(&socket(n).to_bits(), RightsEvent::Reclaim));
        let with = |device| on_device(recovery(n, &["a"], &json!({})), "sid", Some(device));
        assert_eq!(step(&mut log, 2, with("phone")).outcome, Outcome::Revoked);
        assert_eq!(step(&mut log, 2, with("laptop")).outcome, Outcome::Applied);
    }
    assert_eq!(closed(&step(&mut log, 2, log_out("phone", 10))), []);
}

#[test]
fn logout_of_another_device_does_not_undo_a_leave() {
    let mut log = Log::at(FeatureLevel::SIXTH);
    step(&mut log, 1, login(1, 1, &["a", "b"], &json!({}), vec![up(1, LARGE_WINDOW, &["a", "b"])]));
    step(&mut log, 1, leave(1, &["b"]));
    assert_eq!(closed(&step(&mut log, 2, log_out("phone", 10))), [socket(1)]);
    restart(&mut log);
    let recovery = on_device(recovery(1, &["a", "b"], &json!({})), "sid", Some("laptop"));
    assert_eq!(step(&mut log, 2, recovery).outcome, Outcome::Applied);
    assert_eq!(log.rooms_of_socket(1), ["a"]);
}

#[test]
fn shorter_lifetime_ends_the_revocations_of_a_release_and_revives_no_token() {
    let mut log = Log::at(FeatureLevel::FIFTH);
    let year_ms = 366 * 24 * 3600 * 1000;
    let for_a_year = |user: &str, before_ms| {
        let revoke = Revoke { user: user.into(), login: None, before_ms, keep_ms: year_ms };
        Change::Revoke(Box::new(revoke))
    };
    log.propose_all(1, 0, vec![for_a_year("ann", 10), for_a_year("bob", 20)]);
    assert_eq!(log.state.revocations_to_end(115, 100), None);
    step(&mut log, 1, Change::RaiseFeatureLevel { level: FeatureLevel::SIXTH });
    assert_eq!(log.state.revocations_to_end(109, 100), None);
    log.propose_all(1, 115, log.state.revocations_to_end(115, 100).into_iter().collect());
    restart(&mut log);
    assert_eq!(log.state.revocations_len(), 1);
    let is_revoked = |user, issued_ms| log.state.is_revoked(user_hash(user), issued_ms);
    assert!(is_revoked("ann", 9) && is_revoked("ann", 0) && is_revoked("bob", 19));
    assert!(!is_revoked("ann", 10) && !is_revoked("cem", 0));

    let end_ms = year_ms + 20;
    log.propose_all(1, end_ms, log.state.revocations_to_expire(end_ms).into_iter().collect());
    assert_eq!(log.state.revocations, Revocations::default());
}

#[test]
fn expired_revocation_still_refuses_a_token_with_a_longer_lifetime() {
    let mut log = Log::at(FeatureLevel::SIXTH);
    log.propose_all(1, 0, vec![revoke(4), log_out("phone", 10)]);
    log.propose_all(1, 500, log.state.revocations_to_expire(500).into_iter().collect());
    restart(&mut log);
    assert_eq!((log.state.revocations_len(), log.state.revoked_logins_len()), (0, 0));
    assert_eq!(log.state.login_claims().map(|it| &**it).collect::<Vec<_>>(), ["sid"]);
    let mut outcome = |issued_ms, device| {
        step(&mut log, 1, on_device(first_token(1, issued_ms), "sid", Some(device))).outcome
    };
    assert_eq!(outcome(3, "laptop"), Outcome::Revoked);
    assert_eq!(outcome(9, "phone"), Outcome::Revoked);
    assert_eq!(outcome(4, "laptop"), Outcome::Applied);
}
