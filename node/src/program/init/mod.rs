//! The command `init`, which writes the settings of an application, and the files for its cluster.
//!
//! The scripts in `templates/` must also work with the package of the last release.

mod app_folders;
mod app_machine;
mod files;
mod folder;
mod machine_changes;
mod machines;
mod summary;

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use clap::error::ErrorKind;
use serde::{Deserialize, Serialize};

use super::terminal::{Failure, print_notices};
use crate::config::{DEV_DIR, FullConfig, Placement, SETTINGS_OF_INIT, SettingsReport};
use app_folders::{AppFolders, FolderNames};
use app_machine::AppOn;
use files::{MERGED_SETTINGS, SECRETS, SETTINGS, SettingsChoices};
use folder::Folder;
use machines::{Machines, Nodes};

pub(super) use files::shell_word;

// A doc comment would become the command's help text.
#[derive(clap::Args, Default)]
pub(super) struct InitFlags {
    /// The kind of backend that handles client events [default: node, or the value from the last
    /// run]
    #[arg(long, value_enum)]
    backend: Option<Backend>,

    /// Turn connection state recovery off
    #[arg(long)]
    no_recovery: bool,

    /// Turn connection state recovery on. First check your code against
    /// docs/guides/connection-state-recovery.md#checklist. Recovery is on by default only in a new
    /// directory for --backend http
    #[arg(long, conflicts_with = "no_recovery")]
    recovery: bool,

    /// Send all clients to one worker, and keep the other workers as standbys. Use this for an
    /// application that keeps state in memory and no data in local files
    #[arg(long)]
    shared_state: bool,

    /// The directory for the generated files
    #[arg(long, value_name = "DIR", default_value = "flotilla")]
    dir: PathBuf,

    /// The private IP addresses of at least three machines, comma-separated
    #[arg(long, value_name = "ADDRESSES", help_heading = "For production")]
    nodes: Option<Nodes>,

    /// The DNS name to which clients connect, such as chat.example.com
    #[arg(long, value_name = "NAME", value_parser = machines::parse_domain)]
    #[arg(help_heading = "For production")]
    domain: Option<String>,

    /// Run the application as a single process at this address, which must be listed in --nodes.
    /// `all` runs it on every machine
    #[arg(long, value_name = "ADDRESS", conflicts_with = "shared_state")]
    #[arg(help_heading = "For production")]
    app_on: Option<AppOn>,

    /// The application's data directories, such as db,uploads. They are preserved across
    /// deployments. Requires --app-on ADDRESS
    #[arg(long, value_name = "FOLDERS", help_heading = "For production")]
    data: Option<FolderNames>,

    /// The application's directories for logs and caches. Each machine has its own copy
    #[arg(long, value_name = "FOLDERS", help_heading = "For production")]
    scratch: Option<FolderNames>,
}

#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(super) enum Backend {
    /// Workers in Node.js
    #[default]
    Node,
    /// Workers in Python
    Python,
    /// A backend that uses only the HTTP API. Each client needs a token
    Http,
    /// A Rust application that embeds the node
    Rust,
}

impl Backend {
    fn has_workers(self) -> bool {
        matches!(self, Self::Node | Self::Python)
    }
}

pub(super) fn init(flags: InitFlags) -> Result<(), Failure> {
    let mut folder = Folder::open(&flags.dir)?;
    let backend = flags.backend.unwrap_or(folder.record.backend);
    if flags.shared_state && !backend.has_workers() {
        return Err(usage("--shared-state is for workers in Node.js or Python; leave it out"));
    }
    let machines = choose_machines(&flags, backend, folder.record.machines.as_ref())?;
    if machines.is_some() && backend.has_workers() && !has_run_choice(&flags, &folder)? {
        return Err(usage(app_machine::CHOICES));
    }
    let settings = write_and_record_settings(&mut folder, &flags, backend)?;
    let before = std::mem::replace(&mut folder.record.machines, machines.clone());
    let written = machines
        .as_ref()
        .map_or(Ok(()), |it| files::write_cluster(&mut folder, backend, it, &settings));
    // Also after a failure, because the next run would take the written files for edited ones.
    folder.save_record()?;
    written?;
    let summary = summary::describe(&folder, &settings, before.as_ref());
    write!(io::stdout(), "{summary}")?;
    // `install` reports the errors, because only it has all settings of a node.
    if let Ok(read) = SettingsReport::of_service(&[folder.path(SETTINGS)], &folder.path(SECRETS)) {
        print_notices(read.notices());
    }
    app_machine::check_edited_files(&folder)
}

/// Writes the settings of `init` for the command `try`, and prints nothing.
pub(super) fn write_first_settings(backend: Backend) -> Result<(), Failure> {
    let dir = Path::new(SETTINGS_OF_INIT).parent().expect("the file is in a folder");
    if folder::is_foreign(dir) {
        let dir = dir.display();
        let problem =
            format!("cannot write {SETTINGS_OF_INIT}, because ./{dir} is a file or a project");
        return Err(format!("{problem}. Move it out of your application's directory").into());
    }
    let mut folder = Folder::open(dir)?;
    write_and_record_settings(&mut folder, &InitFlags::default(), backend)?;
    folder.save_record()
}

fn last_trial() -> PathBuf {
    Path::new(DEV_DIR).join("last-trial")
}

/// Remembers the command of `try`, so that `init` can advise it again.
pub(super) fn note_trial(words: &[OsString]) {
    let words = Vec::from_iter(words.iter().map(|word| shell_word(&word.to_string_lossy())));
    // Without the file, `init` advises `dev`.
    let _ = std::fs::write(last_trial(), words.join(" "));
}

