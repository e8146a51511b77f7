//! A chat application on the server API: clients have names, enter rooms, send messages and ask
//! questions.
//!
//! ```sh
//! cargo run --example chat -- --config node/examples/chat.toml
//! ```
//!
//! It accepts the same settings as the program `flotilla`, so you can also start several nodes as a
//! cluster.

use std::process::ExitCode;
use std::time::Duration;

use flotilla::prelude::*;
use serde::Deserialize;
use serde_json::{Value, json};

#[derive(Deserialize)]
struct Login {
    name: String,
}

fn chat(io: &Io) {
    io.of("/chat")
        .with(async |socket: Socket| match socket.auth::<Login>() {
            Ok(login) if !login.name.is_empty() => Ok(()),
            _ => Err(ConnectError::with_data("no name", json!({"hint": "auth: {name}"}))),
        })
        .on_connect(async |socket: Socket, Auth(login): Auth<Login>| {
            let name = login.name.clone();
            socket.session().update(move |session| {
                session.insert("name".to_owned(), name.clone().into());
            });
            socket.broadcast().emit("joined", &login.name);
        })
        .on("enter", async |socket: Socket, Data(room): Data<String>, ack: Ack| {
            // If this succeeds, the client gets everything that any node sends to the room.
            let entered = socket.join(room).await;
            ack.send(entered.is_ok()).expect("a bool is JSON");
        })
        .on("say", async |socket: Socket, Data((room, text)): Data<(String, String)>| {
            let name = socket.session().get().get("name").cloned().unwrap_or_default();
            socket.namespace().to(room).emit("said", &(name, text));
        })
        .on("typing", async |socket: Socket, Data(room): Data<String>| {
            socket.to(room).volatile().emit("typing", socket.id());
        })
        .on("whisper", async |socket: Socket, Data((name, text)): Data<(String, String)>| {
            socket.namespace().session(json!({"name": name})).emit("whispered", &text);
        })
        .on(
            "poll",
            async |socket: Socket, Data((room, question)): Data<(String, String)>, ack: Ack| {
                let asked = socket.to(room).timeout(Duration::from_secs(10));
                let answers = match asked.emit_with_ack("question", &question).await {
                    Ok(answers) | Err(AckError::Partial { answers }) => answers.len(),
                    Err(_) => 0,
                };
                ack.send(answers).expect("a number is JSON");
            },
        )
        // `on_disconnect` would be too late: the session ends with the client's last socket.
        .on_disconnecting(async |socket: Socket, Reason(reason): Reason| {
            let name = socket.session().get().get("name").cloned().unwrap_or(Value::Null);
            socket.broadcast().emit("left", &(name, reason));
        });
}

fn main() -> ExitCode {
    flotilla::main(chat)
}
