//! Simulates a worker. It answers each event with an emit to all clients and an ack.

use std::time::Duration;

use futures_util::{SinkExt as _, StreamExt as _};
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::Message;
use turmoil::net::TcpStream;

use super::{MACHINES, WORKER_PORT};
use crate::machine::name;

/// Dials one machine after the other, whenever a link ends.
pub(super) async fn run(worker: &str, first_machine: usize) -> turmoil::Result {
    let mut machine = first_machine;
    for link in 0_u64.. {
        let mut was_welcome = false;
        let _ended = serve(worker, &format!("{worker}.{link}"), machine, &mut was_welcome).await;
        // At the start, the worker waits for its own machine.
        if was_welcome || machine != first_machine {
            machine = (machine + 1) % MACHINES;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

async fn serve(
    worker: &str,
    link: &str,
    machine: usize,
    was_welcome: &mut bool,
) -> turmoil::Result {
    let stream = TcpStream::connect((name(machine), WORKER_PORT)).await?;
    let (mut stream, _) = tokio_tungstenite::client_async("ws://node/v1/workers", stream).await?;
    stream.send(json!({"version": 1, "name": worker}).to_string().into()).await?;
    while let Some(message) = stream.next().await {
        let Message::Text(text) = message? else { continue };
        *was_welcome = true;
        let frames = &serde_json::from_str::<Vec<Value>>(&text)?[1..];
        let mut answer = vec![json!(0)];
        for frame in frames {
            let socket = &frame[1];
            match frame[0].as_str() {
                Some("connect") => {
                    answer.extend([json!(["join", socket, ["all"]]), json!(["accept", socket])]);
                }
                Some("event") => answer.extend([
                    json!(["emit", "/", ["all"], [], ["said", frame[2][1], link], 0, 0, 0, 0]),
                    json!(["ack", socket, [], 0, frame[4]]),
                ]),
                _ => {}
            }
        }
        answer.push(json!(["done", frames.len()]));
        stream.send(Value::from(answer).to_string().into()).await?;
    }
    Ok(())
}
