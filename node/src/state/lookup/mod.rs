//! Read access to the replicated state.

mod filter_hint;
mod lost_sessions;
mod revoked_tokens;
pub(super) mod room_sizes;
pub(super) mod select;

use bytestring::ByteString;
use imbl::OrdSet;

use super::State;
use super::change::feature_level::FeatureLevel;
use super::change::id::{Pid, SessionId, SocketBits, SocketId};
use super::change::login::RightHash;
use super::change::outcome::Outcome;
use super::change::target::Target;
use super::change::{Change, Incarnation, Namespace, NodeId, Owner};
use super::nodes::Node;
use super::presence::Presence;
use super::programs::{Program, Standing};
use super::sessions::key_index::SessionKeys;
use super::sessions::row::SessionRow;
use super::sockets::SocketRow;
use super::sockets::rooms::RoomRow;
use super::workers::KeyPlace;

/// A socket in the replicated state.
#[derive(Clone, Copy, Debug)]
pub struct SocketView<'a> {
    id: SocketBits,
    row: &'a SocketRow,
    owner: Owner,
}

impl<'a> SocketView<'a> {
    pub fn id(&self) -> SocketId {
        SocketId::from_bits(self.id)
    }

    pub(crate) fn pid(&self) -> Pid {
        Pid::from_bits(self.row.pid)
    }

    pub(crate) fn session(&self) -> SessionId {
        SessionId::from_bits(self.row.session)
    }

    pub(crate) fn namespace(&self) -> &'a Namespace {
        &self.row.scope.namespace
    }

    pub fn owner(&self) -> Owner {
        self.owner
    }

    /// Whether the socket has lost its connection and waits for its client to recover it.
    pub fn is_detached(&self) -> bool {
        self.owner() == Owner::NOBODY
    }

    /// The rooms in the order in which the socket joined them, without the room named after its
    /// own id.
    pub fn rooms(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        self.row.rooms.iter().map(|room| &**room)
    }
}

impl State {
    /// The index of the last log entry that the state applied, with or without changes.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// The level that every member supports. Nodes may use only the changes and messages of this
    /// level and of lower ones.
    pub(crate) fn feature_level(&self) -> FeatureLevel {
        self.feature_level
    }