fn write_and_record_settings(
    folder: &mut Folder,
    flags: &InitFlags,
    backend: Backend,
) -> Result<FullConfig, Failure> {
    let settings = write_settings(folder, flags, backend)?;
    folder.record.backend = backend;
    Ok(settings)
}

/// Whether this run or an earlier one says how the application runs in production.
fn has_run_choice(flags: &InitFlags, folder: &Folder) -> Result<bool, Failure> {
    let has_workers = folder.record.machines.is_some() && folder.record.backend.has_workers();
    if has_workers || flags.app_on.is_some() || flags.shared_state {
        return Ok(true);
    }
    let path = folder.path(SETTINGS);
    Ok(path.exists()
        && FullConfig::of_file(&path)?.base.gateway.placement == Some(Placement::Single))
}

/// A flag that is left out keeps the value of the last run.
fn choose_machines(
    flags: &InitFlags,
    backend: Backend,
    last: Option<&Machines>,
) -> Result<Option<Machines>, Failure> {
    let nodes = flags.nodes.clone().or_else(|| last.map(|it| it.nodes.clone()));
    let domain = flags.domain.clone().or_else(|| last.map(|it| it.domain.clone()));
    let names_folders = flags.data.is_some() || flags.scratch.is_some();
    match (nodes, domain) {
        _ if names_folders && !backend.has_workers() => {
            Err(usage("--data and --scratch are for workers in Node.js or Python; leave them out"))
        }
        (None, None) if names_folders => Err(usage(
            "--data and --scratch need --nodes and --domain. In development, all directories are \
             writable",
        )),
        (None, None) if flags.app_on.is_some() => Err(usage(
            "--app-on needs --nodes and --domain. In development, start your application only once",
        )),
        (None, None) => Ok(None),
        (Some(_), None) => Err(usage("--nodes needs --domain, the name to which clients connect")),
        (None, Some(_)) => Err(usage("--domain needs --nodes, the addresses of the machines")),
        (Some(nodes), Some(_)) if last.is_none() && nodes.could_form_two_clusters() => {
            Err(usage("this many new nodes could form two clusters; start with at most nine"))
        }
        (Some(nodes), Some(domain)) => {
            let app_on =
                app_machine::choose(flags, backend, &nodes, last).map_err(|it| usage(&it))?;
            let last = last.filter(|_| backend.has_workers()).map(|it| it.folders.clone());
            // A flag that is left out keeps the value of the last run.
            let AppFolders { data, scratch } = last.unwrap_or_default();
            let folders = AppFolders {
                data: flags.data.clone().unwrap_or(data),
                scratch: flags.scratch.clone().unwrap_or(scratch),
            };
            folders.check(&flags.dir, app_on.is_some()).map_err(|it| usage(&it))?;
            Ok(Some(Machines { nodes, domain, app_on, folders }))
        }
    }
}

/// Returns the settings that the file has afterwards. The file belongs to the user, so only a flag
/// that contradicts it is a reason to write it again.
fn write_settings(
    folder: &mut Folder,
    flags: &InitFlags,
    backend: Backend,
) -> Result<FullConfig, Failure> {
    let path = folder.path(SETTINGS);
    let old = path.exists().then(|| FullConfig::of_file(&path)).transpose()?;
    // Only tokens bind a socket to its user. Otherwise, a page's next user can recover it.
    let first = SettingsChoices { has_recovery: backend == Backend::Http, ..Default::default() };
    let found = old.as_ref().map_or(first, |old| SettingsChoices {
        has_recovery: old.recovery.is_some(),
        has_shared_state: old.base.gateway.placement == Some(Placement::Single),
        has_tokens: old.auth.is_on(),
    });
    let was_http = folder.record.backend == Backend::Http;
    let wanted = SettingsChoices {
        has_recovery: flags.recovery || (found.has_recovery && !flags.no_recovery),
        has_shared_state: (found.has_shared_state || flags.shared_state) && backend.has_workers(),
        has_tokens: backend == Backend::Http || (found.has_tokens && !was_http),
    };
    if old.is_none() || wanted != found {
        let old_text = folder.read(SETTINGS)?;
        let window_limit = files::window_limit(old_text.as_deref().filter(|_| found.has_recovery));
        let text = files::settings(&window_limit, wanted);
        if wanted.has_recovery != found.has_recovery {
            // The flag must get its proposal, even if the user has discarded the same one before.
            folder.forget_proposal(SETTINGS, &text);
        }
        folder.write(SETTINGS, &text)?;
    }
    update_merged_settings(folder, found, wanted)?;
    Ok(FullConfig::of_file(&path)?)
}

/// If only recovery is added to an edited file, proposes the user's text with that block. This is a
/// second file, because scripts move `settings.toml.new` into place and then repeat their edits.
fn update_merged_settings(
    folder: &Folder,
    found: SettingsChoices,
    wanted: SettingsChoices,
) -> Result<(), Failure> {
    let is_proposed = folder.path(&format!("{SETTINGS}.new")).exists();
    if is_proposed && wanted == found {
        return Ok(());
    }
    let adds_only_recovery = wanted == SettingsChoices { has_recovery: true, ..found };
    let old = folder.read(SETTINGS)?.filter(|_| is_proposed && adds_only_recovery);
    match old.as_deref().and_then(files::with_recovery) {
        Some(text) => folder.replace_like(MERGED_SETTINGS, &text, SETTINGS),
        None => folder.remove(MERGED_SETTINGS),
    }
}

fn usage(problem: &str) -> Failure {
    clap::Error::raw(ErrorKind::ValueValidation, format!("{problem}\n")).into()
}
