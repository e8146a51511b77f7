//! Runs a node with a gateway, two talkers and a visitor, and stops it as a drain does.

use std::sync::{Arc, Weak};
use std::time::Duration;

use flotilla::apps::gateway::Placement;
use flotilla::config::RecoveryConfig;
use flotilla::internals::gateway::{SimulatedGateway, stop_pacing_ends};
use flotilla::internals::net::BoxedIo;
use flotilla::internals::transport::Accept as _;
use flotilla::server::Io;
use futures_util::future::join_all;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use turmoil::net::TcpListener;

use super::{
    ClientKind, Setup, WORKER_PORT, now_ms, room_jobs, subscribers, talker, users, visitor,
};
use crate::connection::Connection;
use crate::machine::{Machine, name};

const PAUSE: Duration = Duration::from_millis(200);

pub(super) async fn run(setup: Arc<Setup>, machine: Arc<Machine>) -> turmoil::Result {
    let started_ms = now_ms();
    let backbone = machine.start(&TaskTracker::new()).await?;
    let has_visitors = setup.clients == ClientKind::TalkersAndVisitors;
    let recovery = RecoveryConfig {
        max_age: Duration::from_secs(if has_visitors { 2 } else { 60 }),
        max_bytes: 1 << 20,
        skip_middlewares: setup.skips_middlewares,
    };
    let mut config = machine.config.clone();
    config.base.namespaces.entry(visitor::SIDE.to_owned()).or_default().recovery = Some(recovery);
    let io = flotilla::internals::parts::new_server(&backbone, &config);
    let placement = setup.has_placement.then_some(Placement::Single);
    let gateway = SimulatedGateway::start(&io, placement);
    let listener = TcpListener::bind(("0.0.0.0", WORKER_PORT)).await?;
    let leave = setup.clients_leave.child_token();
    let places = [Some(machine.number * 2), Some(machine.number * 2 + 1), None];
    let clients = async {
        match setup.clients {
            ClientKind::Users => users::run(&setup, &io, machine.number, started_ms, &leave).await,
            ClientKind::Subscribers => {
                subscribers::run(&setup, &io, &backbone.raft, machine.number, &leave).await;
            }
            ClientKind::TalkersAndVisitors => {
                let clients = join_all(places.map(|place| run_clients(&setup, &io, place, &leave)));
                // Two at a time, so that jobs share barriers.
                let jobs = join_all([(); 2].map(|()| run_jobs(&setup, &io, &gateway)));
                tokio::join!(biased; clients, leave.run_until_cancelled(jobs));
            }
        }
    };
    let stop = async {
        setup.node_stops[machine.number].notified().await;
        backbone.raft.announce_drain().await;
        stop_pacing_ends(&io);
        gateway.move_workers();
        sleep(PAUSE).await;
        leave.cancel();
    };
    let mut life = Box::pin(async {
        tokio::join!(biased; clients, stop);
        gateway.finish().await;
        backbone.raft.drain().await;
    });
    loop {
        tokio::select! {
            biased;
            () = &mut life => break,
            accepted = listener.accept() => gateway.serve_worker(BoxedIo::new(accepted?.0)),
            () = sleep(PAUSE) => {
                setup.journal.note_leftovers(&name(machine.number), || gateway.leftovers());
            }
        }
    }
    *machine.raft.lock().expect("nothing panics while it holds it") = Weak::new();
    std::future::pending().await
}

async fn run_jobs(setup: &Setup, io: &Io, gateway: &SimulatedGateway) {
    while io.ready().is_err() {
        sleep(PAUSE).await;
    }
    // A barrier skips the nodes to which this one has no link yet.
    sleep(4 * PAUSE).await;
    room_jobs::run(setup, io, gateway).await;
}

/// Runs the talkers of a place one after the other, or visitors.
async fn run_clients(setup: &Setup, io: &Io, place: Option<usize>, leave: &CancellationToken) {
    let journal = &setup.journal;
    while io.ready().is_err() && !leave.is_cancelled() {
        sleep(PAUSE).await;
    }
    // Otherwise the first worker would get all clients, and an outage of the other would move none.
    sleep(4 * PAUSE).await;
    while leave.run_until_cancelled(sleep(PAUSE)).await.is_some() {
        if io.ready().is_err() {
            continue;
        }
        let opened = leave.run_until_cancelled(Connection::open_with_worker(io)).await;
        let Some(mut connection) = opened.flatten() else { continue };
        if let Some(place) = place {
            let talk = talker::talk(&mut connection, io, place, setup);
            if leave.run_until_cancelled(talk).await.is_some() && setup.is_seamless {
                journal.violate_if_calm(format!("the client at place {place} was closed"));
            }
            journal.end(place);
        } else {
            leave.run_until_cancelled(visitor::visit(&mut connection, setup)).await;
        }
        connection.close();
    }
}
