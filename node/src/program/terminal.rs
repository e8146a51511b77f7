//! What a program prints for the person who has started it, and how it ends.

use std::error::Error;
use std::io::{self, Write as _};
use std::path::PathBuf;

use crate::config::ConfigError;
use crate::node::telemetry::{flush_log, write_last_line};
use crate::util::random;

pub(super) type Failure = Box<dyn Error>;

/// The name by which the program was started.
pub(super) fn program_name() -> String {
    let path = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    let name = path.file_name().and_then(|name| name.to_str());
    // A copy of our own program may have a version in its name.
    name.filter(|name| !name.starts_with("flotilla")).unwrap_or("flotilla").to_owned()
}

pub(super) fn is_closed_pipe(failure: &Failure) -> bool {
    failure.downcast_ref::<io::Error>().is_some_and(|it| it.kind() == io::ErrorKind::BrokenPipe)
}

/// Reports a failure, and returns the exit code.
pub(super) fn exit_code(result: Result<(), Failure>) -> u8 {
    let Err(failure) = result else {
        flush_log();
        return 0;
    };
    if let Some(usage) = failure.downcast_ref::<clap::Error>() {
        usage.exit();
    }
    report(&*failure);
    if failure.is::<ConfigError>() { 2 } else { 1 }
}

/// Writes the error and its causes to standard error, because there may be no log yet.
fn report(failure: &dyn Error) {
    let mut text = failure.to_string();
    for cause in std::iter::successors(failure.source(), |&cause| cause.source()) {
        text.push_str(&format!(": {cause}"));
    }
    write_last_line(&format!("flotilla: {text}"));
}

pub(super) fn print_warnings(warnings: &[String]) {
    for warning in warnings {
        // If this fails, there is no other place for the warning.
        let _ = writeln!(io::stderr(), "flotilla: warning: {warning}");
    }
}

/// Unlike a warning, a notice never changes the verdict of `--check-config`.
pub(super) fn print_notices(notices: &[String]) {
    for notice in notices {
        // If this fails, there is no other place for the notice.
        let _ = writeln!(io::stderr(), "flotilla: notice: {notice}");
    }
}

/// Prints a line with text of clients. Characters that control a terminal, reorder text or are
/// invisible become escapes, so a line of JSON keeps its meaning.
pub(super) fn print_escaped(line: &str) -> io::Result<()> {
    writeln!(io::stdout(), "{}", escape(line))
}

pub(super) fn escape(line: &str) -> String {
    let mut escaped = String::with_capacity(line.len());
    for next in line.chars() {
        let is_format = matches!(u32::from(next), 0x61c | 0x200b..=0x200f | 0x2028..=0x202e | 0x2060..=0x206f | 0xfeff);
        if next.is_control() || is_format {
            escaped += &format!("\\u{:04x}", u32::from(next));
        } else {
            escaped.push(next);
        }
    }
    escaped
}

pub(super) fn random_digits() -> String {
    let mut bytes = [0; 32];
    random::fill(&mut bytes);
    hex(&bytes)
}

pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
