//! Defines the command line of a program, and carries out its commands.

use std::ffi::OsString;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::{Arg, ArgAction, ArgMatches, CommandFactory as _, FromArgMatches as _, Subcommand};
use tokio::runtime::Builder;

use super::admin_commands::{self, Configure};
use super::init::{InitFlags, init};
use super::own_arguments::{self, Clash};
use super::terminal::{Failure, print_notices, print_warnings, program_name, random_digits};
use super::{
    dev_cluster, drain_command, explain_command, manual, push_command, rebalance_command,
    status_command, token_command, try_command, watch_command,
};
use crate::config::{
    Args, AskedNode, Command, ConfigError, DevFlags, FullConfig, NODES_ID, Reader, SettingsReport,
    installed,
};
use crate::raft;

// The commands that the closed enum `Command` lacks. A doc comment would become the program's help
// text.
#[derive(Subcommand)]
enum ProgramCommand {
    /// Run a node for development on this machine, with workers, the HTTP API, tokens and the
    /// admin UI
    Dev(DevFlags),
    /// Stop a running node, and remove it from its cluster permanently
    Leave {
        #[command(flatten)]
        node: AskedNode,
    },
    /// Spread the connections evenly over the nodes
    Rebalance(rebalance_command::RebalanceFlags),
    /// Call the HTTP API of a node: emit to clients, list them, or sign a token
    Push(push_command::PushCall),
    /// Show how many sockets an emit would reach and why it would miss a user, without sending it
    Explain(explain_command::ExplainFlags),
    /// Print what happens to a user, a room, a socket or an event, on all nodes
    Watch(watch_command::WatchFlags),
    /// Check a client's token against a node's settings
    #[command(subcommand)]
    Token(token_command::TokenCommand),
    /// Generate a key for a backend or a worker, and print it with its hash for push.keys or
    /// gateway.keys
    Key,
    /// Print the effective settings and the source of each one, with secrets hidden
    Settings,
    /// Print a shell completion script
    Completions { shell: clap_complete::Shell },
    /// Print the man page
    Man,
}

/// The order of the commands behind `try` and `init` in the help: everyday ones first, those for disasters last.
const ORDER: [&str; 17] = [
    "dev",
    "status",
    "watch",
    "explain",
    "push",
    "token",
    "settings",
    "drain",
    "rebalance",
    "leave",
    "remove",
    "key",
    "secret",
    "completions",
    "man",
    "inspect",
    "recover",
];

/// Returns the definition of the command line, and what `words` say. `add_own` adds the program's
/// own flags and commands.
pub(super) fn parse(
    add_own: fn(clap::Command) -> clap::Command,
    has_try: bool,
    words: &[OsString],
) -> Result<(clap::Command, ArgMatches), clap::Error> {
    // clap names a group after its struct, and the struct of the program may be an `Args` too.
    let node = Args::command().mut_group("Args", |group| group.id("flotilla::Args"));
    let all = add_own(node.clone());
    let later = later_names(&all, words);
    let (all, clashes) = own_arguments::find_clashes(&node, all, &later);
    if let Some(clash) = clashes.iter().find(|it| it.prevents_parsing()) {
        return Err(clash.to_error());
    }
    print_notices(&Vec::from_iter(clashes.iter().map(Clash::to_string)));
    let command_line = command_line(all).subcommands(has_try.then(try_command::definition));
    let is_own = |name: &str| is_own_command(name) && !(has_try && name == try_command::NAME);
    let matches = own_arguments::parse(&command_line, words, &is_own)?;
    let flags = innermost_flags(&matches);
    match clashes.iter().find(|it| it.prevents_reading(flags, !is_asked(&matches))) {
        Some(clash) => Err(clash.to_error()),
        None => Ok((command_line, matches)),
    }
}

