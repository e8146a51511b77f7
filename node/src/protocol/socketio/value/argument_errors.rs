//! Explains to people who write JavaScript why a value of a client does not fit a Rust type.
//!
//! Serde's errors name Rust's types, and a position in a text that the client has never seen. The
//! explanations name JavaScript's types, and the property.

use serde_json::Error;

/// How much of a client's value an explanation repeats, in characters.
const MAX_QUOTED: usize = 40;

/// Explains an error of [`from_element`](super::from_element) in a sentence about `argument`, such
/// as `the argument "a"`. `text` is the element.
pub(crate) fn explain_argument(argument: &str, text: &str, error: &Error) -> String {
    let whole = error.to_string();
    let position = format!(" at line {} column {}", error.line(), error.column());
    let message = whole.strip_suffix(&*position).unwrap_or(&whole);
    let (message, _) = split_number(message);
    let property = property_at(text, offset(text, error));
    let about = |property: &str| match property {
        "" => argument.to_owned(),
        property => format!("\"{}\" in {argument}", shorten(property)),
    };
    if let Some(field) = quoted_after(message, "unknown field ") {
        return format!("{argument} has the unknown property \"{}\"", shorten(field));
    }
    match quoted_after(message, "missing field ") {
        Some(field) if property.is_empty() => format!("{} is missing", about(field)),
        Some(field) => format!("{} is missing", about(&format!("{property}.{field}"))),
        None => format!("{} {}", about(&property), describe_problem(message)),
    }
}

/// Explains an error of [`from_event`](super::from_event) or [`from_ack`](super::from_ack) in a
/// sentence such as `argument 2 should be a number, not "x"`.
pub(crate) fn explain_arguments(error: &Error) -> String {
    let whole = error.to_string();
    match split_number(&whole) {
        (_, Some(number)) if whole.ends_with(" is missing)") => {
            format!("argument {number} is missing")
        }
        (_, Some(number)) => explain_argument(&format!("argument {number}"), "", error),
        (_, None) => explain_argument("an argument", "", error),
    }
}

/// Returns the number of the argument to which an error of [`from_event`](super::from_event) or
/// [`from_ack`](super::from_ack) refers, from 1.
pub(crate) fn argument_number(error: &Error) -> Option<usize> {
    split_number(&error.to_string()).1
}

/// Splits off the number of the argument, as in `invalid type: … (argument 2)`.
fn split_number(message: &str) -> (&str, Option<usize>) {
    let split = message.strip_suffix(')').and_then(|rest| rest.rsplit_once(" (argument "));
    let Some((rest, number)) = split else { return (message, None) };
    match number.trim_end_matches(" is missing").parse() {
        Ok(number) => (rest, Some(number)),
        Err(_) => (message, None),
    }
}

/// The part of the sentence that says what is wrong, from serde's message without its position.
fn describe_problem(message: &str) -> String {
    let of_type = |kind: &str| message.strip_prefix(kind)?.rsplit_once(", expected ");
    if let Some((found, wanted)) = of_type("invalid type: ").or_else(|| of_type("invalid value: "))
    {
        return format!("should be {}, not {}", describe_type(wanted), describe_value(found));
    }
    if let Some((length, wanted)) = of_type("invalid length ") {
        return format!("should be {}, and has the length {length}", describe_type(wanted));
    }
    if let Some((variant, choices)) = of_type("unknown variant ") {
        let variant = shorten(variant.trim_matches('`'));
        return format!("should be {}, not \"{variant}\"", choices.replace('`', "\""));
    }
    match message {
        "expected binary data" => "should be binary data".to_owned(),
        _ => format!("is wrong: {message}"),
    }
}

/// Returns the name between backticks that follows `start`.
fn quoted_after<'a>(message: &'a str, start: &str) -> Option<&'a str> {
    let rest = message.strip_prefix(start)?.strip_prefix('`')?;
    rest.split_once('`').map(|(name, _)| name)
}

