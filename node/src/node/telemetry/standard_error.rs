//! Connects the log of a node to standard error through a [`LineQueue`], and flushes that queue at
//! an exit or a panic.

use std::backtrace::Backtrace;
use std::io::{self, Write};
use std::panic::{self, PanicHookInfo};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{ptr, thread};

use tracing::warn;

use super::line_queue::LineQueue;
use crate::metrics::LOG_LINES_DROPPED;
use crate::util::ticks::sleep_about;

/// The status warns of a write that lasts this long.
const STALL_TIME: Duration = Duration::from_secs(10);

/// How often the log says that it has dropped lines, at most.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Contains `None` if the thread could not be started.
static QUEUE: OnceLock<Option<LineQueue>> = OnceLock::new();

/// Whether the program has asked for a synchronous log after its node had started the queue.
static IS_BYPASSED: AtomicBool = AtomicBool::new(false);

fn queue() -> Option<&'static LineQueue> {
    QUEUE.get()?.as_ref().filter(|_| !IS_BYPASSED.load(Ordering::Relaxed))
}

/// Writes to the queue, or directly if there is none. Each write must be a whole line.
pub(super) struct QueuedStderr;

impl Write for QueuedStderr {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        match queue() {
            Some(queue) => queue.push(line),
            None => io::stderr().write_all(line)?,
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// What has started the log.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Starter {
    Program,
    /// The process may be a test, whose harness captures the text of Rust's own hook for panics.
    Node,
}

pub(super) fn start_queue(starter: Starter) {
    QUEUE.get_or_init(|| {
        let queue = LineQueue::start(io::stderr()).ok()?;
        flush_at_panics(starter);
        // Windows ends the queue's thread before it runs this destructor.
        if cfg!(unix) {
            EXIT_GUARD.with(|_| {});
        }
        Some(queue)
    });
}

pub(super) fn bypass_queue() {
    flush_log();
    IS_BYPASSED.store(true, Ordering::Relaxed);
}

/// Flushes when the thread that has started the log ends. That is usually the thread of `main`, so
/// this covers programs that have their own `main`.
struct ExitGuard;

impl Drop for ExitGuard {
    fn drop(&mut self) {
        flush_log();
    }
}

thread_local! {
    static EXIT_GUARD: ExitGuard = const { ExitGuard };
}

fn flush_at_panics(starter: Starter) {
    let previous = panic::take_hook();
    // The first call has put Rust's own hook back.
    let default = panic::take_hook();
    let is_default = ptr::eq(previous.as_ref(), default.as_ref());
    panic::set_hook(Box::new(move |panic| {
        let Some(queue) = queue() else { return previous(panic) };
        let is_flushed = queue.flush();
        if !is_default || (is_flushed && starter == Starter::Node) {
            return previous(panic);
        }
        // Rust's own hook would block on a full pipe, and a node outlives the panic of a handler.
        queue.push(panic_text(panic).as_bytes());
        queue.flush();
    }));
}

/// Has the form of Rust's own message.
fn panic_text(panic: &PanicHookInfo<'_>) -> String {
    let thread = thread::current();
    let name = thread.name().unwrap_or("<unnamed>");
    // `Backtrace::capture` would also obey RUST_LIB_BACKTRACE, which is not meant for panics.
    let details = if std::env::var_os("RUST_BACKTRACE").is_some_and(|it| it != "0") {
        format!("stack backtrace:\n{}", Backtrace::force_capture())
    } else {
        "note: run with `RUST_BACKTRACE=1` environment variable to display a backtrace\n".to_owned()
    };
    format!("\nthread '{name}' {panic}\n{details}")
}

/// Waits until the log is written, before the process may end. It blocks only if the reader lags.
/// All calls of one exit take at most 2 s together, with [`write_last_line`].
pub(crate) fn flush_log() {
    if let Some(queue) = queue() {
        queue.flush_at_exit();
    }
}

/// Writes why the process ends, after the log.
pub(crate) fn write_last_line(text: &str) {
    let line = format!("{text}\n");
    match queue() {
        Some(queue) => queue.finish(line.as_bytes()),
        // If this fails, there is no other place for the text.
        None => drop(io::stderr().write_all(line.as_bytes())),
    }
}

/// The warning for the status, while nobody reads the log.
pub(crate) fn unread_log_warning(node: &str) -> Option<String> {
    let blocked = queue()?.blocked_for();
    (blocked >= STALL_TIME).then(|| {
        format!(
            "nobody has read the log of {node} for {} s, so it may lose lines. Check the process \
             that reads its standard error, such as journald or the container runtime",
            blocked.as_secs()
        )
    })
}

/// Notes each gap in the log, once the reader is back.
pub(crate) async fn report_dropped_lines() {
    let Some(queue) = queue() else { return };
    let mut reported = LOG_LINES_DROPPED.total();
    loop {
        sleep_about(REPORT_INTERVAL).await;
        let total = LOG_LINES_DROPPED.total();
        if total > reported && queue.blocked_for() < Duration::from_secs(1) {
            warn!(lines = total - reported, "the log has lost lines; check its reader");
            reported = total;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    /// These fit into the queue, but not into a pipe.
    const LINES: usize = 500;

    #[test]
    #[ignore = "the other tests run it in a process of its own"]
    fn program_whose_handler_panics() {
        start_queue(Starter::Program);
        for number in 0..LINES {
            QueuedStderr.write_all(format!("{number:>1000}\n").as_bytes()).unwrap();
        }
        let handler = thread::Builder::new().name("handler".to_owned());
        handler.spawn(|| panic!("on purpose")).unwrap().join().unwrap_err();
        write_last_line("the reason");
    }

    fn program() -> Command {
        let name = "node::telemetry::standard_error::tests::program_whose_handler_panics";
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", name, "--ignored", "--nocapture"]);
        command.stdout(Stdio::null()).stderr(Stdio::piped());
        command
    }

    #[test]
    fn panic_and_reason_follow_the_log() {
        let output = String::from_utf8(program().output().unwrap().stderr).unwrap();
        let (log, rest) = output.split_once("\nthread 'handler' panicked at ").unwrap();
        assert!(log.lines().map(|line| line.trim().parse::<usize>().unwrap()).eq(0..LINES));
        assert!(rest.contains("on purpose") && rest.ends_with("\nthe reason\n"), "{rest}");
    }

    #[test]
    fn unread_log_holds_up_neither_a_panic_nor_the_exit() {
        assert!(program().spawn().unwrap().wait().unwrap().success());
    }
}