/// The commands that [`command_line`] adds. For `dev`, also the flags that do not give way.
fn later_names(all: &clap::Command, words: &[OsString]) -> clap::Command {
    let commands = ProgramCommand::augment_subcommands(clap::Command::new("later"));
    let dev =
        commands.find_subcommand("dev").filter(|_| words.get(1).is_some_and(|it| it == "dev"));
    let flags = dev.into_iter().flat_map(clap::Command::get_arguments);
    let flags = Vec::from_iter(flags.filter(|it| it.get_id() != NODES_ID).cloned());
    commands.subcommands(init_command(all)).args(flags)
}

fn is_own_command(name: &str) -> bool {
    !(Command::has_subcommand(name) || ProgramCommand::has_subcommand(name) || name == "init")
}

/// The chosen command, unless it is one of the program's own.
fn node_command(matches: &ArgMatches) -> Option<(&str, &ArgMatches)> {
    matches.subcommand().filter(|(name, _)| !is_own_command(name))
}

/// `node` has the flags of a node and of the program.
fn command_line(node: clap::Command) -> clap::Command {
    let flags: Vec<_> = node.get_arguments().map(|flag| flag.clone().required(false)).collect();
    let about = node.get_about().cloned().unwrap_or_default();
    let with_settings = |command: clap::Command| {
        command.args(flags.clone()).mut_arg("check_config", |flag| flag.hide(true))
    };
    // The variants of `Command` are closed, so they cannot have these fields.
    let switch = |name, help| Arg::new(name).long(name).help(help).action(ArgAction::SetTrue);
    let init = init_command(&node);
    let program = ProgramCommand::augment_subcommands(node.subcommands(init))
        .about(about)
        .display_name(program_name())
        .mut_subcommand("dev", |dev| {
            let help = "The directory for the node's data and secrets [default: .flotilla]";
            // A program may have had its own `--nodes` before this command had one.
            let is_taken = flags.iter().any(|flag| {
                let aliases = flag.get_all_aliases().unwrap_or_default();
                flag.get_long() == Some("nodes") || aliases.contains(&"nodes")
            });
            let dev = dev.mut_arg(NODES_ID, |it| if is_taken { it.long("dev-nodes") } else { it });
            dev.args(flags.clone()).mut_arg("data_dir", |flag| flag.help(help))
        })
        .mut_subcommand("settings", with_settings)
        .mut_subcommand("token", |token| token.mut_subcommand("check", with_settings))
        .mut_subcommand("status", |status| {
            status.arg(switch(
                "check",
                "Exit with code 1 if the cluster has a problem. Warnings do not affect the exit \
                 code",
            ))
        })
        .mut_subcommand("drain", |drain| {
            drain.arg(switch("wait", "Wait until the node has stopped"))
        });
    let program = program.mut_args(with_many_files).mut_subcommands(|command| {
        if is_own_command(command.get_name()) { command } else { all_with_many_files(command) }
    });
    ORDER.iter().enumerate().fold(program, |program, (place, name)| {
        program.mut_subcommand(name, |command| command.display_order(place + 2))
    })
}

fn init_command(node: &clap::Command) -> Option<clap::Command> {
    let about = "Generate the settings for an application. With --nodes, also generate the files that \
         deploy its cluster";
    let init = <InitFlags as clap::Args>::augment_args(clap::Command::new("init"));
    // For a program with positional arguments, the word `init` may be a value.
    node.get_positionals().next().is_none().then(|| init.about(about).display_order(1))
}

/// Lets `--config` be repeated. The closed structs of the flags get only its first value.
fn with_many_files(flag: Arg) -> Arg {
    match flag.get_help().filter(|_| flag.get_id() == "config") {
        Some(help) => {
            let help = format!(
                "{help}; may be repeated, and a key in a later file overrides the same key in an \
                 earlier one"
            );
            flag.help(help).action(ArgAction::Append)
        }
        None => flag,
    }
}

fn all_with_many_files(command: clap::Command) -> clap::Command {
    command.mut_args(with_many_files).mut_subcommands(all_with_many_files)
}

/// The flags of the node's command or of its subcommand, or else those of the program.
fn innermost_flags(matches: &ArgMatches) -> &ArgMatches {
    match node_command(matches) {
        Some((_, flags)) => flags.subcommand().map_or(flags, |(_, inner)| inner),
        None => matches,
    }
}

