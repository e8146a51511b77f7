//! Checks that a client recovers its own socket, exclusively, and is not refused within the window.

use std::collections::BTreeSet;

use flotilla::internals::state::KEPT_PACKET_BYTES;

use super::Violation;
use super::story::{Life, Packet, Refusal, Story};
use crate::history::{Answer, Label};
use crate::travel::WINDOW;

/// The maximum size that a simulated client's packet takes in the recovery window.
const PACKET_BYTES: u64 = KEPT_PACKET_BYTES + 64;

/// `skew_ms` is the maximum difference between the machines' clocks.
pub(super) fn check(story: &Story, skew_ms: u64) -> Vec<Violation> {
    let mut violations = Vec::new();
    for life in story.clients.values() {
        check_one_socket(life, &mut violations);
        if life.is_mistaken {
            violations.push(Violation::Mistaken { client: life.id });
        }
        if life.refused.is_some_and(|refusal| !is_excused(story, life, refusal, skew_ms)) {
            violations.push(Violation::Forsaken { client: life.id });
        }
    }
    violations
}

/// Checks that no packet was sent live on two connections of one client. The packet's log position
/// decides which connection has the socket.
fn check_one_socket(life: &Life, violations: &mut Vec<Violation>) {
    let mut live: BTreeSet<Label> =
        life.heard.iter().filter(|(at, _)| life.is_live(*at)).map(|(_, label)| *label).collect();
    for label in &life.wasted {
        if !live.insert(*label) {
            violations.push(Violation::Shared { label: *label, by: life.id });
        }
    }
}

/// Whether the window's age limit or byte limit may have evicted the client's last packet. All
/// packets that the client missed come later in the log.
fn is_excused(story: &Story, life: &Life, Refusal { at, ms }: Refusal, skew_ms: u64) -> bool {
    let last = life.heard.last().and_then(|(_, label)| story.packets.get(label));
    let (since, since_ms) = match last {
        Some(packet) => (packet.emitted, packet.emitted_ms),
        None => (life.started, life.started_ms),
    };
    let may_be_missed = |(label, packet): &(&Label, &Packet)| {
        let is_later = match packet.answered {
            Some((_, Answer::Refused)) => false,
            Some((answered, Answer::Agreed | Answer::Unknown)) => answered > since,
            None => true,
        };
        is_later && packet.emitted < at && story.namespace(**label) == Some(life.namespace)
    };
    let packets = story.packets.iter().filter(may_be_missed).count() as u64;
    let max_age_ms = WINDOW.max_age.as_millis() as u64;
    ms - since_ms + skew_ms >= max_age_ms || packets * PACKET_BYTES > WINDOW.max_bytes
}
