//! Matches JSON values against the queries of subscribers. A query has MongoDB's operators, with
//! the meaning that `sift` 3.3.12 gives them.
//!
//! Queries come from clients. Parsing checks a query; after that, matching cannot fail. The time
//! that a match takes depends on the value too. So each match has a limited number of steps
//! ([`Work`]).

mod js;
mod parse;
mod pattern;
pub(super) mod query_cache;
#[cfg(test)]
mod tests;
mod work;

use std::borrow::Cow;
use std::cmp::Ordering;

use serde_json::Value;
use smallvec::SmallVec;

pub use parse::{QueryError, QueryLimits};
use pattern::Expression;
pub use work::Work;

/// A valid query.
///
/// A query sees only the data's own properties. Regular expressions differ from JavaScript's:
///
/// - They match characters, not UTF-16 code units, so `.` matches a whole emoji.
/// - With the flag `m`, only a line feed ends a line. The flag `i` follows Unicode.
/// - Look-around and backreferences are refused, because matching must take linear time. So are
///   octal escapes, and the flags `g` and `y`, whose result depends on the previous match.
/// - An expression may have 32 levels, and 64 KiB in its compiled form.
#[derive(Debug)]
pub struct Query {
    root: Condition,
    regexes: usize,
}

/// One condition of a query.
#[derive(Debug)]
enum Condition {
    Path(Vec<Box<str>>, Box<Self>),
    All(Vec<Self>),
    Any(Vec<Self>),
    Not(Box<Self>),
    Equals(EqOperand),
    Differs(EqOperand),
    Compares(Comparison, Value),
    Modulo { divisor: f64, remainder: f64 },
    In(Vec<Choice>),
    Size(f64),
    Matches(Expression),
    Element(Box<Self>),
    Exists(bool),
}

/// The operand of `$eq` and `$ne`.
#[derive(Debug)]
enum EqOperand {
    /// Also equals a missing value.
    Null,
    EmptyArray,
    Scalar(Value),
    /// An object, or an array with elements. JavaScript compares them by identity, so they equal
    /// no value.
    Nothing,
}

#[derive(Clone, Copy, Debug)]
enum Comparison {
    Greater,
    GreaterOrEqual,
    Less,
    LessOrEqual,
}

/// One element of `$in`, as a value and as a query. It can match in both ways.
#[derive(Debug)]
struct Choice {
    value: Value,
    query: Condition,
}

impl Query {
    /// Parses and checks the query of a client. An object is a query with operators. Any other
    /// value matches values that are equal to it.
    pub fn parse(query: &Value, limits: &QueryLimits) -> Result<Self, QueryError> {
        parse::parse(query, limits)
    }

    /// Returns an error if the JSON text of a query is longer than the limit.
    pub(super) fn check_length(query: &Value, limits: &QueryLimits) -> Result<(), QueryError> {
        parse::check_length(query, limits)
    }

    /// Returns whether a value matches. `None` stands for JavaScript's `undefined`.
    ///
    /// If the match needs more steps than `work` has left, the result is `false` and `work` has no
    /// steps left.
    pub fn matches(&self, value: Option<&Value>, work: &Work) -> bool {
        self.root.matches(value, work) && !work.is_spent()
    }

    /// Returns the number of regular expressions in the query. Each of them uses memory.
    pub fn regexes(&self) -> usize {
        self.regexes
    }
}

