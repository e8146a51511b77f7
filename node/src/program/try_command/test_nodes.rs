//! Gives each test process a node of its own, so that parallel tests do not share clients or rooms.
//!
//! A process asks by creating the file `<pid>-<any text>` in the directory of requests. When its
//! node is ready, `<that name>.env` appears, with the node's URLs as lines of `NAME=value`. The node
//! runs until the process exits or removes its request.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::sleep;

use super::cluster::{self, ReadSettings};
use crate::config::FullConfig;
use crate::program::dev_cluster::{NodeProcess, NodesFolder, plan_members};
use crate::program::terminal::Failure;
use crate::util::system;

/// The environment variable with the directory of requests.
const REQUESTS_VARIABLE: &str = "FLOTILLA_TRY_TESTS";

/// A test process is blocked while it waits for its node.
const REQUEST_INTERVAL: Duration = Duration::from_millis(10);

/// Each check lists all processes of the machine.
const OWNER_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct TestNodes {
    config: FullConfig,
    arguments: Vec<OsString>,
    folder: NodesFolder,
    requests: PathBuf,
    was_asked: Cell<bool>,
}

impl TestNodes {
    /// Reads the settings. Takes no fixed port and no lock, so a development server can run too.
    pub(super) fn prepare(read_settings: &ReadSettings<'_>) -> Result<Self, Failure> {
        let (arguments, config) = cluster::node_settings(1, read_settings)?;
        let folder = NodesFolder::temporary()?;
        let requests = folder.path.join("requests");
        fs::create_dir(&requests)?;
        Ok(Self { config, arguments, folder, requests, was_asked: Cell::new(false) })
    }

    pub(super) fn folder(&self) -> &Path {
        &self.folder.path
    }

    /// The environment variable that makes the worker packages ask for nodes.
    pub(super) fn variable(&self) -> (&'static str, &Path) {
        (REQUESTS_VARIABLE, &self.requests)
    }

    pub(super) fn was_asked(&self) -> bool {
        self.was_asked.get()
    }

    /// Returns only if a node cannot start.
    pub(super) async fn serve(&self) -> Result<Infallible, Failure> {
        let mut served = BTreeSet::new();
        let mut nodes = FuturesUnordered::new();
        loop {
            for entry in fs::read_dir(&self.requests)? {
                let request = entry?.path();
                if let Some(owner) = owner_of(&request)
                    && served.insert(request.clone())
                {
                    self.was_asked.set(true);
                    nodes.push(self.run_node(request, owner));
                }
            }
            tokio::select! {
                Some(result) = nodes.next() => result?,
                () = sleep(REQUEST_INTERVAL) => {}
            }
        }
    }

    async fn run_node(&self, request: PathBuf, owner: u32) -> Result<(), Failure> {
        let folder = NodesFolder::temporary()?;
        let mut members = plan_members(1, 0, &folder.path)?;
        members[0].client_port = members[0].listen.port();
        members[0].is_for_tests = true;
        let _reserved = cluster::prepare_members(&mut members, &folder)?;
        let member = members.remove(0);
        let variables = cluster::variables(&self.config, member.gateway, member.push);
        let nodes = [NodeProcess::new(member, self.arguments.clone())?.without_ctrl_c()];
        let reply = async {
            nodes[0].ready().await;
            let lines = variables.map(|(name, value)| format!("{name}={value}\n"));
            let partial = request.with_extension("partial");
            fs::write(&partial, lines.concat())?;
            fs::rename(partial, request.with_extension("env"))?;
            while request.exists() && is_running(owner) {
                sleep(OWNER_INTERVAL).await;
            }
            Ok::<_, Failure>(())
        };
        let result = tokio::select! {
            Err(failure) = cluster::run_nodes(&nodes, &folder, |_options| {}) => Err(failure),
            result = reply => result,
        };
        nodes[0].kill().await;
        result
    }
}

/// Returns the process that has made a request, or `None` if the file is a reply.
fn owner_of(file: &Path) -> Option<u32> {
    let name = file.file_name()?.to_str().filter(|name| !name.contains('.'))?;
    name.split_once('-')?.0.parse().ok()
}

/// Also true if the system lists no processes.
fn is_running(pid: u32) -> bool {
    let processes = system::list_processes(REQUESTS_VARIABLE);
    processes.is_empty() || processes.iter().any(|process| process.pid == pid)
}
