//! Remembers the leaves and disconnects that wait for a quorum, so that no direct emit overtakes them.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use bytestring::ByteString;

use crate::server::Agreed;
use crate::state::Namespace;

#[derive(Default)]
pub(crate) struct WaitingRemovals {
    /// Alive until all of them have an outcome.
    waiting: Weak<()>,
    /// `None` stands for all rooms of the namespace.
    rooms: BTreeSet<(Namespace, Option<ByteString>)>,
}

impl WaitingRemovals {
    /// A disconnect has no `rooms`.
    pub(crate) fn add(&mut self, namespace: &Namespace, rooms: &[ByteString], change: Agreed) {
        let waiting = self.waiting.upgrade().unwrap_or_else(|| {
            self.rooms.clear();
            Arc::default()
        });
        self.waiting = Arc::downgrade(&waiting);
        change.then(move |_| drop(waiting));
        // A room of a frame is a slice of its whole message, which must not stay in memory.
        let names = rooms.iter().map(|room| Some(ByteString::from(&**room)));
        let names = names.chain(rooms.is_empty().then_some(None));
        self.rooms.extend(names.map(|room| (namespace.clone(), room)));
    }

    /// Whether an emit to these rooms could reach a removed socket.
    pub(crate) fn affect(&self, namespace: &Namespace, rooms: &[ByteString]) -> bool {
        let mut names = rooms.iter().cloned().map(Some).chain([None]);
        self.waiting.strong_count() > 0
            && names.any(|room| self.rooms.contains(&(namespace.clone(), room)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::Receipt;
    use crate::state::Outcome;

    #[test]
    fn removal_affects_its_rooms_until_it_is_committed() {
        let mut removals = WaitingRemovals::default();
        let (main, other) = (Namespace::from("/"), Namespace::from("/other"));
        let (deck, hold) = (["deck".into()], ["hold".into()]);
        let (waiter, receipt) = Receipt::pending();
        removals.add(&main, &deck, receipt.into());
        assert!(removals.affect(&main, &deck));
        assert!(!removals.affect(&main, &hold) && !removals.affect(&other, &deck));
        waiter.resolve(Ok(Outcome::Applied));
        assert!(!removals.affect(&main, &deck));

        let (_waiter, disconnect) = Receipt::pending();
        removals.add(&other, &[], disconnect.into());
        assert!(removals.affect(&other, &[]) && removals.affect(&other, &hold));
        assert!(!removals.affect(&main, &deck));
    }
}
