//! The table of sockets on all nodes, with their namespaces and rooms.

mod joined_rooms;
pub(super) mod loader;
mod owner_index;
pub(super) mod rooms;

use std::sync::Arc;

use bytestring::ByteString;
use imbl::{OrdMap, OrdSet};
use smallvec::SmallVec;

use super::change::feature_level::FeatureLevel;
use super::change::id::{SessionBits, SocketBits, SocketId};
use super::change::login::{TokenLogin, UserHash};
use super::change::target::GUESTS_PREFIX;
use super::change::{Namespace, Owner};
use joined_rooms::JoinedRooms;
use owner_index::OwnerIndex;
use rooms::{RoomMembers, RoomRow, RoomTable, is_long_name};

/// The row of one socket. Every node stores the rows of all sockets, so rows must be small. Ids
/// are stored as bits, and equal values are shared between rows.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct SocketRow {
    pub(super) pid: [u8; 15],
    pub(super) session: SessionBits,
    pub(super) scope: Arc<SocketScope>,
    /// The socket's rooms in the order in which it joined them, without the room named after its
    /// own id.
    pub(super) rooms: JoinedRooms,
}

/// The namespace and the owner of a socket. All sockets with the same pair share one value.
/// `state.proto` calls it `Home`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SocketScope {
    pub(super) namespace: Namespace,
    pub(super) owner: Owner,
}

/// The maximum number of rooms of one socket. Every node stores them, and clients can often cause
/// joins.
pub const MAX_ROOMS: usize = 16_384;

/// The maximum total size of their names.
pub(crate) const MAX_ROOM_NAMES_BYTES: usize = 16 << 20;

/// The limit below feature level 12. This many names always fit into [`MAX_ROOM_NAMES_BYTES`].
const MAX_ROOMS_BELOW_LEVEL_12: usize = 4096;

/// The maximum number of rooms of one socket at this level.
pub(crate) fn max_rooms(level: FeatureLevel) -> usize {
    if level >= FeatureLevel::TWELFTH { MAX_ROOMS } else { MAX_ROOMS_BELOW_LEVEL_12 }
}

/// Up to this many rooms, a socket's own list is searched, and not the table of its namespace.
const FEW_ROOMS: usize = 8;

