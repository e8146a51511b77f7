//! Puts a packet into the outboxes of this node's sockets that match its target.

use std::cell::LazyCell;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use bytestring::ByteString;

use super::Adapter;
use crate::adapter::acks::AckReport;
use crate::adapter::acks::Requester;
use crate::adapter::local::early_changes::PacketOrigin;
use crate::adapter::local::recipient::Recipient;
use crate::adapter::local::room_membership::Plane;
use crate::adapter::local::sent_packets::Progress;
use crate::adapter::packets::emit_flags::EmitFlags;
use crate::adapter::packets::encoded::Encoded;
use crate::adapter::packets::projection::{Part, Projection, Projector};
use crate::adapter::recovery::part_marks::PartMarks;
use crate::protocol::socketio::Payload;
use crate::protocol::socketio::codec::Kind;
use crate::state::{LogPosition, Rooms, Target};

/// The outgoing events that listeners must be told of. The caller tells them after it has released
/// all locks, because a listener may emit.
#[derive(Default)]
#[must_use]
pub(in crate::adapter) struct OutgoingEvents(Vec<(Arc<Recipient>, Payload)>);

impl OutgoingEvents {
    pub(in crate::adapter) fn add(&mut self, recipient: &Arc<Recipient>, payload: Payload) {
        self.0.push((recipient.clone(), payload));
    }

    pub(in crate::adapter) fn notify(self) {
        for (recipient, payload) in self.0 {
            if let Some(handler) = recipient.handler() {
                handler.handle_outgoing(&payload);
            }
        }
    }
}

/// A packet that is to be delivered to this node's sockets.
#[derive(Clone, Copy)]
pub(in crate::adapter) struct Outgoing<'a> {
    /// Its position in the log. `None` for a direct packet, and for one that skips the log.
    pub(in crate::adapter) position: Option<LogPosition>,
    /// Set for each packet in the log, also for a volatile one.
    pub(in crate::adapter) origin: Option<PacketOrigin>,
    pub(in crate::adapter) target: &'a Target,
    pub(in crate::adapter) payload: &'a Payload,
    pub(in crate::adapter) plane: Plane,
    pub(in crate::adapter) flags: EmitFlags,
    pub(in crate::adapter) requester: Option<Requester>,
}

impl Adapter {
    /// Lets `projector` replace the packets to all rooms whose names begin with `prefix`.
    pub(crate) fn project(&self, prefix: &str, projector: Arc<dyn Projector>) {
        let projection =
            Arc::new(Projection { prefix: prefix.into(), projector, members: Mutex::default() });
        self.local.watch(projection.clone());
        self.projections.rcu(|projections| {
            let mut projections = Vec::clone(projections);
            projections.push(projection.clone());
            projections
        });
    }

    /// Whether a projector may replace a packet to this target.
    pub(crate) fn is_projected(&self, target: &Target) -> bool {
        let has_room = |prefix: &str| target.rooms.iter().any(|room| room.starts_with(prefix));
        self.projections.load().iter().any(|projection| has_room(&projection.prefix))
    }

    /// Delivers a packet to this node's sockets that match its target, or the parts that replace
    /// it.
    pub(in crate::adapter) fn deliver(&self, outgoing: Outgoing<'_>) -> OutgoingEvents {
        let Outgoing { target, payload, requester, .. } = outgoing;
        if self.is_repeated_reply(target) {
            return OutgoingEvents::default();
        }
        let projected = if requester.is_none() { self.parts(target, payload) } else { None };
        let Some((parts, rest)) = projected else { return self.push_to_sockets(outgoing) };
        let mut events = OutgoingEvents::default();
        if !parts.is_empty() {
            events = self.deliver_parts(parts, &rest, outgoing);
        }
        if !rest.rooms.is_empty() {
            events.0.extend(self.deliver(Outgoing { target: &rest, ..outgoing }).0);
        }
        events
    }

    /// The parts that replace a packet, and the target of the remaining rooms, whose members get
    /// the packet itself. `None` if no projector handles any of its rooms.
    fn parts(&self, target: &Target, payload: &Payload) -> Option<(Vec<Part>, Target)> {
        let projections = self.projections.load();
        let projection_of = |room: &ByteString| {
            projections.iter().find(|projection| room.starts_with(&*projection.prefix))
        };
        if projections.is_empty() || !target.rooms.iter().any(|room| projection_of(room).is_some())
        {
            return None;
        }
        let mut rest = Target { rooms: Rooms::new(), ..target.clone() };
        let mut parts = Vec::new();
        for room in &target.rooms {
            match projection_of(room) {
                Some(projection) => parts.extend(projection.projector.project(room, payload)),
                None => rest.rooms.push(room.clone()),
            }
        }
        parts.sort_by_key(|part| part.key);
        Some((parts, rest))
    }

