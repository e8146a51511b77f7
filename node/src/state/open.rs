//! The types of the state that can grow. Directly in `state`, their names belong to closed types.

pub(crate) use super::apply::Applied;
pub(crate) use super::apply::effect::{Effect, Effects};
pub(crate) use super::change::outcome::Outcome;
pub(crate) use super::change::sliced_call::{CallKey, SlicedChange};
pub(crate) use super::change::{Change, Proposal};
