//! Parses the query of a client and checks its limits.

use serde_json::{Map, Value};

use super::{Choice, Comparison, Condition, EqOperand, Query, pattern};

/// Limits for the query of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueryLimits {
    /// The length of the JSON text.
    pub max_bytes: usize,
    /// The depth to which objects and arrays are nested.
    pub max_depth: usize,
    /// The total number of values, operators and keys in paths.
    pub max_parts: usize,
    /// The number of regular expressions.
    pub max_regexes: usize,
}

impl Default for QueryLimits {
    fn default() -> Self {
        Self { max_bytes: 2048, max_depth: 16, max_parts: 256, max_regexes: 8 }
    }
}

/// The reason why a query is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QueryError {
    #[error("unknown operator {0:?}")]
    UnknownOperator(String),
    /// The operator is `$where`, which would run code of the client, or `$type`, which needs a
    /// JavaScript constructor.
    #[error("operator {0} is not supported")]
    Unsupported(&'static str),
    #[error("{operator} wants {wanted}")]
    Operand { operator: &'static str, wanted: &'static str },
    #[error("invalid regular expression: {0}")]
    Regex(String),
    #[error("the query is longer than {0} bytes")]
    TooLong(usize),
    #[error("the query is nested deeper than {0}")]
    TooDeep(usize),
    #[error("the query has more than {0} parts")]
    TooManyParts(usize),
    #[error("the query has more than {0} regular expressions")]
    TooManyRegexes(usize),
}

pub(super) fn parse(query: &Value, limits: &QueryLimits) -> Result<Query, QueryError> {
    check_length(query, limits)?;
    let mut parser = QueryParser { limits, depth: 0, parts: 0, regexes: 0 };
    let root = parser.query(query)?;
    Ok(Query { root, regexes: parser.regexes })
}

/// Returns an error if the JSON text of a query is too long. Counts the bytes without storing
/// them, so that refusing a huge query does not copy it.
pub(super) fn check_length(query: &Value, limits: &QueryLimits) -> Result<(), QueryError> {
    let is_short = fits(query, limits.max_bytes);
    if is_short { Ok(()) } else { Err(QueryError::TooLong(limits.max_bytes)) }
}

fn fits(query: &Value, max_bytes: usize) -> bool {
    struct ByteBudget(usize);
    impl std::io::Write for ByteBudget {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0 = self.0.checked_sub(bytes.len()).ok_or(std::io::ErrorKind::WriteZero)?;
            Ok(bytes.len())
        }
        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }
    serde_json::to_writer(ByteBudget(max_bytes), query).is_ok()
}

struct QueryParser<'a> {
    limits: &'a QueryLimits,
    depth: usize,
    parts: usize,
    regexes: usize,
}