/// The values of `--config`, of the program or of its command.
fn settings_files(matches: &ArgMatches) -> Vec<PathBuf> {
    let files = innermost_flags(matches).try_get_many("config");
    files.into_iter().flatten().flatten().cloned().collect()
}

/// The flags of a node: those of the command `dev`, or else those of the program.
pub(super) fn node_flags(matches: &ArgMatches) -> &ArgMatches {
    matches.subcommand_matches("dev").unwrap_or(matches)
}

/// Whether the command line asks for something else than a node.
pub(super) fn is_asked(matches: &ArgMatches) -> bool {
    let flags = node_flags(matches);
    node_command(flags).is_some() || flags.get_flag("check_config") || dev_nodes(matches).is_some()
}

/// The value of `dev --nodes`, unless this process is one of these nodes.
fn dev_nodes(matches: &ArgMatches) -> Option<usize> {
    DevFlags::from_arg_matches(matches.subcommand_matches("dev")?).ok()?.nodes_to_start()
}

/// Returns a function that reads the settings of the node that the command line describes.
pub(super) fn settings_reader(
    matches: &ArgMatches,
) -> Result<impl Fn() -> Result<SettingsReport, ConfigError> + use<>, clap::Error> {
    let args = Args::from_arg_matches(node_flags(matches))?;
    let dev = matches.subcommand_matches("dev").map(DevFlags::from_arg_matches).transpose()?;
    let files = settings_files(matches);
    Ok(move || match &dev {
        Some(dev) => SettingsReport::read_for_dev(&args, &files, dev),
        None => SettingsReport::read_files(&args, &files, Reader::Node),
    })
}

/// The settings of a node that is started with these arguments.
pub(super) fn settings_of(
    arguments: &[OsString],
    change: &dyn Fn(&mut FullConfig),
) -> Result<SettingsReport, Failure> {
    let words = [&["flotilla".into()], arguments].concat();
    let (_, matches) = parse(|node| node, false, &words)?;
    Ok(settings_reader(&matches)?()?.changed_by(change))
}

pub(super) fn run(
    command_line: clap::Command,
    matches: &ArgMatches,
    change: &dyn Fn(&mut FullConfig),
) -> Result<(), Failure> {
    let files = &settings_files(matches);
    let configure = Configure { files, change };
    let read = |flags| -> Result<_, Failure> {
        let args = Args::from_arg_matches(flags)?;
        Ok(SettingsReport::read_files(&args, files, Reader::Node)?.changed_by(change))
    };
    let command = node_command(matches);
    if files.is_empty() && matches!(command, None | Some(("settings" | "token", _))) {
        print_notices(installed::notice().as_slice());
    }
    match command {
        None | Some(("dev", _)) => {
            let settings = settings_reader(matches)?()?.changed_by(change);
            match dev_nodes(matches).filter(|_| !node_flags(matches).get_flag("check_config")) {
                Some(count) => dev_cluster::run(settings, count),
                None => check_config(&settings),
            }
        }
        Some(("init", flags)) => init(InitFlags::from_arg_matches(flags)?),
        Some((name, flags)) if ProgramCommand::has_subcommand(name) => {
            match ProgramCommand::from_arg_matches(matches)? {
                ProgramCommand::Dev(_) => unreachable!("the first arm has this command"),
                ProgramCommand::Leave { node } => admin_commands::leave(&node, configure),
                ProgramCommand::Rebalance(flags) => rebalance_command::rebalance(flags, configure),
                ProgramCommand::Push(call) => push_command::push(call),
                ProgramCommand::Explain(flags) => explain_command::explain(flags, configure),
                ProgramCommand::Watch(flags) => watch_command::watch(flags, configure),
                ProgramCommand::Token(command) => {
                    let (_, flags) = flags.subcommand().expect("clap has found this command");
                    let mut settings = read(flags)?;
                    if settings.has_only_secret_of_dev() {
                        let args = Args::from_arg_matches(flags)?;
                        let dev = DevFlags::default();
                        settings =
                            SettingsReport::read_for_dev(&args, files, &dev)?.changed_by(change);
                    }
                    token_command::run(command, settings)
                }
                ProgramCommand::Key => push_command::key(),
                ProgramCommand::Settings => settings(&read(flags)?),
                ProgramCommand::Completions { shell } => manual::completions(command_line, shell),
                ProgramCommand::Man => manual::man(command_line),
            }
        }
        Some((_, flags)) => match Command::from_arg_matches(matches)? {
            Command::Inspect { data_dir } => inspect(&data_dir),
            Command::Recover { data_dir } => recover(&data_dir),
            Command::Secret => secret(),
            Command::Status { node, json } => {
                status_command::status(&node, configure, json, flags.get_flag("check"))
            }
            Command::Drain { node } => {
                drain_command::drain(&node, configure, flags.get_flag("wait"))
            }
            Command::Remove { member, node } => admin_commands::remove(&node, configure, &member),
        },
    }
}

