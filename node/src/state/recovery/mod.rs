//! Connection state recovery: sockets that lose their connection, and clients that come back.
//!
//! 1. The state records the rooms and the session of each recoverable socket ([`socket_history`]),
//!    and keeps the packets of its namespace with their targets ([`packets`]).
//! 2. When the connection is lost, the socket becomes *detached*: it has no owner, but stays in
//!    its rooms.
//! 3. The client comes back to any node, which proposes a claim. At the claim's position in the
//!    log, the state finds the packets that the socket has missed. The result does not depend on
//!    the node that proposes the claim.
//! 4. A node that was declared dead and registers again *reclaims* the sockets whose clients are
//!    still connected to it.
//! 5. The leader ends sockets that stay detached for too long.
//!
//! A claim fails if the window has evicted a packet that the socket may have missed. Two things
//! keep packets for others from causing that: [`value_rooms`], and the [`EmptySpan`]s of the node
//! that had the socket.

pub(super) mod channel;
pub(super) mod claim_backlog;
pub(super) mod data_copy;
pub(super) mod departure_changes;
pub(super) mod departures;
pub(super) mod disconnects;
pub(super) mod exclusions;
pub(super) mod missed_packets;
pub(super) mod packets;
mod room_index;
pub(super) mod room_intervals;
pub(super) mod shared_windows;
pub(super) mod socket_history;
pub(super) mod socket_rights;
pub(super) mod value_rooms;
pub(super) mod window_packet;

use std::collections::BTreeSet;
use std::iter;
use std::sync::Arc;

use bytestring::ByteString;
use smallvec::SmallVec;

use super::State;
use super::change::feature_level::FeatureLevel;
use super::change::id::{SessionBits, SocketBits, SocketId};
use super::change::log_position::{EmptySpan, LogPosition};
use super::change::login::{RightHash, right_to_room, rights_to_value};
use super::change::packet_run::PacketRun;
use super::change::session_value::SessionValue;
use super::change::{
    Change, ChangeContext, ClaimKey, NO_CLAIM, Namespace, Owner, Packet, RecoveryTerms, Rooms,
    SocketUp,
};
use super::sessions::row::SessionRow;
use super::sockets::SocketRow;
use disconnects::KeptDisconnect;
use packets::RecoveryWindow;
use room_intervals::RoomInterval;
use socket_history::SocketHistory;
use socket_rights::RightsEvent;
use value_rooms::ValueRoom;
use window_packet::WindowPacket;

/// The size of the recovery windows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct WindowStats {
    pub(crate) packets: usize,
    pub(crate) bytes: u64,
    pub(crate) detached: usize,
    /// The size of `socket.data` of all detached sockets.
    pub(crate) data_bytes: u64,
}

/// A window that covers too little time, and the `max_bytes` that it needs at its present load.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ShortWindow {
    /// `*` for the windows that share a limit.
    pub(crate) namespace: Namespace,
    pub(crate) covered_ms: u64,
    pub(crate) needed_bytes: u64,
}

/// A window whose `max_bytes` lets it cover less than its `max_age`.
struct FullWindow<'a> {
    namespace: &'a str,
    covered_ms: u64,
    terms: RecoveryTerms,
}

impl State {
    /// The total size of all windows.
    pub(crate) fn window_stats(&self) -> WindowStats {
        let mut stats = WindowStats::default();
        for window in self.windows.values() {
            stats.packets += window.packets_len();
            stats.bytes += window.bytes();
            stats.detached += window.detached_len();
            stats.data_bytes += window.data_bytes();
        }
        stats
    }

    /// The size of the kept `socket.data` and its limit, in the window that is nearest to it.
    pub(crate) fn fullest_detached_data(&self) -> (u64, u64) {
        self.fullest(RecoveryWindow::data_bytes, self.shared_windows.data_bytes())
    }

    /// The same for the copies of `socket.data`.
    pub(crate) fn fullest_data_copies(&self) -> (u64, u64) {
        self.fullest(RecoveryWindow::copy_bytes, self.shared_windows.copy_bytes())
    }