    pub(crate) fn socket(&self, id: SocketId) -> Option<SocketView<'_>> {
        let id = id.to_bits();
        self.view_of(&id, self.sockets.get(&id)?)
    }

    /// Whether the socket has joined this room. The room named after its own id does not count.
    pub(crate) fn is_in_room(&self, id: SocketId, room: &str) -> bool {
        let Some(socket) = self.socket(id) else { return false };
        let room = self.sockets.room(socket.namespace(), room);
        room.is_some_and(|room| room.member_set().contains(&socket.id))
    }

    fn view_of<'a>(&self, id: &SocketBits, row: &'a SocketRow) -> Option<SocketView<'a>> {
        self.owner_of(id, row).map(|owner| SocketView { id: *id, row, owner })
    }

    /// The owner of a socket, for readers. It is [`Owner::NOBODY`] if the incarnation has ended
    /// but the client can recover the socket. None if the socket ended with its incarnation.
    pub(super) fn owner_of(&self, id: &SocketBits, row: &SocketRow) -> Option<Owner> {
        if !self.is_ended(row.scope.owner) {
            return Some(row.scope.owner);
        }
        self.is_recoverable(id).then_some(Owner::NOBODY)
    }

    pub(super) fn is_ended(&self, owner: Owner) -> bool {
        self.ended.iter().any(|ended| ended.owner == owner)
    }

    /// All sockets, in an order that is the same on every node.
    pub fn sockets(&self) -> impl Iterator<Item = SocketView<'_>> {
        self.sockets.iter().filter_map(|(id, row)| self.view_of(id, row))
    }

    /// Like [`matching`](Self::matching), with the detached sockets.
    pub(crate) fn selected(&self, namespace: &str, target: &Target) -> Vec<SocketView<'_>> {
        let ids = self.select(namespace, target);
        ids.iter().filter_map(|id| self.view_of(id, self.sockets.get(id)?)).collect()
    }

    /// Whether the socket would exceed a limit of rooms if it joined these.
    pub(crate) fn exceeds_room_limit(&self, socket: SocketId, rooms: &[ByteString]) -> bool {
        self.sockets.is_full(&socket.to_bits(), rooms, self.feature_level)
    }

    /// The number of sockets that a node has, in all namespaces.
    pub(crate) fn sockets_of(&self, node: NodeId) -> usize {
        self.sockets.count(|owner| owner.node == node && !self.is_ended(owner))
    }

    #[cfg(test)]
    pub(crate) fn session(&self, id: SessionId) -> Option<super::Session> {
        self.session_row(id).map(SessionRow::whole)
    }

    /// `None` if the session has no row. Such a session is an empty object of revision 0.
    pub(crate) fn session_row(&self, id: SessionId) -> Option<&SessionRow> {
        self.sessions.get(&id.to_bits())
    }

    /// The value of a session as a JSON object.
    pub(crate) fn session_text(&self, id: SessionId) -> &str {
        self.session_row(id).map_or("{}", SessionRow::text)
    }

    /// The session if a client can come back to it: it outlives its sockets and has not expired.
    pub(crate) fn kept_session_row(&self, id: SessionId, now_ms: u64) -> Option<&SessionRow> {
        let bits = id.to_bits();
        let is_live = |row: &&SessionRow| row.expires_ms > now_ms || self.sessions.in_use(&bits);
        self.session_row(id).filter(|row| row.keep_ms > 0).filter(is_live)
    }

    /// The session keys for which this node has an index.
    pub(crate) fn session_keys(&self) -> &SessionKeys {
        self.sessions.keys()
    }

    /// The same state with an index for these keys. The index belongs to this node alone: it
    /// changes neither the replicated state nor the result of a change.
    #[must_use]
    pub fn with_session_keys(mut self, keys: SessionKeys) -> Self {
        self.sessions.index_by(keys);
        self
    }

    /// All sessions that have a row.
    #[cfg(test)]
    pub(crate) fn sessions(&self) -> impl Iterator<Item = (SessionId, super::Session)> {
        self.session_rows().map(|(id, row)| (id, row.whole()))
    }

    pub(crate) fn session_rows(&self) -> impl Iterator<Item = (SessionId, &SessionRow)> {
        self.sessions.iter().map(|(id, session)| (SessionId::from_bits(*id), session))
    }

    /// Changes for the leader to propose. They end the expired sessions that no socket uses.
    pub fn sessions_to_expire(&self, now_ms: u64) -> impl Iterator<Item = Change> {
        self.sessions.expired(now_ms).map(|(id, row)| Change::SessionExpired {
            session: SessionId::from_bits(*id),
            revision: row.revision,
        })
    }

    /// See `SocketUp::parent`.
    pub(crate) fn parent_key(&self, namespace: &str) -> u64 {
        self.sockets.parent(namespace)
    }

    /// The namespaces that have sockets. A namespace stays in the list until the rows of its last
    /// sockets are removed.
    pub(crate) fn namespaces(&self) -> impl Iterator<Item = &Namespace> {
        self.sockets.namespaces()
    }

    /// The rooms of a namespace, each with its name and number of members. A socket does not count
    /// as a member of the room named after its own id.
    pub(crate) fn rooms_of(&self, namespace: &str) -> impl Iterator<Item = (&str, usize)> {
        let rooms = self.sockets.rooms(namespace);
        rooms.map(|(name, room)| (name, self.members_len(room))).filter(|(_, len)| *len > 0)
    }

    fn members_len(&self, room: &RoomRow) -> usize {
        if self.ended.is_empty() {
            return room.len();
        }
        let is_live = |id: &&SocketBits| {
            self.sockets.get(id).is_some_and(|row| self.owner_of(id, row).is_some())
        };
        room.members().filter(is_live).count()
    }

    pub(crate) fn node(&self, id: NodeId) -> Option<&Node> {
        self.nodes.get(id)
    }

    /// Every node that has ever registered.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = (NodeId, &Node)> {
        self.nodes.iter()
    }

    /// The node's incarnation. None if the node is down or unknown.
    pub fn alive(&self, node: NodeId) -> Option<Incarnation> {
        self.nodes.alive(node)
    }

    pub(crate) fn has_sockets(&self) -> bool {
        self.sockets().next().is_some()
    }

    pub fn sockets_len(&self) -> usize {
        if self.ended.is_empty() { self.sockets.len() } else { self.sockets().count() }
    }

    /// The number of rooms. A room counts until the rows of its last members are removed.
    pub(crate) fn rooms_len(&self) -> usize {
        self.sockets.rooms_len()
    }

    pub(crate) fn sessions_len(&self) -> usize {
        self.sessions.len()
    }

    /// An estimate of the memory that all sessions take.
    pub(crate) fn sessions_bytes(&self) -> u64 {
        self.sessions.bytes()
    }

    /// What a token must grant to recover the socket.
    pub(crate) fn rights_of(&self, socket: SocketId) -> Option<&[RightHash]> {
        self.history(&socket.to_bits()).map(|history| &*history.rights.required)
    }

    /// Whether a call with this idempotency key was applied lately.
    pub(crate) fn has_once_key(&self, key: &[u8; 16]) -> bool {
        self.once_keys.has(key)
    }

    /// How many idempotency keys have not expired.
    pub(crate) fn live_once_keys(&self, now_ms: u64) -> usize {
        self.once_keys.live_len(now_ms)
    }

    pub(crate) fn presence(&self) -> &Presence {
        &self.presence
    }

    /// The worker that serves a placement key, if the key has one now.
    pub(crate) fn place_of(&self, key: u64) -> Option<KeyPlace> {
        let place = self.workers.place_of(&self.nodes, key)?;
        let epoch = place.epoch.filter(|_| self.feature_level >= FeatureLevel::FOURTH);
        Some(KeyPlace { epoch, ..place })
    }

    pub(crate) fn tenure(&self) -> super::tenure::Tenure {
        self.workers.tenure
    }

    /// Whether this agent's worker should serve next, but must first load its data again.
    pub(crate) fn must_restart(&self, agent: u64) -> bool {
        self.workers.must_restart(agent)
    }

    /// The standing that a new worker would get now, or why it would not be listed.
    pub(crate) fn standing_for(
        &self,
        program: &Program,
        has_handlers: bool,
    ) -> Result<Standing, Outcome> {
        self.workers.standing_for(program, has_handlers)
    }

    /// Whether an emitter for this Redis channel or key is meant for another application.
    pub(crate) fn is_foreign_channel(&self, channel: &str) -> bool {
        self.workers.is_foreign_channel(channel)
    }

    pub(crate) fn has_workers(&self) -> bool {
        !self.workers.rows.is_empty()
    }

    /// The live nodes at which any worker has its link, also one that only emits.
    pub(crate) fn nodes_with_workers(&self) -> Vec<NodeId> {
        let owners = self.workers.rows.iter().map(|row| row.owner);
        let alive = owners.filter(|owner| self.nodes.is_alive(*owner));
        let mut nodes: Vec<_> = alive.map(|owner| owner.node).collect();
        nodes.sort_unstable();
        nodes.dedup();
        nodes
    }

    /// Whether any worker is listed and has not begun to stop.
    pub(crate) fn has_serving_worker(&self) -> bool {
        self.workers.rows.iter().any(|row| !row.is_draining)
    }

    pub(crate) fn standing_of(&self, agent: u64) -> Option<Standing> {
        self.workers.rows.iter().find(|row| row.agent == agent).map(|row| row.standing)
    }

    /// Whether a worker that another program has displaced may still have clients.
    pub(crate) fn has_displaced_workers(&self) -> bool {
        let mut rows = self.workers.rows.iter();
        rows.any(|row| row.standing == Standing::Displaced && self.nodes.is_alive(row.owner))
    }

    /// Whether a worker that takes clients has its link at this node.
    pub(crate) fn has_workers_at(&self, node: NodeId) -> bool {
        let alive = self.alive(node);
        let serving = self.workers.rows.iter().filter(|row| row.standing.takes_clients());
        let mut owners = serving.map(|row| row.owner);
        owners.any(|owner| owner.node == node && Some(owner.incarnation) == alive)
    }

    /// The hash of the name of an agent's worker.
    pub(crate) fn name_of_agent(&self, agent: u64) -> Option<u64> {
        self.workers.rows.iter().find(|row| row.agent == agent).map(|row| row.name)
    }

    /// Whether any worker would get a free bucket of placement keys.
    pub(crate) fn takes_buckets(&self) -> bool {
        self.oldest_serving_agent().is_some()
    }

    /// The agent of the oldest listed worker that is not draining, and whose node is alive.
    pub(crate) fn oldest_serving_agent(&self) -> Option<u64> {
        self.workers.oldest_serving_agent(&self.nodes)
    }

    /// The buckets of placement keys that the live incarnation of a node uses, if there are any.
    pub(crate) fn buckets_used_by(&self, node: NodeId) -> Option<&OrdSet<u16>> {
        self.workers.buckets.used_by(Owner { node, incarnation: self.alive(node)? })
    }

    /// Whether a worker serves the keys of this bucket now.
    pub(crate) fn serves_bucket(&self, bucket: u16) -> bool {
        self.workers.is_served(&self.nodes, bucket)
    }

    /// Whether a `ReleaseBuckets` without buckets would change anything.
    pub(crate) fn needs_bucket_cleanup(&self, now_ms: u64, frees_unused: bool) -> bool {
        let buckets = &self.workers.buckets;
        buckets.has_ended_users(|user| self.nodes.is_alive(user))
            || (frees_unused && buckets.overdue(now_ms).next().is_some())
    }

    /// How many buckets of placement keys have a worker.
    pub(crate) fn held_buckets(&self) -> u64 {
        self.workers.held_buckets()
    }

    /// How many changes of each kind the cluster has applied since it was created.
    pub fn applied_changes(&self) -> impl Iterator<Item = (&'static str, u64)> {
        Change::KINDS.into_iter().zip(self.applied.0)
    }
}