/// Translates the type that serde expected.
fn describe_type(expected: &str) -> String {
    let known = match expected {
        "f32" | "f64" => "a number",
        "i64" | "i128" | "isize" => "a whole number",
        "u64" | "u128" | "usize" => "a whole number that is not negative",
        "i8" => "a whole number from -128 to 127",
        "i16" => "a whole number from -32768 to 32767",
        "i32" => "a whole number from -2147483648 to 2147483647",
        "u8" => "a whole number from 0 to 255",
        "u16" => "a whole number from 0 to 65535",
        "u32" => "a whole number from 0 to 4294967295",
        "a boolean" => "true or false",
        "a borrowed string" | "string" => "a string",
        "a character" => "a string of one character",
        "a sequence" => "an array",
        "a map" => "an object",
        "unit" => "null",
        "byte array" | "a borrowed byte array" => "binary data",
        _ => return describe_other_type(expected),
    };
    known.to_owned()
}

fn describe_other_type(expected: &str) -> String {
    let length = expected.strip_prefix("a tuple of size ");
    if let Some(length) = length.or_else(|| expected.strip_prefix("an array of length ")) {
        return format!("an array of {length} elements");
    }
    if let Some(number) = expected.strip_prefix("a nonzero ") {
        return format!("{}, and not 0", describe_type(number));
    }
    match expected.split(' ').next() {
        Some("struct") => "an object".to_owned(),
        Some("tuple") => "an array".to_owned(),
        Some("enum") => "a string or an object".to_owned(),
        // Types of other crates describe themselves, such as `a formatted UUID string`.
        _ => expected.to_owned(),
    }
}

/// Translates the value that serde found.
fn describe_value(found: &str) -> String {
    if let Some(text) = found.strip_prefix("string ") {
        return format!("\"{}\"", shorten(text.trim_matches('"')));
    }
    match found {
        "sequence" => "an array".to_owned(),
        "map" => "an object".to_owned(),
        "byte array" => "binary data".to_owned(),
        // For example "integer `7`".
        _ => found.split('`').nth(1).unwrap_or(found).to_owned(),
    }
}

