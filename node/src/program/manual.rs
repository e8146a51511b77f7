//! The commands `completions` and `man`, which describe the command line for shells and people.

use std::io::{self, Write as _};

use clap::Command;
use clap::builder::PossibleValuesParser;
use clap_complete::Shell;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, roman};

use super::terminal::{Failure, program_name};
use crate::metrics::push_metrics::CallName;

pub(super) fn completions(program: Command, shell: Shell) -> Result<(), Failure> {
    // The command itself takes any name, because the node may be newer.
    let calls = PossibleValuesParser::new(CallName::ALL.iter().map(|call| call.as_str()));
    let mut program = program
        .mut_subcommand("push", |push| push.mut_arg("call", |call| call.value_parser(calls)));
    // The generator would panic if it wrote to a closed pipe.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut program, program_name(), &mut script);
    Ok(io::stdout().write_all(&script)?)
}

/// Prints one page for the program and all its commands.
pub(super) fn man(program: Command) -> Result<(), Failure> {
    let mut program = program.disable_help_subcommand(true);
    program.build();
    let man = Man::new(program.clone()).title(program_name());
    let out = &mut io::stdout().lock();
    man.render_title(out)?;
    man.render_name_section(out)?;
    man.render_synopsis_section(out)?;
    man.render_description_section(out)?;
    man.render_options_section(out)?;

    // The generator would refer to a page for each command, and fill the lines of the examples.
    let mut roff = Roff::new();
    roff.control("SH", ["COMMANDS"]);
    for command in program.get_subcommands() {
        roff.control("SS", [command.get_name()]);
        add_lines(&mut roff, &command.clone().term_width(70).render_help().to_string());
    }
    roff.control("SH", ["NOTES"]);
    add_lines(&mut roff, &program.get_after_help().map(ToString::to_string).unwrap_or_default());
    Ok(roff.to_writer(out)?)
}

fn add_lines(roff: &mut Roff, text: &str) {
    roff.control("nf", []);
    for line in text.lines() {
        roff.text([roman(line)]);
    }
    roff.control("fi", []);
}
