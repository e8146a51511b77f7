//! Says how many sockets a target reaches, and which condition excludes a user or a socket.

use std::collections::BTreeSet;

use bytestring::ByteString;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::history::History;
use super::redaction::{is_hidden_value, name, names, session_value};
use super::subject::{Subject, user_of};
use crate::server::room_names::{name_for_worker, to_select};
use crate::state::{RoomSize, SessionFilter, SocketView, State, Target, USER_KEY, USER_ROOM};

/// How many sockets of the subject, and how many rooms of the target, are explained.
const MAX_EXPLAINED: usize = 20;

/// How many names are compared with one that may be misspelt.
const MAX_COMPARED: usize = 2000;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Explanation {
    /// The connected sockets that match.
    pub(crate) recipients: usize,
    /// The sockets that match, but have lost their connection. They get the emit if they recover.
    pub(crate) offline: usize,
    /// Probable mistakes in the target.
    pub(crate) notes: Vec<String>,
    /// Whether a socket of the subject is a recipient. `None` without a subject.
    pub(crate) reached: Option<bool>,
    pub(crate) sockets: Vec<ExplainedSocket>,
    /// The nodes cannot tell which sockets the user has, so `reached` means nothing.
    #[serde(default)]
    pub(crate) user_unknown: bool,
    /// The ended sockets and past emits. `None` if the request names no room, user or socket.
    pub(crate) history: Option<History>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ExplainedSocket {
    pub(crate) id: String,
    pub(crate) node: Option<String>,
    /// Each condition that excludes the socket. Empty for a recipient.
    pub(crate) reasons: Vec<String>,
}

impl Explanation {
    /// `is_replayed` says whether a socket that recovers gets the emit.
    pub(super) fn new(
        state: &State,
        namespace: &str,
        target: &Target,
        subject: Option<&Subject>,
        is_replayed: bool,
    ) -> Self {
        let RoomSize { connected: recipients, detached } = state.target_size(namespace, target);
        let mut notes = empty_places(state, namespace, target);
        notes.extend(target.filter.as_ref().and_then(SessionFilter::rounding_hint));
        if recipients + detached == 0 {
            notes.extend(narrowing(state, namespace, target));
        }
        if detached > 0 && !is_replayed {
            notes.push(format!("offline sockets that miss it, even if they recover: {detached}"));
        }
        let offline = if is_replayed { detached } else { 0 };
        let mut explanation = Self { recipients, offline, notes, ..Self::default() };
        if let Some(subject) = subject {
            let reasons = |socket: &_| reasons(state, socket, namespace, target, is_replayed);
            explanation.add_subject(state, subject, reasons);
        }
        explanation
    }

    pub(super) fn of_empty_rooms() -> Self {
        Self {
            notes: vec!["an empty list of rooms selects no sockets".to_owned()],
            ..Self::default()
        }
    }

    fn add_subject<'a>(
        &mut self,
        state: &'a State,
        subject: &Subject,
        reasons: impl Fn(&SocketView<'a>) -> Vec<String>,
    ) {
        let explain = |socket: &SocketView<'a>| ExplainedSocket {
            id: socket.id().to_string(),
            node: state.node(socket.owner().node).map(|node| node.up.name.to_string()),
            reasons: reasons(socket),
        };
        self.sockets = subject.sockets(state).iter().map(explain).collect();
        self.reached = Some(self.sockets.iter().any(|socket| socket.reasons.is_empty()));
        if self.sockets.is_empty() {
            let doubt = doubt_about_user(state, subject);
            self.user_unknown = doubt.is_some();
            self.notes.push(doubt.unwrap_or_else(|| absence(subject)));
        } else if self.sockets.len() > MAX_EXPLAINED {
            self.notes
                .push(format!("{MAX_EXPLAINED} of {} sockets are listed", self.sockets.len()));
            self.sockets.truncate(MAX_EXPLAINED);
        }
    }
}

fn absence(subject: &Subject) -> String {
    match subject {
        Subject::User(user) => format!("user {} is offline: no socket has this user", name(user)),
        _ => "the socket is offline: it has disconnected, and a new connection gets a new id"
            .to_owned(),
    }
}

/// Says why a user may be online although no socket has this user.
fn doubt_about_user(state: &State, subject: &Subject) -> Option<String> {
    let Subject::User(user) = subject else { return None };
    let has_users = state.session_rows().any(|(_, row)| row.get(USER_KEY).is_some());
    let own_room = Subject::Room(format!("{USER_ROOM}{user}"));
    let cause = if !has_users && state.has_sockets() {
        "no session has the key user"
    } else if own_room.sockets(state).iter().any(|socket| user_of(state, socket).is_none()) {
        "a socket in the user's room has no user in its session"
    } else {
        return None;
    };
    Some(format!("user {} is offline, or unknown to the nodes: {cause}; try --socket", name(user)))
}

/// Follows `State::select`, but collects all conditions that fail.
fn reasons(
    state: &State,
    socket: &SocketView<'_>,
    namespace: &str,
    target: &Target,
    is_replayed: bool,
) -> Vec<String> {
    let mut reasons = Vec::new();
    if **socket.namespace() != *namespace {
        let (own, wanted) = (name(socket.namespace()), name(namespace));
        reasons.push(format!("in another namespace: {own}, not {wanted}"));
    }
    let is_own = |room: &ByteString| **room == *socket.id().as_str();
    let is_in = |room: &ByteString| is_own(room) || socket.rooms().any(|joined| *joined == **room);
    let selects = |room| if target.is_by_id() { is_own(room) } else { is_in(room) };
    if !target.rooms.is_empty() && !target.rooms.iter().any(selects) {
        let (wanted, joined) = (names(&target.rooms), names(socket.rooms()));
        reasons.push(format!("not in the room {wanted}; its rooms are {joined}"));
    }
    if let Some(room) = target.excluded_rooms().iter().find(|room| is_in(room)) {
        reasons.push(format!("excluded by except: {}", name(name_for_worker(room))));
    }
    if let Some(filter) = &target.filter {
        reasons
            .extend(filter.pairs().iter().filter_map(|pair| mismatch(state, socket, filter, pair)));
    }
    if socket.is_detached() {
        let outlook = match (reasons.is_empty(), is_replayed) {
            (true, true) => "gets the emit if it recovers",
            (true, false) => {
                "recovery does not replay volatile, direct or local emits, or emits with an ack"
            }
            (false, _) => "may recover",
        };
        reasons.push(format!("offline: it has lost its connection, and {outlook}"));
    }
    reasons
}

