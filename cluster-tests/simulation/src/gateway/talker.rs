//! Simulates a client that stays as long as it can, and sends numbered events with acks.

use std::sync::atomic::Ordering;
use std::time::Duration;

use flotilla::internals::random;
use flotilla::internals::transport::Accept as _;
use flotilla::server::Io;
use tokio::time::Instant;

use super::Setup;
use super::room_jobs::STALE;
use crate::connection::{Connection, Received};

/// The room that the `connection` handler of a talker joins.
pub(super) const WELCOMED: &str = "welcomed";

/// Talks until the server ends the socket.
pub(super) async fn talk(connection: &mut Connection, io: &Io, place: usize, setup: &Setup) {
    let journal = &setup.journal;
    connection.send("0");
    let mut own = None;
    let mut question = None;
    let mut sent_echoes = 0;
    let mut last_echo = 0;
    let mut next_event = Instant::now();
    loop {
        match (connection.next(next_event).await, own) {
            (None, _) => {
                let is_busy = setup.is_busy.load(Ordering::Relaxed);
                let pause_ms = if is_busy { 4 } else { 20 + random::number() % 160 };
                next_event += Duration::from_millis(pause_ms);
                if let Some(id) = question.take() {
                    connection.send(&format!("3{id}[]"));
                }
                if let Some((own, number)) = own.zip(own.and_then(|own| journal.say(own))) {
                    connection.send(&format!("2{number}[\"say\",[{own},{number}]]"));
                }
            }
            (Some(Received::Connect(socket)), None) => {
                if !io.to(WELCOMED).all_sockets().iter().any(|id| socket["sid"] == id.as_str()) {
                    journal.violate_if_calm(format!("place {place} is connected before its join"));
                }
                own = Some(journal.connect(place));
            }
            // Half of the questions get no answer.
            (Some(Received::Event(_, Some(id))), _) => {
                question = id.is_multiple_of(2).then_some(id)
            }
            (Some(Received::Event(event, None)), Some(own)) => {
                let (name, label, link): (String, (usize, usize), String) =
                    serde_json::from_value(event).expect("the worker's event");
                if name == "tick" {
                    journal.hear_tick(own, label, setup.has_placement);
                } else if name == "late" {
                    journal.hear_step(own, label, setup.has_placement);
                    if let Ok(handled @ 1..) = link.parse::<usize>()
                        && !journal.has_heard(own, (own, handled - 1))
                    {
                        journal.violate_if_calm(format!("a reply to {own} overtook an emit"));
                    }
                } else if name == "echoed" {
                    let violation = format!("{own} got echo {} after echo {last_echo}", label.0);
                    if label.0 <= last_echo {
                        journal.violate(violation);
                    } else if label.0 > last_echo + 1 {
                        journal.violate_if_calm(violation);
                    }
                    last_echo = label.0;
                } else if name == STALE {
                    if label.0 == own {
                        journal
                            .violate_if_calm(format!("a job reached the old members of {link:?}"));
                    }
                } else {
                    journal.hear(own, label, link);
                }
            }
            (Some(Received::Ack(_, number)), Some(own)) => {
                journal.ack(own, number, io.ready().is_ok());
                // The only immediate effect of this event is a reply.
                if number.is_multiple_of(3) {
                    sent_echoes += 1;
                    connection.send(&format!("2[\"echo\",{sent_echoes}]"));
                }
            }
            (Some(Received::Closed), _) => return,
            // The official client would not come back after a refusal or a disconnect.
            (Some(packet), _) => return journal.violate(format!("place {place} got {packet:?}")),
        }
    }
}
