//! Keeps the exported functions and constants by name, and their description for clients.

use std::collections::HashMap;
use std::fmt;
use std::future::Future;

use indexmap::IndexMap;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use super::function::{ApiError, ArgumentForm, Exported, fields};
use crate::protocol::socketio::to_json;
use crate::server::FromContext;
use crate::util::errors::write_with_causes;

/// Constants and functions that can be registered under a name.
#[derive(Clone, Default)]
pub struct Exports {
    items: IndexMap<String, Export>,
    /// The first error of the methods below. Registering the exports returns it.
    invalid: Option<RegisterError>,
}

#[derive(Clone)]
enum Export {
    Constant(Value),
    Function(Exported),
}

/// The reason why exports cannot be registered.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
pub enum RegisterError {
    /// The name is empty, has control characters, or begins with `_`. api.io treats names with `_`
    /// as private.
    #[error("cannot export {0:?}: a name has no control characters and does not begin with `_`")]
    Name(String),
    /// api.io's client library has a member with this name, which the export would hide.
    ///
    /// These are `connect`, `disconnect` and `create` for an API, and `on` and `off` for a function
    /// or a constant.
    #[error("cannot export {0:?}: the client library has a member of this name")]
    Taken(String),
    #[error("the constant {name:?} cannot be written as JSON: {reason}")]
    Constant { name: String, reason: String },
}

impl fmt::Debug for RegisterError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_with_causes(self, f)
    }
}

/// Members of the client object of api.io's library, and of each namespace object in it.
const CLIENT_MEMBERS: [&str; 3] = ["connect", "disconnect", "create"];
const NAMESPACE_MEMBERS: [&str; 2] = ["on", "off"];

impl Exports {
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a constant. Clients read it as `client.<name>.<constant>`.
    pub fn constant(mut self, name: &str, value: impl Serialize) -> Self {
        match serde_json::to_value(value) {
            Ok(value) => self.add(name, Export::Constant(value)),
            Err(error) => {
                let reason = error.to_string();
                let error = RegisterError::Constant { name: name.to_owned(), reason };
                self.invalid.get_or_insert(error);
            }
        }
        self
    }

    /// Adds a function. Clients call it as `client.<name>.<function>(…)`.
    ///
    /// `function` takes an extractor of the server API, such as
    /// [`Session`](crate::server::Session), and the client's arguments. These are a tuple with one
    /// element for each name in `arguments`, or the value itself if there is only one name. An
    /// argument that the client omits is `null`.
    pub fn function<C, A, R, F, Fut>(
        self,
        name: &str,
        arguments: impl IntoIterator<Item: Into<String>>,
        function: F,
    ) -> Self
    where
        F: Fn(C, A) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<R, ApiError>> + Send + 'static,
        C: FromContext,
        A: DeserializeOwned,
        R: Serialize,
    {
        let names = arguments.into_iter().map(Into::into).collect();
        self.with_function(name, Exported::new(names, ArgumentForm::Tuple, function))
    }

    /// Adds a function that takes its arguments as a struct. The names of the fields are the names
    /// of the arguments.
    pub fn function_of<C, A, R, F, Fut>(self, name: &str, function: F) -> Self
    where
        F: Fn(C, A) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<R, ApiError>> + Send + 'static,
        C: FromContext,
        A: DeserializeOwned,
        R: Serialize,
    {
        self.with_function(name, Exported::new(fields::<A>(), ArgumentForm::Struct, function))
    }

    pub(super) fn with_function(mut self, name: &str, function: Exported) -> Self {
        self.add(name, Export::Function(function));
        self
    }

    fn add(&mut self, name: &str, item: Export) {
        if let Err(error) = check(name, &NAMESPACE_MEMBERS) {
            self.invalid.get_or_insert(error);
        }
        self.items.insert(name.to_owned(), item);
    }
}

fn check(name: &str, taken: &[&str]) -> Result<(), RegisterError> {
    if name.is_empty() || name.starts_with('_') || name.contains(char::is_control) {
        return Err(RegisterError::Name(name.to_owned()));
    }
    if taken.contains(&name) { Err(RegisterError::Taken(name.to_owned())) } else { Ok(()) }
}

/// Everything that is registered at one moment. Each connection keeps the version that its client
/// got.
#[derive(Clone, Default)]
pub(super) struct Definitions {
    namespaces: Map<String, Value>,
    /// Functions by the name of the event that calls them (`myApi.sum`). A constant is `None`.
    methods: HashMap<String, Option<Exported>>,
    /// The description for clients, as JSON.
    json: String,
}

impl Definitions {
    pub(super) fn json(&self) -> &str {
        if self.json.is_empty() { "{}" } else { &self.json }
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.namespaces.contains_key(name)
    }

