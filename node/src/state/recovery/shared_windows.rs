//! The limit that the windows of the setting `[recovery]` share.
//!
//! Clients can choose the names of dynamic namespaces, so a limit for each window would not bound
//! the memory. The largest window shrinks first, so that a busy namespace does not take the packets
//! of quiet ones.

use std::collections::BTreeMap;
use std::mem;

use imbl::{OrdMap, OrdSet};

use super::packets::RecoveryWindow;
use crate::state::change::Namespace;

/// The sizes of the windows that share the limit. A snapshot has only the limit, because the rest
/// follows from the windows.
#[derive(Clone, Debug, Default)]
pub(in crate::state) struct SharedWindows {
    /// Applies separately to each field of [`WindowSize`]. The newest socket sets it.
    pub(in crate::state) max_bytes: u64,
    /// The window whose size changed last. It is not in the two trees, so that consecutive packets
    /// of one namespace change no tree.
    recent: Option<(Namespace, WindowSize)>,
    sizes: OrdMap<Namespace, WindowSize>,
    by_packet_bytes: OrdSet<(u64, Namespace)>,
    total: WindowSize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct WindowSize {
    packet_bytes: u64,
    data_bytes: u64,
    copy_bytes: u64,
}

impl SharedWindows {
    /// Must follow each change of a window's size or of its `is_shared`. `None`: it was removed.
    pub(in crate::state) fn measure(
        &mut self,
        namespace: &Namespace,
        window: Option<&RecoveryWindow>,
    ) {
        let size = window.filter(|window| window.is_shared).map(|it| WindowSize {
            packet_bytes: it.bytes(),
            data_bytes: it.data_bytes(),
            copy_bytes: it.copy_bytes(),
        });
        if self.recent.as_ref().is_none_or(|(name, _)| name != namespace) {
            if self.sizes.get(namespace) == size.as_ref() {
                return;
            }
            self.make_recent(namespace);
        }
        let (_, recent) = self.recent.as_mut().expect("the window was made the recent one");
        let now = size.unwrap_or_default();
        let before = mem::replace(recent, now);
        self.total.packet_bytes = self.total.packet_bytes - before.packet_bytes + now.packet_bytes;
        self.total.data_bytes = self.total.data_bytes - before.data_bytes + now.data_bytes;
        self.total.copy_bytes = self.total.copy_bytes - before.copy_bytes + now.copy_bytes;
        if size.is_none() {
            self.recent = None;
        }
    }

    /// Takes a window out of the trees, and puts the previous recent one back. A new window starts
    /// empty.
    fn make_recent(&mut self, namespace: &Namespace) {
        if let Some((name, size)) = self.recent.take() {
            self.by_packet_bytes.insert((size.packet_bytes, name.clone()));
            self.sizes.insert(name, size);
        }
        self.recent = Some(match self.sizes.remove_with_key(namespace) {
            Some((name, size)) => {
                self.by_packet_bytes.remove(&(size.packet_bytes, name.clone()));
                (name, size)
            }
            // Copied, because a slice would keep its whole log entry in memory.
            None => (namespace.to_string().into(), WindowSize::default()),
        });
    }

    /// Measures a window that has grown, and evicts its packets while it is the one to shrink.
    /// Returns whether all windows are within the limit now.
    pub(super) fn make_room_in(
        &mut self,
        namespace: &Namespace,
        window: &mut RecoveryWindow,
        has_members: impl Fn(&str) -> bool,
    ) -> bool {
        loop {
            self.measure(namespace, Some(window));
            match self.next_to_shrink() {
                Some(largest) if largest == namespace => window.evict(&has_members),
                largest => return largest.is_none(),
            }
        }
    }

    /// The namespace that must lose its oldest packet, if the windows exceed the limit.
    pub(super) fn next_to_shrink(&self) -> Option<&Namespace> {
        (self.total.packet_bytes > self.max_bytes).then(|| self.largest()).flatten()
    }

    /// Among windows of equal size, the one with the greatest name.
    pub(super) fn largest(&self) -> Option<&Namespace> {
        let recent = self.recent.as_ref().map(|(name, size)| (size.packet_bytes, name));
        let other = self.by_packet_bytes.get_max().map(|(bytes, name)| (*bytes, name));
        recent.max(other).map(|(_, name)| name)
    }

    pub(super) fn packet_bytes(&self) -> u64 {
        self.total.packet_bytes
    }

    pub(in crate::state) fn copy_bytes(&self) -> u64 {
        self.total.copy_bytes
    }

    pub(super) fn data_bytes(&self) -> u64 {
        self.total.data_bytes
    }

    fn all_sizes(&self) -> BTreeMap<&Namespace, &WindowSize> {
        self.sizes.iter().chain(self.recent.as_ref().map(|(name, size)| (name, size))).collect()
    }
}

/// It does not count which window is the recent one. A snapshot does not say that.
impl PartialEq for SharedWindows {
    fn eq(&self, other: &Self) -> bool {
        self.max_bytes == other.max_bytes
            && self.total == other.total
            && self.largest() == other.largest()
            && self.all_sizes() == other.all_sizes()
    }
}
