//! Carries out the calls that count sockets: `rooms`, and `emit` with `count`.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};

use super::call_error::CallError;
use super::calls::{Recipients, RoomPage, Write};
use super::{Answer, Push};
use crate::server::room_names::{PREFIX, name_for_worker};
use crate::state::{RoomSize, State};
use crate::util::errors::ErrorKind;

impl Push {
    /// Counts after the commit, because this node has then applied all earlier joins.
    pub(super) async fn emit_and_count(
        &self,
        to: Recipients,
        emit: Write,
        once: Option<([u8; 16], u64)>,
    ) -> Result<Answer, CallError> {
        let (namespace, target) = (to.namespace.clone(), to.target.clone());
        let answer = self.write(to, emit, once).await?;
        if answer.fields.contains_key("repeated") {
            return Ok(answer);
        }
        let state = self.io.cluster().view();
        let count =
            move || target.map_or(0, |target| state.target_size(&namespace, &target).connected);
        // The emit has happened, so a stopping node must not respond with an error.
        Ok(match tokio::task::spawn_blocking(count).await {
            Ok(count) => answer.with("recipients", count),
            Err(_cancelled) => answer,
        })
    }

    pub(super) async fn rooms(&self, to: Recipients, page: RoomPage) -> Result<Answer, CallError> {
        self.require_member(true)?;
        let state = self.io.cluster().view();
        let listed = tokio::task::spawn_blocking(move || list(&state, &to.namespace, &page));
        listed.await.map_err(|_cancelled| ErrorKind::Draining.into())
    }
}

fn list(state: &State, namespace: &str, RoomPage { prefix, first, limit }: &RoomPage) -> Answer {
    let mut rooms = BTreeMap::<String, RoomSize>::new();
    // Beside workers, a name that looks like a socket id is stored with `PREFIX`.
    for stored in ["", PREFIX] {
        let (prefix, first) = ([stored, prefix].concat(), [stored, first].concat());
        let found = state.room_sizes(namespace, &prefix, &first);
        let found = found.filter(|(name, _)| *name_for_worker(name) == name[stored.len()..]);
        for (name, size) in found.take(limit + 1) {
            let sum = rooms.entry(name_for_worker(name).to_owned()).or_default();
            sum.connected += size.connected;
            sum.detached += size.detached;
        }
    }
    let next = rooms.keys().nth(*limit).map(|name| URL_SAFE_NO_PAD.encode(name));
    let rows = rooms.iter().take(*limit).map(
        |(room, size)| json!({"room": room, "sockets": size.connected, "offline": size.detached}),
    );
    Answer::default().with("rooms", rows.collect::<Value>()).with("next", next)
}