    /// Adds exports under a name. Replaces earlier exports with the same name.
    pub(super) fn add(&mut self, name: &str, exports: Exports) -> Result<(), RegisterError> {
        check(name, &CLIENT_MEMBERS)?;
        if let Some(error) = exports.invalid {
            return Err(error);
        }
        self.remove(name);
        let mut definitions = Map::new();
        for (item_name, item) in exports.items {
            let (definition, function) = match item {
                Export::Constant(value) => (json!({"type": "constant", "value": value}), None),
                Export::Function(function) => {
                    let names: &[String] = &function.names;
                    (json!({"type": "function", "value": names}), Some(function))
                }
            };
            self.methods.insert(format!("{name}.{item_name}"), function);
            definitions.insert(item_name, definition);
        }
        self.namespaces.insert(name.to_owned(), definitions.into());
        self.write();
        Ok(())
    }

    pub(super) fn remove(&mut self, name: &str) -> bool {
        let Some(Value::Object(definitions)) = self.namespaces.shift_remove(name) else {
            return false;
        };
        for item_name in definitions.keys() {
            self.methods.remove(&format!("{name}.{item_name}"));
        }
        self.write();
        true
    }

    fn write(&mut self) {
        self.json = to_json(&self.namespaces).expect("definitions are JSON");
    }

    /// Returns the name under which the function or constant of an event is registered: `myApi`
    /// for the event `myApi.sum`.
    pub(super) fn name_of(&self, event: &str) -> Option<&str> {
        let is_of = |(name, items): &(&String, &Value)| {
            let item = event.strip_prefix(&***name).and_then(|rest| rest.strip_prefix('.'));
            item.is_some_and(|item| items.get(item).is_some())
        };
        self.namespaces.iter().find(is_of).map(|(name, _)| &**name)
    }

    /// Returns the function that an event calls.
    pub(super) fn function(&self, event: &str) -> Result<&Exported, ApiError> {
        match self.methods.get(event) {
            Some(Some(function)) => Ok(function),
            Some(None) => Err(ApiError::new("Call on non-function")),
            None => {
                let is_of = |name: &String| {
                    event.strip_prefix(&**name).is_some_and(|rest| rest.starts_with('.'))
                };
                let is_known = self.namespaces.keys().any(is_of);
                Err(ApiError::new(if is_known { "No such method" } else { "No such namespace" }))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::Session;

    fn exports() -> Exports {
        Exports::new()
            .constant("VALUE", "const")
            .constant("NOTHING", Value::Null)
            .constant("PI", 3.0)
            .function("sum", ["a", "b"], async |_: Session, (a, b): (f64, f64)| Ok(a + b))
            .function("noop", [""; 0], async |_: Session, ()| Ok(()))
    }

    #[test]
    fn definitions_have_the_format_of_api_io() {
        let mut definitions = Definitions::default();
        assert_eq!(definitions.json(), "{}");
        definitions.add("myApi", exports()).unwrap();
        definitions.add("myApi2", Exports::new()).unwrap();
        let json = r#"{"myApi":{"VALUE":{"type":"constant","value":"const"},"NOTHING":{"type":"constant","value":null},"PI":{"type":"constant","value":3},"sum":{"type":"function","value":["a","b"]},"noop":{"type":"function","value":[]}},"myApi2":{}}"#;
        assert_eq!(definitions.json(), json);
        assert!(definitions.contains("myApi") && !definitions.contains("other"));
    }

    #[test]
    fn event_that_calls_no_function_gets_the_reason() {
        let mut definitions = Definitions::default();
        definitions.add("myApi", exports()).unwrap();
        assert!(definitions.function("myApi.sum").is_ok());
        let error = |event| definitions.function(event).err().unwrap().message;
        assert_eq!(error("myApi.VALUE"), "Call on non-function");
        assert_eq!(error("myApi.product"), "No such method");
        assert_eq!(error("myApi2.sum"), "No such namespace");
        assert_eq!(error("nothing"), "No such namespace");
    }

    #[test]
    fn registering_again_replaces_and_removing_forgets() {
        let mut definitions = Definitions::default();
        definitions.add("myApi", exports()).unwrap();
        definitions.add("myApi", Exports::new().constant("VALUE", 1)).unwrap();
        assert!(definitions.function("myApi.sum").is_err());
        assert!(definitions.remove("myApi") && !definitions.remove("myApi"));
        assert_eq!(definitions.json(), "{}");
        assert!(definitions.methods.is_empty());
    }

    #[test]
    fn names_that_clients_cannot_use_are_refused() {
        let mut definitions = Definitions::default();
        let mut refused = |name: &str, item: &str| {
            definitions.add(name, Exports::new().constant(item, 1)).unwrap_err()
        };
        assert_eq!(refused("myApi", "_private"), RegisterError::Name("_private".into()));
        assert_eq!(refused("", "a"), RegisterError::Name(String::new()));
        assert_eq!(refused("_call", "a"), RegisterError::Name("_call".into()));
        assert_eq!(refused("myApi", "on"), RegisterError::Taken("on".into()));
        assert_eq!(refused("connect", "a"), RegisterError::Taken("connect".into()));
        let lists = std::collections::BTreeMap::from([([1], 1)]);
        let error = definitions.add("a", Exports::new().constant("b", lists)).unwrap_err();
        assert!(matches!(error, RegisterError::Constant { .. }));
    }
}