fn inspect(data_dir: &Path) -> Result<(), Failure> {
    let runtime = Builder::new_current_thread().build()?;
    let state = runtime.block_on(raft::inspect(data_dir))?;
    let mut dump = state.dump();
    if let Some((term, index)) = runtime.block_on(raft::last_entry(data_dir))? {
        dump["last_entry"] = serde_json::json!({ "term": term, "index": index });
    }
    Ok(writeln!(io::stdout(), "{dump:#}")?)
}

fn recover(data_dir: &Path) -> Result<(), Failure> {
    let runtime = Builder::new_current_thread().build()?;
    let report = |damage: &str| print_warnings(&[format!("left out damaged data: {damage}")]);
    let recovered = runtime.block_on(raft::recover(data_dir, report))?;
    let raft::RecoveredCluster { sessions, sockets, before } = recovered;
    Ok(writeln!(
        io::stdout(),
        "{} holds a new cluster of one node, with {sessions} sessions and {sockets} sockets of the old one.\n\
         Start this node, then the others with empty data directories. The old data is in {}.",
        data_dir.display(),
        before.display()
    )?)
}

fn secret() -> Result<(), Failure> {
    Ok(writeln!(io::stdout(), "{}", random_digits())?)
}

fn check_config(settings: &SettingsReport) -> Result<(), Failure> {
    let warnings = settings.warnings();
    print_warnings(&warnings);
    print_notices(settings.notices());
    settings.check()?;
    let verdict = if warnings.is_empty() {
        "the settings are right"
    } else {
        "a node would start, but see the warnings"
    };
    Ok(writeln!(io::stdout(), "{verdict}")?)
}

