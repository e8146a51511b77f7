//! Tells the user of `try` whether the application runs on the cluster, and what to do if not.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};
use std::process::ExitStatus;
use std::time::Duration;

use http::{Request, header};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use super::cluster::Cluster;
use super::launch::Launch;
use super::process_tree::ProcessTree;
use crate::config::SETTINGS_OF_INIT;
use crate::program::admin_commands::exchange;
use crate::program::dev_cluster::RESTART_DELAY;
use crate::program::init::Backend;
use crate::program::terminal::escape;
use crate::util::system;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// For a port of Socket.IO. Longer than the 5 s after which a worker package gives its own reason.
const PATIENCE: Duration = Duration::from_secs(8);

/// For any other port. It may belong to a front end, or have Socket.IO at another path.
const LONG_PATIENCE: Duration = Duration::from_secs(45);

const PORT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

const STILL_WAITING: &str = "still waiting for a worker. If your server has started already:";

const CURE_FOR_NODE: &str = "\
  Make this the first line of its entry file. Bun, Deno, pm2, Yarn 4 and Turborepo may need this line:
      import \"@flotilla/socket.io/register\";      or: require(\"@flotilla/socket.io/register\");
  If you bundle the server, mark socket.io as external. Your launcher must pass FLOTILLA_URL on.";

const CURE_FOR_PYTHON: &str = "\
  The command must serve a python-socketio or Flask-SocketIO application. Without a web server,
  call sio.start(). Your launcher must pass on the environment variables FLOTILLA_*.";

const CURE_FOR_DETACHING: &str = "\
  A launcher that detaches, such as pm2, cannot run here. Remove the processes that it left running (`pm2 delete NAME`),
  and pass the server's own command, as in `flotilla try node server.js`.
  Or run your launcher alongside `flotilla dev`.";

pub(super) fn say(text: &str) {
    // The application is of use without a reader, too.
    let _ = writeln!(io::stdout(), "{text}");
}

/// Uses standard error, because another program may parse the test runner's output.
pub(super) fn announce_tests() {
    let text = "Running tests, with one node per test process. For a server, pass --test=false.";
    // The tests can run without a reader.
    let _ = writeln!(io::stderr(), "{text}");
}

pub(super) fn warn(text: &str) {
    // If this fails, there is no other place for the warning.
    let _ = io::stderr().write_all(format!("\nflotilla: {text}\n").as_bytes());
}

/// Returns the name of the node to which the application's first worker has linked.
pub(super) async fn wait_for_worker(
    launch: &Launch,
    cluster: &Cluster,
    tree: &ProcessTree,
) -> String {
    let warning = async {
        let finding = wait_for_plain_server(tree.clone()).await;
        // Only a worker can have sent options.
        if cluster.options().is_empty() {
            warn(&format!("{finding}\n  {}\n", cure(launch)));
        }
        std::future::pending().await
    };
    tokio::select! {
        node = first_own_worker(cluster, tree) => node,
        never = warning => never,
    }
}

/// Resolves to a sentence when the application serves by itself, or may do so.
async fn wait_for_plain_server(mut tree: ProcessTree) -> String {
    let mut opened_at = BTreeMap::new();
    let mut probed = BTreeSet::new();
    loop {
        sleep(PORT_CHECK_INTERVAL).await;
        let Some(ports) = system::listening_ports(tree.update().iter().copied()) else {
            sleep(LONG_PATIENCE).await;
            return STILL_WAITING.to_owned();
        };
        for port in ports {
            let age = opened_at.entry(port).or_insert_with(Instant::now).elapsed();
            if age >= LONG_PATIENCE {
                return STILL_WAITING.to_owned();
            }
            if age >= PATIENCE && probed.insert(port) && serves_socket_io(port).await {
                return format!(
                    "your application is NOT on Flotilla yet: it serves Socket.IO on port \
                     {port}, but no worker has connected."
                );
            }
        }
    }
}

/// Each server of Engine.IO refuses an unknown transport by that name, and opens no connection.
async fn serves_socket_io(port: u16) -> bool {
    let probe = async {
        let request = Request::get("/socket.io/?EIO=4&transport=none")
            .header(header::HOST, format!("localhost:{port}"))
            .header(header::CONNECTION, "close");
        let stream = TcpStream::connect(("localhost", port)).await.ok()?;
        exchange(stream, request.body(Default::default()).ok()?).await.ok()
    };
    let response = timeout(PATIENCE, probe).await.ok().flatten();
    response.is_some_and(|(status, body)| status == 400 && body.contains("ransport"))
}

