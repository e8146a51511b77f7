//! The command `watch`, which prints what happens to a user, a room or any socket on all nodes.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use clap::ArgGroup;
use clap::builder::NonEmptyStringValueParser;
use serde_json::{Value, json};

use super::admin_commands::{AdminClient, Configure};
use super::terminal::{Failure, print_escaped};
use crate::config::AskedNode;
use crate::operations::admin_ui::journal::JournalCursor;
use crate::operations::diagnostics::{
    NodeLines, NodeReport, Subject, WatchFilter, WatchRequest, timestamp,
};
use crate::state::NodeId;
use crate::util::random;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(clap::Args)]
#[command(
    group(ArgGroup::new("subject").args(["user", "room", "socket", "all"])),
    group(ArgGroup::new("any").args(["user", "room", "socket", "all", "event"]).multiple(true).required(true)),
    after_help = "Example:\n  flotilla watch --user 7 --event paid\n  flotilla watch --all --event save"
)]
pub(super) struct WatchFlags {
    /// Watch this user's sockets
    #[arg(long, allow_negative_numbers = true, value_parser = NonEmptyStringValueParser::new())]
    user: Option<String>,
    /// Watch the sockets in this room, in any namespace
    #[arg(long, allow_negative_numbers = true, value_parser = NonEmptyStringValueParser::new())]
    room: Option<String>,
    /// Watch the socket with this id
    #[arg(long, value_name = "ID", allow_hyphen_values = true)]
    socket: Option<String>,
    /// Watch the events of all sockets, with their acks and errors. Connection attempts appear as
    /// the event `connect`
    #[arg(long)]
    all: bool,
    /// Show only this event, including each emit of it and why that emit misses the watched user or
    /// socket
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    event: Option<String>,
    /// Show the arguments of events and acks, with secrets hidden
    #[arg(long)]
    payloads: bool,
    /// Print each line as a JSON object
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: AskedNode,
}

/// Runs until a signal or a closed pipe ends it. Only a failure of the first poll is an error.
pub(super) fn watch(flags: WatchFlags, configure: Configure<'_>) -> Result<(), Failure> {
    let WatchFlags { user, room, socket, all, event, payloads, json, node } = flags;
    let subjects = [user.map(Subject::User), room.map(Subject::Room), socket.map(Subject::Socket)];
    let subject = subjects.into_iter().flatten().next();
    let filter = WatchFilter { subject, event, payloads, all };
    let mut request = WatchRequest { id: random::number(), filter, cursors: Vec::new() };
    let client = AdminClient::new(&node, configure)?;
    let mut nodes = BTreeMap::<NodeId, WatchedNode>::new();
    loop {
        let time = timestamp(SystemTime::now());
        let (reports, absence) = match poll(&client, &request) {
            Ok(reports) => (reports, "it has left the cluster".to_owned()),
            Err(failure) if nodes.is_empty() => return Err(failure),
            Err(failure) => (Vec::new(), failure.to_string()),
        };
        let mut answers = BTreeMap::new();
        for NodeReport { id, name, lines } in reports {
            nodes.entry(id).or_default().name = name;
            answers.insert(id, lines);
        }
        let (mut notices, mut lines) = (Vec::new(), Vec::new());
        for (id, node) in &mut nodes {
            let answer = answers.remove(id).unwrap_or_else(|| Err(absence.clone()));
            notices.extend(node.update(&answer).into_iter().map(|it| node.complete(it, &time)));
            for line in answer.iter().flat_map(|answer| &answer.lines) {
                lines.push(node.complete(serde_json::from_str(line)?, &time));
            }
        }
        lines.sort_by(|a, b| a["time"].as_str().cmp(&b["time"].as_str()));
        for line in notices.iter().chain(&lines) {
            print_escaped(&if json { line.to_string() } else { as_text(line) })?;
        }
        request.cursors = nodes.values().filter_map(|node| node.cursor).collect();
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn poll(client: &AdminClient, request: &WatchRequest) -> Result<Vec<NodeReport>, Failure> {
    Ok(serde_json::from_str(&client.post("/watch", &json!(request))?)?)
}

#[derive(Default)]
struct WatchedNode {
    name: String,
    cursor: Option<JournalCursor>,
    /// `None` before the first poll.
    is_covered: Option<bool>,
}

impl WatchedNode {
    /// Returns the lines that tell of a change in coverage, or of a gap.
    fn update(&mut self, answer: &Result<NodeLines, String>) -> Vec<Value> {
        let mut notices = Vec::new();
        if self.is_covered.replace(answer.is_ok()) != Some(answer.is_ok()) {
            notices.push(match answer {
                Ok(_) => json!({"kind": "watching"}),
                Err(why) => json!({"kind": "not_covered", "why": why}),
            });
        }
        if let Ok(answer) = answer
            && self.cursor.replace(answer.cursor).is_some()
            && !answer.continues
        {
            let why = "the node has restarted, or its lines were not fetched in time";
            notices.push(json!({"kind": "skipped", "why": why}));
        }
        notices
    }

    /// Puts the time and the node first. A line of the node keeps its own time.
    fn complete(&self, fields: Value, time: &str) -> Value {
        let mut line = json!({"time": time, "node": self.name});
        if let (Value::Object(line), Value::Object(fields)) = (&mut line, fields) {
            line.extend(fields);
        }
        line
    }
}

/// Values stay JSON, so that `7` differs from `"7"`. The sentence `why` comes last.
fn as_text(line: &Value) -> String {
    let field = |name: &str| line[name].as_str().unwrap_or_default();
    let time = field("time").get("2000-01-01T".len().."2000-01-01T00:00:00.000".len());
    let mut text = format!("{} {} {:10}", time.unwrap_or_default(), field("node"), field("kind"));
    for (name, value) in line.as_object().into_iter().flatten() {
        let is_default = name == "namespace" && value == "/";
        if !is_default && !["time", "node", "kind", "why"].contains(&name.as_str()) {
            text += &format!(" {name}={value}");
        }
    }
    if !field("why").is_empty() {
        text += &format!(" ({})", field("why"));
    }
    text.trim_end().to_owned()
}
