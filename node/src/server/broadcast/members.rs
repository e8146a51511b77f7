//! Reads the members of rooms with presence, for Rust, for workers and for push.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytestring::ByteString;
use tokio::time::Instant;

use super::room_names;
use crate::adapter::Cluster;
use crate::raft::Status;
use crate::server::base::presence::RoomMember;
use crate::state::{Member, RoomKey, Roster, State};
use crate::util::errors::ErrorKind;

/// How often a reader looks whether the leader has updated the roster.
const UPDATE_POLL: Duration = Duration::from_millis(20);

/// A change that is undone before the leader sees it causes no update, so a reader compares again.
const RECHECK_INTERVAL: Duration = Duration::from_millis(300);

/// The leader updates the roster every 250 ms. This leaves time for an election.
const MAX_UPDATE_WAIT: Duration = Duration::from_secs(3);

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

    /// Waits until the roster shows the joins and leaves that this node has applied, and reads the
    /// rooms again. Returns at once if the roster has them already.
    pub(crate) async fn updated(mut self, cluster: &Cluster) -> Self {
        let raft = cluster.raft();
        let deadline = Instant::now() + MAX_UPDATE_WAIT;
        let mut awaited: Option<BTreeSet<(usize, Arc<str>)>> = None;
        loop {
            let view = raft.view();
            let version = view.presence().version;
            self.roster = view.presence().roster.clone();
            let rooms = self.rooms.clone();
            // The comparison reads up to 10,000 sessions per room, and this thread serves clients.
            let compared = tokio::task::spawn_blocking(move || unannounced_users(&view, &rooms));
            let mut unannounced = compared.await.unwrap_or_default();
            // Later changes do not extend the wait.
            unannounced.retain(|it| awaited.as_ref().is_none_or(|awaited| awaited.contains(it)));
            if unannounced.is_empty() || Instant::now() >= deadline {
                return self;
            }
            awaited = Some(unannounced);
            let recheck_at = deadline.min(Instant::now() + RECHECK_INTERVAL);
            while raft.read_state(|state| state.presence().version) == version
                && Instant::now() < recheck_at
            {
                tokio::time::sleep(UPDATE_POLL).await;
            }
        }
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

/// The users whose join or leave the roster does not show yet, each with the index of its room.
fn unannounced_users(state: &State, rooms: &[RoomKey]) -> BTreeSet<(usize, Arc<str>)> {
    let mut unannounced = BTreeSet::new();
    for (number, room) in rooms.iter().enumerate() {
        let names = room_names::to_select(vec![(*room.name).into()]);
        let has_members =
            |name: &&ByteString| !state.nodes_of_room(&room.namespace, name).is_empty();
        // A room that is named after a socket's id may be stored with a prefix.
        let guests = names.get(1).filter(has_members);
        let users = state.unannounced_users(room, guests.unwrap_or(&names[0]));
        unannounced.extend(users.into_iter().map(|user| (number, user)));
    }
    unannounced
}
