//! The sockets of a worker as its agent knows them, from the updates of the routers.

use std::collections::BTreeSet;
use std::mem::{replace, take};
use std::sync::Arc;

use bytestring::ByteString;
use serde::{Deserialize, Serialize};

use super::agent_socket::{AgentSocket, MovedSocket, Phase};
use super::claim_order::{Claim, ClaimOrder, ClaimStep, MovedClaims};
use super::known_rooms::KnownRooms;
use super::outgoing::Outgoing;
use crate::gateway::FastMap;
use crate::gateway::protocol::{
    AgentUpdate, FrameBatch, Json, RecoveredSocket, SocketAction, SocketNumber, UNWANTED_ACK,
    name_for_worker, names_for_worker,
};
use crate::protocol::socketio::Elements;
use crate::state::SocketId;

type ByNumber<N> = FastMap<SocketNumber, AgentSocket<N>>;
type MovedSockets = (Vec<MovedSocket>, MovedClaims, BTreeSet<SocketNumber>);

pub(crate) struct Sockets<N> {
    sockets: ByNumber<N>,
    claims: ClaimOrder,
    /// Whether the worker has ever had a socket in a namespace with recovery.
    pub(crate) uses_recovery: bool,
    /// The worker gets a `rooms` frame for these as soon as its queue has capacity.
    stale_rooms: BTreeSet<SocketNumber>,
    ended: FastMap<SocketNumber, EndedSocket>,
}

/// A socket that can live on elsewhere, and whose number the worker may still use.
#[derive(Serialize, Deserialize)]
pub(crate) struct EndedSocket {
    id: [u8; 15],
    /// `None` without recovery.
    pub(crate) claim: Option<u64>,
    pub(crate) namespace: String,
    /// The position of its `disconnected`, among all frames of the link.
    ended_at: u64,
}

impl EndedSocket {
    pub(crate) fn id(&self) -> SocketId {
        SocketId::from_bits(self.id)
    }
}

fn phases<N>(sockets: &ByNumber<N>) -> impl Fn(SocketNumber) -> Phase {
    |number| sockets.get(&number).map_or(Phase::Admitting, |socket| socket.phase)
}

impl<N: AsRef<str>> Sockets<N> {
    pub(crate) fn new() -> Self {
        let (sockets, claims, stale_rooms, ended) = Default::default();
        Self { sockets, claims, uses_recovery: false, stale_rooms, ended }
    }

    #[cfg(feature = "planted-bugs")]
    pub(crate) fn leftovers(&self) -> usize {
        self.sockets.len() + self.stale_rooms.len() + self.ended.len() + self.claims.leftovers()
    }

    pub(crate) fn get(&self, number: SocketNumber) -> Option<&AgentSocket<N>> {
        self.sockets.get(&number)
    }

