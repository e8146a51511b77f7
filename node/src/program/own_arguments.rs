//! Fits a program's own flags and commands into the command line of the node.
//!
//! If two flags or commands have the same name, clap panics in a debug build, and takes one of them
//! in a release build. Such release builds must keep working, so they only get a notice.

use std::ffi::OsString;
use std::fmt;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};

/// A flag or command of the program that has the name of one of the node.
#[derive(Debug)]
pub(super) struct Clash {
    /// Such as `flag --config`.
    name: String,
    effect: Effect,
}

#[derive(Debug, PartialEq)]
enum Effect {
    /// The program's flag has lost its short form, and keeps its long one.
    LosesShortForm,
    /// Only a release build can read the command line.
    Ambiguous,
    /// Two flags with this id share a value, and expect different types.
    WrongType(clap::Id),
    /// No build can read the command line.
    Fatal,
}

impl Clash {
    /// Whether clap would panic before it has read the command line.
    pub(super) fn prevents_parsing(&self) -> bool {
        match self.effect {
            Effect::LosesShortForm => false,
            Effect::Ambiguous | Effect::WrongType(_) => cfg!(debug_assertions),
            Effect::Fatal => true,
        }
    }

    /// Whether clap would panic when the node or the program takes its value from `flags`.
    pub(super) fn prevents_reading(&self, flags: &ArgMatches, does_program_read: bool) -> bool {
        let Effect::WrongType(id) = &self.effect else { return false };
        let has_value = flags.try_get_raw(id.as_str()).is_ok_and(|it| it.is_some());
        let is_default = || flags.value_source(id.as_str()) != Some(ValueSource::CommandLine);
        has_value && (does_program_read || is_default())
    }

    pub(super) fn to_error(&self) -> clap::Error {
        clap::Error::raw(ErrorKind::ArgumentConflict, format!("{self}\n"))
    }
}

impl fmt::Display for Clash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let way_out = match self.effect {
            Effect::LosesShortForm => "only its long form works. Give it another letter, or none",
            _ => "rename it in the code, or call FullConfig::load in place of parse_with",
        };
        write!(
            f,
            "the application's {} clashes with one that Flotilla defines; {way_out}",
            self.name
        )
    }
}

/// `all` has the flags and commands of `node`, and then those of the program. `later` has the names
/// that the node adds afterwards. Returns `all` without the short forms that clash.
pub(super) fn find_clashes(node: &Command, all: Command, later: &Command) -> (Command, Vec<Clash>) {
    // A program may have changed and moved a flag of the node, so only its id identifies that flag.
    let current = |flag: &Arg| all.get_arguments().find(|it| it.get_id() == flag.get_id());
    let current = Vec::from_iter(node.get_arguments().filter_map(current).cloned());
    let mut taken = Vec::from_iter(current.iter().chain(later.get_arguments()).cloned());
    if !all.is_disable_help_flag_set() {
        taken.push(Arg::new("help").short('h').long("help"));
    }
    if !all.is_disable_version_flag_set() {
        taken.push(Arg::new("version").short('V').long("version"));
    }
    let mut clashes = command_clashes(node, &all, later);
    let mut unseen = Vec::from_iter(current.iter().map(Arg::get_id));
    let all = all.mut_args(|flag| {
        if let Some(at) = unseen.iter().position(|id| *id == flag.get_id()) {
            unseen.swap_remove(at);
            return flag;
        }
        let found = Vec::from_iter(taken.iter().filter_map(|it| flag_clash(&flag, it)));
        let loses_short_form = found.iter().any(|it| it.effect == Effect::LosesShortForm);
        clashes.extend(found);
        if loses_short_form { flag.short(None) } else { flag }
    });
    (all, clashes)
}

fn flag_clash(own: &Arg, taken: &Arg) -> Option<Clash> {
    let has_same_id = own.get_id() == taken.get_id();
    let long_forms = own.get_all_aliases().into_iter().flatten().chain(own.get_long());
    let short_forms = own.get_all_short_aliases().into_iter().flatten().chain(own.get_short());
    let long = long_forms.into_iter().find(|it| taken.get_long() == Some(it));
    let short = short_forms.into_iter().find(|it| taken.get_short() == Some(*it));
    let name = match (long, short) {
        (Some(long), _) => format!("flag --{long}"),
        _ if has_same_id => format!("field `{}`", own.get_id()),
        (None, Some(short)) => format!("flag -{short}"),
        (None, None) => return None,
    };
    // clap adds these two last, so the program's flag wins in a release build.
    let is_built_in = matches!(taken.get_id().as_str(), "help" | "version");
    let is_only_short = long.is_none() && own.get_long().is_some() && short == own.get_short();
    let effect = if is_built_in {
        Effect::Ambiguous
    } else if has_same_id && own.get_value_parser().type_id() != taken.get_value_parser().type_id()
    {
        Effect::WrongType(own.get_id().clone())
    } else if is_only_short && !has_same_id {
        Effect::LosesShortForm
    } else {
        Effect::Ambiguous
    };
    Some(Clash { name, effect })
}

fn command_clashes(node: &Command, all: &Command, later: &Command) -> Vec<Clash> {
    let names_in = |parent: &Command, name: &str| {
        let has_name =
            |it: &&Command| it.get_name() == name || it.get_all_aliases().any(|it| it == name);
        parent.get_subcommands().filter(has_name).count()
    };
    let names = node.get_subcommands().chain(later.get_subcommands()).map(Command::get_name);
    let clash = |name| {
        // The node changes parts of these two commands, which those of the program lack.
        let is_fatal = matches!(name, "dev" | "token")
            && all.get_subcommands().any(|it| it.get_name() == name);
        let effect = if is_fatal { Effect::Fatal } else { Effect::Ambiguous };
        Clash { name: format!("command `{name}`"), effect }
    };
    names.filter(|name| names_in(all, name) > names_in(node, name)).map(clash).collect()
}

/// Reads `words`. Unlike a command of the node, one of the program may follow flags.
pub(super) fn parse(
    command_line: &Command,
    words: &[OsString],
    is_own: &dyn Fn(&str) -> bool,
) -> Result<ArgMatches, clap::Error> {
    let has_own_command = |matches: &ArgMatches| matches.subcommand_name().is_some_and(is_own);
    let strict = command_line.clone().try_get_matches_from(words);
    let has_own_commands = command_line.get_subcommands().any(|it| is_own(it.get_name()));
    if !has_own_commands || strict.as_ref().is_ok_and(|it| !has_own_command(it)) {
        return strict;
    }
    let relaxed = command_line.clone().args_conflicts_with_subcommands(false);
    let matches = relaxed.try_get_matches_from(words)?;
    if has_own_command(&matches) { Ok(matches) } else { strict }
}
