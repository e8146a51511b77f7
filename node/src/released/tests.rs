//! Tests that the closed types say what they said in the releases.

use futures_util::FutureExt as _;

use super::changes::{Change, Proposal};
use super::effects::{Effect, Outcome};
use crate::errors::ErrorKind;
use crate::raft::{ProposeError, Receipt};
use crate::socketio::Payload;
use crate::state::{FeatureLevel, NodeUp, Owner, Packet, SessionId, State, Target, open};

#[test]
fn kinds_keep_their_names_numbers_and_levels() {
    let last = Change::DropEndedSockets { max_dropped: 1 };
    assert_eq!((last.kind(), last.since(), last.is_wide()), (21, FeatureLevel::SECOND, false));
    assert_eq!((Change::KINDS[0], Change::KINDS[21]), ("node_up", "drop_ended_sockets"));
}

#[test]
fn state_takes_and_returns_the_closed_types() {
    let (mut state, mut applied, session) = (State::default(), Vec::new(), SessionId::random());
    let up = NodeUp { boot: 1, name: "n".into(), address: "a:1".into(), version: "0".into() };
    let put =
        |value: &str| Change::SessionPut { session, expected: 0, salt: 0, value: value.into() };
    for (incarnation, changes) in
        [(0, vec![Change::NodeUp(Box::new(up))]), (1, vec![put("[]"), put("{}")])]
    {
        let proposal = Proposal { node: 1, incarnation, first_seq: 1, stamp_ms: 0, changes };
        state.apply(incarnation + 1, proposal, &mut applied);
    }
    assert_eq!(
        applied[0].effects[..],
        [Effect::NodeUp { owner: Owner { node: 1, incarnation: 1 } }]
    );
    assert_eq!(applied[1].outcome, Outcome::Conflict { revision: 0, value: "{}".into() });
    let Outcome::Written { revision } = applied[2].outcome else { panic!("{applied:?}") };
    let expired: Vec<Change> = state.expired_sessions(u64::MAX).collect();
    assert_eq!(expired, [Change::SessionExpired { session, revision }]);
}

#[test]
fn state_returns_one_effect_for_each_packet() {
    let (mut state, mut applied) = (State::default(), Vec::new());
    let up = NodeUp { boot: 1, name: "n".into(), address: "a:1".into(), version: "0".into() };
    let packets = ["a", "b", "c"].map(|room| {
        Box::new(Packet {
            namespace: "/".into(),
            target: Target { rooms: [room.into()].into(), ..Target::default() },
            payload: Payload::event(room, "", Vec::new()),
            ack: None,
            uncompressed: false,
        })
    });
    for (incarnation, changes) in
        [(0, vec![Change::NodeUp(Box::new(up))]), (1, packets.clone().map(Change::Packet).into())]
    {
        applied.clear();
        let proposal = Proposal { node: 1, incarnation, first_seq: 1, stamp_ms: 0, changes };
        state.apply(incarnation + 1, proposal, &mut applied);
    }
    let sender = Owner { node: 1, incarnation: 1 };
    let expected = (1..).zip(packets.map(|packet| vec![Effect::Packet(packet, sender)]));
    assert!(applied.iter().map(|it| (it.seq, it.effects.to_vec())).eq(expected), "{applied:?}");
}

#[test]
fn newer_results_become_the_variants_that_stood_for_them() {
    for (result, released) in [
        (Ok(open::Outcome::RoomNameTooLong), Ok(Outcome::TooManyRooms)),
        (Ok(open::Outcome::SocketExists), Ok(Outcome::UnknownSocket)),
        (Err(ErrorKind::Gone), Err(ProposeError::NoQuorum)),
        (Err(ErrorKind::QueueFull), Err(ProposeError::Overloaded)),
        (Err(ErrorKind::ChangeTooLarge), Err(ProposeError::Overloaded)),
    ] {
        assert_eq!(Receipt::resolved(result).now_or_never(), Some(released));
    }
}