fn shorten(text: &str) -> String {
    match text.char_indices().nth(MAX_QUOTED) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// Converts the position of an error to an offset in `text`. An error without a position is about
/// the whole text.
fn offset(text: &str, error: &Error) -> usize {
    let lines_before = error.line().saturating_sub(1);
    text.split_inclusive('\n').take(lines_before).map(str::len).sum::<usize>() + error.column()
}

/// An open object, with the key that was read last, or an open array, with the index in it.
enum PathSegment<'a> {
    Object(Option<&'a str>),
    Array(usize),
}

/// Returns the path to the value that begins or ends at `offset`, such as `items[2].name`. It is
/// empty for the whole text.
fn property_at(text: &str, offset: usize) -> String {
    let bytes = text.as_bytes();
    let mut open: Vec<PathSegment<'_>> = Vec::new();
    let mut at = 0;
    while at < offset.min(bytes.len()) {
        let start = at;
        at += 1;
        match bytes[start] {
            b'{' => open.push(PathSegment::Object(None)),
            b'[' => open.push(PathSegment::Array(0)),
            b'}' | b']' => drop(open.pop()),
            b',' => match open.last_mut() {
                Some(PathSegment::Object(key)) => *key = None,
                Some(PathSegment::Array(index)) => *index += 1,
                None => {}
            },
            b'"' => {
                while !matches!(bytes.get(at), None | Some(b'"')) {
                    at += if bytes[at] == b'\\' { 2 } else { 1 };
                }
                if let Some(PathSegment::Object(key @ None)) = open.last_mut() {
                    *key = text.get(start + 1..at);
                }
                at += 1;
            }
            _ => {}
        }
    }
    let mut path = String::new();
    for container in open {
        match container {
            PathSegment::Object(Some(key)) if path.is_empty() => path.push_str(key),
            PathSegment::Object(Some(key)) => path += &format!(".{key}"),
            PathSegment::Object(None) => {}
            PathSegment::Array(index) => path += &format!("[{index}]"),
        }
    }
    path
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;
    use serde::de::DeserializeOwned;

    use super::*;
    use crate::protocol::socketio::{Binary, Payload, from_event};

    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Order {
        #[serde(rename = "items")]
        _items: Vec<Item>,
        #[serde(rename = "size")]
        _size: Option<Size>,
    }

    #[derive(Deserialize)]
    struct Item {
        #[serde(rename = "name")]
        _name: String,
        #[serde(rename = "count")]
        _count: u8,
    }

    #[derive(Deserialize)]
    #[serde(rename_all = "lowercase")]
    enum Size {
        Small,
        Large,
    }

    fn explained<T: DeserializeOwned>(text: &str) -> String {
        let error = serde_json::from_str::<T>(text).err().unwrap();
        explain_argument("the data", text, &error)
    }

    #[test]
    fn types_and_values_have_the_names_of_javascript() {
        assert_eq!(explained::<f64>(r#""1""#), r#"the data should be a number, not "1""#);
        assert_eq!(explained::<f64>("null"), "the data should be a number, not null");
        assert_eq!(explained::<String>("7"), "the data should be a string, not 7");
        assert_eq!(explained::<String>("{}"), "the data should be a string, not an object");
        assert_eq!(explained::<bool>("[]"), "the data should be true or false, not an array");
        assert_eq!(explained::<i64>("1.5"), "the data should be a whole number, not 1.5");
        assert_eq!(explained::<Vec<u8>>("true"), "the data should be an array, not true");
        assert_eq!(explained::<Order>("7"), "the data should be an object, not 7");
        let range = "the data should be a whole number from 0 to 255, not ";
        assert_eq!(explained::<u8>("256"), format!("{range}256"));
        assert_eq!(explained::<u8>("-1"), format!("{range}-1"));
        assert_eq!(
            explained::<(u8, u8)>("[1]"),
            "the data should be an array of 2 elements, and has the length 1"
        );
    }

    #[test]
    fn property_is_named_by_its_path() {
        let count = r#"{"items":[{"name":"tea","count":1},{"name":"{[\"","count":"two"}]}"#;
        assert_eq!(
            explained::<Order>(count),
            r#""items[1].count" in the data should be a whole number from 0 to 255, not "two""#
        );
        let name = "{\"items\":\n[ {\"name\": {\"first\": 1}, \"count\": 1} ]}";
        assert_eq!(
            explained::<Order>(name),
            r#""items[0].name" in the data should be a string, not an object"#
        );
        assert_eq!(explained::<Order>("{}"), r#""items" in the data is missing"#);
        assert_eq!(
            explained::<Order>(r#"{"items":[{"name":"tea"}]}"#),
            r#""items[0].count" in the data is missing"#
        );
        assert_eq!(
            explained::<Order>(r#"{"items":[],"colour":1}"#),
            r#"the data has the unknown property "colour""#
        );
        assert_eq!(
            explained::<Order>(r#"{"items":[],"size":"huge"}"#),
            r#""size" in the data should be "small" or "large", not "huge""#
        );
    }

    #[test]
    fn arguments_of_an_event_are_named_by_their_number() {
        let explained = |json: &str| {
            let event = Payload::parse(json.into(), Vec::new()).unwrap();
            let error = from_event::<(String, f64, Binary)>(&event).unwrap_err();
            (argument_number(&error), explain_arguments(&error))
        };
        assert_eq!(
            explained(r#"["a",7]"#),
            (Some(1), "argument 1 should be a string, not 7".into())
        );
        assert_eq!(explained(r#"["a","b"]"#), (Some(2), "argument 2 is missing".into()));
        assert_eq!(
            explained(r#"["a","b",null,1]"#),
            (Some(2), "argument 2 should be a number, not null".into())
        );
        assert_eq!(
            explained(r#"["a","b",1,{}]"#),
            (Some(3), "argument 3 should be binary data".into())
        );
        assert_eq!(
            explained(r#"["a","b",1,"c"]"#),
            (Some(3), "argument 3 should be binary data, not \"c\"".into())
        );
    }

    #[test]
    fn long_values_are_cut_and_no_position_remains() {
        let text = format!("\"{}\"", "é".repeat(1000));
        let expected = format!("the data should be a number, not \"{}…\"", "é".repeat(MAX_QUOTED));
        assert_eq!(explained::<f64>(&text), expected);
        assert_eq!(explained::<f64>("1e400"), "the data is wrong: number out of range");
    }
}
