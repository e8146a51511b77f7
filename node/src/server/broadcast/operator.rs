//! The broadcast operator: selects sockets on all nodes, sends events to them, and moves them
//! between rooms.

use std::borrow::Cow;
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use bytestring::ByteString;
use serde::Serialize;

use super::ack_emit::AckEmit;
use super::into_rooms::{IntoRooms, without_duplicates};
use super::members::MemberLists;
use super::receipts::Agreed;
use super::remote_sockets::RemoteSocket;
use super::typed_event::EventFor;
use crate::adapter::{Adapter, EmitFlags};
use crate::protocol::socketio::{Payload, to_payload};
use crate::raft::Receipt;
use crate::server::base::error::Error;
use crate::server::base::presence::RoomMember;
use crate::state::{FilterError, Rooms, SessionFilter, SocketId, SocketView, Target};
use crate::util::errors::ErrorKind;

/// Names that cannot be used for events (`RESERVED_EVENTS` in Socket.IO). Clients emit events with
/// these names to their own listeners.
const RESERVED: [&str; 6] =
    ["connect", "connect_error", "disconnect", "disconnecting", "newListener", "removeListener"];

pub(in crate::server) fn check_name(event: &str) -> Result<(), Error> {
    if RESERVED.contains(&event) { Err(ErrorKind::Reserved.into()) } else { Ok(()) }
}

pub(crate) fn check_event(payload: &Payload) -> Result<(), Error> {
    payload.event_name().map_or(Ok(()), |name| check_name(&name))
}

/// How long an emit with ack waits for the answers by default.
pub(crate) const DEFAULT_ACK_TIMEOUT: Duration = Duration::from_secs(5);

/// Selects sockets of a namespace, on all nodes, and sends events to them (`BroadcastOperator` in
/// Socket.IO).
///
/// Without further calls, an operator selects all sockets of the namespace. A socket that is in
/// several of the selected rooms gets an event once.
///
/// ```
/// # use flotilla::prelude::*;
/// # async fn example(io: Io) -> anyhow::Result<()> {
/// io.to("players").except("muted").emit("chat", ("ann", "hello")).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Operator {
    /// May be retired, if its dynamic namespace has been removed. A retired adapter can read the
    /// state and propose changes. Calls that need this node's sockets use
    /// [`Adapter::current_or_retired`]. Emits with ack use [`Adapter::current_or_create`], because
    /// they need a delivery task.
    pub(super) adapter: Arc<Adapter>,
    target: Target,
    flags: EmitFlags,
    pub(super) timeout: Duration,
    /// The error of an invalid session filter. Emits, joins, leaves and disconnects fail with it.
    invalid: Option<FilterError>,
    /// Whether only `rooms` of the target count, even if it has none.
    is_by_rooms: bool,
    /// Two session filters contradict each other.
    has_contradiction: bool,
}

impl Operator {
    pub(crate) fn new(adapter: Arc<Adapter>) -> Self {
        Self {
            adapter,
            target: Target::default(),
            flags: EmitFlags::default(),
            timeout: DEFAULT_ACK_TIMEOUT,
            invalid: None,
            is_by_rooms: false,
            has_contradiction: false,
        }
    }

    fn with_filter(mut self, filter: Option<SessionFilter>) -> Self {
        self.target.filter = filter.map(|it| self.adapter.cluster().prepare_filter(it));
        self
    }

    /// An operator for one socket, without the other members of the room that has its id as name.
    pub(crate) fn for_socket(adapter: Arc<Adapter>, id: SocketId) -> Self {
        Self { target: Target::by_id(id.into_rooms()), ..Self::new(adapter) }
    }

    /// Selects only sockets that are in at least one of these rooms. Further calls add rooms. An
    /// empty list selects nobody.
    pub fn to(mut self, rooms: impl IntoRooms) -> Self {
        self.is_by_rooms = true;
        self.target.include_members();
        self.target.rooms.extend(rooms.into_rooms());
        self
    }

