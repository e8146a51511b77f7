//! The `main` of every program: reads the command line, and carries out a command or runs a node.

mod admin_commands;
mod commands;
mod dev_cluster;
mod drain_command;
mod explain_command;
mod init;
mod manual;
mod own_arguments;
mod push_command;
mod rebalance_command;
mod status_command;
mod terminal;
mod token_command;
mod try_command;
mod watch_command;

use std::error::Error;
use std::fmt;
use std::process::ExitCode;
use std::sync::Arc;

use clap::{ArgMatches, FromArgMatches as _};
use tokio::runtime::Builder;

use crate::config::{ConfigError, FullConfig, Reread};
use crate::node::telemetry::{LogError, start_log_of_program};
use crate::node::{Node, Signals};
use crate::server::Io;
use crate::util::limits::raise_open_files;
use crate::util::scheduling::schedule;
use terminal::{Failure, exit_code, is_closed_pipe, print_warnings};

/// Makes a program a whole node, with the commands, flags, settings, signals and runtime of the
/// program `flotilla`. `register` adds the application's namespaces and handlers before the first
/// client can connect. If it returns an error, the program prints it and exits with 1.
///
/// ```no_run
/// use flotilla::prelude::*;
///
/// fn main() -> std::process::ExitCode {
///     flotilla::main(|io| {
///         io.of("/").on("ping", async |ack: Ack| ack.send("pong"));
///     })
/// }
/// ```
///
/// It builds its own runtime. Under `#[tokio::main]`, use [`Program::parse`].
#[must_use = "return this exit code from `main`"]
pub fn main<R: ProgramResult<Form>, Form>(register: impl FnOnce(&Io) -> R) -> ExitCode {
    Program::new().main(register)
}

/// What a program's functions may return: nothing, or a `Result` with any error that `?` converts
/// to `Box<dyn Error>`, or with a `Box<dyn Error + Send + Sync>`. The compiler infers `Form`.
#[diagnostic::on_unimplemented(
    message = "a function passed to Flotilla's entry point cannot return `{Self}`",
    note = "end its last line with `;` to return nothing, or return a `Result`"
)]
pub trait ProgramResult<Form> {
    #[doc(hidden)]
    fn into_result(self) -> Result<(), Box<dyn Error>>;
}

impl ProgramResult<()> for () {
    fn into_result(self) -> Result<(), Failure> {
        Ok(())
    }
}

impl<T, E: Into<Box<dyn Error>>> ProgramResult<Box<dyn Error>> for Result<T, E> {
    fn into_result(self) -> Result<(), Failure> {
        self.map(drop).map_err(Into::into)
    }
}

impl<T> ProgramResult<Self> for Result<T, Box<dyn Error + Send + Sync>> {
    fn into_result(self) -> Result<(), Failure> {
        self.map(drop).map_err(|error| error as Failure)
    }
}

/// [`main`] for a program that changes settings, or has its own flags, runtime or HTTP server.
///
/// | The program has its own | Call |
/// | --- | --- |
/// | settings only | [`configure`](Self::configure), then [`main`](Self::main) |
/// | HTTP server, or steps that await | [`run`](Self::run) |
/// | runtime | [`parse`](Self::parse) |
/// | flags | [`parse_with`](Self::parse_with) |
///
/// Each of the four reads the command line. If it asks for a command, such as `status` or
/// `--check-config`, they carry it out and end the process. They also end it if a setting is wrong.
/// Otherwise they start the log, unless the program has set a subscriber of `tracing`, and raise
/// the limit of open files.
#[derive(Clone)]
pub struct Program {
    configure: Arc<dyn Fn(&mut FullConfig) + Send + Sync>,
    has_try: bool,
}

impl Program {
    pub fn new() -> Self {
        Self { configure: Arc::new(|_| {}), has_try: false }
    }

    /// Adds the command `try` of the program `flotilla`, which runs a Node.js or Python application
    /// on three nodes. Without this call, a program may have its own command of that name.
    #[must_use]
    pub fn with_try(self) -> Self {
        Self { has_try: true, ..self }
    }

    /// Changes the settings after all sources are read, and before they are checked. The commands
    /// and SIGHUP see these changes too.
    #[must_use]
    pub fn configure(self, change: impl Fn(&mut FullConfig) + Send + Sync + 'static) -> Self {
        let configure = move |config: &mut FullConfig| {
            (self.configure)(config);
            change(config);
        };
        Self { configure: Arc::new(configure), has_try: self.has_try }
    }

    /// Runs a node, like the function [`main`].
    #[must_use = "return this exit code from `main`"]
    pub fn main<R: ProgramResult<Form>, Form>(self, register: impl FnOnce(&Io) -> R) -> ExitCode {
        self.run(async |config: FullConfig| -> Result<(), Failure> {
            let reread = config.reread.clone().expect("a program has read these settings");
            let mut signals = Signals::new()?.rereading(reread)?;
            let node = tokio::select! {
                started = Node::start_parts(true, config, |io| register(io).into_result()) => started?,
                () = signals.received() => return Ok(()),
            };
            Ok(node.run_until(signals).await?)
        })
    }

