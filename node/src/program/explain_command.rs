//! The command `explain`, which says whom an emit would reach, and which sockets have ended.

use std::io;

use clap::builder::NonEmptyStringValueParser;
use serde_json::{Value, json};

use super::admin_commands::{AdminClient, Configure};
use super::terminal::{Failure, print_escaped};
use crate::config::AskedNode;
use crate::operations::diagnostics::{ExplainRequest, Explanation, History, PastSocket, Subject};

#[derive(clap::Args)]
#[command(after_help = "Example:\n  flotilla explain '{\"rooms\": [\"news\"]}' --user 7")]
pub(super) struct ExplainFlags {
    /// The `to` of an emit by the HTTP API, or its whole body. With `-` it is read from
    /// standard input
    target: String,
    /// Also say why the emit would miss this user
    #[arg(long, conflicts_with = "socket", allow_negative_numbers = true)]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    user: Option<String>,
    /// Also say why the emit would miss this socket
    #[arg(long, value_name = "ID", allow_hyphen_values = true)]
    socket: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: AskedNode,
}

pub(super) fn explain(flags: ExplainFlags, configure: Configure<'_>) -> Result<(), Failure> {
    let text = if flags.target == "-" { io::read_to_string(io::stdin())? } else { flags.target };
    let mut body: Value =
        serde_json::from_str(text.trim_start_matches('\u{feff}')).map_err(|error| {
            format!("the target must be JSON, such as '{{\"rooms\": [\"news\"]}}': {error}")
        })?;
    let who = if flags.user.is_some() { "user" } else { "socket" };
    let subject = flags.user.map(Subject::User).or_else(|| flags.socket.map(Subject::Socket));
    let request = match (body.as_object_mut().and_then(|it| it.remove("to")), body) {
        (Some(to), Value::Object(fields)) => {
            ExplainRequest { to: to.to_string(), fields: Some(fields), subject }
        }
        (_, to) => ExplainRequest { to: to.to_string(), fields: None, subject },
    };
    let answer = AdminClient::new(&flags.node, configure)?.post("/explain", &json!(request))?;
    let lines = match flags.json {
        true => vec![answer.trim_end().to_owned()],
        false => describe(&serde_json::from_str(&answer)?, who),
    };
    Ok(lines.iter().try_for_each(|line| print_escaped(line))?)
}

fn describe(explanation: &Explanation, who: &str) -> Vec<String> {
    let Explanation { recipients, offline, notes, reached, sockets, user_unknown, history } =
        explanation;
    let reached = reached.filter(|_| !user_unknown);
    let plural = if *recipients == 1 { "" } else { "s" };
    let mut lines = vec![format!("The emit would reach {recipients} socket{plural}.")];
    if *offline > 0 {
        lines.push(format!("- offline sockets that get it if they recover: {offline}"));
    }
    lines.extend(notes.iter().map(|note| format!("- {note}")));
    lines.extend(
        reached.map(|it| format!("It would {} the {who}.", if it { "reach" } else { "miss" })),
    );
    for socket in sockets {
        let node = socket.node.as_ref().map(|node| format!(" at {node}")).unwrap_or_default();
        let why = if socket.reasons.is_empty() { "reached" } else { &socket.reasons.join("; ") };
        lines.push(format!("- socket {}{node}: {why}", socket.id));
    }
    lines.extend(history.iter().flat_map(describe_history));
    lines
}

fn describe_history(History { sockets, matching, nodes, notes }: &History) -> Vec<String> {
    let mut lines = vec![String::new(), format!("Ended sockets that match: {matching}")];
    lines.extend(sockets.iter().flat_map(describe_end));
    if sockets.len() < *matching {
        lines.push(format!("- {} more are not listed", matching - sockets.len()));
    }
    lines.extend(notes.iter().map(|note| format!("- {note}")));
    let covered =
        nodes.iter().filter_map(|it| Some(format!("{} at {}", it.since.as_ref()?, it.node)));
    lines.push(format!("The history goes back to {}.", Vec::from_iter(covered).join(", ")));
    lines.extend(nodes.iter().filter_map(|it| {
        Some(format!("The history of {} is missing: it {}.", it.node, it.missing.as_ref()?))
    }));
    lines
}

fn describe_end(socket: &PastSocket) -> [String; 2] {
    let PastSocket { id, node, namespace, rooms, ended_at, .. } = socket;
    let reason = socket.reason.as_deref().unwrap_or("no reason is recorded");
    let cause = socket.cause.as_ref().map(|cause| format!(" ({cause})")).unwrap_or_default();
    let since =
        socket.connected_at.as_ref().map(|at| format!("connected {at}, ")).unwrap_or_default();
    let user = socket.user.as_ref().map(|user| format!("user {user}, ")).unwrap_or_default();
    [
        format!("- {ended_at} {id} at {node}: {reason}{cause}"),
        format!("  {since}{user}namespace {namespace}, rooms {rooms}"),
    ]
}
