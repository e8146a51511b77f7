//! The built-in application `admin`: the server side of `@socket.io/admin-ui`, Socket.IO's
//! official page to look into a server.
//!
//! Admins connect to the namespace [`NAMESPACE`] of any node, and see the clients of all nodes:
//!
//! 1. `login.rs` checks the password.
//! 2. The node of the admin polls all nodes for updates (`update_poller.rs`).
//! 3. Each node records what happens to its sockets, while it is asked (`recorder.rs`).
//! 4. `admin_commands.rs` runs the commands of the admin.
//!
//! While no admin is connected, nodes neither poll nor record.

mod admin_commands;
mod config;
pub(super) mod hidden_values;
mod icons;
pub(crate) mod journal;
mod login;
mod recorder;
mod server_stats;
mod ui_events;
mod ui_files;
mod update_poller;

use std::future::{Ready, ready};
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::debug;

pub(crate) use config::MIN_PASSWORD_BYTES;
pub use config::{AdminUiConfig, AdminUiMode};
pub(crate) use ui_files::add_pages;

use crate::adapter::DeliveryMode;
use crate::protocol::socketio::from_ack;
use crate::server::{AckError, Io, NamespaceHandle, ServerEvent, Socket};
use login::{Logins, NewSession, SessionHash};
use recorder::{Recorder, UpdateRequest};
use update_poller::UpdatePoller;

/// The namespace that the page connects to by default.
pub const NAMESPACE: &str = "/admin";

/// The server-side event that asks a node for an update.
const GET_UPDATE: &str = "news";

/// The server-side event that asks a node for a login session.
const FIND_SESSION: &str = "find_session";

/// How long a node waits for the answers of the others. The admins of this node see nothing new
/// meanwhile.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// What the page offers to admins who may change something.
const COMMANDS: [&str; 7] =
    ["EMIT", "JOIN", "LEAVE", "DISCONNECT", "MJOIN", "MLEAVE", "MDISCONNECT"];

/// Registers the namespace for admins, and the hooks that observe all other namespaces. Call it
/// after the application has registered its namespaces. The page shows `node_name`.
pub fn register(io: &Io, config: &AdminUiConfig, node_name: &str) {
    let is_declared = io.has_namespace(NAMESPACE);
    let admins =
        if is_declared { io.of(NAMESPACE) } else { io.of_mode(NAMESPACE, DeliveryMode::Direct) };
    let recorder = Arc::new(Recorder::new(config.mode, node_name));
    let admin_connected = Arc::new(Notify::new());
    admit_admins(&admins, config, admin_connected.clone());
    if !config.readonly {
        admin_commands::register(&admins);
    }
    let asked = recorder.clone();
    admins.on_server_event(GET_UPDATE, move |event: ServerEvent| {
        match event.data::<UpdateRequest>() {
            Ok(request) => {
                let update = asked.answer(event.io(), &request);
                answer(event, &update)
            }
            // A later version may ask in another way. Such a request gets no answer.
            Err(_) => ready(()),
        }
    });
    if recorder.shows_sockets() {
        observe_namespaces(io, &recorder);
    }
    let poller = UpdatePoller { io: io.clone(), admins, recorder, admin_connected };
    io.cluster().spawn(poller.run());
}

fn admit_admins(admins: &NamespaceHandle, config: &AdminUiConfig, admin_connected: Arc<Notify>) {
    let logins = Arc::new(Logins::new(config));
    let (checked, asked) = (logins.clone(), logins);
    admins.with(move |socket: Socket| {
        let logins = checked.clone();
        async move { logins.admit(&socket).await }
    });
    admins.on_server_event(FIND_SESSION, move |event: ServerEvent| {
        let hash = event.data::<(SessionHash,)>().ok();
        answer(event, hash.and_then(|(hash,)| asked.find(&hash, Instant::now())))
    });
    let features = features(config);
    admins.on_connect(move |socket: Socket| {
        if let Some(session) = socket.extension::<NewSession>() {
            socket.emit("session", &session.0);
        }
        socket.emit("config", json!({"supportedFeatures": features}));
        admin_connected.notify_one();
        ready(())
    });
}

/// The features of the protocol that the page may use.
fn features(config: &AdminUiConfig) -> Vec<&'static str> {
    let mut features = vec!["AGGREGATED_EVENTS"];
    if config.mode == AdminUiMode::Development {
        features.push("ALL_EVENTS");
    }
    if !config.readonly {
        features.extend(COMMANDS);
    }
    features
}

fn observe_namespaces(io: &Io, recorder: &Arc<Recorder>) {
    // Clients can connect to `/` in any case, but no hook reports it as a new namespace.
    io.of("/");
    for namespace in io.namespaces() {
        recorder.observe(&namespace);
    }
    let recorder = recorder.clone();
    io.on_new_namespace(move |namespace| recorder.observe(&namespace));
}

fn answer(event: ServerEvent, args: impl Serialize) -> Ready<()> {
    if let Err(error) = event.answer(args) {
        debug!(%error, "cannot answer an admin UI request of another node");
    }
    ready(())
}

/// Asks the application on all other nodes, and returns the answers that come in time.
async fn ask_others<T: DeserializeOwned>(
    admins: &NamespaceHandle,
    event: &str,
    args: impl Serialize,
) -> Vec<T> {
    let asked = admins.server_side_emit_with_ack(event, args).timeout(ANSWER_TIMEOUT);
    let answers = match asked.await {
        Ok(answers) | Err(AckError::Partial { answers }) => answers,
        Err(_) => Vec::new(),
    };
    answers.iter().filter_map(|answer| from_ack(answer).ok()).collect()
}
