//! [`IntoRooms`]: the types that name rooms.

use std::borrow::Cow;
use std::collections::HashSet;
use std::sync::Arc;

use bytestring::ByteString;

use crate::state::{Rooms, SocketId};

/// One room or several rooms: a string, a [`SocketId`], a reference to one of these, or an array, a
/// slice or a `Vec` of them.
///
/// ```
/// # use flotilla::prelude::*;
/// # async fn example(socket: Socket) -> anyhow::Result<()> {
/// socket.join("lobby");
/// socket.join(["news", "sports"]);
/// socket.join(format!("team {}", 7));
/// # Ok(())
/// # }
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` does not name a room",
    label = "this is neither a room nor a list of rooms",
    note = "a room name is a string: write `id.to_string()` or `format!(…)` for other values",
    note = "several rooms are an array, a slice or a `Vec` of strings"
)]
pub trait IntoRooms {
    fn into_rooms(self) -> Rooms;
}

impl IntoRooms for Rooms {
    fn into_rooms(self) -> Rooms {
        self
    }
}

impl IntoRooms for String {
    fn into_rooms(self) -> Rooms {
        [ByteString::from(self)].into_iter().collect()
    }
}

impl IntoRooms for ByteString {
    fn into_rooms(self) -> Rooms {
        [self].into_iter().collect()
    }
}

impl IntoRooms for SocketId {
    fn into_rooms(self) -> Rooms {
        self.as_str().into_rooms()
    }
}

impl IntoRooms for &SocketId {
    fn into_rooms(self) -> Rooms {
        self.as_str().into_rooms()
    }
}

macro_rules! texts {
    ($($text:ty),*) => {$(
        impl IntoRooms for $text {
            fn into_rooms(self) -> Rooms {
                let name: &str = &self;
                [ByteString::from(name)].into_iter().collect()
            }
        }
    )*};
}

texts!(&str, &&str, &String, &ByteString, Box<str>, &Box<str>, Arc<str>, &Arc<str>);
texts!(Cow<'_, str>, &Cow<'_, str>);

impl<T: IntoRooms> IntoRooms for Vec<T> {
    fn into_rooms(self) -> Rooms {
        self.into_iter().flat_map(IntoRooms::into_rooms).collect()
    }
}

impl<T: IntoRooms, const N: usize> IntoRooms for [T; N] {
    fn into_rooms(self) -> Rooms {
        self.into_iter().flat_map(IntoRooms::into_rooms).collect()
    }
}

impl<'a, T> IntoRooms for &'a [T]
where
    &'a T: IntoRooms,
{
    fn into_rooms(self) -> Rooms {
        self.iter().flat_map(IntoRooms::into_rooms).collect()
    }
}

impl<'a, T> IntoRooms for &'a Vec<T>
where
    &'a T: IntoRooms,
{
    fn into_rooms(self) -> Rooms {
        self.as_slice().into_rooms()
    }
}

impl<'a, T, const N: usize> IntoRooms for &'a [T; N]
where
    &'a T: IntoRooms,
{
    fn into_rooms(self) -> Rooms {
        self.as_slice().into_rooms()
    }
}

/// Up to this many rooms, the search for duplicates compares all pairs, which needs no allocation.
const FEW_ROOMS: usize = 32;

/// Keeps the first room of each name. The state counts each entry of a join towards the limit of
/// rooms, and nodes of all versions must count alike. So the proposer removes the duplicates.
pub(crate) fn without_duplicates(mut rooms: Rooms) -> Rooms {
    let is_repeated = |index: usize| rooms[..index].contains(&rooms[index]);
    if rooms.len() > FEW_ROOMS || (1..rooms.len()).any(is_repeated) {
        let mut seen = HashSet::with_capacity(rooms.len());
        rooms.retain(|room| seen.insert(room.clone()));
    }
    rooms
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(rooms: impl IntoRooms) -> Vec<String> {
        rooms.into_rooms().iter().map(|room| room.to_string()).collect()
    }

    #[test]
    #[expect(clippy::needless_borrows_for_generic_args, reason = "the references are under test")]
    fn texts_references_and_lists_name_rooms() {
        let (name, id) = ("a".to_owned(), SocketId::random());
        let list = vec![name.clone(), "b".to_owned()];
        for one in [
            names("a"),
            names(&"a"),
            names(&name),
            names(ByteString::from("a")),
            names(&ByteString::from("a")),
            names(Cow::Borrowed("a")),
            names([&name]),
            names(vec![&name]),
            names(&["a"]),
            names(name),
        ] {
            assert_eq!(one, ["a"]);
        }
        assert_eq!(names(&list), ["a", "b"]);
        assert_eq!(names(&list[1..]), ["b"]);
        assert_eq!(names(list), ["a", "b"]);
        assert_eq!([names(id), names(&id)], [[id.to_string()], [id.to_string()]]);
    }

    #[test]
    fn duplicates_are_removed_and_the_order_stays() {
        assert_eq!(names(without_duplicates(["b", "a", "b"].into_rooms())), ["b", "a"]);
        assert_eq!(names(without_duplicates(vec!["a"; 2 * FEW_ROOMS].into_rooms())), ["a"]);
        assert!(without_duplicates(Rooms::new()).is_empty());
    }
}
