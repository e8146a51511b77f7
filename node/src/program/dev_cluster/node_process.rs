//! Runs one node of `dev --nodes` as a process, and starts it again when it has ended.

use std::cell::Cell;
use std::ffi::OsString;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use http::{Request, header};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, BufReader};
use tokio::net::TcpStream;
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::{Mutex, watch};
use tokio::time::{sleep, timeout};

use crate::config::{DevMember, MEMBER_FLAG};
use crate::program::admin_commands::exchange;
use crate::program::terminal::Failure;
use crate::util::system;

/// Longer than the default of `cluster.lease`, so that the others declare the node dead.
pub(in crate::program) const RESTART_DELAY: Duration = Duration::from_secs(5);

const PROBE_INTERVAL: Duration = Duration::from_millis(200);

/// A test waits for the first start of its node.
const STARTUP_PROBE_INTERVAL: Duration = Duration::from_millis(25);

/// A node that does not answer in this time gets no new connections.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the last output of a node may take. A process that it has started may keep the pipe.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(1);

/// Ends this process when its standard input ends. That is a pipe from the process that has started
/// the node, and every system closes it when that process ends, in whatever way.
pub(in crate::program) fn exit_with_parent(nodes_dir: PathBuf) {
    std::thread::spawn(|| {
        // An error means the same as the end.
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        // A killed parent has not removed it. The other nodes try the same.
        let _ = std::fs::remove_dir_all(nodes_dir);
        std::process::exit(0);
    });
}

pub(in crate::program) struct NodeProcess {
    pub(in crate::program) member: DevMember,
    /// Read once, because Linux changes the answer when a build replaces the file.
    program: PathBuf,
    /// They begin with `dev`.
    arguments: Vec<OsString>,
    gets_ctrl_c: bool,
    child: Mutex<Option<Child>>,
    /// Stays open as long as this process lives: see [`exit_with_parent`].
    stdin: Cell<Option<ChildStdin>>,
    pid: Cell<u32>,
    is_ready: watch::Sender<bool>,
    was_ready: Cell<bool>,
    is_quiet: Cell<bool>,
}

impl NodeProcess {
    pub(in crate::program) fn new(member: DevMember, arguments: Vec<OsString>) -> io::Result<Self> {
        Ok(Self {
            member,
            program: std::env::current_exe()?,
            arguments,
            gets_ctrl_c: true,
            child: Mutex::default(),
            stdin: Cell::new(None),
            pid: Cell::default(),
            is_ready: watch::Sender::default(),
            was_ready: Cell::default(),
            is_quiet: Cell::default(),
        })
    }

    /// Lets the node outlast the other processes of the terminal.
    pub(in crate::program) fn without_ctrl_c(self) -> Self {
        Self { gets_ctrl_c: false, ..self }
    }

    /// Hides Flotilla's lines of the level `INFO`. Warnings and a program's own output stay.
    pub(super) fn set_quiet(&self, is_quiet: bool) {
        self.is_quiet.set(is_quiet);
    }

    pub(in crate::program) fn is_ready(&self) -> bool {
        *self.is_ready.borrow()
    }

    pub(in crate::program) async fn ready(&self) {
        // The sender lives as long as `self`, so this does not fail.
        let _ = self.is_ready.subscribe().wait_for(|is_ready| *is_ready).await;
    }

    pub(in crate::program) fn kill_command(&self) -> String {
        format!("{} {}", system::KILL_COMMAND, self.pid.get())
    }

    /// Fails if the node ends before it was ever ready.
    pub(in crate::program) async fn keep_running(&self) -> Result<(), Failure> {
        let name = &self.member.name;
        loop {
            let end = match self.run_once().await {
                Ok(status) => format!("{name} has exited ({status})"),
                Err(error) => format!("{name} cannot run ({}: {error})", self.program.display()),
            };
            self.is_ready.send_replace(false);
            if !self.was_ready.get() {
                return Err(format!("{end} before it was ready").into());
            }
            announce(&format!("{end}. It restarts in {} s", RESTART_DELAY.as_secs()));
            sleep(RESTART_DELAY).await;
        }
    }

    /// The data of the node is of no further use, so it needs no drain.
    pub(in crate::program) async fn kill(&self) {
        if let Some(child) = &mut *self.child.lock().await {
            // It may have ended already.
            let _ = child.kill().await;
        }
        self.is_ready.send_replace(false);
        self.was_ready.set(false);
    }

    async fn run_once(&self) -> io::Result<std::process::ExitStatus> {
        // The program's own flags may end with a list.
        let mut arguments = self.arguments.clone();
        let member = serde_json::to_string(&self.member).expect("addresses are plain values");
        arguments.insert(1, format!("--{MEMBER_FLAG}={member}").into());
        let mut command = Command::new(&self.program);
        command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        if !self.gets_ctrl_c {
            system::leave_process_group(&mut command);
        }
        let mut slot = self.child.lock().await;
        let child = slot.insert(command.spawn()?);
        self.pid.set(child.id().unwrap_or_default());
        self.stdin.set(child.stdin.take());
        let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
        let mut output = std::pin::pin!(async {
            tokio::join!(
                self.copy_lines(stdout, io::stdout()),
                self.copy_lines(stderr, io::stderr())
            )
        });
        tokio::select! {
            status = child.wait() => {
                let _ = timeout(OUTPUT_TIMEOUT, output).await;
                status
            }
            _ = &mut output => child.wait().await,
            () = self.follow_readiness() => unreachable!("it loops for ever"),
        }
    }

    /// Puts the node's name before each line.
    async fn copy_lines(&self, from: Option<impl AsyncRead + Unpin>, mut to: impl Write) {
        let mut lines = BufReader::new(from.expect("the process has pipes")).split(b'\n');
        while let Ok(Some(line)) = lines.next_segment().await {
            if self.is_quiet.get() && is_own_info(&String::from_utf8_lossy(&line)) {
                continue;
            }
            // The cluster is of use without a reader, too.
            let _ = to.write_all(&[self.member.name.as_bytes(), b" | ", &line, b"\n"].concat());
        }
    }

    async fn follow_readiness(&self) {
        let mut is_restart = self.was_ready.get();
        loop {
            let is_ready = self.get("/readyz").await.is_some();
            self.is_ready.send_replace(is_ready);
            if is_ready {
                self.was_ready.set(true);
                if std::mem::take(&mut is_restart) {
                    announce(&format!(
                        "{} is ready again: {}",
                        self.member.name,
                        self.kill_command()
                    ));
                }
            }
            sleep(if self.was_ready.get() { PROBE_INTERVAL } else { STARTUP_PROBE_INTERVAL }).await;
        }
    }

    /// Returns the body of a successful response of the node's admin port.
    pub(in crate::program) async fn get(&self, path: &str) -> Option<String> {
        let address = self.member.admin;
        let request = Request::get(path).header(header::HOST, address.to_string());
        let request = request.header(header::CONNECTION, "close").body(Default::default()).ok()?;
        let response = async { exchange(TcpStream::connect(address).await?, request).await };
        let (status, body) = timeout(PROBE_TIMEOUT, response).await.ok()?.ok()?;
        status.is_success().then_some(body)
    }
}

/// A line of the log has the time, the level, any spans, and the module.
fn is_own_info(line: &str) -> bool {
    let mut words = line.split_whitespace().skip(1);
    words.next() == Some("INFO") && words.any(|word| word.starts_with("flotilla::"))
}

/// Prints a line that stands out from the logs of the nodes.
fn announce(line: &str) {
    // The cluster is of use without a reader, too.
    let _ = writeln!(io::stdout(), "\n{line}\n");
}
