//! The settings of the command `dev`: presets for the keys that no source sets.

use std::fs;
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::full_config::Development;
use super::places::{Override, Source};
use super::setting_checks::SettingProblem;
use super::sources::{Reader, merge_with};
use super::{
    App, Args, AuthConfig, ConfigError, DevMember, FullConfig, SettingsReport, TrialOptions,
    variables,
};
use crate::util::{random, system};

pub(crate) const DEV_DIR: &str = ".flotilla";
const SECRETS_DIR: &str = "secrets";
const TOKEN_SECRET: &str = "token-secret";
const ADMIN_PASSWORD: &str = "admin-password";
pub(crate) const SETTINGS_OF_INIT: &str = "flotilla/settings.toml";
const PLACE: &str = "the dev command";

/// Also says why a request or a client was refused, and why a connection has ended.
const LOG_FILTER: &str =
    "info,openraft=error,flotilla::disconnects=debug,flotilla::transport::http::answer=debug";

/// The id of the flag `--nodes`.
pub(crate) const NODES_ID: &str = "flotilla::nodes";

/// The flag with which `dev --nodes` starts each of its nodes.
pub(crate) const MEMBER_FLAG: &str = "flotilla-member";

// A doc comment would become the command's help text.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct DevFlags {
    /// Serve the clients without workers, for a backend that uses only the HTTP API. Each client
    /// needs a token
    #[arg(id = "flotilla::no_workers", long = "no-workers")]
    no_workers: bool,

    /// Do not verify tokens, for an application that sends its own credentials in auth.token
    #[arg(id = "flotilla::no_tokens", long = "no-tokens", conflicts_with = "flotilla::no_workers")]
    no_tokens: bool,

    /// Run this many nodes behind the same ports, to test node failures. A killed node restarts
    /// automatically
    #[arg(id = NODES_ID, long = "nodes", value_name = "COUNT", value_parser = node_count)]
    nodes: Option<usize>,

    #[arg(id = "flotilla::member", long = MEMBER_FLAG, hide = true, value_parser = member)]
    member: Option<Arc<DevMember>>,
}

impl DevFlags {
    /// `None` if this process is a node itself.
    pub(crate) fn nodes_to_start(&self) -> Option<usize> {
        self.nodes.filter(|_| self.member.is_none())
    }
}

fn node_count(text: &str) -> Result<usize, &'static str> {
    let count = text.parse().ok().filter(|count| (1..=9).contains(count));
    count.ok_or("must be a number from 1 to 9. A cluster of 3 survives the failure of one node")
}

fn member(json: &str) -> Result<Arc<DevMember>, serde_json::Error> {
    serde_json::from_str(json).map(Arc::new)
}

impl SettingsReport {
    /// Like [`read`](Self::read), with the presets. Creates the secrets at the first call.
    pub(crate) fn read_for_dev(
        args: &Args,
        files: &[PathBuf],
        flags: &DevFlags,
    ) -> Result<Self, ConfigError> {
        let of_project = [PathBuf::from(SETTINGS_OF_INIT)];
        let files = if files.is_empty() && of_project[0].is_file() { &of_project } else { files };
        let own = Self::read_files(args, files, Reader::Node)?;
        let lacks = |key: &str| !own.given.contains(key);
        if flags.no_workers && !lacks("apps") && !own.config.has_push_app() {
            let problem = "must include push for --no-workers; remove one of the two".to_owned();
            return Err(own.places.error(SettingProblem { key: "apps".to_owned(), problem }));
        }
        let dir = own.dev_dir().join(SECRETS_DIR);
        let created = create_ignored(&own.dev_dir()).and_then(|()| create_secrets(&dir));
        created.map_err(|error| {
            let problem = format!("cannot write the secrets into {}: {error}", dir.display());
            own.places.error(SettingProblem { key: "data_dir".to_owned(), problem })
        })?;
        let path = |name| dir.join(name).display().to_string();
        let has_tokens = !flags.no_tokens && !own.config.base.session.is_on();
        let trial = flags.member.as_ref().filter(|member| member.is_trial).map(|member| {
            let path = member.nodes_dir.clone();
            TrialOptions::read(&path)
                .map(|options| TrialOptions { is_for_tests: member.is_for_tests, ..options })
                .map_err(|source| ConfigError::Unreadable { path, source })
        });
        let trial = trial.transpose()?;
        let options_file = trial.as_ref().map(|options| options.path.clone());
        // `flotilla try` previews production, so it turns on no feature that the settings lack.
        let adds_features = trial.is_none();
        let development = Development {
            token_secret_file: (has_tokens && lacks("auth.secrets"))
                .then(|| dir.join(TOKEN_SECRET)),
            shows_password: lacks("admin_ui.password"),
            has_preset_apps: lacks("apps"),
            has_preset_namespaces: adds_features && has_tokens && lacks("auth.namespaces"),
            has_preset_log_filter: lacks("log.filter"),
            member: flags.member.clone(),
            trial,
        };
        let apps = if flags.no_workers { "push,admin" } else { "gateway,admin" };
        let has_demo = own.config.base.apps.contains(&App::Relay);
        let presence_rooms = if has_demo { "user:*,demo:online" } else { "user:*" };
        let presets = [
            (lacks("data_dir"), "data_dir", DEV_DIR.to_owned()),
            (lacks("apps"), "apps", apps.to_owned()),
            // No other node has to take the clients, so Ctrl-C need not spread them over time.
            (lacks("drain_rate"), "drain_rate", "1000000".to_owned()),
            // A worker may stand at a breakpoint.
            (lacks("gateway.worker_timeout"), "gateway.worker_timeout", "1h".to_owned()),
            (lacks("push.address"), "push.address", "127.0.0.1:7001".to_owned()),
            (adds_features && lacks("presence.rooms"), "presence.rooms", presence_rooms.to_owned()),
            (development.has_preset_log_filter, "log.filter", LOG_FILTER.to_owned()),
            (development.shows_password, "admin_ui.password_file", path(ADMIN_PASSWORD)),
            (development.has_preset_namespaces, "auth.namespaces", "*".to_owned()),
            (development.token_secret_file.is_some(), "auth.secrets_file", path(TOKEN_SECRET)),
        ];
        let presets = presets.into_iter().filter(|(applies, ..)| *applies);
        let presets = presets.map(|(_, key, text)| Override {
            key: key.to_owned(),
            text,
            place: PLACE.to_owned(),
            source: Source::Flag,
        });
        let files: Vec<_> = options_file.into_iter().chain(files.iter().cloned()).collect();
        let mut settings =
            merge_with(args, &files, variables::of_process()?, presets.collect(), Reader::Node)?;
        if development.trial.is_some() {
            // The application's options are not the user's settings.
            settings.given = own.given;
        }
        let config = &mut settings.config;
        if flags.no_tokens {
            config.auth = AuthConfig::default();
        }
        config.development = Some(development);
        Ok(settings)
    }

