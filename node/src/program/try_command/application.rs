//! Starts the application of `try` in the same terminal, and stops it with all its processes.

use std::io;
use std::process::{ChildStdin, ExitStatus, Stdio};
use std::time::Duration;

use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

use super::process_tree::{POLL_INTERVAL, ProcessTree, STOP_TIMEOUT};
use super::report::warn;
use crate::program::terminal::Failure;
use crate::util::system::{self, Stop, StopSignals};

/// Further signals within this time count as the first one, because `npx` repeats a Ctrl-C.
const SAME_SIGNAL: Duration = Duration::from_secs(2);

/// How long the application may take to stop after Ctrl-C. A user who does not want to wait can
/// press it again.
const INTERRUPT_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the witness may take to exit after a signal to the process group.
const WITNESS_TIMEOUT: Duration = Duration::from_millis(500);

/// The processes to which the first signal was sent.
#[derive(Clone, Copy, PartialEq)]
enum Reach {
    /// At most the command's own process.
    Root,
    /// The process group of `try`, as with the terminal's Ctrl-C.
    Group,
    Tree,
}

pub(super) struct Application {
    root: Child,
    tree: ProcessTree,
    /// An idle process of the same group. If a signal ends it, the application has received that
    /// signal too. Passing it on would then count as a second Ctrl-C, which often skips a clean-up.
    witness: Option<(Child, Option<tokio::process::ChildStdin>)>,
    _guard: Option<ChildStdin>,
}

impl Application {
    /// `text` is the command as the user has typed it.
    pub(super) fn start(command: std::process::Command, text: &str) -> Result<Self, Failure> {
        let mut witness = Command::new("/bin/sh");
        witness.args(["-c", "read -r _"]).stdin(Stdio::piped());
        witness.stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
        // Windows has no such shell, and its console sends Ctrl-C to all processes.
        let witness = witness.spawn().ok().map(|mut child| {
            // `wait` would close the pipe, at which the shell exits.
            let pipe = child.stdin.take();
            (child, pipe)
        });
        let (tree, root, guard) = ProcessTree::spawn(command)
            .map_err(|error| format!("cannot start `{text}`: {error}"))?;
        Ok(Self { root, tree, witness, _guard: guard })
    }

    pub(super) fn tree(&self) -> &ProcessTree {
        &self.tree
    }

    /// Resolves when the command's own process has exited. Cancel-safe.
    pub(super) async fn exited(&mut self) {
        // `stop` reports an error.
        let _ = self.root.wait().await;
    }

    /// Waits until all processes have exited, and kills them after a timeout or at a second
    /// signal. `signal` is the first one, or `None` if the command has exited by itself.
    pub(super) async fn stop(
        &mut self,
        signal: Option<Stop>,
        signals: &mut StopSignals,
    ) -> io::Result<ExitStatus> {
        let start = Instant::now();
        let limit = if signal == Some(Stop::Interrupt) { INTERRUPT_TIMEOUT } else { STOP_TIMEOUT };
        self.tree.update();
        let reach = self.pass_on(signal).await;
        let has_missed_signal = |pid: u32| {
            (reach == Reach::Group && !system::is_in_own_group(pid))
                || (signal == Some(Stop::Interrupt) && system::ignores_interrupt(pid))
        };
        let mut has_terminated = false;
        let mut is_slow = false;
        loop {
            let status = self.root.try_wait()?;
            let is_empty = self.tree.update().is_empty();
            match status {
                Some(status) if is_empty => return Ok(status),
                Some(_) if !has_terminated && reach == Reach::Root => {
                    has_terminated = true;
                    self.tree.send(Stop::Terminate);
                }
                // The others are already shutting down, and would take this for a second Ctrl-C.
                Some(_) if is_slow => self.tree.terminate_orphans(has_missed_signal),
                _ => {}
            }
            if !is_slow && start.elapsed() >= SAME_SIGNAL {
                is_slow = true;
                warn("waiting for the application to stop. Ctrl-C kills it");
            }
            if start.elapsed() >= limit {
                let seconds = limit.as_secs();
                warn(&format!("killing the application, which has not stopped within {seconds} s"));
                return self.kill().await;
            }
            tokio::select! {
                _ = signals.recv() => if is_slow { return self.kill().await },
                () = sleep(POLL_INTERVAL) => {}
            }
        }
    }

    async fn pass_on(&mut self, signal: Option<Stop>) -> Reach {
        let Some(signal) = signal else { return Reach::Root };
        if let Some((witness, _)) = &mut self.witness
            && timeout(WITNESS_TIMEOUT, witness.wait()).await.is_ok()
        {
            return Reach::Group;
        }
        if signal == Stop::Interrupt {
            // Like Ctrl-C. A shell that waits for its child would not pass this signal on.
            self.tree.send(signal);
            return Reach::Tree;
        }
        if let Some(pid) = self.root.id() {
            system::stop_process(pid, signal);
        }
        Reach::Root
    }

    async fn kill(&mut self) -> io::Result<ExitStatus> {
        let deadline = Instant::now() + SAME_SIGNAL;
        self.tree.update();
        self.root.id().into_iter().for_each(|pid| system::stop_process(pid, Stop::Kill));
        // A supervisor may just have started another child.
        while !self.tree.update().is_empty() && Instant::now() < deadline {
            self.tree.send(Stop::Kill);
            sleep(POLL_INTERVAL).await;
        }
        self.root.wait().await
    }
}