    /// Runs `serve` on the runtime of the program `flotilla`, which follows `node.threads` and
    /// `node.scheduling`. `serve` starts a node with the settings, and runs it.
    #[must_use = "return this exit code from `main`"]
    pub fn run<R: ProgramResult<Form>, Form>(
        self,
        serve: impl AsyncFnOnce(FullConfig) -> R,
    ) -> ExitCode {
        let config = self.parse();
        schedule(config.base.node.scheduling);
        crate::util::ticks::coalesce();
        let threads = config.base.node.threads();
        let mut runtime = Builder::new_multi_thread();
        runtime.worker_threads(threads).thread_name("clients").enable_all();
        // A single thread runs its tasks in the order in which they became ready: first it reads
        // for many connections, then it answers many. The code and data of each step are then more
        // often in the CPU's caches. With several threads, this setting would make them wake one
        // another for each new task.
        #[cfg(tokio_unstable)]
        if threads == 1 {
            runtime.disable_lifo_slot();
        }
        let runtime = runtime.build().map_err(Failure::from);
        exit_code(runtime.and_then(|it| it.block_on(serve(config)).into_result())).into()
    }

    /// Returns the settings, for a program that has its own runtime.
    pub fn parse(self) -> FullConfig {
        self.parse_with::<()>().0
    }

    /// Also returns the program's own flags and subcommand: a struct with `#[derive(clap::Args)]`.
    pub fn parse_with<Flags: clap::Args>(self) -> (FullConfig, Flags) {
        let words = Vec::from_iter(std::env::args_os());
        let (command_line, matches) = commands::parse(Flags::augment_args, self.has_try, &words)
            .unwrap_or_else(|error| error.exit());
        if let Some((try_command::NAME, flags)) = matches.subcommand().filter(|_| self.has_try) {
            let flags =
                try_command::TryFlags::from_arg_matches(flags).unwrap_or_else(|error| error.exit());
            let run = || {
                try_command::run(flags, &|arguments| {
                    commands::settings_of(arguments, &*self.configure)
                })
                .unwrap_or_else(|failure| exit_code(Err(failure)).into())
            };
            std::process::exit(on_own_thread(run));
        }
        let ended = if commands::is_asked(&matches) {
            let run = || match commands::run(command_line, &matches, &*self.configure) {
                // The reader has seen enough, as in `flotilla settings | head`.
                Err(failure) if is_closed_pipe(&failure) => 1,
                result => exit_code(result),
            };
            on_own_thread(run)
        } else {
            let parsed = || -> Result<_, Failure> {
                let flags = Flags::from_arg_matches(commands::node_flags(&matches))?;
                Ok((self.prepare(&matches)?, flags))
            };
            match parsed() {
                Ok(parsed) => return parsed,
                Err(failure) => exit_code(Err(failure)),
            }
        };
        std::process::exit(ended.into())
    }

    /// Reads the settings, and prepares the process for a node.
    fn prepare(self, matches: &ArgMatches) -> Result<FullConfig, Failure> {
        let read = commands::settings_reader(matches)?;
        let read = move || -> Result<_, ConfigError> {
            let settings = read()?.changed_by(&*self.configure);
            Ok(settings.changed_by(FullConfig::take_addresses_of_dev_member))
        };
        let settings = read()?;
        // A warning may name the cause of the error, and no log will start.
        settings.check().inspect_err(|_| print_warnings(&settings.warnings()))?;
        let mut config = settings.into_config();
        if let Some(member) = config.dev_member() {
            dev_cluster::exit_with_parent(member.nodes_dir.clone());
        }
        let (push_keys, gateway_keys) =
            (config.push.keys.clone(), config.base.gateway.keys.clone());
        config.reread = Some(Reread(Arc::new(move |started| {
            let mut new = read()?.into_checked()?;
            // Keys that the program has changed after this function are not those of the sources.
            if started.push.keys != push_keys {
                new.push.keys.clone_from(&started.push.keys);
            }
            if started.base.gateway.keys != gateway_keys {
                new.base.gateway.keys.clone_from(&started.base.gateway.keys);
            }
            Ok(new)
        })));
        match start_log_of_program(&config.base.log) {
            Ok(()) | Err(LogError::Installed(_)) => {}
            Err(error) => return Err(error.into()),
        }
        raise_open_files();
        Ok(config)
    }
}

/// A command may build a runtime, which a thread of another runtime must not do.
fn on_own_thread<T: Send>(run: impl FnOnce() -> T + Send) -> T {
    let ended = std::thread::scope(|scope| scope.spawn(run).join());
    ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

impl Default for Program {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Program").finish_non_exhaustive()
    }
}
