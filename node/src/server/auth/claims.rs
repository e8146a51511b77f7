//! Finds claims by the names in the settings, and fills them into the names of rooms.

use std::borrow::Cow;

use serde_json::{Map, Value};

pub(super) type Claims = Map<String, Value>;

/// The claim of this name, else the one at this path. A name can have dots itself, as in
/// `https://example.com/app.team`.
pub(super) fn find<'a>(claims: &'a Claims, name: &str) -> Option<&'a Value> {
    let nested =
        |(dot, _): (usize, &str)| find(claims.get(&name[..dot])?.as_object()?, &name[dot + 1..]);
    claims.get(name).or_else(|| name.match_indices('.').find_map(nested))
}

/// Like [`find`], but `null` counts as missing, and an empty name finds nothing.
pub(super) fn present<'a>(claims: &'a Claims, name: &str) -> Option<&'a Value> {
    find(claims, name).filter(|value| !value.is_null() && !name.is_empty())
}

/// A claim as texts: itself, the items of a list, or the keys of an object.
pub(super) fn texts(claim: &Value) -> Vec<Cow<'_, str>> {
    fn text(value: &Value) -> Option<Cow<'_, str>> {
        match value {
            Value::String(text) => (!text.is_empty()).then(|| text.as_str().into()),
            Value::Number(_) | Value::Bool(_) => Some(value.to_string().into()),
            Value::Null | Value::Array(_) | Value::Object(_) => None,
        }
    }
    match claim {
        Value::Array(items) => items.iter().filter_map(text).collect(),
        Value::Object(members) => members.keys().map(|key| key.as_str().into()).collect(),
        value => text(value).into_iter().collect(),
    }
}

/// Splits off the text before the first `{claim}`, and the name of that claim.
fn split(template: &str) -> Option<(&str, &str, &str)> {
    let (text, rest) = template.split_once('{')?;
    rest.split_once('}').map(|(claim, rest)| (text, claim, rest))
}

pub(super) fn is_template(template: &str) -> bool {
    let is_plain = |text: &str| !text.contains(['{', '}']);
    match split(template) {
        Some((text, claim, rest)) => {
            let is_claim = !claim.is_empty() && is_plain(claim);
            is_plain(text) && is_claim && (rest.is_empty() || is_template(rest))
        }
        None => !template.is_empty() && is_plain(template),
    }
}

/// The claims that a template names.
pub(super) fn named_in(template: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(split(template), |(_, _, rest)| split(rest)).map(|(_, claim, _)| claim)
}

/// One name for each combination of the values of the template's claims. The list ends as soon as
/// it is too long for a socket.
pub(super) fn fill(template: &str, claims: &Claims) -> Vec<String> {
    let Some((text, claim, rest)) = split(template) else { return vec![template.to_owned()] };
    let (values, ends) =
        (present(claims, claim).map(texts).unwrap_or_default(), fill(rest, claims));
    let names =
        values.iter().flat_map(|value| ends.iter().map(move |end| [text, value, end].concat()));
    names.take(super::MAX_TOKEN_ROOMS + 1).collect()
}