    fn fullest(&self, bytes_of: fn(&RecoveryWindow) -> u64, shared_bytes: u64) -> (u64, u64) {
        let sizes = self.windows.values().map(|it| (bytes_of(it), it.terms.max_bytes));
        let shared = &self.shared_windows;
        let sizes = sizes.chain(shared.largest().map(|_| (shared_bytes, shared.max_bytes)));
        let per_mille = |(used, limit): &(u64, u64)| used.saturating_mul(1000).checked_div(*limit);
        sizes.max_by_key(per_mille).unwrap_or_default()
    }

    /// The lowest share of its `max_age` that a window covers, from 0 to 1.
    pub(crate) fn window_coverage(&self, now_ms: u64) -> f64 {
        let share = |full: FullWindow<'_>| full.covered_ms as f64 / full.terms.max_age_ms as f64;
        self.full_windows(now_ms).map(share).fold(1.0, f64::min)
    }

    /// The windows that lose packets before `max_age`. The largest one stands for all that share
    /// a limit.
    fn full_windows(&self, now_ms: u64) -> impl Iterator<Item = FullWindow<'_>> {
        let own = self.windows.iter().filter(|(_, window)| !window.is_shared);
        let own = own.map(|(name, it)| (&**name, it, it.bytes(), it.terms.max_bytes));
        let shared = &self.shared_windows;
        let largest = shared.largest().and_then(|namespace| self.windows.get(namespace));
        let largest = largest.map(|window| ("*", window, shared.packet_bytes(), shared.max_bytes));
        own.chain(largest).filter_map(move |(namespace, window, used_bytes, max_bytes)| {
            let covered_ms = window.covered_ms(now_ms, used_bytes, max_bytes)?;
            let terms = RecoveryTerms { max_bytes, ..window.terms };
            Some(FullWindow { namespace, covered_ms, terms })
        })
    }

    /// Changes for the leader to propose. They remove packets and detached sockets that are older
    /// than their namespace's window: together about as many sockets as a single change may.
    pub(crate) fn next_window_expiries(&self, now_ms: u64) -> Vec<Change> {
        let (_, max_sockets) = self.max_expired();
        let mut spent = 0;
        let due = self.windows.iter().filter(|(_, window)| window.has_overdue(now_ms));
        due.map_while(|(namespace, window)| {
            let has_room = spent < max_sockets;
            spent += window.overdue(now_ms).take(max_sockets).count().max(1);
            has_room.then(|| Change::WindowExpired { namespace: namespace.clone() })
        })
        .collect()
    }

    /// The windows whose `max_bytes` lets them cover less than `needed_ms`.
    pub(crate) fn short_windows(&self, now_ms: u64, needed_ms: u64) -> Vec<ShortWindow> {
        let short = self.full_windows(now_ms).filter_map(|full| {
            let FullWindow { namespace, covered_ms, terms } = full;
            let needed_ms = needed_ms.min(terms.max_age_ms);
            // A quarter more, because clients also need a moment to connect.
            let bytes = (terms.max_bytes / 4).saturating_mul(5 * needed_ms) / covered_ms.max(1);
            (covered_ms < needed_ms).then(|| ShortWindow {
                namespace: namespace.into(),
                covered_ms,
                needed_bytes: bytes.div_ceil(1 << 20).saturating_mul(1 << 20),
            })
        });
        short.collect()
    }

    /// Starts to keep packets for a new socket, if it is recoverable.
    pub(super) fn keep_socket(&mut self, context: ChangeContext, up: &SocketUp, is_shared: bool) {
        let Some(terms) = up.recovery else { return };
        let id = up.socket.to_bits();
        let mut history = SocketHistory { start: context.position, ..SocketHistory::default() };
        for room in self.sockets.get(&id).into_iter().flat_map(|row| row.rooms.iter()) {
            history.join(room.clone(), context.position);
        }
        let session = self.sessions.get(&up.session.to_bits()).map(SessionRow::value);
        for room in self.window_keys.rooms_of(session.as_deref()) {
            history.join_value_room(room, context.position);
        }
        let namespace = self.sockets.get(&id).map(|row| row.scope.namespace.clone());
        let namespace = namespace.unwrap_or_else(|| up.namespace.clone());
        if !self.windows.contains_key(&namespace) {
            let window = RecoveryWindow::new(self.window_keys.clone());
            self.windows.insert(namespace.clone(), Arc::new(window));
        }
        let window = self.windows.get_mut(&namespace).expect("a missing key was inserted above");
        let window = Arc::make_mut(window);
        window.terms = terms;
        window.is_shared = is_shared;
        window.enter(id, history);
        self.measure_window(&namespace);
        if is_shared {
            self.shared_windows.max_bytes = terms.max_bytes;
            self.shrink_shared_windows();
        }
    }

    /// Must follow each change of the packets or the kept data of a window, and its removal.
    pub(super) fn measure_window(&mut self, namespace: &Namespace) {
        self.shared_windows.measure(namespace, self.windows.get(namespace).map(Arc::as_ref));
    }

    fn shrink_shared_windows(&mut self) {
        while let Some(namespace) = self.shared_windows.next_to_shrink().cloned() {
            let window = self.windows.get_mut(&namespace).expect("only windows have a size");
            let sockets = &self.sockets;
            Arc::make_mut(window).evict(|room| sockets.room(&namespace, room).is_some());
            self.measure_window(&namespace);
        }
    }

    /// The change that gives the windows the keys of this node's `session.index`, if they lack one.
    pub(crate) fn missing_window_keys(&self) -> Option<Change> {
        let keys = self.sessions.keys().names().filter(|key| self.window_keys.takes(key));
        let keys: Vec<ByteString> = keys.map(ByteString::from).collect();
        (self.feature_level >= FeatureLevel::FOURTH && !keys.is_empty())
            .then_some(Change::WindowKeys(keys))
    }

    /// Whether any namespace has a window.
    pub(crate) fn has_windows(&self) -> bool {
        !self.windows.is_empty()
    }

    pub(super) fn add_window_keys(&mut self, keys: &[ByteString], position: LogPosition) {
        let keys = self.window_keys.with(keys, position);
        if keys == self.window_keys {
            return;
        }
        for namespace in self.windows.keys().cloned().collect::<Vec<_>>() {
            let window = self.windows.get_mut(&namespace).expect("it is a key of the map");
            let window = Arc::make_mut(window);
            window.values.keys = keys.clone();
            for id in window.sockets().map(|(id, _)| *id).collect::<Vec<_>>() {
                let session = self.sockets.get(&id).and_then(|row| self.sessions.get(&row.session));
                let rooms = keys.rooms_of(session.map(SessionRow::value).as_deref());
                window.set_value_rooms(&id, &rooms, position);
            }
        }
        self.window_keys = keys;
    }

    /// The spans are facts about the past, so it does not matter who has the socket now.
    pub(super) fn note_empty_spans(&mut self, id: &SocketBits, spans: Box<[EmptySpan]>) {
        let Some(row) = self.sockets.get(id) else { return };
        let history =
            window_of(&mut self.windows, row, id).and_then(|window| window.history_mut(id));
        if let Some(history) = history {
            history.empty_spans = spans;
        }
    }

    /// Whether the rights of the socket allow the event.
    pub(super) fn allows(&self, id: &SocketBits, event: RightsEvent<'_>) -> bool {
        self.history(id).is_none_or(|history| history.rights.decide(event).is_some())
    }

    /// Whether the state records what calls give to this socket.
    pub(super) fn records_calls_for(&self, id: &SocketBits) -> bool {
        self.feature_level >= FeatureLevel::FIFTH
            && self.history(id).is_some_and(|history| !history.rights.required.is_empty())
    }

    pub(super) fn has_rights_from_calls(&self, id: &SocketBits) -> bool {
        self.history(id).is_some_and(|history| !history.rights.from_calls.is_empty())
    }

    /// Records an event for a recoverable socket, unless its rights refuse the event.
    pub(super) fn note_rights(&mut self, id: &SocketBits, event: RightsEvent<'_>) {
        if let Some(before) = self.history(id).map(|history| &history.rights)
            && let Some(decision) = before.decide(event).filter(|it| it.next != *before)
            && let Some(row) = self.sockets.get(id)
            && let Some(window) = window_of(&mut self.windows, row, id)
            && let Some(history) = window.history_mut(id)
        {
            history.rights = decision.next;
        }
    }

    /// Whether the state keeps the packets of a namespace for recovery.
    pub(crate) fn keeps_packets_of(&self, namespace: &Namespace) -> bool {
        !self.windows.is_empty() && self.windows.contains_key(namespace)
    }

    /// Keeps a packet for clients that come back. The state keeps it even if all sockets are
    /// connected, because a client can miss packets before its node notices the loss. Packets that
    /// expect an ack are never replayed.
    pub(super) fn keep_packet(&mut self, context: ChangeContext, packet: &Packet) {
        let Packet { namespace, target, payload, ack, .. } = packet;
        if ack.is_none() {
            let ChangeContext { position, stamp_ms, .. } = context;
            let copy = || WindowPacket::new(position, stamp_ms, target, payload);
            self.keep(namespace, iter::once_with(copy));
        }
    }

    /// Keeps each packet of a run, as [`keep_packet`](Self::keep_packet) does.
    pub(super) fn keep_run(&mut self, context: ChangeContext, run: &PacketRun) {
        let copy = |(position, packet)| WindowPacket::of_plain(position, context.stamp_ms, packet);
        self.keep(&run.namespace, run.packets_at(context.position).map(copy));
    }

    /// Reads `packets` only if the namespace has a window. The window is looked up again only after
    /// another one had to shrink.
    fn keep(&mut self, namespace: &Namespace, mut packets: impl Iterator<Item = WindowPacket>) {
        while let Some(window) = self.windows.get_mut(namespace).map(Arc::make_mut) {
            let sockets = &self.sockets;
            let has_members = |room: &str| sockets.room(namespace, room).is_some();
            let shared = &mut self.shared_windows;
            loop {
                let Some(packet) = packets.next() else { return };
                window.push(packet, has_members);
                if window.is_shared && !shared.make_room_in(namespace, window, has_members) {
                    break;
                }
            }
            self.shrink_shared_windows();
        }
    }

    /// Packets have passed beside the log, so no client can recover from an earlier position. A
    /// node sends these only if its own settings give the namespace no recovery.
    pub(super) fn note_unkept_packets(&mut self, namespace: &Namespace, position: LogPosition) {
        let Some(window) = self.windows.get_mut(namespace) else { return };
        let sockets = &self.sockets;
        Arc::make_mut(window).evict_up_to(position, |room| sockets.room(namespace, room).is_some());
        self.measure_window(namespace);
    }

    /// For each of the rooms, its shared name if the socket is in it. Empty if the socket is not
    /// recoverable.
    pub(super) fn joined_names(
        &self,
        id: &SocketBits,
        rooms: &Rooms,
    ) -> SmallVec<Option<Arc<str>>, 1> {
        if self.history(id).is_none() {
            return SmallVec::new();
        }
        rooms.iter().map(|room| self.sockets.joined_name(id, room).cloned()).collect()
    }

    /// Records which of the rooms the socket is now in, and which it has left. `before` has their
    /// [`joined_names`](Self::joined_names) before the change.
    pub(super) fn note_rooms(
        &mut self,
        id: &SocketBits,
        rooms: &Rooms,
        before: &[Option<Arc<str>>],
        position: LogPosition,
    ) {
        if self.windows.is_empty() {
            return;
        }
        if self.has_rights_from_calls(id) {
            let left = rooms.iter().filter(|room| self.sockets.joined_name(id, room).is_none());
            let lost: Vec<_> = left.map(|room| right_to_room(room)).collect();
            self.note_rights(id, RightsEvent::Loss(&lost));
        }
        let Some(row) = self.sockets.get(id) else { return };
        let Some(window) = window_of(&mut self.windows, row, id) else { return };
        // One change may name a room twice. The address of the shared name identifies the room.
        let mut seen = BTreeSet::new();
        let mut is_first = |room: &str| rooms.len() == 1 || seen.insert(room.as_ptr());
        for (nth, (room, before)) in rooms.iter().zip(before).enumerate() {
            let last = window.last_packet_in(room, id);
            let Some(history) = window.history_mut(id) else { return };
            let after = self.sockets.joined_name(id, room);
            match (before, after) {
                (None, Some(room)) if is_first(room) => history.join(room.clone(), position),
                (Some(room), None) => history.intervals.close(room, position, last),
                (None, _) | (Some(_), Some(_)) => {}
            }
            // Only a leave gives the socket more to forget.
            if nth == 0 || (before.is_some() && after.is_none()) {
                window.forget_left_rooms(id, self.feature_level);
            }
            let sockets = &self.sockets;
            window.forget_room(room, |room| sockets.room(&row.scope.namespace, room).is_some());
        }
    }

    /// Records the previous value of a session for each socket that uses it, and moves these
    /// sockets to the rooms of the new value.
    pub(super) fn note_session(
        &mut self,
        session: &SessionBits,
        position: LogPosition,
        before: Option<&SessionRow>,
        value: Option<&SessionValue>,
    ) {
        if self.windows.is_empty() {
            return;
        }
        let before = before.map(SessionRow::value);
        let mut rooms = None;
        for id in self.sessions.sockets_of(session) {
            let Some(row) = self.sockets.get(id) else { continue };
            let Some(window) = window_of(&mut self.windows, row, id) else { continue };
            let rooms = rooms.get_or_insert_with(|| self.window_keys.rooms_of(value));
            window.set_value_rooms(id, rooms, position);
            let oldest = window.oldest();
            if let Some(history) = window.history_mut(id) {
                history.change_session(position, before.clone(), oldest);
            }
        }
        let sockets = self.sessions.sockets_of(session).copied();
        let sockets: Vec<_> = sockets.filter(|id| self.has_rights_from_calls(id)).collect();
        if let Some(before) = before.filter(|_| !sockets.is_empty()) {
            let lost = lost_values(&before, value);
            for id in sockets {
                self.note_rights(&id, RightsEvent::Loss(&lost));
            }
        }
    }

    /// The key of the connection that has the socket: see [`SocketHistory::claim`].
    pub(super) fn claim_of(&self, id: &SocketBits) -> ClaimKey {
        self.history(id).map_or(NO_CLAIM, |history| history.claim)
    }

    /// Whether the client can recover the socket.
    pub(super) fn is_recoverable(&self, id: &SocketBits) -> bool {
        self.history(id).is_some_and(|history| !history.is_disconnected)
    }

    /// Records that the application disconnected the socket. The owner has not reported its end
    /// yet, but the client can no longer recover it.
    pub(super) fn mark_disconnected(&mut self, id: &SocketBits) {
        let Some(row) = self.sockets.get(id) else { return };
        let history =
            window_of(&mut self.windows, row, id).and_then(|window| window.history_mut(id));
        if let Some(history) = history {
            history.is_disconnected = true;
        }
    }

    /// Keeps the disconnect of a recoverable socket, for a client that does not hear of it now.
    pub(super) fn keep_disconnect(&mut self, context: ChangeContext, id: &SocketBits) {
        if self.feature_level < FeatureLevel::FOURTH || !self.is_recoverable(id) {
            return;
        }
        let Some(row) = self.sockets.get(id) else { return };
        let Some(window) = window_of(&mut self.windows, row, id) else { return };
        let Some(history) = window.history_until(id, context.position) else { return };
        let disconnect = KeptDisconnect {
            pid: row.pid,
            position: context.position,
            stamp_ms: window.now(context.stamp_ms),
            history: Arc::new(history),
            session: self.sessions.get(&row.session).map(|session| session.value()),
            is_unsent: true,
        };
        window.disconnects.insert(*id, disconnect);
    }

    /// The node of a socket reports its end. So it has sent the disconnect, if there was one.
    pub(super) fn note_sent_disconnect(&mut self, id: &SocketBits) {
        let Some(row) = self.sockets.get(id) else { return };
        if let Some(window) = window_of(&mut self.windows, row, id) {
            window.disconnects.mark_sent(id);
        }
    }

    pub(super) fn forget_disconnect(&mut self, namespace: &Namespace, id: &SocketBits) {
        if let Some(window) = self.windows.get_mut(namespace) {
            Arc::make_mut(window).disconnects.remove(id);
        }
        self.forget_unused_window(namespace);
    }

    pub(super) fn forget_unused_window(&mut self, namespace: &Namespace) {
        if self.windows.get(namespace).is_some_and(|window| window.is_unused()) {
            self.windows.remove(namespace);
        }
        self.measure_window(namespace);
    }

    pub(super) fn history(&self, id: &SocketBits) -> Option<&Arc<SocketHistory>> {
        if self.windows.is_empty() {
            return None;
        }
        let row = self.sockets.get(id)?;
        self.windows.get(&row.scope.namespace)?.history(id)
    }

    /// Removes a socket from all tables except its session.
    pub(super) fn remove_socket(&mut self, id: &SocketBits) -> Option<SocketRow> {
        let row = self.sockets.remove(id)?;
        let Some(window) = window_of(&mut self.windows, &row, id) else { return Some(row) };
        window.remove(id);
        let sockets = &self.sockets;
        let has_members = |room: &str| sockets.room(&row.scope.namespace, room).is_some();
        // Other sockets may be in the room that is named after this one. A stored log of the first
        // level is replayed without them.
        let counts_others = self.feature_level >= FeatureLevel::SECOND;
        let own_room = SocketId::from_bits(*id);
        window.forget_room(own_room.as_str(), |room| counts_others && has_members(room));
        for room in row.rooms.iter() {
            window.forget_room(room, has_members);
        }
        self.forget_unused_window(&row.scope.namespace);
        Some(row)
    }

    /// Detaches a socket: it loses its owner and stays in its rooms. `data` as in
    /// [`Change::SocketDetached`].
    pub(super) fn detach(&mut self, id: &SocketBits, stamp_ms: u64, data: Option<&str>) {
        let node = self.sockets.get(id).map_or(0, |row| row.scope.owner.node);
        self.sockets.change_owner(id, Owner::NOBODY);
        let Some(row) = self.sockets.get(id) else { return };
        let Some(window) = window_of(&mut self.windows, row, id) else { return };
        let shared = &mut self.shared_windows;
        let free_bytes = shared.max_bytes.saturating_sub(shared.data_bytes());
        let data = data.filter(|data| !window.is_shared || data.len() as u64 <= free_bytes);
        window.detach(id, stamp_ms, node, data);
        shared.measure(&row.scope.namespace, Some(window));
    }
}

