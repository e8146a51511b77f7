//! Numbers the calls of a simulated worker, and keeps them for its next link.

use std::collections::VecDeque;

use flotilla::internals::random;
use serde_json::{Value, json};

use super::application::Application;

pub(super) struct KeptCalls {
    process: String,
    links: u64,
    sent: u64,
    /// Each call in the form for a later link.
    calls: VecDeque<(u64, Value)>,
}

impl KeptCalls {
    pub(super) fn new() -> Self {
        Self { process: random::number().to_string(), links: 0, sent: 0, calls: VecDeque::new() }
    }

    /// The field `calls` of the next hello.
    pub(super) fn begin_link(&mut self) -> Value {
        self.links += 1;
        json!({"process": self.process, "link": self.links, "sent": self.sent})
    }

    pub(super) fn settle(&mut self, last: u64) {
        self.calls.retain(|(number, _)| *number > last);
    }

    /// The elements of the message that repeats the calls.
    pub(super) fn repeat(&self) -> Vec<Value> {
        self.calls.iter().flat_map(|(number, call)| [json!(number), call.clone()]).collect()
    }

    /// Returns the number of a frame that must be kept. `runs_again` says that the next worker would
    /// repeat the frame's handler.
    pub(super) fn keep(
        &mut self,
        frame: &Value,
        application: &Application<'_>,
        runs_again: bool,
    ) -> Option<u64> {
        let kind = frame[0].as_str()?;
        let is_removal = kind.ends_with("leave") || kind.ends_with("disconnect");
        let is_plain = |flags: usize| frame[flags] == 0 && frame[flags + 1] == 0;
        let mut call = frame.clone();
        match kind {
            _ if runs_again && !is_removal => return None,
            "emit" if is_plain(6) => {}
            "where" | "sockets_join" | "sockets_leave" | "sockets_disconnect" => {}
            "send" if is_plain(4) => call[1] = application.name_of(&frame[1])?,
            "join" | "leave" | "set_session" | "disconnect" | "data" | "data_unsaved" => {
                call[1] = application.name_of(&frame[1])?;
            }
            _ => return None,
        }
        self.sent += 1;
        self.calls.push_back((self.sent, call));
        Some(self.sent)
    }
}
