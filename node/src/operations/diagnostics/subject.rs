//! The user, room or socket that an operator asks about.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::server::room_names::{name_for_worker, to_select};
use crate::state::{
    SessionFilter, SocketId, SocketView, State, Target, USER_KEY, USER_ROOM, large_integer,
};

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Subject {
    /// The value of `user` in a session, as a string or as a number.
    User(String),
    Room(String),
    Socket(String),
}

impl Subject {
    pub(super) fn check(&self) -> Result<(), String> {
        match self {
            Self::Socket(id) if id.parse::<SocketId>().is_err() => {
                Err("--socket must be the socket.id of a client, which has 20 characters".into())
            }
            _ => Ok(()),
        }
    }

    pub(super) fn is_user(&self, value: Option<&Value>) -> bool {
        match (self, value) {
            (Self::User(user), Some(Value::String(text))) => user == text,
            (Self::User(user), Some(Value::Number(number))) => match large_integer(number) {
                Some(integer) => user.parse() == Ok(integer),
                None => user.parse().ok() == number.as_f64(),
            },
            _ => false,
        }
    }

    pub(super) fn is_among(&self, rooms: impl IntoIterator<Item = impl AsRef<str>>) -> bool {
        let Self::Room(name) = self else { return false };
        rooms.into_iter().any(|room| name_for_worker(room.as_ref()) == name)
    }

    pub(super) fn is_socket(&self, id: SocketId) -> bool {
        matches!(self, Self::Socket(name) | Self::Room(name) if name == id.as_str())
    }

    /// Whether a room is named after the subject, as `user:7` and `7` are after the user 7.
    pub(super) fn owns_room(&self, room: &str) -> bool {
        match self {
            Self::User(user) => room.strip_prefix(USER_ROOM).unwrap_or(room) == user,
            Self::Room(name) | Self::Socket(name) => room == name,
        }
    }

    /// Whether a target mentions the subject, even if it does not reach it.
    pub(super) fn is_named_by(&self, target: &Target) -> bool {
        let mut pairs = target.filter.iter().flat_map(SessionFilter::pairs);
        target.rooms.iter().chain(&target.except).any(|room| self.owns_room(room))
            || pairs.any(|(key, value)| key == USER_KEY && self.is_user(Some(value)))
    }

    /// The subject's sockets in all namespaces, also the detached ones.
    pub(super) fn sockets<'a>(&self, state: &'a State) -> Vec<SocketView<'a>> {
        let target = match self {
            Self::Socket(id) => {
                return Vec::from_iter(id.parse().ok().and_then(|id| state.socket(id)));
            }
            Self::User(_) if !state.session_keys().contains(USER_KEY) => {
                return state
                    .sockets()
                    .filter(|it| self.is_user(user_of(state, it).as_ref()))
                    .collect();
            }
            Self::User(user) => {
                let filter = SessionFilter::try_from(json!({USER_KEY: user})).ok();
                Target { filter: filter.map(|it| it.with_user_twin(true)), ..Target::default() }
            }
            Self::Room(name) => {
                let rooms = to_select(vec![name.as_str().into()]).into();
                Target { rooms, ..Target::default() }
            }
        };
        state.namespaces().flat_map(|namespace| state.selected(namespace, &target)).collect()
    }
}

pub(super) fn user_of(state: &State, socket: &SocketView<'_>) -> Option<Value> {
    Some(state.session_row(socket.session())?.get(USER_KEY)?.into_owned())
}