impl RecoveryWindow {
    /// Puts a socket into exactly these value rooms.
    fn set_value_rooms(&mut self, socket: &SocketBits, rooms: &[ValueRoom], position: LogPosition) {
        let Some(history) = self.history(socket) else { return };
        let before: SmallVec<ValueRoom, 2> = history.value_rooms().collect();
        for &room in before.iter().filter(|room| !rooms.contains(room)) {
            let (last, oldest) = (self.last_packet_for(room, socket), self.oldest());
            let history = self.history_mut(socket).expect("the socket was found above");
            history.leave_value_room(room, position, last);
            history.forget_past_values(oldest);
            self.values.remove_member(room);
        }
        for &room in rooms.iter().filter(|room| !before.contains(room)) {
            let history = self.history_mut(socket).expect("the socket was found above");
            history.join_value_room(room, position);
            self.values.add_member(room);
        }
    }

    /// The history of a socket, as if it left all rooms at `position`. Its gaps can then be found
    /// even after the window has forgotten these rooms.
    fn history_until(&self, socket: &SocketBits, position: LogPosition) -> Option<SocketHistory> {
        let mut history =
            SocketHistory { data: None, copy: None, ..SocketHistory::clone(self.history(socket)?) };
        history.join(SocketId::from_bits(*socket).as_str().into(), history.start);
        let close = |mut interval: RoomInterval| {
            if interval.is_open() {
                interval.left = position;
                interval.last = self.last_packet_in(&interval.room, socket);
            }
            interval
        };
        history.intervals = history.intervals.iter().cloned().map(close).collect();
        for open in history.value_intervals.iter_mut().filter(|interval| interval.is_open()) {
            (open.left, open.last) = (position, self.last_packet_for(open.room, socket));
        }
        Some(history)
    }
}

/// The rights to the values that a session had `before`, and lacks `now`.
fn lost_values(before: &SessionValue, now: Option<&SessionValue>) -> Vec<RightHash> {
    let mut lost = Vec::new();
    for (key, old) in before.entries() {
        let new = now.and_then(|now| now.get(key));
        if new != Some(old) {
            let mut kept = new.map(|new| rights_to_value(key, new)).unwrap_or_default();
            kept.sort_unstable();
            let old = rights_to_value(key, old).into_iter();
            lost.extend(old.filter(|right| kept.binary_search(right).is_err()));
        }
    }
    lost
}

/// The window of a recoverable socket.
fn window_of<'a>(
    windows: &'a mut super::Windows,
    row: &SocketRow,
    id: &SocketBits,
) -> Option<&'a mut RecoveryWindow> {
    // `get_mut` copies the row if the state has clones, so it is called only if there is something
    // to change.
    if windows.get(&row.scope.namespace).is_none_or(|window| window.history(id).is_none()) {
        return None;
    }
    windows.get_mut(&row.scope.namespace).map(Arc::make_mut)
}
