//! Defines the command line.

use std::fmt;
use std::path::PathBuf;

use clap::{Parser, Subcommand};

use super::error_texts;

const EXAMPLES: &str = "\
Settings have four sources; a later one overrides an earlier one:
  1. defaults
  2. the files, key by key: TOML, with sections [node] [listen] [admin] [cluster] [raft]
     [engine] [socketio] [session] [recovery] [namespaces.\"/\"] [outbox] [limits] [log]
     [metrics] [admin_ui] [gateway] [push] [auth] [presence] [webhook] [publish]
  3. the environment: FLOTILLA_ENGINE__PING_INTERVAL=10s sets engine.ping_interval
  4. flags: --set engine.ping_interval=10s, and the flags above for common settings
A secret can be read from a file: cluster.secret_file sets cluster.secret.

Examples:
  A node for development, with workers, the HTTP API, tokens and the admin UI:
    flotilla dev

  Three such nodes behind the same ports, to test node failures:
    flotilla dev --config settings.toml --nodes 3

  A single node with the demo page:
    flotilla --apps relay

  One of three, on three machines:
    flotilla --config /etc/flotilla.toml --name n1 --cluster-address 10.0.0.1:5001 \\
        --seeds 10.0.0.1:5001,10.0.0.2:5001,10.0.0.3:5001 --bootstrap-expect 3

  The nodes, workers and problems of a cluster, from the admin port of any node:
    flotilla status --admin 10.0.0.1:4001

  The events of a user, live:
    flotilla watch --user 7

Exit codes: 0 success, 1 failure, 2 an invalid setting or flag.";

/// A clustered Socket.IO server: clients connect to any node, and rooms, sessions and broadcasts
/// span all of them.
#[derive(Clone, Default, Parser)]
#[command(name = "flotilla", version, after_help = EXAMPLES, max_term_width = 100)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Args {
    #[command(subcommand)]
    pub command: Option<Command>,

    /// Read settings from a TOML file
    #[arg(short, long, value_name = "FILE", help_heading = "Settings")]
    pub config: Option<PathBuf>,

    /// Set any key; may be repeated
    #[arg(short, long, value_name = "SECTION.KEY=VALUE", help_heading = "Settings")]
    pub set: Vec<String>,

    /// Check the settings and exit
    #[arg(long, help_heading = "Settings")]
    pub check_config: bool,

    /// The node's name [default: n1]
    #[arg(long, value_name = "NAME", help_heading = "This node")]
    pub name: Option<String>,

    /// Where clients connect [default: 127.0.0.1:3001]
    #[arg(long, value_name = "ADDRESS", help_heading = "This node")]
    pub listen: Option<String>,

    /// The admin port: metrics, health checks and commands [default: 127.0.0.1:4001]
    #[arg(long, value_name = "ADDRESS", help_heading = "This node")]
    pub admin: Option<String>,

    /// Where the node keeps its log and identity [default: data]
    #[arg(long, value_name = "DIR", help_heading = "This node")]
    pub data_dir: Option<String>,

    /// Built-in applications, comma-separated: relay, admin, conformance, engine-echo, gateway, push
    #[arg(long, value_name = "APPS", help_heading = "This node")]
    pub apps: Option<String>,

    /// What to log, such as `warn,flotilla::raft=debug` [default: info,openraft=error]
    #[arg(long, value_name = "FILTER", help_heading = "This node")]
    pub log: Option<String>,

    /// Where other nodes connect [default: a free port of 127.0.0.1]
    #[arg(long, value_name = "ADDRESS", help_heading = "Its cluster")]
    pub cluster_address: Option<String>,

    /// Nodes to ask for the cluster, comma-separated; this one may be among them
    #[arg(long, value_name = "ADDRESSES", help_heading = "Its cluster")]
    pub seeds: Option<String>,

    /// How many new nodes form a new cluster once they see each other [default: 1]
    #[arg(long, value_name = "N", help_heading = "Its cluster")]
    pub bootstrap_expect: Option<String>,

    /// When a change counts as stored: fsync, os or memory [default: fsync]
    #[arg(long, value_name = "WHEN", help_heading = "Its cluster")]
    pub durability: Option<String>,
}

#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Print a stopped node's replicated state, as JSON
    Inspect {
        /// The node's data directory
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
    },
    /// Create a new cluster from a stopped node's data, after the permanent loss of the quorum
    Recover {
        /// The node's data directory
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
    },
    /// Print a new random secret, for `cluster.secret` or any other secret setting
    Secret,
    /// Show the nodes and workers of the cluster, and any problems
    Status {
        #[command(flatten)]
        node: AskedNode,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Stop a running node gracefully, as SIGTERM does
    Drain {
        #[command(flatten)]
        node: AskedNode,
    },
    /// Remove a permanently lost node from the cluster
    Remove {
        /// The name of the node, or its id if several members have this name
        #[arg(value_name = "NODE")]
        member: String,
        #[command(flatten)]
        node: AskedNode,
    },
}

// The running node that a command asks. A doc comment would become the command's help text.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct AskedNode {
    /// The admin port of a node, as an address or URL. Commands for the whole cluster take a
    /// comma-separated list, and use the first that can be reached
    /// [default: admin.address of the settings, or 127.0.0.1:4001]
    #[arg(long, value_name = "ADDRESS")]
    pub admin: Option<String>,

    /// Read admin.address and admin.token from this settings file
    #[arg(short, long, value_name = "FILE")]
    pub config: Option<PathBuf>,
}

/// Leaves out the secrets that `--set` may contain.
impl fmt::Debug for Args {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let set: Vec<&str> =
            self.set.iter().map(|argument| error_texts::redacted_argument(argument)).collect();
        let named = self.named().into_iter().filter_map(|(flag, _, text)| Some((flag, text?)));
        f.debug_struct("Args")
            .field("command", &self.command)
            .field("config", &self.config)
            .field("check_config", &self.check_config)
            .field("set", &set)
            .field("named", &named.collect::<Vec<_>>())
            .finish()
    }
}

impl Args {
    /// The flags that set one key each: the flag, the key, and the value if it was given.
    pub(super) fn named(&self) -> [(&'static str, &'static str, Option<&str>); 10] {
        [
            ("--name", "node.name", self.name.as_deref()),
            ("--listen", "listen.address", self.listen.as_deref()),
            ("--admin", "admin.address", self.admin.as_deref()),
            ("--data-dir", "data_dir", self.data_dir.as_deref()),
            ("--apps", "apps", self.apps.as_deref()),
            ("--log", "log.filter", self.log.as_deref()),
            ("--cluster-address", "cluster.address", self.cluster_address.as_deref()),
            ("--seeds", "cluster.seeds", self.seeds.as_deref()),
            ("--bootstrap-expect", "cluster.bootstrap_expect", self.bootstrap_expect.as_deref()),
            ("--durability", "raft.durability", self.durability.as_deref()),
        ]
    }
}