    pub(crate) fn get_mut(&mut self, number: SocketNumber) -> Option<&mut AgentSocket<N>> {
        self.sockets.get_mut(&number)
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (&SocketNumber, &AgentSocket<N>)> {
        self.sockets.iter()
    }

    /// Adds the new sockets of a batch, and marks the connected ones. Changes the frames that name
    /// another connection of a socket than the worker has. `enter` returns a namespace, and whether
    /// it has recovery.
    pub(crate) fn admit(&mut self, batch: &mut FrameBatch, enter: impl Fn(&str) -> (Arc<N>, bool)) {
        let mut must_rewrite = self.claims.has_superseded();
        for update in &mut batch.updates {
            match update {
                AgentUpdate::Socket {
                    socket,
                    connection,
                    id,
                    namespace,
                    rooms,
                    claimed_at,
                    copy_claim,
                } => {
                    let Ok(id) = id.parse() else { continue };
                    let (namespace, has_recovery) = enter(namespace);
                    let rooms = KnownRooms::new(take(rooms));
                    let mut known = AgentSocket::new(id, namespace, rooms);
                    known.copy_claim = *copy_claim;
                    self.sockets.insert(*socket, known);
                    if has_recovery {
                        self.uses_recovery = true;
                        let claim = Claim { id, connection: *connection, claimed_at: *claimed_at };
                        must_rewrite |= self.claims.add(*socket, claim, &phases(&self.sockets));
                    }
                }
                AgentUpdate::Connected(socket) => {
                    self.advance(*socket, |phase| Phase::new(true, phase.is_accepted()));
                }
                _ => {}
            }
        }
        if must_rewrite {
            batch.frames.rewrite(|frame| self.replacement_for(frame));
        }
    }

    fn replacement_for(&mut self, frame: &str) -> Option<String> {
        let mut elements = Elements::of(frame);
        let (kind, number) = (elements.next()?, SocketNumber(elements.next()?.parse().ok()?));
        match kind.trim_matches('"') {
            // The router awaits a `done` for each frame. The worker ignores this one.
            "connect" if self.claims.hold(number, frame) => {
                Some(format!(r#"["disconnected",{number},"transport close"]"#))
            }
            "event" => {
                let successor = self.claims.successor_of(number)?;
                self.get(successor).filter(|socket| socket.phase == Phase::Open)?;
                let (args, count) = (elements.next()?, elements.next()?);
                let ack = if elements.next()? == "0" { 0 } else { UNWANTED_ACK };
                Some(format!(r#"["event",{successor},{args},{count},{ack}]"#))
            }
            _ => None,
        }
    }

    pub(crate) fn handle_accept(&mut self, number: SocketNumber) {
        if self.advance(number, |it| Phase::new(it.is_connected(), true)) == Some(Phase::Open) {
            self.claims.handle_adoption(number);
        }
    }

    /// The only place where a phase changes. Returns the new one.
    fn advance(&mut self, number: SocketNumber, step: impl Fn(Phase) -> Phase) -> Option<Phase> {
        let socket = self.sockets.get_mut(&number)?;
        let next = step(socket.phase);
        socket.phase = next;
        Some(next)
    }

    /// Also ends the requests that have waited for the socket to connect.
    pub(crate) fn remove(&mut self, number: SocketNumber, outgoing: &mut Outgoing) {
        let Some(mut socket) = self.sockets.remove(&number) else { return };
        self.claims.remove(number);
        socket
            .take_deferred()
            .iter()
            .for_each(|action| outgoing.end_request(action.request(), false));
    }

    /// Remembers a connected socket until the worker has handled the frame at this position.
    pub(crate) fn note_end(&mut self, number: SocketNumber, ended_at: u64) {
        if let Some(socket) = self.get(number).filter(|it| it.phase.is_connected()) {
            let namespace = N::as_ref(&socket.namespace).to_owned();
            let (id, claim) = (socket.id.to_bits(), socket.copy_claim);
            self.ended.insert(number, EndedSocket { id, claim, namespace, ended_at });
        }
    }

    /// Returns `None` once the worker has handled the socket's `disconnected`.
    pub(crate) fn ended(&self, number: SocketNumber, outgoing: &Outgoing) -> Option<&EndedSocket> {
        self.ended.get(&number).filter(|socket| socket.ended_at > outgoing.handled())
    }

    /// Takes the ended sockets for the next agent, which counts positions from `handled`.
    pub(crate) fn export_ended(&mut self, handled: u64) -> Vec<(SocketNumber, EndedSocket)> {
        self.ended.values_mut().for_each(|it| it.ended_at = it.ended_at.saturating_sub(handled));
        self.ended.drain().collect()
    }

    pub(crate) fn import_ended(&mut self, ended: Vec<(SocketNumber, EndedSocket)>) {
        self.ended.extend(ended);
    }

    pub(crate) fn forget_ended(&mut self, outgoing: &Outgoing) {
        self.ended.retain(|_, socket| socket.ended_at > outgoing.handled());
    }

    /// Whether a router has this connected socket, and the worker has another one with its id.
    pub(crate) fn is_displaced(&self, number: SocketNumber) -> bool {
        self.claims.is_superseded(number) && phases(&self.sockets)(number).is_connected()
    }

    /// The older connection of a recovered socket, if the worker has one.
    pub(crate) fn older_than(&self, socket: RecoveredSocket) -> Option<SocketNumber> {
        let (number, claim) = self.claims.present(SocketId::from_bits(socket.id))?;
        (claim.claimed_at < socket.claimed_at).then_some(number)
    }

    pub(crate) fn next_claim_steps(&mut self) -> Vec<ClaimStep> {
        self.claims.next_steps(&phases(&self.sockets))
    }

    /// Returns the claims that the worker has dropped for one that has not won. `has_won` asks the
    /// replicated state.
    pub(crate) fn handle_tick(
        &mut self,
        mut has_won: impl FnMut(SocketNumber, SocketId) -> bool,
    ) -> Vec<(SocketNumber, Claim)> {
        let mut unserved = self.claims.handle_tick();
        unserved.retain(|(number, claim)| has_won(*number, claim.id));
        unserved.iter().for_each(|(number, _)| self.claims.remove(*number));
        unserved
    }

    /// Whether the router must carry out an action, because the socket is not connected yet. If
    /// so, records its change of rooms.
    pub(crate) fn record_if_early(&mut self, number: SocketNumber, action: &SocketAction) -> bool {
        let Some(socket) = self.get_mut(number).filter(|it| !it.phase.is_connected()) else {
            return false;
        };
        if let SocketAction::Rooms { rooms, joins, .. } = action {
            for room in rooms {
                socket.rooms.set(room, *joins);
            }
        }
        !matches!(action, SocketAction::Emit { request: 1.., .. })
    }

    /// Handles a router's report of one room.
    pub(crate) fn handle_room(
        &mut self,
        socket: SocketNumber,
        room: &ByteString,
        is_member: bool,
        outgoing: &mut Outgoing,
    ) {
        let is_new = self.get_mut(socket).is_some_and(|it| it.rooms.handle_report(room, is_member));
        if is_new && outgoing.has_capacity() {
            let name = Json(name_for_worker(room));
            outgoing.queue_frame("room", format_args!("{socket},{name},{is_member}"));
        } else if is_new {
            self.stale_rooms.insert(socket);
        }
    }

    /// Notes that a queued frame about the rooms of a socket may cross a change of the worker.
    pub(crate) fn note_report(&mut self, number: SocketNumber, outgoing: &Outgoing) {
        if let Some(socket) = self.get_mut(number) {
            socket.listed_at = outgoing.queued();
        }
    }

    /// Repeats a change of the worker, because a frame that is under way may undo it.
    pub(crate) fn correct_list(
        &mut self,
        number: SocketNumber,
        rooms: &[ByteString],
        outgoing: &mut Outgoing,
    ) {
        let Some(socket) = self.get_mut(number).filter(|_| outgoing.has_capacity()) else {
            return self.reset_rooms(number, |_| {});
        };
        for room in rooms {
            let name = Json(name_for_worker(room));
            let is_member = socket.rooms.contains(room);
            outgoing.queue_frame("room", format_args!("{number},{name},{is_member}"));
        }
        socket.listed_at = outgoing.queued();
    }

    /// Changes the rooms of a socket. The worker then gets all of them.
    pub(crate) fn reset_rooms(
        &mut self,
        number: SocketNumber,
        reset: impl FnOnce(&mut KnownRooms),
    ) {
        if let Some(socket) = self.get_mut(number) {
            reset(&mut socket.rooms);
            self.stale_rooms.insert(number);
        }
    }

    /// Queues `rooms` frames while there is capacity. Returns whether it has queued any.
    pub(crate) fn queue_stale_rooms(&mut self, outgoing: &mut Outgoing) -> bool {
        let before = outgoing.message().count;
        while outgoing.has_capacity()
            && let Some(socket) = self.stale_rooms.pop_first()
        {
            let Some(known) = self.sockets.get_mut(&socket) else { continue };
            known.listed_at = outgoing.queued() + 1;
            let rooms = Json(names_for_worker(known.rooms.all())).to_string();
            outgoing.queue_frame("rooms", format_args!("{socket},{rooms}"));
        }
        outgoing.message().count > before
    }

    /// Queues `room` frames for the sockets that end in a batch, so that their disconnect handlers
    /// see the last joins and leaves. Must be called before the batch is admitted.
    pub(crate) fn report_last_rooms(&mut self, updates: &[AgentUpdate], outgoing: &mut Outgoing) {
        for pair in updates.windows(2) {
            let [AgentUpdate::Rooms { socket, rooms }, AgentUpdate::Disconnected(ended)] = pair
            else {
                continue;
            };
            let Some(known) = self.sockets.get_mut(socket).filter(|_| socket == ended) else {
                continue;
            };
            let last: BTreeSet<_> = rooms.iter().cloned().collect();
            let mut changed: Vec<_> =
                known.rooms.all().symmetric_difference(&last).cloned().collect();
            changed.retain(|room| known.rooms.handle_report(room, last.contains(room)));
            for room in changed {
                let name = Json(name_for_worker(&room));
                outgoing
                    .queue_frame("room", format_args!("{socket},{name},{}", last.contains(&room)));
            }
        }
    }

    /// Takes all sockets, for the worker's next agent.
    pub(crate) fn export(&mut self) -> MovedSockets {
        let Self { sockets, claims, stale_rooms, .. } = replace(self, Self::new());
        let claims = claims.export(&phases(&sockets));
        (sockets.into_iter().map(|(number, it)| it.export(number)).collect(), claims, stale_rooms)
    }

    pub(crate) fn import(&mut self, moved: MovedSockets, enter: impl Fn(&str) -> Arc<N>) {
        let (sockets, claims, stale_rooms) = moved;
        for moved in sockets {
            let number = moved.number;
            let namespace = enter(&moved.namespace);
            let Some((socket, phase)) = AgentSocket::import(moved, namespace) else { continue };
            self.sockets.insert(number, socket);
            self.advance(number, |_| phase);
        }
        self.claims = ClaimOrder::import(claims, |number, phase| {
            self.advance(number, |_| phase);
        });
        self.uses_recovery = !self.claims.is_empty();
        self.stale_rooms = stale_rooms;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gateway::protocol::ConnectionNumber;

    const FIRST: SocketNumber = SocketNumber(1025);
    const SECOND: SocketNumber = SocketNumber(1026);

    fn admit(sockets: &mut Sockets<String>, frame: &str, update: Option<AgentUpdate>) -> String {
        let mut batch =
            FrameBatch { updates: update.into_iter().collect(), ..FrameBatch::default() };
        batch.frames.push_text(frame);
        sockets.admit(&mut batch, |name| (Arc::new(name.to_owned()), true));
        batch.frames.split().concat()
    }

    fn announce(
        sockets: &mut Sockets<String>,
        socket: SocketNumber,
        id: SocketId,
        claimed_at: u64,
    ) {
        let update = AgentUpdate::Socket {
            socket,
            connection: ConnectionNumber(socket.0),
            id: id.to_string(),
            namespace: "/".to_owned(),
            rooms: Vec::new(),
            claimed_at,
            copy_claim: None,
        };
        admit(sockets, &format!(r#"["connect",{socket}]"#), Some(update));
    }

    fn connect(sockets: &mut Sockets<String>, socket: SocketNumber) {
        admit(sockets, "[]", Some(AgentUpdate::Connected(socket)));
    }

    fn move_link(sockets: &mut Sockets<String>) {
        let json = serde_json::to_string(&sockets.export()).unwrap();
        sockets.import(serde_json::from_str(&json).unwrap(), |name| Arc::new(name.to_owned()));
    }

    #[test]
    fn each_phase_survives_a_move_and_its_end_leaves_nothing_behind() {
        for phase in [Phase::Admitting, Phase::Accepted, Phase::Resuming, Phase::Open] {
            let mut sockets = Sockets::new();
            announce(&mut sockets, FIRST, SocketId::random(), 1);
            sockets.get_mut(FIRST).unwrap().defer(SocketAction::Rooms {
                rooms: Vec::new(),
                joins: true,
                request: 7,
            });
            if phase.is_accepted() {
                sockets.handle_accept(FIRST);
            }
            if phase.is_connected() {
                connect(&mut sockets, FIRST);
            }
            move_link(&mut sockets);
            assert_eq!(sockets.get(FIRST).unwrap().phase, phase);
            let mut outgoing = Outgoing::default();
            (0..2).for_each(|_| sockets.remove(FIRST, &mut outgoing));
            assert_eq!(outgoing.message().split(), [r#"["answered",7,false]"#]);
            assert!(!serde_json::to_string(&sockets.export()).unwrap().contains("1025"));
        }
    }

    #[test]
    fn held_claim_survives_a_move_and_gives_its_events_to_the_newer_one() {
        let mut sockets = Sockets::new();
        let id = SocketId::random();
        for (number, claimed_at) in [(FIRST, 20), (SECOND, 10)] {
            announce(&mut sockets, number, id, claimed_at);
            connect(&mut sockets, number);
        }
        move_link(&mut sockets);
        assert_eq!(sockets.next_claim_steps(), []);
        sockets.handle_accept(FIRST);
        assert_eq!(sockets.next_claim_steps(), [ClaimStep::Accept(SECOND)]);
        assert!(sockets.is_displaced(SECOND) && !sockets.is_displaced(FIRST));
        let event = admit(&mut sockets, r#"["event",1026,["a"],0,0]"#, None);
        assert_eq!(event, r#"["event",1025,["a"],0,0]"#);
    }

    #[test]
    fn full_queue_gets_one_list_in_place_of_many_changes_of_rooms() {
        let mut sockets = Sockets::new();
        let mut outgoing = Outgoing::default();
        announce(&mut sockets, FIRST, SocketId::random(), 1);
        outgoing.message().push_text(&"0".repeat(1 << 20));
        for room in ["deck", "hold"] {
            sockets.handle_room(FIRST, &room.into(), true, &mut outgoing);
        }
        assert!(!sockets.queue_stale_rooms(&mut outgoing));
        assert_eq!(take(outgoing.message()).count, 1);
        assert!(sockets.queue_stale_rooms(&mut outgoing));
        assert_eq!(outgoing.message().split(), [r#"["rooms",1025,["deck","hold"]]"#]);
    }
}
