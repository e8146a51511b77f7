//! Writes the fields of the text log so that no value can pass for another field or another line.
//!
//! Clients choose names of namespaces, rooms and events, and errors quote them. The logger quotes
//! only values of the type `str`, and writes those of `%name` as they are.

use std::fmt::{self, Write as _};

use tracing::field::{Field, Visit};
use tracing_subscriber::field::{RecordFields, VisitOutput as _};
use tracing_subscriber::fmt::format::{DefaultVisitor, FormatFields, Writer};

pub(super) struct TextFields;

impl<'w> FormatFields<'w> for TextFields {
    fn format_fields<R: RecordFields>(&self, writer: Writer<'w>, fields: R) -> fmt::Result {
        let mut visitor = Quoting(DefaultVisitor::new(writer, true));
        fields.record(&mut visitor);
        visitor.0.finish()
    }
}

struct Quoting<'w>(DefaultVisitor<'w>);

impl Visit for Quoting<'_> {
    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "message" {
            self.0.record_str(field, &in_one_line(value));
        } else {
            self.0.record_str(field, value);
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let mut text = String::new();
        // A value that fails is logged as far as it has come.
        let _ = write!(text, "{value:?}");
        if field.name() == "message" || text.contains(is_control) || has_field(&text) {
            self.record_str(field, &text);
        } else {
            self.0.record_debug(field, &format_args!("{text}"));
        }
    }

    fn record_error(&mut self, field: &Field, error: &(dyn std::error::Error + 'static)) {
        let causes = std::iter::successors(Some(error), |error| error.source());
        let text = causes.map(ToString::to_string).collect::<Vec<_>>().join(": ");
        self.record_debug(field, &format_args!("{text}"));
    }
}

/// Whether the character can end a line, command a terminal, or reorder the text around it.
fn is_control(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Whether a word behind the first one looks like `name=value`.
fn has_field(text: &str) -> bool {
    text.split_whitespace()
        .skip(usize::from(!text.starts_with(char::is_whitespace)))
        .any(|word| word.find('=').is_some_and(|at| at > 0))
}

fn in_one_line(text: &str) -> String {
    let mut line = String::with_capacity(text.len());
    for character in text.chars() {
        if is_control(character) {
            line.extend(character.escape_default());
        } else {
            line.push(character);
        }
    }
    line
}
