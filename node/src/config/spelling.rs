//! Accepts values as people type them: `"OS"`, `"25 S"`, `"True"`, `"3"`.

use figment::Error;
use figment::error::Kind;
use figment::value::{Num, Value};
use serde::de::DeserializeOwned;

/// Converts values to settings. If a setting refuses a string, tries again with the result of
/// [`coerce`].
pub(super) fn read<T: DeserializeOwned>(mut settings: Value) -> Result<T, Box<Error>> {
    normalize(&mut settings);
    let mut replaced: Option<Error> = None;
    loop {
        let error = match settings.deserialize::<T>() {
            Ok(read) => return Ok(read),
            Err(error) => error,
        };
        // The coerced value is refused too. The first error shows what was typed.
        if let Some(first) = replaced.take_if(|first| first.path == error.path) {
            return Err(Box::new(first));
        }
        let Some(value) = find(&mut settings, &error.path) else { return Err(Box::new(error)) };
        let Some(coerced) = value.as_str().and_then(|text| coerce(text, &error.kind)) else {
            return Err(Box::new(error));
        };
        *value = coerced;
        replaced = Some(error);
    }
}

/// Removes spaces around texts, except in `secrets` and `admin_ui.password`. Makes numbers
/// signed, as in a TOML file: figment would accept an unsigned number as the index of an enum
/// variant.
fn normalize(value: &mut Value) {
    match value {
        Value::String(_, text) => *text = text.trim().to_owned(),
        Value::Num(_, number) => {
            if let Some(signed) = number.to_u128().and_then(|number| i64::try_from(number).ok()) {
                *number = Num::I64(signed);
            }
        }
        Value::Array(_, items) => items.iter_mut().for_each(normalize),
        Value::Dict(_, entries) => {
            for (key, value) in entries {
                if key != "secrets" && key != "password" {
                    normalize(value);
                }
            }
        }
        _ => {}
    }
}

fn find<'v>(settings: &'v mut Value, path: &[String]) -> Option<&'v mut Value> {
    path.iter().try_fold(settings, |value, part| match value {
        Value::Array(_, items) => items.get_mut(part.parse::<usize>().ok()?),
        Value::Dict(_, entries) => entries.get_mut(part),
        _ => None,
    })
}

/// Converts a string to a boolean, a number or lower case. `None` if no conversion applies.
fn coerce(text: &str, problem: &Kind) -> Option<Value> {
    let lowercase = text.to_lowercase();
    if let Kind::UnknownVariant(_, words) = problem {
        return words.iter().find(|word| **word == lowercase).map(|word| Value::from(*word));
    }
    match lowercase.as_str() {
        "true" => Some(Value::from(true)),
        "false" => Some(Value::from(false)),
        _ => match lowercase.parse::<i64>() {
            Ok(number) => Some(Value::from(number)),
            // The units of durations.
            Err(_) => (lowercase != text).then(|| Value::from(lowercase)),
        },
    }
}
