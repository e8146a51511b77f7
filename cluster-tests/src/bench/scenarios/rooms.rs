//! Measures messages to single clients, and to small rooms with members on several servers.

use std::cell::Cell;
use std::io;

use super::{measure, requests};
use crate::bench::fleet::Fleet;
use crate::bench::{Plan, Row};

const CLIENTS: usize = 1000;
const ROOM_SIZE: usize = 10;
const ROOM_DELIVERIES_PER_SECOND: u32 = 10_000;
const PAIRS: usize = 50;
const DIRECT_PER_SECOND: u32 = 1000;
/// The mean over a reply, a private message and a room emit.
const BLEND_DELIVERIES_PER_EMIT: u32 = (1 + 1 + ROOM_SIZE as u32) / 3;
const BLEND_DELIVERIES_PER_SECOND: u32 = 4000;

pub(super) async fn paced(plan: &Plan) -> io::Result<Row> {
    let fleet = connect(plan).await?;
    let per_second = plan.rate.unwrap_or(ROOM_DELIVERIES_PER_SECOND).div_ceil(ROOM_SIZE as u32);
    measure::steady("room", plan, fleet, async |fleet, stop| {
        // Cycle through the rooms. In each cycle, the next member of each room sends.
        let rooms = fleet.links.len() / ROOM_SIZE;
        measure::paced(per_second, stop, |turn| {
            let member = turn / rooms % ROOM_SIZE;
            send_to_own_room(fleet, turn % rooms * ROOM_SIZE + member);
        })
        .await;
    })
    .await
}

pub(super) async fn closed_loop(plan: &Plan) -> io::Result<Row> {
    let fleet = connect(plan).await?;
    measure::steady("rooms-max", plan, fleet, async |fleet, stop| {
        // Every member sends, so that a room has as many packets on their way as members.
        let first = 0..fleet.links.len();
        measure::in_flight(fleet, first, stop, |sender| send_to_own_room(fleet, sender)).await;
    })
    .await
}

pub(super) async fn direct_messages(plan: &Plan) -> io::Result<Row> {
    let fleet = connect_pairs(plan).await?;
    measure::steady("dm", plan, fleet, async |fleet, stop| send_in_pairs(plan, fleet, stop).await)
        .await
}

/// Each client sends `dm` to its own id, which the applications handle as `socket.emit`.
pub(super) async fn own_messages(plan: &Plan) -> io::Result<Row> {
    let fleet = connect_pairs(plan).await?;
    measure::steady("own", plan, fleet, async |fleet, stop| {
        measure::paced(plan.rate.unwrap_or(DIRECT_PER_SECOND), stop, |turn| {
            let sender = turn % fleet.links.len();
            send_to_client(fleet, sender, sender);
        })
        .await;
    })
    .await
}

/// Replies, private messages and room emits take turns.
pub(super) async fn blend(plan: &Plan) -> io::Result<Row> {
    // The check of a common order needs receivers that all get the same messages. Here each room
    // has only one sender, so the check of each sender's order covers it.
    let fleet = connect_to_rooms(plan).await?;
    let deliveries = plan.rate.unwrap_or(BLEND_DELIVERIES_PER_SECOND);
    let per_second = deliveries.div_ceil(BLEND_DELIVERIES_PER_EMIT);
    measure::steady("blend", plan, fleet, async |fleet, stop| {
        let rooms = fleet.links.len() / ROOM_SIZE;
        measure::paced(per_second, stop, |turn| {
            // Each kind has its own sender, so that no receiver sees gaps in a sender's numbers.
            let first = turn / 3 % rooms * ROOM_SIZE;
            match turn % 3 {
                0 => send_to_client(fleet, first, first),
                1 => send_to_client(fleet, first + 1, first + 2),
                _ => send_to_own_room(fleet, first + 3),
            }
        })
        .await;
    })
    .await
}

/// The row has the latency of the acks. Its rate and its CPU time are for each message.
pub(super) async fn acks_beside_messages(plan: &Plan) -> io::Result<Row> {
    let askers = Fleet::connect(plan, plan.urls.len()).await?;
    let fleet = connect_pairs(plan).await?;
    let row = measure::steady("ack", plan, fleet, async |fleet, stop| {
        let asking = async {
            tokio::time::sleep(plan.warm_up).await;
            requests::occasional_echo(&askers, stop).await;
        };
        tokio::join!(asking, send_in_pairs(plan, fleet, stop));
    })
    .await?;
    let mut row = row.latency(&askers.inbox.latencies());
    row.lost += askers.inbox.counts().lost();
    askers.close().await;
    Ok(row)
}

// Consecutive clients connect to different servers, if there is more than one.
async fn connect_pairs(plan: &Plan) -> io::Result<Fleet> {
    let pairs = plan.clients.map_or(PAIRS, |clients| (clients / 2).max(1));
    Fleet::connect(plan, pairs * 2).await
}

async fn send_in_pairs(plan: &Plan, fleet: &Fleet, stop: &Cell<bool>) {
    measure::paced(plan.rate.unwrap_or(DIRECT_PER_SECOND), stop, |turn| {
        let sender = turn * 2 % fleet.links.len();
        send_to_client(fleet, sender, sender + 1);
    })
    .await;
}

fn send_to_client(fleet: &Fleet, sender: usize, receiver: usize) {
    fleet.send(sender, "dm", &format!("\"{}\",", fleet.links[receiver].id), 1);
}

// Consecutive clients share a room and connect to different servers.
async fn connect_to_rooms(plan: &Plan) -> io::Result<Fleet> {
    let rooms = (plan.clients.unwrap_or(CLIENTS) / ROOM_SIZE).max(1);
    let fleet = Fleet::connect(plan, rooms * ROOM_SIZE).await?;
    fleet.join(room).await?;
    Ok(fleet)
}

// Also expects the members of each room to see one common order.
async fn connect(plan: &Plan) -> io::Result<Fleet> {
    let fleet = connect_to_rooms(plan).await?;
    for room in 0..fleet.links.len() / ROOM_SIZE {
        if plan.one_order {
            fleet.inbox.group(room * ROOM_SIZE..(room + 1) * ROOM_SIZE);
        }
    }
    Ok(fleet)
}

fn send_to_own_room(fleet: &Fleet, sender: usize) {
    fleet.send(sender, "room", &format!("\"{}\",", room(sender)), ROOM_SIZE as u32);
}

fn room(client: usize) -> String {
    format!("room-{}", client / ROOM_SIZE)
}