/// Also prints settings that cannot work, because their sources help to find the mistake.
fn settings(settings: &SettingsReport) -> Result<(), Failure> {
    write!(io::stdout(), "{settings}")?;
    // See "Written only for the last release" in proto/FORMATS.md.
    writeln!(io::stdout(), r#"compatibility = "0.1.9"  # not a setting; for scripts of 0.2.0"#)?;
    print_warnings(&settings.warnings());
    print_notices(settings.notices());
    Ok(settings.check()?)
}

#[cfg(test)]
mod tests {
    use clap::Args as _;

    use super::*;

    type AddOwn = fn(clap::Command) -> clap::Command;

    fn read(add_own: AddOwn, line: &str) -> Result<ArgMatches, String> {
        let words = Vec::from_iter(line.split(' ').map(OsString::from));
        parse(add_own, false, &words).map(|(_, matches)| matches).map_err(|error| error.to_string())
    }

    #[test]
    fn arguments_of_the_program_win_over_newer_names() {
        let matches = read(|node| node.arg(Arg::new("mode")), "app init").unwrap();
        assert_eq!(matches.get_one::<String>("mode").unwrap(), "init");

        let own: AddOwn = |node| node.arg(Arg::new("peers").long("peers").alias("nodes"));
        let matches = read(own, "app dev --nodes a").unwrap();
        assert_eq!(node_flags(&matches).get_one::<String>("peers").unwrap(), "a");
    }

    #[test]
    fn program_keeps_its_own_command_try() {
        let own: AddOwn = |node| node.subcommand(clap::Command::new("try").arg(Arg::new("what")));
        let matches = read(own, "app --config a try again").unwrap();
        assert!(!is_asked(&matches));
        let what = matches.subcommand_matches("try").unwrap().get_one::<String>("what");
        assert_eq!(what.unwrap(), "again");
        assert!(read(|node| node, "app try npm start").is_err());
    }

    #[derive(clap::Args)]
    struct Own {
        #[command(subcommand)]
        task: Option<Task>,
        #[arg(short, long)]
        static_dir: Option<String>,
    }

    #[derive(Debug, PartialEq, Subcommand)]
    enum Task {
        Migrate {
            /// The program's own file
            #[arg(long)]
            config: Option<PathBuf>,
        },
    }

    #[test]
    fn own_command_goes_to_the_program_with_the_flags_before_it() {
        for (line, files) in [
            ("app migrate --config own", &[][..]),
            ("app --config a --static-dir x --config b migrate --config own", &["a", "b"]),
        ] {
            let matches = read(Own::augment_args, line).unwrap();
            assert!(!is_asked(&matches), "{line}");
            let task = Own::from_arg_matches(node_flags(&matches)).unwrap().task;
            assert_eq!(task, Some(Task::Migrate { config: Some("own".into()) }));
            assert_eq!(settings_files(&matches), Vec::from_iter(files.iter().map(PathBuf::from)));
            assert!(settings_reader(&matches).is_ok());
        }
    }

    #[test]
    fn commands_of_the_node_stay_beside_own_commands() {
        for line in ["app status", "app --check-config", "app --check-config migrate"] {
            assert!(is_asked(&read(Own::augment_args, line).unwrap()), "{line}");
        }
        assert!(read(Own::augment_args, "app --config ignored status").is_err());
    }

    #[test]
    fn short_flag_of_the_node_wins_and_the_own_long_form_stays() {
        for start in ["app", "app dev"] {
            let line = format!("{start} -s log.format=json --static-dir public");
            let matches = read(Own::augment_args, &line).unwrap();
            let flags = node_flags(&matches);
            assert_eq!(Args::from_arg_matches(flags).unwrap().set, ["log.format=json"]);
            assert_eq!(Own::from_arg_matches(flags).unwrap().static_dir.unwrap(), "public");
        }
    }

    #[test]
    #[cfg(debug_assertions)]
    fn clash_names_the_flag_and_the_way_out() {
        let cases: [(AddOwn, &str); 10] = [
            (|node| node.arg(Arg::new("config").long("config")), "flag --config"),
            (|node| node.arg(Arg::new("file").long("config")), "flag --config"),
            (|node| node.arg(Arg::new("bind").long("bind").alias("listen")), "flag --listen"),
            (|node| node.arg(Arg::new("name").long("shop")), "field `name`"),
            (|node| node.arg(Arg::new("size").short('s')), "flag -s"),
            (|node| node.arg(Arg::new("host").short('h').long("host")), "flag -h"),
            (|node| node.arg(Arg::new("open").long("no-tokens")), "flag --no-tokens"),
            (|node| node.subcommand(clap::Command::new("status")), "command `status`"),
            (|node| node.subcommand(clap::Command::new("dev")), "command `dev`"),
            (|node| node.subcommand(clap::Command::new("setup").alias("init")), "command `init`"),
        ];
        for (add_own, name) in cases {
            let message = read(add_own, "app dev").unwrap_err();
            assert!(message.contains(&format!("{name} clashes")), "{message}");
            assert!(message.contains("rename it"), "{message}");
        }
    }

    #[test]
    fn changes_that_clap_accepts_are_no_clash() {
        let cases: [AddOwn; 3] = [
            |node| node.mut_arg("listen", |it| it.default_value("0.0.0.0:80")),
            |node| node.disable_help_flag(true).arg(Arg::new("host").short('h')),
            |node| node.arg(Arg::new("open").long("no-tokens")),
        ];
        for add_own in cases {
            read(add_own, "app").unwrap();
        }
    }
}