    /// The settings of the folder of `init` and of the environment, without presets.
    pub(crate) fn of_project() -> Result<Self, ConfigError> {
        Self::read_files(&Args::default(), &[SETTINGS_OF_INIT.into()], Reader::Node)
    }

    /// Whether any source sets this key, or a key in this section.
    pub(crate) fn sets(&self, name: &str) -> bool {
        let mut rests = self.given.iter().filter_map(|key| key.strip_prefix(name));
        rests.any(|rest| rest.is_empty() || rest.starts_with('.'))
    }

    /// Whether these settings can verify no token, but the command `dev` has run with them.
    pub(crate) fn has_only_secret_of_dev(&self) -> bool {
        let has_keys = !self.config.auth.secrets.is_empty() || self.config.auth.jwks.is_some();
        !has_keys && self.dev_dir().join(SECRETS_DIR).join(TOKEN_SECRET).exists()
    }

    fn dev_dir(&self) -> PathBuf {
        let is_given = self.given.contains("data_dir");
        if is_given { self.config.base.data_dir.clone() } else { DEV_DIR.into() }
    }
}

impl FullConfig {
    pub(crate) fn dev_member(&self) -> Option<&DevMember> {
        self.development.as_ref()?.member.as_deref()
    }

    pub(crate) fn trial(&self) -> Option<&TrialOptions> {
        self.development.as_ref()?.trial.as_ref()
    }

    /// Must come after the program's own changes: their addresses are those in front of all nodes.
    pub(crate) fn take_addresses_of_dev_member(&mut self) {
        let Some(member) = self.dev_member().cloned() else { return };
        let base = &mut self.base;
        base.data_dir = member.nodes_dir.join(&member.name);
        base.node.name = member.name;
        base.listen.address = member.listen;
        base.admin.address = member.admin;
        base.gateway.address = member.gateway;
        base.cluster.address = member.cluster.to_string();
        base.cluster.advertise = None;
        base.cluster.seeds = member.seeds.iter().map(SocketAddr::to_string).collect();
        base.cluster.bootstrap_expect = member.seeds.len();
        self.push.address = self.push.address.map(|_| member.push);
    }
}

/// Creates a folder that Git ignores, unless the folder is there.
fn create_ignored(dir: &Path) -> io::Result<()> {
    if dir.exists() {
        return Ok(());
    }
    fs::create_dir_all(dir)?;
    fs::write(dir.join(".gitignore"), "*\n")
}

/// The secrets are random, because any web page can reach a port on loopback.
fn create_secrets(dir: &Path) -> io::Result<()> {
    create_ignored(dir)?;
    for (name, length) in [(TOKEN_SECRET, 32), (ADMIN_PASSWORD, 8)] {
        let mut bytes = vec![0; length];
        random::fill(&mut bytes);
        let digits: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        // A kill can leave a file that was created, but not written.
        if fs::metadata(dir.join(name)).is_ok_and(|file| file.len() == 0) {
            fs::remove_file(dir.join(name))?;
        }
        match system::create_file(&dir.join(name), 0o600) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            opened => opened?.write_all(digits.as_bytes())?,
        }
    }
    Ok(())
}
