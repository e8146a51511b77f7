//! Notices a session filter that has a number where sessions have a text, or the reverse, or a
//! number that should be a text.

use serde_json::{Number, Value, json};

use crate::state::State;
use crate::state::change::id::SessionBits;
use crate::state::change::target::SessionFilter;

/// Only this many sessions are looked at for each value.
const SAMPLE: usize = 256;

/// `"7"` for `7`, and `7` for `"7"`.
fn twin_of(value: &Value) -> Option<Value> {
    match value {
        Value::Number(number) => Some(number.to_string().into()),
        Value::String(text) => text.parse::<Number>().ok().map(Value::Number),
        _ => None,
    }
}

impl State {
    /// A sentence for the user, if a value of the filter probably has the wrong type. With a
    /// `namespace`, only the sessions of its sockets count.
    pub(crate) fn filter_hint(
        &self,
        filter: &SessionFilter,
        namespace: Option<&str>,
    ) -> Option<String> {
        let mut typed = filter.pairs().iter().filter(|(key, _)| !filter.accepts_twin_for(key));
        let of_types = typed.find_map(|(key, wanted)| {
            let twin =
                twin_of(wanted).filter(|twin| self.has_only_twin(key, wanted, twin, namespace))?;
            let (key, kind) = (json!(key), if twin.is_string() { "text" } else { "number" });
            Some(format!(
                "the session filter has {wanted} for {key}, but sessions have a {kind} there; \
                 {wanted} does not match {twin}"
            ))
        });
        of_types.or_else(|| filter.rounding_hint())
    }

    fn has_only_twin(
        &self,
        key: &str,
        wanted: &Value,
        twin: &Value,
        namespace: Option<&str>,
    ) -> bool {
        let counts = |session: &SessionBits| {
            let mut rows = self.sessions.sockets_of(session).filter_map(|id| self.sockets.get(id));
            namespace.is_none_or(|name| rows.any(|row| *row.scope.namespace == *name))
        };
        let is_in_index = |value: &Value| {
            let filter = SessionFilter::try_from(json!({key: value})).ok()?.exact(true);
            let matches = |id| self.sessions.get(id).is_some_and(|row| row.matches(&filter));
            Some(self.sessions.indexed(&filter)?.take(SAMPLE).any(|id| matches(id) && counts(id)))
        };
        if let Some(is_found) = is_in_index(wanted) {
            return !is_found && is_in_index(twin) == Some(true);
        }
        let sessions = self.sessions.iter().take(SAMPLE).filter(|(id, _)| counts(id));
        let values = sessions.filter_map(|(_, row)| row.get(key));
        let mut values = values.filter(|value| value.is_string() || value.is_number()).peekable();
        values.peek().is_some() && values.all(|value| value.is_string() == twin.is_string())
    }
}