type Rows = OrdMap<SocketBits, SocketRow>;

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct SocketTable {
    rows: Rows,
    by_owner: OwnerIndex,
    /// Apart from the rows, so that sockets without a token take no memory for it.
    users: OrdMap<SocketBits, UserHash>,
    by_user: OrdSet<(UserHash, SocketBits)>,
    logins: OrdMap<SocketBits, TokenLogin>,
    /// The namespaces that have sockets.
    namespaces: OrdMap<Namespace, Arc<NamespaceRow>>,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct NamespaceRow {
    /// One scope for each owner that has sockets in this namespace, with the number of these
    /// sockets. Sorted by owner.
    scopes: SmallVec<(Arc<SocketScope>, u32), 3>,
    /// Lets a target without rooms skip the sockets of other namespaces.
    members: RoomMembers,
    rooms: RoomTable,
    /// See `SocketUp::parent`.
    parent: u64,
}

impl SocketTable {
    /// Adds a socket without rooms. Returns false if the id already exists.
    pub(super) fn insert(
        &mut self,
        id: SocketBits,
        pid: [u8; 15],
        session: SessionBits,
        namespace: &str,
        owner: Owner,
    ) -> bool {
        if self.rows.contains_key(&id) {
            return false;
        }
        if !self.namespaces.contains_key(namespace) {
            // Copied, because a slice would keep the whole log entry in memory.
            self.namespaces.insert(namespace.to_owned().into(), Arc::default());
        }
        let (name, row) =
            self.namespaces.get_key_value_mut(namespace).expect("a missing key was inserted above");
        let (name, row) = (name.clone(), Arc::make_mut(row));
        row.members.insert(id);
        let scope = row.add_to_scope(name, owner);
        let rooms = JoinedRooms::default();
        self.rows.insert(id, SocketRow { pid, session, scope, rooms });
        self.by_owner.insert(owner, &id);
        true
    }

    pub(super) fn remove(&mut self, id: &SocketBits) -> Option<SocketRow> {
        let row = self.rows.remove(id)?;
        let owner = row.scope.owner;
        self.by_owner.remove(owner, id, &self.rows);
        if let Some(user) = self.users.remove(id) {
            self.by_user.remove(&(user, *id));
            self.logins.remove(id);
        }
        let namespace = namespace_mut(&mut self.namespaces, &row.scope);
        for name in row.rooms.iter() {
            namespace.rooms.leave(name, id, owner);
        }
        namespace.members.remove(id);
        namespace.remove_from_scope(owner);
        if namespace.scopes.is_empty() {
            self.namespaces.remove(&row.scope.namespace);
        }
        Some(row)
    }

    pub(super) fn parent(&self, namespace: &str) -> u64 {
        self.namespaces.get(namespace).map_or(0, |row| row.parent)
    }

    pub(super) fn set_parent(&mut self, namespace: &str, parent: u64) {
        if self.parent(namespace) != parent
            && let Some(row) = self.namespaces.get_mut(namespace)
        {
            Arc::make_mut(row).parent = parent;
        }
    }

    /// A socket keeps its first user.
    pub(super) fn set_user(&mut self, id: &SocketBits, user: UserHash) {
        if user != 0 && self.rows.contains_key(id) && !self.users.contains_key(id) {
            self.users.insert(*id, user);
            self.by_user.insert((user, *id));
        }
    }

    /// The user of the socket's token. 0 without a token, or if it connected before feature level 4.
    pub(super) fn user(&self, id: &SocketBits) -> UserHash {
        self.users.get(id).copied().unwrap_or(0)
    }

    /// Stores the login of the newest token of a socket that has a user.
    pub(super) fn set_login(&mut self, id: &SocketBits, login: Option<TokenLogin>) {
        match login {
            Some(login) if self.users.contains_key(id) => _ = self.logins.insert(*id, login),
            _ => _ = self.logins.remove(id),
        }
    }

    /// `None` if no node has reported the login of the socket's newest token.
    pub(super) fn login(&self, id: &SocketBits) -> Option<TokenLogin> {
        self.logins.get(id).copied()
    }

    pub(super) fn of_user(&self, user: UserHash) -> impl Iterator<Item = SocketBits> {
        self.by_user.range((user, [0; 15])..=(user, [u8::MAX; 15])).map(|(_, id)| *id)
    }

    /// Changes the owner of a socket. The socket stays in its rooms.
    pub(super) fn change_owner(&mut self, id: &SocketBits, owner: Owner) {
        let Some(row) = self.rows.get_mut(id) else { return };
        let before = row.scope.owner;
        let namespace = namespace_mut(&mut self.namespaces, &row.scope);
        for name in row.rooms.iter() {
            namespace.rooms.change_owner(name, before, owner);
        }
        let scope = namespace.add_to_scope(row.scope.namespace.clone(), owner);
        namespace.remove_from_scope(before);
        row.scope = scope;
        self.by_owner.insert(owner, id);
        self.by_owner.remove(before, id, &self.rows);
    }

    /// Adds a socket to rooms. Ignores rooms that it has already joined.
    pub(super) fn join(&mut self, id: &SocketBits, rooms: &[ByteString]) {
        if let Some(row) = self.rows.get_mut(id) {
            row.join(id, rooms, namespace_mut(&mut self.namespaces, &row.scope));
        }
    }

    /// Adds a socket to rooms, with two checks: the socket must belong to `owner` (None allows any
    /// owner), and must not exceed the limits of `level`. Returns the socket's scope.
    pub(super) fn try_join(
        &mut self,
        id: &SocketBits,
        owner: Option<Owner>,
        rooms: &[ByteString],
        level: FeatureLevel,
    ) -> Result<Arc<SocketScope>, RoomChangeError> {
        let row = owned(&mut self.rows, id, owner)?;
        let namespace = namespace_mut(&mut self.namespaces, &row.scope);
        if !row.can_join(id, rooms, namespace, level) {
            return Err(RoomChangeError::TooManyRooms);
        }
        row.join(id, rooms, namespace);
        Ok(row.scope.clone())
    }

    /// Whether the socket exists, and would exceed a limit if it joined these rooms.
    pub(super) fn is_full(
        &self,
        id: &SocketBits,
        rooms: &[ByteString],
        level: FeatureLevel,
    ) -> bool {
        self.rows.get(id).is_some_and(|row| {
            let namespace = self.namespaces.get(&row.scope.namespace);
            namespace.is_some_and(|namespace| !row.can_join(id, rooms, namespace, level))
        })
    }

    /// Removes a socket from rooms. Ignores rooms that it is not in. `owner` and the result are
    /// the same as for [`try_join`](Self::try_join).
    pub(super) fn leave(
        &mut self,
        id: &SocketBits,
        owner: Option<Owner>,
        rooms: &[ByteString],
    ) -> Result<Arc<SocketScope>, RoomChangeError> {
        let row = owned(&mut self.rows, id, owner)?;
        let namespace = namespace_mut(&mut self.namespaces, &row.scope);
        for name in rooms {
            if row.joined_name(id, name, namespace).is_some() {
                row.rooms.remove(name);
                namespace.rooms.leave(name, id, row.scope.owner);
            }
        }
        Ok(row.scope.clone())
    }

    /// The shared name of a room, if the socket is in it.
    pub(super) fn joined_name(&self, id: &SocketBits, room: &str) -> Option<&Arc<str>> {
        let row = self.rows.get(id)?;
        row.joined_name(id, room, self.namespaces.get(&row.scope.namespace)?)
    }

    pub(super) fn get(&self, id: &SocketBits) -> Option<&SocketRow> {
        self.rows.get(id)
    }

    pub(super) fn rows(&self) -> &Rows {
        &self.rows
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&SocketBits, &SocketRow)> {
        self.rows.iter()
    }

    /// The sockets of an owner, in the order of their ids.
    pub(super) fn of_owner(&self, owner: Owner) -> impl Iterator<Item = SocketBits> {
        self.by_owner.sockets(owner, &self.rows)
    }

    /// Whether any socket has this owner.
    pub(super) fn has_owner(&self, owner: Owner) -> bool {
        self.by_owner.contains(owner)
    }

    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(super) fn of_namespace(&self, namespace: &str) -> Option<&RoomMembers> {
        self.namespaces.get(namespace).map(|row| &row.members)
    }

    /// The number of sockets in a namespace that have no owner.
    pub(super) fn detached_len(&self, namespace: &str) -> usize {
        let mut scopes = self.namespaces.get(namespace).into_iter().flat_map(|row| &row.scopes);
        scopes.find(|(scope, _)| scope.owner == Owner::NOBODY).map_or(0, |(_, len)| *len as usize)
    }

    pub(super) fn room(&self, namespace: &str, room: &str) -> Option<&RoomRow> {
        self.namespaces.get(namespace)?.rooms.get(room)
    }

    /// The rooms of a namespace that have members, ordered by name.
    pub(super) fn rooms(&self, namespace: &str) -> impl Iterator<Item = (&str, &RoomRow)> {
        self.namespaces.get(namespace).into_iter().flat_map(|row| row.rooms.iter())
    }

    pub(super) fn rooms_from<'a>(
        &'a self,
        namespace: &str,
        first: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a RoomRow)> {
        self.namespaces.get(namespace).into_iter().flat_map(move |row| row.rooms.iter_from(first))
    }

    pub(super) fn rooms_len(&self) -> usize {
        self.namespaces.values().map(|row| row.rooms.len()).sum()
    }

    pub(super) fn namespaces(&self) -> impl Iterator<Item = &Namespace> {
        self.namespaces.keys()
    }

    /// The number of sockets whose owner matches.
    pub(super) fn count(&self, is_match: impl Fn(Owner) -> bool) -> usize {
        let scopes = self.namespaces.values().flat_map(|row| row.scopes.iter());
        scopes.filter(|(scope, _)| is_match(scope.owner)).map(|(_, count)| *count as usize).sum()
    }

    /// The scopes of a namespace: one for each owner that has sockets there.
    pub(super) fn scopes(&self, namespace: &str) -> impl Iterator<Item = &Arc<SocketScope>> {
        self.namespaces
            .get(namespace)
            .into_iter()
            .flat_map(|row| row.scopes.iter().map(|(scope, _count)| scope))
    }
}

