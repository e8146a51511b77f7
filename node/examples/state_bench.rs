//! Measures how long the replicated state takes to apply changes, and how much memory a row needs.
//!
//! ```sh
//! cargo run --release --example state_bench [SOCKETS]
//! ```
//!
//! The default is 100,000 sockets. Each room has ten of them.
#![allow(
    clippy::print_stdout,
    clippy::disallowed_methods,
    reason = "benchmarks read the real clock and print their results"
)]

mod measure;

use std::hint::black_box;

use std::time::Duration;

use bytestring::ByteString;
use flotilla::internals::state::{Change, FeatureLevel, Packet, Pid, SocketUp, State, Target};
use flotilla::server::{Rooms, SessionId, SocketId};
use flotilla::socketio::Payload;

use measure::{Bench, resident_bytes, time};

fn main() {
    let sockets = std::env::args().nth(1).map_or(100_000, |count| count.parse().expect("a number"));
    let rooms = sockets / 10;
    let mut bench = Bench::new(State::default());
    let ids: Vec<SocketId> = (0..sockets).map(|_| SocketId::random()).collect();
    let room = |n: usize| Rooms::from([ByteString::from(format!("room-{n}"))]);

    let before = resident_bytes();
    bench.run("socket up", ids.iter().map(|id| up(*id)));
    let with_sockets = resident_bytes();
    println!("{:32} {:>9} bytes", "a socket", (with_sockets - before) / sockets);

    let join = |n: usize, id: &SocketId| Change::Join { socket: *id, rooms: room(n % rooms) };
    bench.run("join", ids.iter().enumerate().map(|(n, id)| join(n, id)));
    let grown = resident_bytes() - with_sockets;
    println!("{:32} {:>9} bytes, its tenth of a room included", "a membership", grown / sockets);

    let leave = |n: usize, id: &SocketId| Change::Leave { socket: *id, rooms: room(n % rooms) };
    bench.run("leave", ids.iter().enumerate().map(|(n, id)| leave(n, id)));
    bench.run("join again", ids.iter().enumerate().map(|(n, id)| join(n, id)));
    bench.run("packet", (0..sockets).map(|n| packet(&room(n % rooms))));

    let targets: Vec<Target> =
        (0..rooms).map(|n| Target { rooms: room(n), ..Target::default() }).collect();
    let state = &bench.state;
    time("nodes of a target", rooms, |n| {
        black_box(state.nodes_of_target("/", &targets[n]));
    });
    time("sockets of a room", rooms, |n| {
        black_box(state.matching("/", &targets[n]));
    });
    let mut bytes = Vec::new();
    time("encode a snapshot", 1, |_| bytes = state.encode());
    println!("{:32} {:>9} bytes", "the snapshot", bytes.len());
    time("decode a snapshot", 1, |_| {
        let decoded = State::decode(std::mem::take(&mut bytes));
        assert_eq!(decoded.ok().as_ref(), Some(state));
    });
    bench.run("socket gone", ids.iter().map(|id| Change::SocketGone { socket: *id, claim: 0 }));
    bench.run("socket up again", ids.iter().map(|id| up(*id)));
    time("a node's end, at level 1", 1, |_| bench.register(2));
    assert_eq!(bench.state.sockets_len(), 0);

    bench.run(
        "new level",
        std::iter::once(Change::RaiseFeatureLevel { level: FeatureLevel::LATEST }),
    );
    bench.run("socket up again", ids.iter().map(|id| up(*id)));
    time("a node's end", 1, |_| bench.register(3));
    assert_eq!(bench.state.sockets_len(), 0);
    drop_rows(&mut bench);
}

/// Drops the rows of ended sockets in several small entries, as the leader does.
fn drop_rows(bench: &mut Bench) {
    let mut view = State::default();
    let (mut entries, mut sum, mut longest) = (0, Duration::ZERO, Duration::ZERO);
    while bench.state.has_ended_sockets() {
        let change = Change::DropEndedSockets { max_dropped: 250 };
        let elapsed = bench.apply(vec![change], &mut view);
        (entries, sum, longest) = (entries + 1, sum + elapsed, longest.max(elapsed));
    }
    println!("its rows: {entries} entries, {sum:.1?} in all, {longest:.2?} at most for one");
}

fn up(socket: SocketId) -> Change {
    Change::SocketUp(Box::new(SocketUp {
        parent: 0,
        socket,
        pid: Pid::random(),
        namespace: "/".into(),
        session: SessionId::random(),
        keep_session_ms: 0,
        rooms: Rooms::new(),
        recovery: None,
    }))
}

fn packet(rooms: &Rooms) -> Change {
    let payload = Payload { json: r#"["msg",{"n":1}]"#.into(), attachments: Vec::new() };
    let target = Target { rooms: rooms.clone(), ..Target::default() };
    let packet = Packet { namespace: "/".into(), target, payload, ack: None, uncompressed: false };
    Change::Packet(Box::new(packet))
}