impl Condition {
    /// Returns whether a value matches. The result is meaningless once `work` has no steps left.
    /// It is `true` then, so that every search through elements ends at once.
    fn matches(&self, value: Option<&Value>, work: &Work) -> bool {
        if !work.spend(1) {
            return true;
        }
        match self {
            Self::Path(path, condition) => {
                let mut found = SmallVec::new();
                find(value.map(Cow::Borrowed), path, &mut found, work);
                found.iter().any(|value| condition.matches(value.as_deref(), work))
            }
            Self::All(conditions) => {
                conditions.iter().all(|condition| condition.matches(value, work))
            }
            Self::Any(conditions) => {
                conditions.iter().any(|condition| condition.matches(value, work))
            }
            Self::Not(condition) => !condition.matches(value, work),
            Self::Equals(wanted) => any_of(value, work, |value| wanted.is(value, work)),
            Self::Differs(wanted) => !any_of(value, work, |value| wanted.is(value, work)),
            Self::Compares(comparison, other) => any_of(value, work, |value| {
                value
                    .and_then(|value| js::compare(value, other, work))
                    .is_some_and(|order| comparison.holds(order))
            }),
            Self::Modulo { divisor, remainder } => {
                any_of(value, work, |value| js::to_number(value, work) % divisor == *remainder)
            }
            Self::In(choices) => is_in(choices, value, work),
            Self::Size(size) => js::length(value, work).is_some_and(|length| length == *size),
            Self::Matches(expression) => any_of(value, work, |value| {
                value.and_then(Value::as_str).is_some_and(|text| expression.is_match(text, work))
            }),
            Self::Element(condition) => match value {
                Some(Value::Array(elements)) => {
                    elements.iter().any(|element| condition.matches(Some(element), work))
                }
                other => condition.matches(other, work),
            },
            Self::Exists(wanted) => value.is_some_and(|value| !value.is_null()) == *wanted,
        }
    }
}

impl EqOperand {
    fn is(&self, value: Option<&Value>, work: &Work) -> bool {
        match self {
            Self::Null => value.is_none_or(Value::is_null),
            Self::EmptyArray => {
                value.and_then(Value::as_array).is_some_and(|array| array.is_empty())
            }
            Self::Scalar(wanted) => {
                value.is_some_and(|value| js::compare(value, wanted, work) == Some(Ordering::Equal))
            }
            Self::Nothing => false,
        }
    }
}

impl Comparison {
    fn holds(self, order: Ordering) -> bool {
        match self {
            Self::Greater => order.is_gt(),
            Self::GreaterOrEqual => order.is_ge(),
            Self::Less => order.is_lt(),
            Self::LessOrEqual => order.is_le(),
        }
    }
}

/// Returns whether a value meets a condition. For an array with elements, one of them must meet
/// it. Most operators work this way.
fn any_of(value: Option<&Value>, work: &Work, is_met: impl Fn(Option<&Value>) -> bool) -> bool {
    match value {
        Some(Value::Array(elements)) if !elements.is_empty() => {
            elements.iter().any(|element| !work.spend(1) || is_met(Some(element)))
        }
        other => is_met(other),
    }
}

fn is_in(choices: &[Choice], value: Option<&Value>, work: &Work) -> bool {
    let is_choice = |value| {
        !work.spend(choices.len())
            || choices.iter().any(|choice| js::is_identical(&choice.value, value))
    };
    match value {
        Some(Value::Array(elements)) => elements.iter().any(is_choice),
        // An object is identical to no other value, and sift does not match it against the
        // queries.
        Some(Value::Object(_)) => false,
        Some(Value::Null)
            if choices.iter().any(|choice| js::text(&choice.value, work) == "null") =>
        {
            true
        }
        other => choices.iter().any(|choice| choice.query.matches(other, work)),
    }
}

type PathValues<'a> = SmallVec<Option<Cow<'a, Value>>, 4>;

/// Collects the values at a path. If the next key is not a number, the search goes through all
/// elements of an array.
fn find<'a>(
    value: Option<Cow<'a, Value>>,
    path: &[Box<str>],
    found: &mut PathValues<'a>,
    work: &Work,
) {
    if !work.spend(1) {
        return;
    }
    let (Some(current), Some((key, rest))) = (&value, path.split_first()) else {
        return found.push(value);
    };
    match current {
        Cow::Borrowed(Value::Null) | Cow::Owned(Value::Null) => found.push(value),
        Cow::Borrowed(Value::Array(elements)) if !js::is_number(key) => {
            for element in elements.iter().take_while(|_| !work.is_spent()) {
                find(Some(Cow::Borrowed(element)), path, found, work);
            }
        }
        Cow::Borrowed(current) => find(js::property(current, key, work), rest, found, work),
        // An owned value was made for a property: it is a character or a length, not an array.
        Cow::Owned(current) => {
            let property = js::property(current, key, work);
            find(property.map(|value| Cow::Owned(value.into_owned())), rest, found, work);
        }
    }
}
