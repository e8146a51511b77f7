//! The command `token check`, which judges a token as a node with the same settings would.

use std::io::{self, Read as _, Write as _};
use std::time::Duration;

use humantime_serde::re::humantime::format_duration;
use serde_json::{Map, Value, json};
use tokio::runtime::Builder;

use super::terminal::{Failure, print_escaped, print_warnings};
use crate::config::SettingsReport;
use crate::server::auth::{Grant, Rights, TokenRefusal, Tokens, USER_KEY, readable_parts};

/// More than the highest `auth.max_token_bytes`.
const MAX_INPUT_BYTES: u64 = 1 << 20;

#[derive(clap::Subcommand)]
pub(super) enum TokenCommand {
    /// Show the user, session and rooms that a token grants, or why a node would reject it
    Check {
        /// The token. Use `-` to read it from standard input
        #[arg(id = "flotilla::jwt", value_name = "TOKEN")]
        token: String,
    },
}

pub(super) fn run(command: TokenCommand, settings: SettingsReport) -> Result<(), Failure> {
    let TokenCommand::Check { mut token } = command;
    print_warnings(&settings.warnings());
    let config = settings.into_checked()?;
    if !config.auth.is_on() {
        let problem = "these settings have no [auth]; pass a node's settings file with --config, or run \
             this command in the directory where you run flotilla dev";
        return Err(problem.into());
    }
    if token == "-" {
        token.clear();
        io::stdin().take(MAX_INPUT_BYTES).read_to_string(&mut token)?;
    }
    let tokens = Tokens::new(config.auth, false);
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let verdict = runtime.block_on(tokens.verify(&token));
    let verdict = verdict.and_then(|grant| {
        grant.rights.check_session_size(config.base.session.max_bytes).map(|()| grant)
    });
    let (keys, [header, claims]) = (tokens.keys_status(), readable_parts(&token));
    let mut out = io::stdout();
    for key in &keys.skipped {
        writeln!(out, "skipped:  the key of auth.jwks with {key}")?;
    }
    match verdict {
        Ok(grant) => print_grant(&grant, &tokens.missing_claims(&claims.unwrap_or_default())),
        Err(refusal) => {
            print_parts(header, claims)?;
            let cause = keys.failure.filter(|_| refusal == TokenRefusal::NoKeys);
            let cause = cause.map(|cause| format!(": {cause}")).unwrap_or_default();
            Err(format!("{}: {refusal}{cause}", refusal.outcome().as_str()).into())
        }
    }
}

fn print_grant(grant: &Grant, missing_claims: &[&str]) -> Result<(), Failure> {
    let Rights { session, rooms, may_join } = &grant.rights;
    let mut out = io::stdout();
    print_escaped(&format!("user:     {}", session[USER_KEY]))?;
    print_escaped(&format!("session:  {}", json!(session)))?;
    print_escaped(&format!("rooms:    {}", json!(rooms)))?;
    print_escaped(&format!("may_join: {}", json!(may_join.0)))?;
    let left = format_duration(Duration::from_secs(grant.expires_in.as_secs()));
    writeln!(out, "expires:  in {left}")?;
    if !missing_claims.is_empty() {
        writeln!(out, "lacks:    the claims {}, which [auth] names", json!(missing_claims))?;
    }
    if grant.lacks_offset {
        writeln!(
            out,
            "lacks:    a backdated iat; remove auth.iat_offset, or a revocation can miss this \
             token"
        )?;
    }
    if grant.issued_ms == 0 {
        writeln!(out, "lacks:    an iat, so any revocation of the user applies to this token")?;
    }
    Ok(())
}

fn print_parts(
    header: Option<Map<String, Value>>,
    claims: Option<Map<String, Value>>,
) -> io::Result<()> {
    for (name, part) in [("header", header), ("claims", claims)] {
        if let Some(part) = part {
            print_escaped(&format!("{name}:   {}", Value::Object(part)))?;
        }
    }
    Ok(())
}
