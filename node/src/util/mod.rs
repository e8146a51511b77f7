//! Small tools that every part may use.

pub(crate) mod errors;
pub(crate) mod failure_log;
pub(crate) mod fairness;
pub(crate) mod interim_log;
pub(crate) mod keys;
pub mod limits;
pub(crate) mod lock;
pub(crate) mod random;
pub(crate) mod room_list;
pub mod scheduling;
pub(crate) mod system;
pub(crate) mod ticks;
