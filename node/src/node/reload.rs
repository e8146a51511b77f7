//! Reads certificates and keys again while a node runs, and warns of certificates that expire.
//!
//! In `net/tls/`, `reloaded.rs` reads a certificate again, `identity.rs` refuses an invalid
//! one, and `chain_status.rs` warns.

use std::io::{self, IsTerminal as _};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::time::Instant;
use tracing::{info, warn};

use super::Node;
use crate::config::{ConfigError, FullConfig, Reread};
use crate::gateway::Gateway;
use crate::net::Certificates;
use crate::push::PushPort;
use crate::server::Io;
use crate::util::system::Hangups;
use crate::util::ticks::sleep_about;

/// How often the certificates are checked. New connections check them too, but nodes keep their
/// connections to each other for months.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// How often a warning about a certificate is repeated.
const REMINDER_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);

/// Some terminals send SIGHUP a moment before they close.
const TERMINAL_CLOSE_DELAY: Duration = Duration::from_millis(500);

/// The parts of a node that have certificates or keys. Clones share them.
#[derive(Clone)]
pub(super) struct Reloadable {
    /// The settings with which the node has started.
    pub(super) started: Arc<FullConfig>,
    pub(super) certificates: Certificates,
    pub(super) io: Io,
    pub(super) gateway: Option<Arc<Gateway>>,
    pub(super) push: Option<Arc<PushPort>>,
}

impl Node {
    /// Reads the files of `listen.tls` and `cluster.tls`, and `auth.jwks`, again. If one cannot be
    /// used, the node logs a warning and keeps what it has. [`run`](Self::run) does this at
    /// SIGHUP.
    pub async fn reload(&self) {
        self.reloadable.read_files().await;
    }

    /// Takes `push.keys` and `gateway.keys` from `config`, and nothing else. Workers that are
    /// connected stay. An empty list is not taken, because it would open its port to everybody.
    pub fn replace_keys(&self, config: &FullConfig) -> Result<(), ConfigError> {
        config.check().map(|()| self.reloadable.replace_keys(config))
    }

    pub(super) fn watch_certificates(&self) {
        let watching = watch(self.reloadable.certificates.clone());
        self.tasks.spawn(self.stop_tasks.clone().run_until_cancelled_owned(watching));
    }

    /// Reloads at each SIGHUP, and also reads the settings again with `reread`. The signal comes from
    /// a terminal that closes, too. If the log went there, the node drains.
    pub(super) fn reload_at(&self, mut hangups: Hangups, reread: Option<Reread>) {
        let (reloadable, drain_requested) = (self.reloadable.clone(), self.drain_requested.clone());
        let had_terminal = io::stderr().is_terminal();
        let reloading = async move {
            while hangups.recv().await.is_some() {
                if had_terminal {
                    tokio::time::sleep(TERMINAL_CLOSE_DELAY).await;
                    if !io::stderr().is_terminal() {
                        return drain_requested.cancel();
                    }
                }
                match reread.as_ref().map(|Reread(read)| read(&reloadable.started)) {
                    Some(Ok(config)) => reloadable.replace_keys(&config),
                    Some(Err(error)) => warn!(%error, "settings are invalid; keeping the old keys"),
                    None => {}
                }
                reloadable.read_files().await;
                info!("reload has finished; it covers only certificates and keys");
            }
        };
        self.tasks.spawn(self.stop_tasks.clone().run_until_cancelled_owned(reloading));
    }
}

impl Reloadable {
    async fn read_files(&self) {
        self.certificates.reload();
        self.certificates.publish_expiries();
        if let Some(tokens) = self.io.tokens() {
            tokens.reload_keys().await;
        }
    }

    fn replace_keys(&self, new: &FullConfig) {
        let old = &*self.started;
        if let Some(gateway) = &self.gateway
            && !gateway.replace_keys(&new.base.gateway)
        {
            warn!(setting = "gateway.keys", "the last key cannot be removed; keeping the old keys");
        }
        if let Some(push) = &self.push
            && !push.replace_keys(&new.push)
        {
            warn!(setting = "push.keys", "the last key cannot be removed; keeping the old keys");
        }
        for (setting, is_same) in [
            ("cluster.secret", new.base.cluster.secret == old.base.cluster.secret),
            ("cluster.tls", new.base.cluster.tls == old.base.cluster.tls),
            ("listen.tls", new.base.listen.tls == old.base.listen.tls),
            ("auth.secrets", new.auth.secrets == old.auth.secrets),
            ("auth.jwks", new.auth.jwks == old.auth.jwks),
            ("webhook.secrets", new.webhook.secrets == old.webhook.secrets),
            ("session.secrets", new.base.session.secrets == old.base.session.secrets),
            ("admin.token", new.base.admin.token == old.base.admin.token),
            ("admin_ui.password", new.base.admin_ui.password == old.base.admin_ui.password),
        ] {
            if !is_same {
                warn!(setting, "changed setting needs a restart");
            }
        }
    }
}

/// Keeps the metrics of the certificates current. Logs each new warning, and repeats those that
/// remain.
async fn watch(certificates: Certificates) {
    let (mut logged, mut reminded_at) = (Vec::new(), Instant::now());
    loop {
        if reminded_at.elapsed() >= REMINDER_INTERVAL {
            logged.clear();
            reminded_at = Instant::now();
        }
        certificates.publish_expiries();
        let warnings = certificates.warnings(SystemTime::now());
        for problem in warnings.iter().filter(|warning| !logged.contains(*warning)) {
            warn!(%problem, "certificate needs attention");
        }
        logged = warnings;
        sleep_about(CHECK_INTERVAL).await;
    }
}
