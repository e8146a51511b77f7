//! Renames each field of the JSON log whose name is already a key of its line.
//!
//! The fields of an event stand beside the format's own keys. Of two equal keys, most parsers keep
//! the last one, so a field `level` would hide an error from a filter.

use std::fmt;

use serde::de::{Deserializer as _, MapAccess, Visitor};
use serde_json::value::RawValue;
use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::FmtContext;
use tracing_subscriber::fmt::format::{FormatEvent, FormatFields, Writer};
use tracing_subscriber::registry::LookupSpan;

/// The format writes these keys before the fields of an event, and those behind them.
const KEYS_BEFORE: [&str; 2] = ["timestamp", "level"];
const KEYS_BEHIND: [&str; 3] = ["target", "span", "spans"];

type Entries<'a> = Vec<(String, &'a RawValue)>;

pub(super) struct UniqueKeys<F>(pub(super) F);

impl<S, N, F> FormatEvent<S, N> for UniqueKeys<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        if !may_repeat_key(event) {
            return self.0.format_event(context, writer, event);
        }
        let mut line = String::new();
        self.0.format_event(context, Writer::new(&mut line), event)?;
        let mut parser = serde_json::Deserializer::from_str(&line);
        let Ok(mut entries) = parser.deserialize_map(EntriesVisitor) else {
            return writer.write_str(&line);
        };
        rename_repeated(&mut entries);
        let pair = |(key, value): (String, &RawValue)| {
            format!("{}:{value}", serde_json::Value::String(key))
        };
        writeln!(writer, "{{{}}}", entries.into_iter().map(pair).collect::<Vec<_>>().join(","))
    }
}

fn may_repeat_key(event: &Event<'_>) -> bool {
    let names = || event.fields().map(|field| field.name().trim_start_matches("r#"));
    names().enumerate().any(|(index, name)| {
        KEYS_BEFORE.contains(&name)
            || KEYS_BEHIND.contains(&name)
            || names().take(index).any(|earlier| earlier == name)
    })
}

/// The format's own keys keep their names. A field gets the prefix `field_`.
fn rename_repeated(entries: &mut Entries<'_>) {
    for index in 0..entries.len() {
        loop {
            let key = &entries[index].0;
            let has_key = |others: &[(String, _)]| others.iter().any(|(other, _)| other == key);
            let is_behind = KEYS_BEHIND.contains(&key.as_str());
            if !has_key(if is_behind { &entries[index + 1..] } else { &entries[..index] }) {
                break;
            }
            entries[index].0.insert_str(0, "field_");
        }
    }
}

/// Reads an object with all its keys, in their order.
struct EntriesVisitor;

impl<'a> Visitor<'a> for EntriesVisitor {
    type Value = Entries<'a>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        std::iter::from_fn(|| map.next_entry().transpose()).collect()
    }
}
