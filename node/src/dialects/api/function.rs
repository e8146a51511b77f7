//! Calls exported functions: decodes the client's named arguments and encodes the result.

use std::collections::HashMap;
use std::fmt;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;

use futures_util::FutureExt as _;
use serde::Serialize;
use serde::de::{self, DeserializeOwned, Deserializer, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;
use tracing::error;

use super::api_macro::Call;
use crate::dialects::hidden_cause::HiddenCause;
use crate::protocol::socketio::{
    Payload, argument_number, explain_argument, from_ack, from_element, to_payload,
};
use crate::server::{Context, Disclosure, FromContext};
use crate::state::SocketId;

/// The error of an exported function. The client gets `{message}`.
///
/// `?` converts every [`std::error::Error`]. Unless that is a type of this library, the message is
/// `internal server error`, and the log has the cause. After a temporary failure, no ack is sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiError {
    pub message: String,
    pub(super) hidden: Option<HiddenCause>,
}

impl ApiError {
    pub fn new(message: impl Into<String>) -> Self {
        Self { message: message.into(), hidden: None }
    }

    pub(super) fn of(error: &(impl fmt::Display + 'static), disclosure: Disclosure) -> Self {
        let (message, hidden) = HiddenCause::split(error, disclosure);
        Self { message, hidden }
    }
}

impl<E: std::error::Error + 'static> From<E> for ApiError {
    fn from(error: E) -> Self {
        Self::of(&error, Disclosure::of_boxed(&error))
    }
}

impl fmt::Display for ApiError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

/// The running call of a function. Its output is the payload of the ack.
pub type Answer = Pin<Box<dyn Future<Output = Result<Payload, ApiError>> + Send>>;

type Caller = dyn Fn(&Context<'_>, &Payload) -> Result<Answer, ApiError> + Send + Sync;

/// An exported function behind a common type, with the names of its arguments.
#[derive(Clone)]
pub(super) struct Exported {
    pub(super) names: Arc<[String]>,
    caller: Arc<Caller>,
}

/// The type in which a function takes its arguments.
#[derive(Clone, Copy)]
pub(super) enum ArgumentForm {
    /// A tuple in the order of the names, or the value itself if there is one name.
    Tuple,
    /// A struct. The names of its [`fields`] are the names of the arguments.
    Struct,
}

impl ArgumentForm {
    fn decode<A: DeserializeOwned>(
        self,
        named: &NamedArguments<'_>,
        names: &[String],
        payload: &Payload,
    ) -> Result<A, ApiError> {
        match self {
            Self::Tuple => {
                let text = in_order(named, names);
                let arguments = from_ack(&Payload::ack(&text, payload.attachments.clone()));
                arguments.map_err(|error| {
                    let number = argument_number(&error).unwrap_or(1);
                    match names.get(number.saturating_sub(1)) {
                        Some(name) => invalid_argument(named, name, &error),
                        None => ApiError::new(error.to_string()),
                    }
                })
            }
            Self::Struct => {
                let text = as_object(named, names);
                from_element(payload, &text).map_err(|error| {
                    ApiError::new(explain_argument("the arguments", &text, &error))
                })
            }
        }
    }
}

/// Returns the error for an argument that could not be decoded.
pub(super) fn invalid_argument(
    named: &NamedArguments<'_>,
    name: &str,
    error: &serde_json::Error,
) -> ApiError {
    let argument = format!("the argument {name:?}");
    ApiError::new(match named.get(name) {
        Some(value) => explain_argument(&argument, value.get(), error),
        None => format!("{argument} is missing"),
    })
}

impl Exported {
    /// Wraps a function with typed arguments.
    pub(super) fn new<C, A, R, F, Fut>(
        names: Vec<String>,
        arguments: ArgumentForm,
        function: F,
    ) -> Self
    where
        F: Fn(C, A) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<R, ApiError>> + Send + 'static,
        C: FromContext,
        A: DeserializeOwned,
        R: Serialize,
    {
        let expected = names.clone();
        Self::by_call(names, move |Call { context, payload, named }| {
            let arguments: A = arguments.decode(named, &expected, payload)?;
            let future = function(C::from_context(context)?, arguments);
            Ok(Box::pin(async move {
                let result = future.await?;
                Ok(to_payload(None, &((), result))?)
            }))
        })
    }

    /// Wraps a function that decodes its arguments from the call itself.
    pub(super) fn by_call(
        names: Vec<String>,
        function: impl Fn(&Call<'_>) -> Result<Answer, ApiError> + Send + Sync + 'static,
    ) -> Self {
        let caller = move |context: &Context<'_>, payload: &Payload| {
            function(&Call { context, payload, named: named(payload)? })
        };
        Self { names: names.into(), caller: Arc::new(caller) }
    }

    /// Calls the function with the arguments of an event. Fails if they do not fit. A panic of the
    /// function becomes the error of the answer.
    pub(super) fn call(
        &self,
        context: &Context<'_>,
        payload: &Payload,
    ) -> Result<Answer, ApiError> {
        let socket = context.socket.id();
        let called = AssertUnwindSafe(|| (self.caller)(context, payload));
        let answer = match std::panic::catch_unwind(called) {
            Ok(answer) => answer?,
            Err(_panic) => return Ok(Box::pin(std::future::ready(Err(panicked(socket))))),
        };
        Ok(Box::pin(async move {
            AssertUnwindSafe(answer)
                .catch_unwind()
                .await
                .unwrap_or_else(|_panic| Err(panicked(socket)))
        }))
    }
}

fn panicked(socket: SocketId) -> ApiError {
    error!(%socket, "an exported function panicked");
    ApiError::new("internal error")
}

/// The arguments of a call by name, each as JSON text.
pub(super) type NamedArguments<'a> = HashMap<String, &'a RawValue>;

fn named(payload: &Payload) -> Result<NamedArguments<'_>, ApiError> {
    let first = payload.args().next().filter(|first| first.starts_with('{'));
    let first = first.ok_or_else(|| ApiError::new("the arguments are missing"))?;
    serde_json::from_str(first).map_err(|error| ApiError::new(error.to_string()))
}

