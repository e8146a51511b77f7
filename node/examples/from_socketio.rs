//! A small Socket.IO application that was ported from Node.js. `docs/rust/migrating-from-socketio.md`
//! shows the original.

use std::process::ExitCode;

use flotilla::Program;
use flotilla::config::{CookieConfig, CorsConfig, Origins};
use flotilla::prelude::*;
use http::HeaderValue;
use serde_json::Value;

/// The options that the original passes to `new Server`. They could also be in the settings file.
pub(crate) fn options(config: &mut FullConfig) {
    let engine = &mut config.base.engine;
    let origin = Origins::One("https://app.example".to_owned());
    engine.cors = Some(CorsConfig { origin, credentials: true, ..CorsConfig::default() });
    engine.cookie = Some(CookieConfig::default());
}

pub(crate) fn votes(io: &Io) {
    io.engine().on_initial_headers(|headers, _request| {
        headers.insert("x-served-by", HeaderValue::from_static("votes"));
    });
    io.of("/")
        .with(async |socket: Socket| {
            let auth: Value = socket.auth().unwrap_or_default();
            if auth["name"].is_string() { Ok(()) } else { Err(ConnectError::new("who are you?")) }
        })
        .on("follow", async |socket: Socket, Data(poll): Data<String>, ack: Ack| {
            let followed = socket.join(poll).await;
            ack.send(followed.is_ok())
        })
        .on("vote", async |io: Io, Data((poll, choice)): Data<(String, String)>| {
            io.to(poll).emit("voted", choice);
        })
        .on("count", async |io: Io, Data(poll): Data<String>, ack: Ack| {
            ack.send(io.to(poll).fetch_sockets().len())
        })
        .on_disconnect(async |socket: Socket, Reason(reason): Reason| {
            socket.broadcast().emit("left", (socket.id(), reason));
        });
}

fn main() -> ExitCode {
    Program::new().configure(options).main(votes)
}