impl QueryParser<'_> {
    /// Parses a whole query, or the operand of a path or of an operator such as `$not`.
    fn query(&mut self, query: &Value) -> Result<Condition, QueryError> {
        self.count(1)?;
        let Value::Object(object) = query else {
            return Ok(Condition::Equals(self.eq_operand(query)?));
        };
        self.deeper(|parser| {
            let mut conditions = Vec::new();
            for (key, operand) in object {
                conditions.extend(parser.condition(key, operand, object)?);
            }
            Ok(match conditions.len() {
                1 => conditions.swap_remove(0),
                _ => Condition::All(conditions),
            })
        })
    }

    fn condition(
        &mut self,
        key: &str,
        operand: &Value,
        beside: &Map<String, Value>,
    ) -> Result<Option<Condition>, QueryError> {
        self.count(1)?;
        Ok(Some(match key {
            "$eq" => Condition::Equals(self.eq_operand(operand)?),
            "$ne" => Condition::Differs(self.eq_operand(operand)?),
            "$gt" => self.compares(Comparison::Greater, operand)?,
            "$gte" => self.compares(Comparison::GreaterOrEqual, operand)?,
            "$lt" => self.compares(Comparison::Less, operand)?,
            "$lte" => self.compares(Comparison::LessOrEqual, operand)?,
            "$mod" => modulo(operand)?,
            "$in" => self.choices("$in", operand)?,
            "$nin" => Condition::Not(Box::new(self.choices("$nin", operand)?)),
            "$and" => Condition::All(self.queries("$and", operand)?),
            "$all" => Condition::All(self.queries("$all", operand)?),
            "$or" => Condition::Any(self.queries("$or", operand)?),
            "$nor" => Condition::Not(Box::new(Condition::Any(self.queries("$nor", operand)?))),
            "$not" => Condition::Not(Box::new(self.query(operand)?)),
            "$elemMatch" => Condition::Element(Box::new(self.query(operand)?)),
            "$exists" => Condition::Exists(is_truthy(operand)),
            "$size" => {
                let wanted = QueryError::Operand { operator: "$size", wanted: "a number" };
                Condition::Size(operand.as_f64().ok_or(wanted)?)
            }
            "$regex" => self.regex(operand, beside.get("$options"))?,
            // `$regex` reads its own options.
            "$options" => return Ok(None),
            "$where" => return Err(QueryError::Unsupported("$where")),
            "$type" => return Err(QueryError::Unsupported("$type")),
            unknown if unknown.starts_with('$') => {
                return Err(QueryError::UnknownOperator(unknown.to_owned()));
            }
            path => {
                let path: Vec<Box<str>> = path.split('.').map(Into::into).collect();
                self.count(path.len())?;
                Condition::Path(path, Box::new(self.query(operand)?))
            }
        }))
    }

    fn compares(
        &mut self,
        comparison: Comparison,
        operand: &Value,
    ) -> Result<Condition, QueryError> {
        self.check(operand)?;
        Ok(Condition::Compares(comparison, operand.clone()))
    }

    fn eq_operand(&mut self, operand: &Value) -> Result<EqOperand, QueryError> {
        self.check(operand)?;
        Ok(match operand {
            Value::Null => EqOperand::Null,
            Value::Array(elements) if elements.is_empty() => EqOperand::EmptyArray,
            Value::Array(_) | Value::Object(_) => EqOperand::Nothing,
            scalar => EqOperand::Scalar(scalar.clone()),
        })
    }

    fn queries(
        &mut self,
        operator: &'static str,
        operand: &Value,
    ) -> Result<Vec<Condition>, QueryError> {
        let elements = array(operator, operand)?;
        self.deeper(|parser| elements.iter().map(|element| parser.query(element)).collect())
    }

    fn choices(
        &mut self,
        operator: &'static str,
        operand: &Value,
    ) -> Result<Condition, QueryError> {
        let elements = array(operator, operand)?;
        self.deeper(|parser| {
            let choices = elements
                .iter()
                .map(|value| Ok(Choice { value: value.clone(), query: parser.query(value)? }));
            choices.collect::<Result<_, _>>().map(Condition::In)
        })
    }

    fn regex(&mut self, operand: &Value, options: Option<&Value>) -> Result<Condition, QueryError> {
        let wanted = |wanted| QueryError::Operand { operator: "$regex", wanted };
        let source = operand.as_str().ok_or_else(|| wanted("a string"))?;
        let flags = match options {
            None => "",
            Some(options) => options.as_str().ok_or_else(|| wanted("a string as its $options"))?,
        };
        self.regexes += 1;
        if self.regexes > self.limits.max_regexes {
            return Err(QueryError::TooManyRegexes(self.limits.max_regexes));
        }
        pattern::compile(source, flags).map(Condition::Matches)
    }

    /// Counts the parts and the depth of an operand that is a value and not a query.
    fn check(&mut self, operand: &Value) -> Result<(), QueryError> {
        match operand {
            Value::Array(elements) => self.deeper(|parser| {
                parser.count(elements.len())?;
                elements.iter().try_for_each(|element| parser.check(element))
            }),
            Value::Object(object) => self.deeper(|parser| {
                parser.count(object.len())?;
                object.values().try_for_each(|value| parser.check(value))
            }),
            _ => Ok(()),
        }
    }

    fn deeper<T>(
        &mut self,
        parse: impl FnOnce(&mut Self) -> Result<T, QueryError>,
    ) -> Result<T, QueryError> {
        if self.depth >= self.limits.max_depth {
            return Err(QueryError::TooDeep(self.limits.max_depth));
        }
        self.depth += 1;
        let parsed = parse(self);
        self.depth -= 1;
        parsed
    }

    fn count(&mut self, parts: usize) -> Result<(), QueryError> {
        self.parts += parts;
        if self.parts > self.limits.max_parts {
            return Err(QueryError::TooManyParts(self.limits.max_parts));
        }
        Ok(())
    }
}

fn array<'a>(operator: &'static str, operand: &'a Value) -> Result<&'a [Value], QueryError> {
    let wanted = QueryError::Operand { operator, wanted: "an array" };
    operand.as_array().map(Vec::as_slice).ok_or(wanted)
}

fn modulo(operand: &Value) -> Result<Condition, QueryError> {
    let numbers = operand.as_array().and_then(|operand| match operand.as_slice() {
        [divisor, remainder, ..] => Some((divisor.as_f64()?, remainder.as_f64()?)),
        _ => None,
    });
    let wanted = QueryError::Operand { operator: "$mod", wanted: "two numbers" };
    let (divisor, remainder) = numbers.ok_or(wanted)?;
    Ok(Condition::Modulo { divisor, remainder })
}

/// Returns whether JavaScript treats a value as true.
fn is_truthy(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(bool) => *bool,
        Value::Number(number) => number.as_f64() != Some(0.0),
        Value::String(text) => !text.is_empty(),
        Value::Array(_) | Value::Object(_) => true,
    }
}