impl SocketRow {
    /// Whether the socket can join these rooms without exceeding the limits of `level`.
    fn can_join(
        &self,
        id: &SocketBits,
        rooms: &[ByteString],
        namespace: &NamespaceRow,
        level: FeatureLevel,
    ) -> bool {
        if self.rooms.len() + rooms.len() <= MAX_ROOMS_BELOW_LEVEL_12 {
            return true;
        }
        let is_new = |name: &&ByteString| self.joined_name(id, name, namespace).is_none();
        let new: Vec<&ByteString> = rooms.iter().filter(is_new).collect();
        if self.rooms.len() + new.len() > max_rooms(level) {
            return false;
        }
        // The sum visits all rooms of the socket, so it would make a series of joins quadratic.
        let needs_sum = level >= FeatureLevel::TWELFTH
            && (namespace.rooms.has_long_names() || new.iter().any(|name| is_long_name(name)));
        let lengths = self.rooms.iter().map(|name| name.len());
        let lengths = lengths.chain(new.iter().map(|name| name.len()));
        !needs_sum || lengths.sum::<usize>() <= MAX_ROOM_NAMES_BYTES
    }

    fn join(&mut self, id: &SocketBits, rooms: &[ByteString], namespace: &mut NamespaceRow) {
        for name in rooms {
            if !is_own_room(id, name) && self.joined_name(id, name, namespace).is_none() {
                self.rooms.push(namespace.rooms.join(name, *id, self.scope.owner));
            }
        }
    }

