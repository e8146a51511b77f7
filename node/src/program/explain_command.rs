//! The command `explain`, which says whom an emit would reach, and who has missed earlier ones.

use std::io;

use clap::builder::NonEmptyStringValueParser;
use serde_json::{Value, json};

use super::admin_commands::{AdminClient, Configure};
use super::terminal::{Failure, print_escaped};
use crate::config::AskedNode;
use crate::operations::diagnostics::{
    Coverage, ExplainRequest, Explanation, History, NODE_LOST, PastEmit, PastSocket, Recovery,
    Subject,
};

#[derive(clap::Args)]
#[command(after_help = "Example:\n  flotilla explain '{\"rooms\": [\"news\"]}' --user 7")]
pub(super) struct ExplainFlags {
    /// The `to` field of an HTTP API emit, or the whole request body. Use `-` to read it from
    /// standard input
    target: String,
    /// Also show why the emit would miss this user
    #[arg(long, conflicts_with = "socket", allow_negative_numbers = true)]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    user: Option<String>,
    /// Also show why the emit would miss this socket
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

fn describe_history(history: &History) -> Vec<String> {
    let History { sockets, matching, emits, matching_emits, notes, .. } = history;
    let unlisted = |all: usize, listed: usize| {
        (listed < all).then(|| format!("- {} more are not listed", all - listed))
    };
    let mut lines = vec![String::new(), format!("Disconnected sockets that match: {matching}")];
    lines.extend(sockets.iter().flat_map(describe_end));
    lines.extend(unlisted(*matching, sockets.len()));
    if history.nodes.iter().any(|node| node.emits_since.is_some()) {
        lines.push(format!("Emits that found no socket: {matching_emits}"));
        lines.extend(emits.iter().map(describe_emit));
        lines.extend(unlisted(*matching_emits, emits.len()));
    }
    lines.extend(notes.iter().map(|note| format!("- {note}")));
    lines.push(String::new());
    lines.extend(describe_coverage(history));
    lines
}

fn describe_coverage(History { nodes, logged_since, .. }: &History) -> Vec<String> {
    let times = |since: fn(&Coverage) -> Option<&String>| {
        let times = nodes.iter().filter_map(|it| Some(format!("{} at {}", since(it)?, it.node)));
        Some(Vec::from_iter(times).join(", ")).filter(|list| !list.is_empty())
    };
    let mut lines = Vec::new();
    lines.extend(
        times(|it| it.since.as_ref()).map(|list| format!("The history goes back to {list}.")),
    );
    lines.extend(nodes.iter().filter_map(|it| {
        Some(format!("The history of {} is missing: it {}.", it.node, it.missing.as_ref()?))
    }));
    lines.extend(logged_since.iter().map(|since| {
        format!(
            "For nodes that are down or have restarted, the socket history goes back to {since}."
        )
    }));
    let of_emits = times(|it| it.emits_since.as_ref());
    lines.extend(of_emits.map(|list| format!("The emit history goes back to {list}.")));
    lines
}

fn describe_emit(emit: &PastEmit) -> String {
    let PastEmit { node, namespace, event, to, first_at, last_at, count } = emit;
    let repeats =
        if *count > 1 { format!(", {count} times until {last_at}") } else { String::new() };
    format!("- {first_at} {event} to {to} in namespace {namespace}, sent by {node}{repeats}")
}

/// Says in which interval the client of an ended socket has missed emits.
fn describe_loss(socket: &PastSocket) -> String {
    let start = match (&socket.node_silent_since, socket.reason.as_deref()) {
        (Some(silent_since), _) => format!("about {silent_since}"),
        (None, Some(NODE_LOST)) => format!("some seconds before {}", socket.ended_at),
        (None, Some("ping timeout")) => format!("its last heartbeat before {}", socket.ended_at),
        (None, _) => socket.ended_at.clone(),
    };
    match (socket.recovery, &socket.user_returned_at) {
        (Recovery::Done, _) => "The client has recovered this socket.".to_owned(),
        (Recovery::Possible, None) => {
            format!("It gets the emits since {start} only if it recovers.")
        }
        (Recovery::None | Recovery::Possible, Some(returned_at)) => {
            format!("It missed the emits from {start} until the user reconnected at {returned_at}.")
        }
        (Recovery::None, None) => format!("It missed the emits since {start}."),
    }
}

fn describe_end(socket: &PastSocket) -> [String; 3] {
    let PastSocket { id, node, namespace, rooms, ended_at, .. } = socket;
    let reason = socket.reason.as_deref().unwrap_or("no reason is recorded");
    let cause = socket.cause.as_ref().map(|cause| format!(" ({cause})")).unwrap_or_default();
    let since =
        socket.connected_at.as_ref().map(|at| format!("connected {at}, ")).unwrap_or_default();
    let user = socket.user.as_ref().map(|user| format!("user {user}, ")).unwrap_or_default();
    [
        format!("- {ended_at} {id} at {node}: {reason}{cause}"),
        format!("  {since}{user}namespace {namespace}, rooms {rooms}"),
        format!("  {}", describe_loss(socket)),
    ]
}
