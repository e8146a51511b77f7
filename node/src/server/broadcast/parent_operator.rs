//! Emits to all children of a parent namespace.

use serde::Serialize;

use super::into_rooms::IntoRooms;
use super::operator::Operator;
use super::receipts::Agreed;

/// Selects sockets of all children of a [`ParentNamespace`](crate::server::ParentNamespace).
///
/// As in Socket.IO, `fetch_sockets` is not available for a parent: call it on each child.
#[derive(Clone)]
pub struct ParentOperator(pub(in crate::server) Vec<Operator>);

impl ParentOperator {
    /// See [`Operator::to`].
    pub fn to(self, rooms: impl IntoRooms) -> Self {
        let rooms = rooms.into_rooms();
        self.each(|operator| operator.to(rooms.clone()))
    }

    /// See [`Operator::except`].
    pub fn except(self, rooms: impl IntoRooms) -> Self {
        let rooms = rooms.into_rooms();
        self.each(|operator| operator.except(rooms.clone()))
    }

    /// See [`Operator::local`].
    pub fn local(self) -> Self {
        self.each(Operator::local)
    }

    /// See [`Operator::volatile`].
    pub fn volatile(self) -> Self {
        self.each(Operator::volatile)
    }

    /// See [`Operator::compress`].
    pub fn compress(self, compress: bool) -> Self {
        self.each(|operator| operator.compress(compress))
    }

    /// Sends an event to the selected sockets. Resolves when the emits to all children have ended.
    /// If any emit failed, the result is the first error.
    pub fn emit(self, event: &str, args: impl Serialize) -> Agreed {
        self.0.into_iter().map(|operator| operator.emit(event, &args)).collect()
    }

    fn each(self, step: impl Fn(Operator) -> Operator) -> Self {
        Self(self.0.into_iter().map(step).collect())
    }
}