    /// A client can choose thousands of long names that begin alike. To compare with each of them takes a
    /// millisecond.
    fn joined_name<'a>(
        &'a self,
        id: &SocketBits,
        name: &str,
        namespace: &'a NamespaceRow,
    ) -> Option<&'a Arc<str>> {
        if self.rooms.len() <= FEW_ROOMS {
            self.rooms.iter().find(|room| ***room == *name)
        } else {
            namespace.rooms.name_for_member(name, id)
        }
    }
}

impl NamespaceRow {
    /// Counts a new socket of `owner`. Returns the scope that the owner's sockets in this
    /// namespace share.
    fn add_to_scope(&mut self, namespace: Namespace, owner: Owner) -> Arc<SocketScope> {
        match self.scopes.binary_search_by_key(&owner, |(scope, _)| scope.owner) {
            Ok(at) => {
                let (scope, count) = &mut self.scopes[at];
                *count += 1;
                scope.clone()
            }
            Err(at) => {
                let scope = Arc::new(SocketScope { namespace, owner });
                self.scopes.insert(at, (scope.clone(), 1));
                scope
            }
        }
    }

    fn remove_from_scope(&mut self, owner: Owner) {
        if let Ok(at) = self.scopes.binary_search_by_key(&owner, |(scope, _)| scope.owner) {
            self.scopes[at].1 -= 1;
            if self.scopes[at].1 == 0 {
                self.scopes.remove(at);
            }
        }
    }
}

/// The reason why a socket did not join or leave rooms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RoomChangeError {
    /// The socket does not exist, or has another owner.
    UnknownSocket,
    TooManyRooms,
}

fn owned<'a>(
    rows: &'a mut Rows,
    id: &SocketBits,
    owner: Option<Owner>,
) -> Result<&'a mut SocketRow, RoomChangeError> {
    let row = rows.get_mut(id);
    let row = row.filter(|row| owner.is_none_or(|owner| row.scope.owner == owner));
    row.ok_or(RoomChangeError::UnknownSocket)
}

fn namespace_mut<'a>(
    namespaces: &'a mut OrdMap<Namespace, Arc<NamespaceRow>>,
    scope: &SocketScope,
) -> &'a mut NamespaceRow {
    let row = namespaces.get_mut(&scope.namespace).expect("a socket's namespace has a row");
    Arc::make_mut(row)
}

/// Whether the room holds the other sockets that have joined the room of this socket's id.
pub(super) fn is_room_of_guests(id: &SocketBits, room: &str) -> bool {
    room.strip_prefix(GUESTS_PREFIX).is_some_and(|host| is_own_room(id, host))
}

/// Whether the room is named after the socket's own id.
pub(super) fn is_own_room(id: &SocketBits, room: &str) -> bool {
    room.len() == 20 && room.parse().is_ok_and(|room: SocketId| room.to_bits() == *id)
}
