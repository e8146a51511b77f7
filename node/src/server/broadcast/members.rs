//! Reads the members of rooms with presence, for Rust, for workers and for push.

use bytestring::ByteString;

use crate::adapter::Cluster;
use crate::raft::Status;
use crate::server::base::presence::RoomMember;
use crate::state::{Member, RoomKey, Roster};
use crate::util::errors::ErrorKind;

/// Some rooms, with this node's copy of the roster.
pub(crate) struct MemberLists {
    roster: Roster,
    /// Sorted, each once.
    rooms: Vec<RoomKey>,
}

impl MemberLists {
    pub(crate) fn read(
        cluster: &Cluster,
        namespace: &str,
        rooms: &[ByteString],
    ) -> Result<Self, ErrorKind> {
        let known = cluster.presence_rooms().ok_or(ErrorKind::BadTarget)?;
        if !rooms.iter().all(|room| known.has(room)) {
            return Err(ErrorKind::BadTarget);
        }
        let raft = cluster.raft();
        // Without a lease, the copy may be old.
        if !matches!(raft.current_status(), Status::Ready | Status::Draining)
            || !raft.has_floor_level()
        {
            return Err(ErrorKind::NoQuorum);
        }
        let mut rooms: Vec<_> = rooms.iter().map(|room| RoomKey::new(namespace, room)).collect();
        rooms.sort_unstable();
        rooms.dedup();
        Ok(Self { roster: raft.read_state(|state| state.presence().roster.clone()), rooms })
    }

    pub(crate) fn total(&self) -> usize {
        self.rooms.iter().map(|room| self.roster.count(room)).sum()
    }

    /// The members that follow this room and user, each with its room and its user.
    pub(crate) fn after<'a>(
        &'a self,
        last: Option<(&'a str, &'a str)>,
    ) -> impl Iterator<Item = (&'a str, &'a str, &'a Member)> {
        let rooms = self.rooms.iter();
        let rooms = rooms.filter(move |room| last.is_none_or(|(last, _)| &*room.name >= last));
        rooms.flat_map(move |room| {
            let user = last.filter(|(last, _)| *last == &*room.name).map(|(_, user)| user);
            self.roster.members_of(room, user).map(move |(user, it)| (&*room.name, user, it))
        })
    }

    /// Joins members to a JSON array.
    pub(crate) fn to_json<'a>(
        members: impl Iterator<Item = (&'a str, &'a str, &'a Member)>,
    ) -> String {
        let objects = members.map(|(room, user, member)| {
            format!(r#"{{"room":{},{}}}"#, serde_json::json!(room), member.fields(user))
        });
        format!("[{}]", objects.collect::<Vec<_>>().join(","))
    }

    pub(super) fn to_values(&self) -> Vec<RoomMember> {
        self.after(None).map(|(room, user, member)| RoomMember::new(room, user, member)).collect()
    }
}