/// How a socket's session differs from one pair of a filter.
fn mismatch(
    state: &State,
    socket: &SocketView<'_>,
    filter: &SessionFilter,
    pair @ (key, wanted): &(String, Value),
) -> Option<String> {
    let session = state.session_row(socket.session()).map(|row| row.object());
    let session = session.as_deref();
    let Some(session) = session.filter(|session| session.contains_key(key)) else {
        let keys = names(session.into_iter().flat_map(|session| session.keys()));
        return Some(format!("its session lacks the key {}; its keys are {keys}", name(key)));
    };
    if filter.accepts(pair, &session[key]) {
        return None;
    }
    if is_hidden_value(key, &session[key]) || is_hidden_value(key, wanted) {
        return Some(format!("its session has another value for {}, which is hidden", name(key)));
    }
    let typed = |value: &Value| {
        let kind = match value {
            Value::String(_) => "the string ",
            Value::Number(_) => "the number ",
            _ => "",
        };
        format!("{kind}{}", session_value(key, value))
    };
    let (actual, wanted) = (typed(&session[key]), typed(wanted));
    Some(format!("its session has {actual} for {}, not {wanted}", name(key)))
}

/// Notes on a namespace and on rooms without sockets.
fn empty_places(state: &State, namespace: &str, target: &Target) -> Vec<String> {
    if !state.namespaces().any(|used| **used == *namespace) {
        let (wanted, used) = (name(namespace), names(state.namespaces()));
        return vec![format!(
            "the namespace {wanted} has no sockets; those with sockets are {used}"
        )];
    }
    let note = |room: &str| {
        let only = Target { rooms: to_select(vec![room.into()]).into(), ..Target::default() };
        let has_members = |namespace: &str| state.selects_any(namespace, &only);
        if has_members(namespace) {
            return None;
        }
        let mut note = format!("the room {} is empty", name(room));
        // Among many rooms, those with the same start come first.
        let start: String = room.chars().take(3).collect();
        let rooms = |prefix| state.room_sizes(namespace, prefix, "").take(MAX_COMPARED);
        let mut others = rooms(&start).chain(rooms("")).map(|(it, _)| name_for_worker(it));
        if let Some(other) = state.namespaces().take(MAX_COMPARED).find(|it| has_members(it)) {
            note += &format!(", but has members in the namespace {}", name(other));
        } else if let Some(other) = others.find(|other| is_misspelling(room, other)) {
            note += &format!("; did you mean {}?", name(other));
        }
        Some(note)
    };
    let rooms = target.rooms.iter().take(MAX_EXPLAINED).map(|room| name_for_worker(room));
    rooms.collect::<BTreeSet<_>>().into_iter().filter_map(note).collect()
}

/// For a target that selects nobody: whether `except` or the filter has removed the last sockets.
fn narrowing(state: &State, namespace: &str, target: &Target) -> Option<String> {
    let mut wider = target.clone();
    wider.except.truncate(usize::from(target.is_by_id()));
    if state.selects_any(namespace, &wider) {
        return Some(format!("except {} excludes all recipients", names(target.excluded_rooms())));
    }
    let filter = wider.filter.take()?;
    let candidates = state.selected(namespace, &wider);
    if candidates.is_empty() {
        return None;
    }
    let sessions = || candidates.iter().filter_map(|socket| state.session_row(socket.session()));
    let unmatched = filter.pairs().iter().find_map(|pair @ (key, wanted)| {
        if sessions().filter_map(|row| row.get(key)).any(|value| filter.accepts(pair, &value)) {
            return None;
        }
        let mut values = sessions().filter_map(|row| row.get(key)).peekable();
        if values.peek().is_none() {
            return Some(format!("no session in the target has the key {}", name(key)));
        }
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let twin =
            values.find(|it| it.is_string() != wanted.is_string() && text(it) == text(wanted));
        let hint = twin.map(|it| format!("; one has {}, of another type", session_value(key, &it)));
        let (wanted, hint) = (session_value(key, wanted), hint.unwrap_or_default());
        Some(format!("no session in the target has {wanted} for {}{hint}", name(key)))
    });
    unmatched
        .or_else(|| Some("no session in the target matches all values in the filter".to_owned()))
}

/// Whether two names differ only in case, or in two neighbouring characters. Another number is
/// another room, and no misspelling.
fn is_misspelling(a: &str, b: &str) -> bool {
    let (mut a, mut b) = (a.as_bytes(), b.as_bytes());
    let length = a.len();
    while let ([x, rest_a @ ..], [y, rest_b @ ..]) = (a, b)
        && x.eq_ignore_ascii_case(y)
    {
        (a, b) = (rest_a, rest_b);
    }
    while let ([rest_a @ .., x], [rest_b @ .., y]) = (a, b)
        && x.eq_ignore_ascii_case(y)
    {
        (a, b) = (rest_a, rest_b);
    }
    a.len().max(b.len()) <= (length / 2).min(2) && !a.iter().chain(b).any(u8::is_ascii_digit)
}
