//! Simulates a client of workers, in place of the transport. It sends numbered events with acks.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use flotilla::engineio::{CloseReason, Message};
use flotilla::random;
use flotilla::server::{Handshake, Io};
use flotilla::transport::Accept as _;
use tokio::time::{Instant, sleep, sleep_until};

use super::journal::Journal;
use crate::{client, frames};

/// Connects again whenever a connection ends.
pub(super) async fn run(io: Io, place: usize, journal: Journal) {
    while io.ready().is_err() {
        sleep(Duration::from_millis(200)).await;
    }
    // Otherwise the first worker would get all clients, and an outage of the other would move none.
    sleep(Duration::from_secs(1)).await;
    loop {
        if io.ready().is_ok() {
            talk(&io, place, &journal).await;
        }
        sleep(Duration::from_millis(200)).await;
    }
}

async fn talk(io: &Io, place: usize, journal: &Journal) {
    let handshake = Handshake {
        sid: format!("place{place}").into(),
        address: ([127, 0, 0, 1], 1).into(),
        secure: false,
        issued_ms: 0,
        url: "/".into(),
        headers: Box::default(),
        extensions: http::Extensions::new(),
    };
    let outbox = client::outbox();
    let mut handler = io.accept(Arc::new(handshake), outbox.clone());
    handler.handle_message(Message::Text("0".into()));
    let (mut connection, mut next_event) = (None, Instant::now());
    while outbox.closing().is_none() {
        let deadline = handler.deadline();
        tokio::select! {
            biased;
            _ = poll_fn(|context| outbox.poll_pending(context)) => drop(handler.handle_wake()),
            () = sleep_until(deadline.unwrap_or(next_event)), if deadline.is_some() => {
                handler.handle_deadline(Instant::now());
            }
            () = sleep_until(next_event) => {
                next_event += Duration::from_millis(20 + random::number() % 160);
                if let Some((own, number)) = connection.zip(connection.and_then(|own| journal.say(own))) {
                    handler.handle_message(Message::Text(format!("2{number}[\"say\",[{own},{number}]]").into()));
                }
            }
        }
        let mut pending = VecDeque::new();
        outbox.take_pending(&mut pending);
        for text in pending.iter().flat_map(|encoded| frames::texts(encoded.frames())) {
            match (text.split_at(2), connection) {
                (("40", _), None) => connection = Some(journal.connect(place)),
                (("42", event), Some(own)) => {
                    let (_name, label, link): (String, _, _) =
                        serde_json::from_str(event).expect("the worker's event");
                    journal.hear(own, label, link);
                }
                (("43", ack), Some(own)) => {
                    let number = ack.trim_end_matches("[]").parse().expect("an empty ack");
                    journal.ack(own, number, io.ready().is_ok());
                }
                // A refusal or a disconnect.
                (("41" | "44", _), _) => outbox.close(CloseReason::TransportClose),
                _ => panic!("{text:?} is no packet for this client"),
            }
        }
    }
    handler.handle_close(outbox.closing().unwrap_or(CloseReason::TransportClose));
    connection.into_iter().for_each(|own| journal.end(own));
}
