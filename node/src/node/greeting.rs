//! Tells the developer who has started the command `dev` how to use the node.

use std::io::{self, Write as _};

use super::Node;
use crate::config::{App, Development};
use crate::raft::Status;

impl Node {
    /// Prints the greeting once the node serves clients.
    pub(super) fn greet_developer(&self) {
        let Some(development) = &self.config.development else { return };
        let greeting = self.greeting(development);
        let mut status = self.backbone.raft.status();
        self.tasks.spawn(self.stop_tasks.clone().run_until_cancelled_owned(async move {
            if status.wait_for(|status| *status == Status::Ready).await.is_ok() {
                // The node is of use without a reader, too.
                let _ = writeln!(io::stdout(), "{greeting}");
            }
        }));
    }

    fn greeting(&self, development: &Development) -> String {
        let (config, base) = (&self.config, &self.config.base);
        let secure = if base.encryption().is_ok_and(|(_, tls)| tls.is_some()) { "s" } else { "" };
        let url = format!("http{secure}://{}", self.addresses.listen);
        let mut rows = vec![("Clients", url.clone())];
        if base.apps.contains(&App::Admin) {
            let password = String::from_utf8_lossy(base.admin_ui.password.as_bytes());
            let password = if development.shows_password { &password } else { "of your settings" };
            let login = format!("user {}, password {password}", base.admin_ui.username);
            rows.push(("Admin UI", format!("{url}/admin  ({login})")));
        }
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
        if let Some(address) = self.gateway_address() {
            let advice = "clients wait for one. If your backend only pushes, add --no-workers";
            rows.push(("Workers", advice.to_owned()));
            variables += &format!("export FLOTILLA_URL=ws{secure}://{address}\n");
        }
        if let Some(address) = self.push_address {
            variables += &format!("export FLOTILLA_PUSH_URL=http{secure}://{address}\n");
        }
        let rows: String = rows.iter().map(|(name, text)| format!("  {name:10}{text}\n")).collect();
        format!(
            "\nFlotilla is ready for development. Ctrl-C stops it.\n\n{rows}\n\
             Copy this into the terminal of your application:\n\n{variables}"
        )
    }
}
