//! Tells the developer who has started the command `dev` how to use the node.

use std::io::{self, Write as _};
use std::net::SocketAddr;

use super::Node;
use crate::config::{App, FullConfig};
use crate::raft::Status;
use crate::util::system;

/// Without these, an unchanged application runs as plain Socket.IO, and prints nothing.
fn start_commands() -> String {
    // Next.js fails with the short form `-r`.
    let option = "--require @flotilla/socket.io/register";
    let node = system::command_with("NODE_OPTIONS", option, "npm start");
    format!(
        "\nThen start it with Flotilla's package. Put your own command at the end of the line:\n\n  \
         Node.js   {node}\n  \
         Python    python -m flotilla_socketio uvicorn main:app\n"
    )
}

impl Node {
    /// Prints the greeting once the node serves clients. `dev --nodes` prints one for all its nodes.
    pub(super) fn greet_developer(&self) {
        if self.config.development.is_none() || self.config.dev_member().is_some() {
            return;
        }
        let greeting = Greeting {
            clients: self.addresses.listen,
            admin: self.addresses.admin,
            metrics: vec![format!("http://{}/metrics", self.addresses.admin)],
            gateway: self.gateway_address(),
            push: self.push_address,
            nodes: Vec::new(),
        };
        let greeting = greeting.text(&self.config);
        let mut status = self.backbone.raft.status();
        self.tasks.spawn(self.stop_tasks.clone().run_until_cancelled_owned(async move {
            if status.wait_for(|status| *status == Status::Ready).await.is_ok() {
                // The node is of use without a reader, too.
                let _ = writeln!(io::stdout(), "{greeting}");
            }
        }));
    }
}

/// What the greeting says beyond the settings.
pub(crate) struct Greeting {
    pub(crate) clients: SocketAddr,
    pub(crate) admin: SocketAddr,
    /// The lines that say where the metrics are.
    pub(crate) metrics: Vec<String>,
    pub(crate) gateway: Option<SocketAddr>,
    pub(crate) push: Option<SocketAddr>,
    /// The lines about the nodes of `dev --nodes`.
    pub(crate) nodes: Vec<String>,
}

impl Greeting {
    pub(crate) fn text(self, config: &FullConfig) -> String {
        let development = config.development.as_ref().expect("only the command dev greets");
        let base = &config.base;
        let secure = if base.encryption().is_ok_and(|(_, tls)| tls.is_some()) { "s" } else { "" };
        let url = format!("http{secure}://{}", self.clients);
        let mut rows = vec![("Clients", url.clone())];
        if base.apps.contains(&App::Admin) {
            let password = String::from_utf8_lossy(base.admin_ui.password.as_bytes());
            let password =
                if development.shows_password { &password } else { "from your settings" };
            let login = format!("user {}, password {password}", base.admin_ui.username);
            rows.push(("Admin UI", format!("{url}/admin  ({login})")));
        }
        rows.push(("Status", format!("http://{}/  (open it in a browser)", self.admin)));
        let heading = |name| std::iter::once(name).chain(std::iter::repeat(""));
        rows.extend(heading("Metrics").zip(self.metrics));
        let tokens = match (config.auth.is_on(), config.are_tokens_optional()) {
            (false, _) => "off",
            (true, true) => "optional. If your application checks its own, add --no-tokens",
            (true, false) => "required",
        };
        rows.push(("Tokens", tokens.to_owned()));
        if let Some(file) = &development.token_secret_file {
            rows.push(("", format!("HS256, with the secret in {}", file.display())));
        }
        let mut variables = String::new();
        let mut export =
            |name, url: String| variables += &(system::export_command(name, &url) + "\n");
        let mut start = String::new();
        if let Some(address) = self.gateway {
            start = start_commands();
            let advice =
                "clients wait for one. If your backend only uses the HTTP API, add --no-workers";
            rows.push(("Workers", advice.to_owned()));
            export("FLOTILLA_URL", format!("ws{secure}://{address}"));
        }
        if let Some(address) = self.push {
            export("FLOTILLA_PUSH_URL", format!("http{secure}://{address}"));
        }
        rows.extend(heading("Nodes").zip(self.nodes));
        let rows: String = rows.iter().map(|(name, text)| format!("  {name:10}{text}\n")).collect();
        format!(
            "\nFlotilla is ready for development. Ctrl-C stops it.\n\n{rows}\n\
             Copy this into the terminal of your application:\n\n{variables}{start}"
        )
    }
}
