//! Keeps a program from starting a node in place of a command that it does not carry out.
//!
//! [`Args`] accepts `status`, `--check-config` and others. A program that only loads its settings
//! from them ignores these. The load cannot refuse them, because another program may load the
//! settings to carry the command out.

use std::sync::Mutex;

use super::{Args, Command, ConfigError};
use crate::util::lock::Lock as _;

/// The command in the arguments from which the settings were loaded last.
static ASKED: Mutex<Option<&str>> = Mutex::new(None);

pub(super) fn note(args: &Args) {
    let asked = match args.command {
        Some(Command::Inspect { .. }) => Some("inspect"),
        Some(Command::Recover { .. }) => Some("recover"),
        Some(Command::Secret) => Some("secret"),
        Some(Command::Status { .. }) => Some("status"),
        Some(Command::Drain { .. }) => Some("drain"),
        Some(Command::Remove { .. }) => Some("remove"),
        None => args.check_config.then_some("--check-config"),
    };
    // Tests make up arguments, and start other nodes in the same process.
    let asked = asked.filter(|&word| std::env::args_os().skip(1).any(|argument| argument == word));
    *ASKED.locked_despite_panics() = asked;
}

/// Fails if the process was asked for something else than a node.
pub(crate) fn refuse_if_asked_for_command() -> Result<(), ConfigError> {
    let Some(asked) = *ASKED.locked_despite_panics() else { return Ok(()) };
    let problem = "this binary does not support this command; use the flotilla binary, or call \
                   flotilla::main from this one";
    let place = "the command line".to_owned();
    Err(ConfigError::Setting { place, key: asked.to_owned(), problem: problem.to_owned() })
}