async fn first_own_worker(cluster: &Cluster, tree: &ProcessTree) -> String {
    let mut strangers = BTreeSet::new();
    loop {
        for (name, node) in cluster.workers().await {
            if strangers.contains(&name) {
                continue;
            }
            let Some(pid) = pid_of(&name).filter(|pid| tree.contains_worker(*pid) == Some(false))
            else {
                return node;
            };
            warn(&format!(
                "process {pid} is a worker of these nodes, but this command did not start it. \
                 Stop that process, or it will serve some of your application's clients"
            ));
            strangers.insert(name);
        }
        sleep(POLL_INTERVAL).await;
    }
}

pub(super) fn show_options(options: &str) {
    if options.is_empty() {
        return say("\nRestarting the nodes without the application's previous options.\n");
    }
    say(&format!(
        "\nRestarting the nodes with your application's options. For production, add them \
         to {SETTINGS_OF_INIT},\nwith their production values:\n\n{}\n",
        options.trim_end()
    ));
}

/// `node` has the worker. All clients notice the crash of that node, whichever node they are on.
pub(super) async fn greet(cluster: &Cluster, node: &str) {
    // The worker writes its note when it reads its welcome.
    let deadline = Instant::now() + PORT_CHECK_INTERVAL;
    while cluster.worker_note().is_none() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
    let program = cluster.worker_note().map(|note| ("Program", escape(&note.program)));
    let url = cluster.url("http", cluster.clients.address);
    let mut rows = Vec::from_iter(program);
    rows.push(("Clients", format!("your own port as before, or {url}")));
    rows.push(("Status", format!("http://{}/", cluster.admin.address)));
    let [_, (name, push_url)] = cluster.variables();
    rows.push(("Jobs", system::export_command(name, &push_url)));
    if let Some(file) = cluster.token_secret_file() {
        rows.push(("Tokens", format!("HS256, with the secret in {}", file.display())));
    }
    let mut nodes = cluster.nodes.iter();
    let node = nodes.find(|it| it.member.name == node).unwrap_or(&cluster.nodes[0]);
    let kill = node.kill_command();
    let seconds = RESTART_DELAY.as_secs();
    let effect =
        format!("crashes a node. Clients reconnect, and the node restarts after {seconds} s");
    rows.push(("Try it", format!("{kill}   {effect}")));
    let rows: String = rows.iter().map(|(name, text)| format!("  {name:10}{text}\n")).collect();
    say(&format!("\nYour application now runs on Flotilla. Ctrl-C stops it.\n{rows}"));
}

/// For a command that has exited by itself, after the greeting.
pub(super) async fn explain_detached_worker(cluster: &Cluster, tree: &ProcessTree) {
    let workers = cluster.workers().await;
    let mut pids = workers.iter().filter_map(|(name, _)| pid_of(name));
    if let Some(pid) = pids.find(|pid| tree.contains_worker(*pid).is_some()) {
        warn(&format!(
            "the command has exited, so the nodes stop, although process {pid} is still their \
             worker.\n  {CURE_FOR_DETACHING}"
        ));
    }
}

/// For an application that never was a worker. `was_stopped` says that `try` has received a signal.
pub(super) fn explain_failure(status: ExitStatus, was_stopped: bool) {
    let verdict = "your application has NOT run on Flotilla";
    warn(&if was_stopped {
        format!("{verdict}: no worker has connected")
    } else if status.success() {
        format!(
            "{verdict}: the command has exited before a worker connected.\n  Check that the \
             application's port is free. Express 5 can exit without an error if the port is in \
             use.\n  {CURE_FOR_DETACHING}"
        )
    } else {
        format!("{verdict}: the command has failed ({status}). See its output for the cause.")
    });
}

/// The default name of a worker has the host and the process id.
fn pid_of(worker: &str) -> Option<u32> {
    let has_default_name = std::env::var_os("FLOTILLA_WORKER_NAME").is_none();
    worker.rsplit_once('-').filter(|_| has_default_name)?.1.parse().ok()
}

fn cure(launch: &Launch) -> &'static str {
    if launch.backend() == Backend::Python { CURE_FOR_PYTHON } else { CURE_FOR_NODE }
}