    /// Same as [`to`](Self::to) (`in` in Socket.IO, which is a keyword of Rust).
    pub fn within(self, rooms: impl IntoRooms) -> Self {
        self.to(rooms)
    }

    /// Excludes sockets that are in at least one of these rooms.
    pub fn except(mut self, rooms: impl IntoRooms) -> Self {
        self.target.exclude(rooms.into_rooms());
        self
    }

    /// Selects only sockets whose session has every key of `filter` with an equal value.
    ///
    /// `filter` is an object of strings, numbers, booleans and `null`. With `{}` or any other value,
    /// the following call fails with [`Filter`](super::receipts::EmitError::Filter). `null` does not
    /// match a missing key. After a second call, a session must match both filters.
    ///
    /// ```
    /// # use flotilla::prelude::*;
    /// use serde_json::json;
    ///
    /// # async fn example(io: Io) -> anyhow::Result<()> {
    /// io.operator().session(json!({"team": "red"})).emit("news", "we lead").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn session(mut self, filter: impl Serialize) -> Self {
        let value = serde_json::to_value(filter).unwrap_or_default();
        let filter = match SessionFilter::try_from(value) {
            Ok(filter) if !filter.pairs().is_empty() => filter,
            Ok(_) => return Self { invalid: Some(FilterError::Empty), ..self },
            Err(error) => return Self { invalid: Some(error), ..self },
        };
        let combined = match &self.target.filter {
            Some(earlier) => filter.and(earlier),
            None => Some(filter),
        };
        self.has_contradiction |= combined.is_none();
        self.with_filter(combined)
    }

    fn selects_nobody(&self) -> bool {
        self.has_contradiction || (self.is_by_rooms && self.target.rooms.is_empty())
    }

    /// A call for nobody still takes its place in the order, and still needs a quorum.
    fn selection(&self) -> Cow<'_, Target> {
        if self.selects_nobody() {
            Cow::Owned(Target::by_id(SocketId::random().into_rooms()))
        } else {
            Cow::Borrowed(&self.target)
        }
    }

    fn take_selection(&mut self) -> Target {
        if self.selects_nobody() { self.selection().into_owned() } else { take(&mut self.target) }
    }

    /// Selects only sockets of this node. An emit is then always [direct](Self::direct).
    pub fn local(mut self) -> Self {
        self.flags.local = true;
        self
    }

    /// Sends the event directly to the nodes of the recipients, without the agreement of the
    /// cluster.
    ///
    /// This is faster, and works without a quorum. The event can get lost, and has no order
    /// relative to the events of other senders. In a namespace with direct delivery, all emits
    /// work this way.
    pub fn direct(mut self) -> Self {
        self.flags.direct = true;
        self
    }

    /// Sends the event only to clients that can receive it immediately. For other clients, for
    /// example between two polling requests, the event is lost. Such an emit is always
    /// [direct](Self::direct).
    ///
    /// ```
    /// # use flotilla::prelude::*;
    /// # async fn example(socket: Socket) -> anyhow::Result<()> {
    /// socket.broadcast().volatile().emit("cursor", (120, 80));
    /// # Ok(())
    /// # }
    /// ```
    pub fn volatile(mut self) -> Self {
        self.flags.volatile = true;
        self
    }

    /// Sets whether the event may be compressed. The default is true.
    ///
    /// The node compresses a response to a polling client if it is long enough, unless all packets
    /// in it have `compress(false)`. It compresses WebSocket messages only with the setting
    /// `engine.websocket_compression`.
    pub fn compress(mut self, compress: bool) -> Self {
        self.flags.uncompressed = !compress;
        self
    }

    /// Sets how long [`emit_with_ack`](Self::emit_with_ack) and
    /// [`fetch_details`](Self::fetch_details) wait. The default is five seconds.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sends an event to the selected sockets. A tuple or an array of fixed length is several
    /// arguments, `()` is none, and any other value is one. A reference counts as its value.
    ///
    /// A replicated emit resolves when the cluster has committed it. A [direct](Self::direct) emit
    /// has no commit, and resolves at once. Neither means that the clients have received the
    /// event: use [`emit_with_ack`](Self::emit_with_ack) for that.
    pub fn emit<A: Serialize>(self, event: impl EventFor<A>, args: A) -> Agreed {
        match self.payload(event.event_name(), &args) {
            Ok(payload) => self.emit_payload(payload),
            Err(error) => Agreed::refused(error),
        }
    }

    /// Sends an event that is encoded already, for example by
    /// [`Args::into_event`](crate::server::Args::into_event).
    pub fn emit_payload(mut self, payload: Payload) -> Agreed {
        if let Err(error) = self.check(&payload, false) {
            return Agreed::refused(error);
        }
        if let Some(error) = self.invalid {
            return Agreed::refused(Error::filter(error));
        }
        let target = self.take_selection();
        self.adapter.current_or_retired().emit(target, payload, self.flags).into()
    }

    /// Sends the event `message`.
    pub fn send(self, args: impl Serialize) -> Agreed {
        self.emit("message", args)
    }

    /// Sends an event, and expects an ack from each recipient.
    pub fn emit_with_ack<E: EventFor<A>, A: Serialize>(self, event: E, args: A) -> E::AckEmit {
        match self.payload(event.event_name(), &args) {
            Ok(payload) => self.emit_payload_with_ack(payload).into(),
            Err(error) => AckEmit::new(Err(error), self.timeout).into(),
        }
    }

    /// Like [`emit_with_ack`](Self::emit_with_ack), for an event that is encoded already.
    pub fn emit_payload_with_ack(mut self, payload: Payload) -> AckEmit {
        let target = self.take_selection();
        let checked = match self.invalid {
            Some(error) => Err(Error::filter(error)),
            None => self.check(&payload, true),
        };
        let sent = checked
            .map(|()| self.adapter.current_or_create().emit_with_ack(target, payload, self.flags));
        AckEmit::new(sent, self.timeout)
    }

    fn check(&self, event: &Payload, wants_ack: bool) -> Result<(), Error> {
        check_event(event)?;
        Ok(self.adapter.check_limits(event, wants_ack)?)
    }

    fn payload(&self, event: &str, args: &impl Serialize) -> Result<Payload, Error> {
        if let Some(error) = &self.invalid {
            return Err(Error::filter(error.clone()));
        }
        check_name(event)?;
        to_payload(Some(event), args).map_err(|error| Error::encode_event(event, error))
    }

    /// Returns the selected sockets, on all nodes.
    ///
    /// Reads this node's copy of the replicated state, so this call does not wait. The copy can be
    /// some milliseconds old. Sockets that wait for their recovery are left out. With an invalid
    /// [session filter](Self::session), the result is empty.
    pub fn fetch_sockets(&self) -> Vec<RemoteSocket> {
        self.select(|id, row| RemoteSocket {
            id,
            node: row.owner().node,
            session: row.session(),
            rooms: row.rooms().map(ByteString::from).collect(),
            adapter: self.adapter.clone(),
        })
    }

    /// Returns the ids of the selected sockets, on all nodes. Costs less than
    /// [`fetch_sockets`](Self::fetch_sockets).
    pub fn all_sockets(&self) -> Vec<SocketId> {
        self.select(|id, _row| id)
    }

    /// Returns the users in the selected rooms, on all nodes, sorted by room and user.
    ///
    /// The setting `presence.rooms` must have the rooms. Members are users and not sockets, so an
    /// operator with an exclusion, a filter or [`local`](Self::local) fails with `BadTarget`. Reads
    /// this node's copy of the state, so this call does not wait. A change shows after about 250 ms.
    /// After a join or a leave, use [`current_members`](Self::current_members).
    ///
    /// ```
    /// # use flotilla::prelude::*;
    /// # async fn example(io: Io) -> anyhow::Result<()> {
    /// for member in io.to("doc:7").members()? {
    ///     println!("{} is editing", member.user);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn members(&self) -> Result<Vec<RoomMember>, Error> {
        Ok(self.member_lists()?.to_values())
    }

    /// Like [`members`](Self::members), but the result reflects the joins and leaves that you have
    /// awaited. If one of the rooms has just changed, this takes up to about 250 ms.
    pub async fn current_members(&self) -> Result<Vec<RoomMember>, Error> {
        Ok(self.member_lists()?.updated(self.adapter.cluster()).await.to_values())
    }

    fn member_lists(&self) -> Result<MemberLists, Error> {
        let Target { rooms, except, filter } = &self.target;
        let is_filtered = filter.is_some() || self.invalid.is_some() || self.has_contradiction;
        let is_narrowed = !except.is_empty() || is_filtered;
        if (rooms.is_empty() && !self.is_by_rooms) || is_narrowed || self.flags.local {
            return Err(ErrorKind::BadTarget.into());
        }
        Ok(MemberLists::read(self.adapter.cluster(), self.adapter.name(), rooms)?)
    }

    /// Calls `read` for each selected socket.
    fn select<R>(&self, read: impl Fn(SocketId, SocketView<'_>) -> R) -> Vec<R> {
        let view = self.adapter.view();
        let me = self.adapter.node_id();
        if self.invalid.is_some() {
            return Vec::new();
        }
        let ids = view.matching(self.adapter.name(), &self.selection()).into_iter();
        let rows = ids.filter_map(|id| Some((id, view.socket(id)?)));
        rows.filter(|(_, row)| !self.flags.local || row.owner().node == me)
            .map(|(id, row)| read(id, row))
            .collect()
    }

    /// Makes the selected sockets join the rooms. If a socket would have too many rooms, the
    /// others still join, and the call fails with
    /// [`TooManyRooms`](super::receipts::EmitError::TooManyRooms).
    ///
    /// ```
    /// # use flotilla::prelude::*;
    /// # async fn example(io: Io) -> anyhow::Result<()> {
    /// io.to("waiting").sockets_join("game").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn sockets_join(&self, rooms: impl IntoRooms) -> Agreed {
        let rooms = without_duplicates(rooms.into_rooms());
        self.propose(|target| self.adapter.current_or_retired().join_matching(target, rooms))
    }

    /// Makes the selected sockets leave the rooms.
    pub fn sockets_leave(&self, rooms: impl IntoRooms) -> Agreed {
        let rooms = rooms.into_rooms();
        self.propose(|target| self.adapter.leave_matching(target, rooms))
    }

    /// Disconnects the selected sockets from the namespace. If `close` is true, also closes their
    /// connections.
    ///
    /// If the cluster has no quorum, this call fails, but it still disconnects the sockets of this
    /// node.
    pub fn disconnect_sockets(&self, close: bool) -> Agreed {
        self.propose(|target| self.adapter.current_or_retired().disconnect_matching(target, close))
    }

    /// Calls `propose` with the target that stands for the selected sockets.
    fn propose(&self, propose: impl FnOnce(Target) -> Receipt) -> Agreed {
        if let Some(error) = &self.invalid {
            return Agreed::refused(Error::filter(error.clone()));
        }
        let target = if self.flags.local {
            // A target cannot name a node. So it names each socket of this node.
            let sockets = self.adapter.current_or_retired().local_sockets(&self.selection());
            let ids: Rooms = sockets.iter().map(|id| ByteString::from(id.as_str())).collect();
            if ids.is_empty() {
                return Receipt::done().into();
            }
            Target::by_id(ids)
        } else {
            self.selection().into_owned()
        };
        propose(target).into()
    }
}
