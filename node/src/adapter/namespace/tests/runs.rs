//! Tests of the runs of packets that other nodes have proposed.

use super::*;
use crate::adapter::delivery::handle_run;
use crate::adapter::packets::projection::{Part, Projector};
use crate::state::{LogPosition, Owner};

const LAST: LogPosition = LogPosition { index: 1_000, position: 9 };

/// Delivers a run that ends at [`LAST`]. Each event has its number in the run as its name.
fn deliver(adapter: &Arc<Adapter>, targets: Vec<Target>) {
    let packet = |(number, target): (usize, Target)| {
        adapter.packet(target, event(&number.to_string()), EmitFlags::default(), None)
    };
    let changes = Change::into_runs(targets.into_iter().enumerate().map(packet).collect());
    let [Change::Packets(run)] = &changes[..] else { panic!("no run: {changes:?}") };
    handle_run(adapter, LAST, run, Owner { node: 7, incarnation: 7 });
}

#[tokio::test]
async fn socket_gets_its_packets_of_a_run_in_order() {
    let node = Node::start(1).await;
    let socket = node.connect().await;
    node.adapter.join(socket.id, rooms("a")).await.unwrap();
    let own = rooms(socket.id.as_str());
    let targets = vec![
        room("other"),
        room("a"),
        Target::default(),
        Target { except: own.clone(), ..room("a") },
        Target { rooms: ["other".into(), "a".into()].into_iter().collect(), ..Target::default() },
        room("other"),
        Target::by_id(own),
    ];
    deliver(&node.adapter, targets);
    assert_eq!(take(&socket), [1, 2, 4, 6].map(|number| format!(r#"42["{number}"]"#)));
}

#[tokio::test]
async fn packets_without_recipients_count_as_delivered() {
    let node = Node::start(1).await;
    let recovery = Some((RecoveryConfig::default(), WindowLimit::Own));
    let cluster = &node.adapter.cluster;
    let adapter = cluster.adapter_with_window(&"/kept".into(), DeliveryMode::Replicated, recovery);
    let inexact = Target { except: rooms("muted"), ..room("a") };
    let exact = Target { except: rooms(SocketId::random().as_str()), ..room("a") };
    deliver(&adapter, vec![room("a"), inexact, exact]);
    let recovery = adapter.recovery.as_ref().unwrap();
    assert_eq!(*recovery.delivered(), LAST);
    assert_eq!(recovery.progress(LAST).last_inexact, LAST.before());
}

#[tokio::test]
async fn projector_gets_the_packets_of_rooms_without_members() {
    struct ToRoomA;
    impl Projector for ToRoomA {
        fn handle_room(&self, _room: &ByteString, _is_there: bool) {}

        fn project(&self, _room: &str, payload: &Payload) -> Vec<Part> {
            vec![Part { key: 0, rooms: rooms("a"), payload: payload.clone() }]
        }

        fn project_for(&self, _room: &str, _payload: &Payload, _rooms: &[&str]) -> Vec<Part> {
            Vec::new()
        }
    }
    let node = Node::start(1).await;
    let socket = node.connect().await;
    node.adapter.join(socket.id, rooms("a")).await.unwrap();
    node.adapter.project("some/", Arc::new(ToRoomA));
    deliver(&node.adapter, vec![room("other"), room("some/room")]);
    assert_eq!(take(&socket), [r#"42["1"]"#]);
}
