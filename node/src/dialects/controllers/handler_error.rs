//! [`Error`]: the error that a client gets when a handler fails.

use std::fmt;

use serde::Serialize;
use serde_json::{Map, Value};

use crate::dialects::hidden_cause::HiddenCause;
use crate::protocol::socketio::explain_arguments;
use crate::server::{Disclosure, ExtractError, INTERNAL_ERROR};

/// The error of a handler. The client gets it as an object: `{"message", "code"?, …}`.
///
/// `?` converts every [`std::error::Error`]. Unless that is a type of this library, the message is
/// `internal server error`, and the log has the cause. After a temporary failure, no ack is sent.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(transparent)]
pub struct Error(Map<String, Value>, #[serde(skip)] pub(super) Option<Box<HiddenCause>>);

impl Error {
    /// The code for a missing argument, and for an argument of the wrong type.
    pub const INVALID_ARGUMENT: &'static str = "INVALID_ARGUMENT";
    /// The code for an event that has no handler.
    pub const UNKNOWN_EVENT: &'static str = "UNKNOWN_EVENT";
    /// The code for a fault of the application: the handler panicked, or one of its parameters
    /// cannot be injected.
    pub const INTERNAL: &'static str = "INTERNAL";
    /// The code for an event that was refused because too many events wait for the connect
    /// handlers.
    pub const OVERLOADED: &'static str = "OVERLOADED";
    /// The code for connect handlers that took too long.
    pub const TIMEOUT: &'static str = "TIMEOUT";

    pub fn new(message: impl Into<String>) -> Self {
        Self(Map::new(), None).with("message", message.into())
    }

    /// Sets the property `code`, by which clients can distinguish errors.
    pub fn with_code(self, code: impl Into<String>) -> Self {
        self.with("code", code.into())
    }

    /// Sets another property.
    pub fn with(mut self, property: &str, value: impl Into<Value>) -> Self {
        self.0.insert(property.to_owned(), value.into());
        self
    }

    /// Converts a serializable value. An object keeps its properties; any other value becomes the
    /// message.
    pub fn from_serialize(error: &(impl Serialize + ?Sized)) -> Self {
        match serde_json::to_value(error) {
            Ok(Value::Object(properties)) => Self(properties, None),
            Ok(Value::Null) => Self(Map::new(), None),
            Ok(Value::String(message)) => Self::new(message),
            Ok(other) => Self::new(other.to_string()),
            Err(error) => Self::new(error.to_string()).with_code(Self::INTERNAL),
        }
    }

    pub fn message(&self) -> Option<&str> {
        self.0.get("message")?.as_str()
    }

    pub fn code(&self) -> Option<&str> {
        self.0.get("code")?.as_str()
    }

    /// All properties of the object that the client gets.
    pub fn properties(&self) -> &Map<String, Value> {
        &self.0
    }

    /// Sets the message to the text of `error`, unless there is a message already.
    pub(super) fn with_message_of(mut self, error: &impl fmt::Display) -> Self {
        if !self.0.contains_key("message") {
            self.0.insert("message".to_owned(), error.to_string().into());
        }
        self
    }

    pub(super) fn internal() -> Self {
        Self::new(INTERNAL_ERROR).with_code(Self::INTERNAL)
    }

    pub(super) fn of(error: &impl fmt::Display, disclosure: Disclosure) -> Self {
        match HiddenCause::split(error, disclosure) {
            (message, None) => Self::new(message),
            (_, Some(hidden)) => Self(Self::internal().0, Some(hidden.into())),
        }
    }

    pub(super) fn invalid_argument(message: String) -> Self {
        Self::new(message).with_code(Self::INVALID_ARGUMENT)
    }

    pub(super) fn unknown_event(name: &str) -> Self {
        // A client can send names of any length.
        let name: String = name.chars().take(100).collect();
        Self::new(format!("no handler for the event {name:?}")).with_code(Self::UNKNOWN_EVENT)
    }

    /// The error for a parameter that could not be injected. If the value was to be decoded from
    /// the client's data, the fault is the client's; otherwise it is the application's.
    pub(super) fn injecting(error: &ExtractError) -> Self {
        match error {
            ExtractError::Shape(error) => Self::invalid_argument(explain_arguments(error)),
            ExtractError::Absent(_) => Self::internal(),
        }
    }
}

// Because of this implementation, `Error` cannot implement `std::error::Error`: it would conflict
// with `impl<T> From<T> for T`.
impl<E: std::error::Error + 'static> From<E> for Error {
    fn from(error: E) -> Self {
        Self::of(&error, Disclosure::of_boxed(&error))
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.message() {
            Some(message) => f.write_str(message),
            None => write!(f, "{}", Value::Object(self.0.clone())),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn json(error: &Error) -> Value {
        serde_json::to_value(error).unwrap()
    }

    #[test]
    fn error_is_an_object_with_a_message() {
        let error = Error::new("no").with_code("E_NO").with("retry", true);
        assert_eq!(json(&error), json!({"message": "no", "code": "E_NO", "retry": true}));
        assert_eq!((error.message(), error.code()), (Some("no"), Some("E_NO")));
        assert_eq!(error.to_string(), "no");
    }

    #[test]
    fn objects_stay_unchanged_and_other_values_become_the_message() {
        let of = |value: Value| json(&Error::from_serialize(&value));
        assert_eq!(of(json!({"code": "E_X"})), json!({"code": "E_X"}));
        assert_eq!(of(json!("no")), json!({"message": "no"}));
        assert_eq!(of(json!([1])), json!({"message": "[1]"}));
        assert_eq!(of(json!(null)), json!({}));
        assert_eq!(Error::from_serialize(&json!({"code": 7})).to_string(), r#"{"code":7}"#);
    }

    #[test]
    fn client_does_not_get_the_text_of_a_standard_error() {
        let parse = || -> Result<u8, Error> { Ok("x".parse::<u8>()?) };
        let error = parse().unwrap_err();
        assert_eq!(json(&error), json!({"message": "internal server error", "code": "INTERNAL"}));
    }
}