/// Writes the values in the order of `names`, separated by commas. A missing value is `null`. The
/// result decodes to a tuple with one element for each name, or to a single value if there is one
/// name.
fn in_order(named: &NamedArguments<'_>, names: &[String]) -> String {
    let values = names.iter().map(|name| named.get(name).map_or("null", |value| value.get()));
    values.collect::<Vec<_>>().join(",")
}

/// Writes one JSON object with the values that the client has sent. It decodes to a struct whose
/// [`fields`] are the arguments.
fn as_object(named: &NamedArguments<'_>, names: &[String]) -> String {
    let fields = names.iter().filter_map(|name| {
        let value = named.get(name)?;
        Some(format!("{}:{}", Value::from(name.as_str()), value.get()))
    });
    format!("{{{}}}", fields.collect::<Vec<_>>().join(","))
}

/// Returns the names of the fields if `A` is a struct, otherwise nothing.
pub(super) fn fields<A: DeserializeOwned>() -> Vec<String> {
    let mut fields = &[][..];
    // `Fields` notes the names that `A` asks for. Then it fails, because it has no data.
    let _ = A::deserialize(Fields(&mut fields));
    fields.iter().map(|field| (*field).to_owned()).collect()
}

struct Fields<'a>(&'a mut &'static [&'static str]);

impl<'de> Deserializer<'de> for Fields<'_> {
    type Error = de::value::Error;

    fn deserialize_any<V: Visitor<'de>>(self, _visitor: V) -> Result<V::Value, Self::Error> {
        Err(de::Error::custom("only its fields are wanted"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        _visitor: V,
    ) -> Result<V::Value, Self::Error> {
        *self.0 = fields;
        Err(de::Error::custom("only its fields are wanted"))
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option
        unit unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Deserialize)]
    struct Sum {
        #[serde(rename = "first")]
        _a: f64,
        _b: Option<f64>,
    }

    fn payload(json: &str) -> Payload {
        Payload::parse(json.into(), Vec::new()).unwrap()
    }

    #[test]
    fn fields_of_a_struct_are_its_arguments() {
        assert_eq!(fields::<Sum>(), ["first", "_b"]);
        assert!(fields::<(f64, f64)>().is_empty() && fields::<Value>().is_empty());
    }

    #[test]
    fn arguments_are_arranged_by_their_names() {
        let event = payload(r#"["a.b",{"b": {"x":[1]},"__stack":"…","a":"\u0022","b":2}]"#);
        let named = named(&event).unwrap();
        let names = ["a", "c", "b"].map(str::to_owned);
        assert_eq!(in_order(&named, &names), r#""\u0022",null,2"#);
        assert_eq!(as_object(&named, &names), r#"{"a":"\u0022","b":2}"#);
    }

    #[test]
    fn argument_that_does_not_fit_is_named() {
        let event = payload(r#"["a.b",{"a":1,"b":"x"}]"#);
        let named = named(&event).unwrap();
        let decode = |form: ArgumentForm, names: &[&str]| {
            let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
            let error = match form {
                ArgumentForm::Tuple => form.decode::<(f64, f64)>(&named, &names, &event).err(),
                ArgumentForm::Struct => form.decode::<Sum>(&named, &names, &event).err(),
            };
            error.unwrap().message
        };
        let tuple = decode(ArgumentForm::Tuple, &["a", "b"]);
        assert_eq!(tuple, r#"the argument "b" should be a number, not "x""#);
        let missing = decode(ArgumentForm::Tuple, &["a", "c"]);
        assert_eq!(missing, r#"the argument "c" is missing"#);
        let of_struct = decode(ArgumentForm::Struct, &["first", "b"]);
        assert_eq!(of_struct, r#""first" in the arguments is missing"#);
    }

    #[test]
    fn arguments_that_are_no_object_are_an_error() {
        for json in [r#"["a.b"]"#, r#"["a.b",null]"#, r#"["a.b",[1]]"#, r#"["a.b","{"]"#] {
            let error = named(&payload(json)).unwrap_err();
            assert_eq!(error.message, "the arguments are missing", "{json}");
        }
    }
}
