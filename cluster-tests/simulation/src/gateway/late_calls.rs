//! Makes numbered calls on the sockets of talkers, as a handler does after an `await`.
//!
//! A series goes on after its socket has ended in the worker, and on later links. Each step causes
//! exactly one event, so a talker that stays must get all of them once and in order.

use flotilla::internals::random;
use serde_json::{Value, json};

use super::application::Application;
use super::journal::Journal;

/// A series makes this many steps with the socket's name.
const STEPS_AFTER_END: usize = 12;

struct Series {
    id: usize,
    /// `None` once the link of this number has ended.
    number: Option<Value>,
    name: Value,
    steps_after_end: usize,
}

#[derive(Default)]
pub(super) struct LateCalls(Vec<Series>);

impl LateCalls {
    pub(super) fn end_link(&mut self) {
        self.0.iter_mut().for_each(|series| series.number = None);
    }

    pub(super) fn handle_tick(&mut self, application: &mut Application<'_>, journal: &Journal) {
        for (number, name) in application.open_talkers() {
            if self.0.iter().all(|series| series.number.as_ref() != Some(&number)) {
                let id = journal.begin_series();
                self.0.push(Series { id, number: Some(number), name, steps_after_end: 0 });
            }
        }
        for series in self.0.iter_mut().filter(|_| random::number().is_multiple_of(6)) {
            let Some(step) = journal.step_series(series.id) else { return };
            let own = series.number.as_ref().filter(|it| application.name_of(it).is_some());
            series.steps_after_end += usize::from(own.is_none());
            application.unsent.extend(calls(own.unwrap_or(&series.name), series.id, step));
        }
        self.0.retain(|series| series.steps_after_end < STEPS_AFTER_END);
    }

    /// Makes steps that can skip the log, because their message has no other call. Each says how many
    /// events of its talker have been handled, by any worker. One in `one_in` series makes a step.
    pub(super) fn send_replies(
        &self,
        application: &mut Application<'_>,
        journal: &Journal,
        one_in: u64,
    ) {
        for series in self.0.iter().filter(|_| random::number().is_multiple_of(one_in)) {
            let Some(socket) = series.number.as_ref().filter(|it| application.is_local(it)) else {
                continue;
            };
            let Some(handled) = application.handled_events(socket) else { continue };
            let Some(step) = journal.step_series(series.id) else { return };
            let event = json!(["late", [series.id, step], handled.to_string()]);
            application.unsent.push(json!(["send", socket, event, 0, 0, 0]));
        }
    }
}

fn calls(socket: &Value, id: usize, step: usize) -> Vec<Value> {
    let (key, event) = (format!("late {id}"), json!(["late", [id, step], ""]));
    let to_room = json!(["emit", "/", [key], [], event, 0, 0, 0, 0]);
    match random::number() % 4 {
        0 => {
            let [join, leave] = ["join", "leave"].map(|kind| json!([kind, socket, [key]]));
            vec![join, to_room.clone(), leave, to_room]
        }
        1 => vec![
            json!(["set_session", socket, {&key: step}, []]),
            json!(["where", {&key: step}, "emit", "/", [], [], event, 0, 0, 0, 0]),
        ],
        _ => vec![json!(["send", socket, event, 0, 0, 0])],
    }
}
