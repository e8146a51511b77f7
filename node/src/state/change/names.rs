//! The names of namespaces and rooms.

use bytestring::ByteString;
use smallvec::SmallVec;

/// A namespace's name, with the leading `/`.
pub(crate) type Namespace = ByteString;

/// The names of rooms to join or leave; in most cases one.
pub type Rooms = SmallVec<ByteString, 1>;
