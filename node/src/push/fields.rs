//! Reads the fields of a JSON object, with errors that name the field and the fix.
//!
//! A value stays text until its type is asked for. So the arguments of an event are never decoded.

use std::borrow::Cow;
use std::fmt;

use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use serde_json::{Map, Value};
use smallvec::SmallVec;

use super::call_error::CallError;
use crate::metrics::push_metrics::ErrorCode;
use crate::protocol::socketio::to_well_formed;
use crate::util::limits::shorten;

/// One field of an object. `null` counts as missing, as Go and PHP write it for unset values.
#[derive(Clone, Copy)]
pub(super) struct Field<'a> {
    name: &'static str,
    json: Option<&'a str>,
}

#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

struct Members<'a>(SmallVec<(Name<'a>, &'a RawValue), 6>);

impl<'de> Deserialize<'de> for Members<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct AllMembers;

        impl<'de> Visitor<'de> for AllMembers {
            type Value = Members<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Members<'de>, A::Error> {
                std::iter::from_fn(|| map.next_entry().transpose())
                    .collect::<Result<_, _>>()
                    .map(Members)
            }
        }

        deserializer.deserialize_map(AllMembers)
    }
}

/// PHP writes an empty object as an empty list.
fn is_empty_list(json: &str) -> bool {
    json.bytes().filter(|byte| !b" \t\r\n".contains(byte)).eq(*b"[]")
}

/// Splits an object into the fields with these names. Refuses all others.
pub(super) fn fields<'a, const N: usize>(
    json: &'a str,
    names: [&'static str; N],
) -> Result<[Field<'a>; N], CallError> {
    let mut fields = names.map(|name| Field { name, json: None });
    if is_empty_list(json) {
        return Ok(fields);
    }
    if !json.trim_ascii_start().starts_with('{') {
        return Err(CallError::bad(format!(
            "must be a JSON object with the fields {}",
            names.join(", ")
        )));
    }
    let Members(members) = serde_json::from_str(json)
        .map_err(|error| CallError::bad(format!("invalid JSON: {error}")))?;
    let mut seen = [false; N];
    for (Name(name), value) in members {
        let Some(at) = names.iter().position(|known| *known == name) else {
            let problem = format!("unknown field; expected one of {}", names.join(", "));
            return Err(CallError::bad(problem).within(shorten(&name)));
        };
        if std::mem::replace(&mut seen[at], true) {
            return Err(CallError::bad("appears twice; remove one").within(name));
        }
        fields[at].json = Some(value.get());
    }
    Ok(fields)
}

pub(super) fn text(json: &str) -> Result<String, CallError> {
    serde_json::from_str(&to_well_formed(json))
        .map_err(|_| CallError::bad("must be a string, in quotes"))
}

impl<'a> Field<'a> {
    pub(super) fn new(name: &'static str, json: Option<&'a str>) -> Self {
        Self { name, json }
    }

    fn is_null(self) -> bool {
        self.json == Some("null")
    }

    /// For a field that narrows whom a call affects, so that `null` must not count as missing.
    pub(super) fn refuse_null(self, fix: &str) -> Result<(), CallError> {
        if self.is_null() {
            let problem = format!("must not be null; {fix}");
            return Err(CallError::new(ErrorCode::BadTarget, problem).within(self.name));
        }
        Ok(())
    }

    pub(super) fn error(self, problem: impl Into<String>) -> CallError {
        CallError::bad(problem).within(self.name)
    }

    /// Reads the field with `read`, if it is there.
    pub(super) fn optional<T>(
        self,
        read: impl FnOnce(&'a str) -> Result<T, CallError>,
    ) -> Result<Option<T>, CallError> {
        self.json
            .filter(|_| !self.is_null())
            .map(read)
            .transpose()
            .map_err(|error| error.within(self.name))
    }

    pub(super) fn required<T>(
        self,
        read: impl FnOnce(&'a str) -> Result<T, CallError>,
    ) -> Result<T, CallError> {
        self.optional(read)?.ok_or_else(|| self.error("is missing"))
    }

    /// False if the field is missing.
    pub(super) fn flag(self) -> Result<bool, CallError> {
        self.flag_or(false)
    }

    pub(super) fn flag_or(self, default: bool) -> Result<bool, CallError> {
        let flag = self
            .optional(|json| json.parse().map_err(|_| CallError::bad("must be true or false")))?;
        Ok(flag.unwrap_or(default))
    }

    pub(super) fn number(self, min: u32, max: u32) -> Result<Option<u32>, CallError> {
        self.optional(|json| {
            let fits =
                |number: &f64| number.fract() == 0.0 && (min.into()..=max.into()).contains(number);
            let number = json.parse().ok().filter(fits).map(|number| number as u32);
            number.ok_or_else(|| {
                CallError::bad(format!("must be a whole number from {min} to {max}"))
            })
        })
    }
}

/// Reads a list of at most `max` items.
pub(super) fn list<'a, T>(
    json: &'a str,
    max: usize,
    mut read: impl FnMut(&'a str) -> Result<T, CallError>,
) -> Result<Vec<T>, CallError> {
    let items: Vec<&RawValue> =
        serde_json::from_str(json).map_err(|_| CallError::bad("must be a list, in [ ]"))?;
    if items.len() > max {
        let problem =
            format!("has {} items, but may have at most {max}; split the call", items.len());
        return Err(CallError::bad(problem));
    }
    let read = |(number, item): (usize, &'a RawValue)| {
        read(item.get()).map_err(|error| error.within(format_args!("[{number}]")))
    };
    items.into_iter().enumerate().map(read).collect()
}

/// Reads an object with any keys.
pub(super) fn object(json: &str) -> Result<Map<String, Value>, CallError> {
    if is_empty_list(json) {
        return Ok(Map::new());
    }
    if !json.starts_with('{') {
        return Err(CallError::bad("must be an object, in { }"));
    }
    serde_json::from_str(&to_well_formed(json)).map_err(|_| {
        CallError::bad("is nested more than 127 levels deep, or has a number that is too large")
    })
}