    /// Delivers the parts of a packet. Each part is encoded once. In a namespace with recovery it
    /// may be encoded twice, because its offset says whether it [completes the packet](PartMarks).
    /// The sockets in `rest` get the packet itself next.
    fn deliver_parts(
        &self,
        parts: Vec<Part>,
        rest: &Target,
        outgoing: Outgoing<'_>,
    ) -> OutgoingEvents {
        let Outgoing { position, origin, target, plane, flags, .. } = outgoing;
        let stamp = self.stamper().for_parts(position);
        let mut encoded: Vec<[Option<Arc<Encoded>>; 3]> = vec![[None, None, None]; parts.len()];
        let marks = match (&self.recovery, position) {
            (None, _) => PartMarks::Unused,
            (Some(_), Some(_)) if !rest.rooms.is_empty() => {
                PartMarks::last_part_except(self.local.matching(rest, plane))
            }
            (Some(_), _) => PartMarks::last_part_except([]),
        };
        let any_outgoing_listeners = self.any_outgoing_listeners();
        let mut events = OutgoingEvents::default();
        let rooms: Vec<&[ByteString]> = parts.iter().map(|part| part.rooms.as_slice()).collect();
        let excluding = Target { rooms: Rooms::new(), ..target.clone() };
        let kept = self.kept_at(outgoing);
        let observer = self.cluster.observer.active();
        let local = &self.local;
        local.visit_parts(&rooms, &excluding, plane, origin, kept, |recipient, part, is_last| {
            let is_last = marks.completes_packet(&recipient.id, is_last);
            let [by_offset @ .., padded] = &mut encoded[part];
            let event = &parts[part].payload;
            let is_padded =
                recipient.gets_notice() && self.stamper().needs_padding(position, event);
            let packet = if is_padded {
                padded.get_or_insert_with(|| self.encode_padded(event, flags))
            } else {
                by_offset[usize::from(is_last)].get_or_insert_with(|| {
                    let payload = stamp.of_part(&parts[part], is_last);
                    self.encode_event(None, &payload, flags)
                })
            };
            let pushed = if flags.volatile {
                recipient.push_volatile(packet.clone())
            } else {
                recipient.push(packet.clone())
            };
            if let Some(observer) = &observer {
                let pushed = [(recipient.id, pushed)];
                observer.handle_delivery(&pushed, Some(target), event, None, flags.volatile);
            }
            if any_outgoing_listeners && recipient.has_outgoing_listeners() {
                events.add(recipient, parts[part].payload.clone());
            }
        });
        events
    }

    /// Pushes a packet to this node's sockets that match `target`. It is encoded once for all of
    /// them.
    fn push_to_sockets(&self, outgoing: Outgoing<'_>) -> OutgoingEvents {
        let Outgoing { position, target, payload: unstamped, plane, flags, requester, .. } =
            outgoing;
        // A packet that expects an ack gets no offset: the client appends the callback to the
        // arguments, and looks for an offset only in the last one.
        let stamped = LazyCell::new(|| {
            requester.is_none().then(|| self.stamper().stamp(position, unstamped))
        });
        // In a large cluster, most nodes have no recipient, and so need no stamped copy. But the
        // stamp of a direct packet takes a lock, which must precede those of the recipients.
        if position.is_none() {
            LazyCell::force(&stamped);
        }
        let payload = || stamped.as_deref().unwrap_or(unstamped);
        let volatile = flags.volatile;
        let ack_id = requester.map(|_| self.new_ack_id());
        let mut encoded = None;
        let mut padded = None;
        let needs_padding = ack_id.is_none() && self.stamper().needs_padding(position, unstamped);
        let mut sent = 0;
        let mut forgotten = Vec::new();
        let is_observed = self.cluster.observer.is_active();
        // One test for each recipient covers both rare cases.
        let is_reported = is_observed || self.any_outgoing_listeners();
        let mut listening = OutgoingEvents::default();
        let mut observed = Vec::new();
        let kept = self.kept_at(outgoing);
        self.local.visit_recipients(target, plane, outgoing.origin, kept, |recipient| {
            let packet = if needs_padding && recipient.gets_notice() {
                padded.get_or_insert_with(|| self.encode_padded(payload(), flags))
            } else {
                encoded.get_or_insert_with(|| self.encode_event(ack_id, payload(), flags))
            };
            if let (Some(requester), Some(id)) = (requester, ack_id) {
                self.cluster.ack_budget.add(recipient, id, requester, &mut forgotten);
                sent += 1;
            }
            let pushed = if volatile {
                recipient.push_volatile(packet.clone())
            } else {
                recipient.push(packet.clone())
            };
            if is_reported {
                if is_observed {
                    observed.push((recipient.id, pushed));
                }
                if recipient.has_outgoing_listeners() {
                    listening.add(recipient, payload().clone());
                }
            }
        });
        if is_observed && let Some(observer) = self.cluster.observer.get() {
            observer.handle_delivery(&observed, Some(target), unstamped, ack_id, volatile);
        }
        for requester in forgotten {
            self.cluster.report_ack(requester, AckReport::Dropped);
        }
        if let Some(requester) = requester {
            self.cluster.report_ack(requester, AckReport::Count(sent));
        }
        listening
    }

    pub(in crate::adapter) fn new_ack_id(&self) -> u64 {
        self.next_ack_id.fetch_add(1, Ordering::Relaxed)
    }

    /// `None` for a packet that no recovery replays.
    fn kept_at(&self, outgoing: Outgoing<'_>) -> Option<Progress> {
        let position = outgoing.position.filter(|_| outgoing.requester.is_none())?;
        Some(self.recovery.as_ref()?.progress(position))
    }

    fn encode_padded(&self, payload: &Payload, flags: EmitFlags) -> Arc<Encoded> {
        self.encode_event(None, &self.stamper().padded(payload), flags)
    }

    fn encode_event(
        &self,
        ack_id: Option<u64>,
        payload: &Payload,
        flags: EmitFlags,
    ) -> Arc<Encoded> {
        let packet = self.encode(Kind::Event, ack_id, payload);
        let packet = if flags.uncompressed { packet.into_uncompressed() } else { packet };
        if flags.volatile { packet.into_volatile() } else { packet }
    }
}
