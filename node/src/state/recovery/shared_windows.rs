//! The limit that the windows of the setting `[recovery]` share.
//!
//! Clients can choose the names of dynamic namespaces, so a limit for each window would not bound
//! the memory. The largest window shrinks first, so that a busy namespace does not take the packets
//! of quiet ones.

use imbl::{OrdMap, OrdSet};

use super::packets::RecoveryWindow;
use crate::state::change::Namespace;

/// The sizes of the windows that share the limit. A snapshot has only the limit, because the rest
/// follows from the windows.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::state) struct SharedWindows {
    /// Applies separately to each field of [`WindowSize`]. The newest socket sets it.
    pub(in crate::state) max_bytes: u64,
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
        if self.sizes.get(namespace) == size.as_ref() {
            return;
        }
        let name = if let Some((name, before)) = self.sizes.remove_with_key(namespace) {
            self.by_packet_bytes.remove(&(before.packet_bytes, name.clone()));
            self.total.packet_bytes -= before.packet_bytes;
            self.total.data_bytes -= before.data_bytes;
            self.total.copy_bytes -= before.copy_bytes;
            name
        } else {
            // Copied, because a slice would keep its whole log entry in memory.
            namespace.to_string().into()
        };
        let Some(size) = size else { return };
        self.by_packet_bytes.insert((size.packet_bytes, name.clone()));
        self.total.packet_bytes += size.packet_bytes;
        self.total.data_bytes += size.data_bytes;
        self.total.copy_bytes += size.copy_bytes;
        self.sizes.insert(name, size);
    }

    /// The namespace that must lose its oldest packet, if the windows exceed the limit.
    pub(super) fn next_to_shrink(&self) -> Option<Namespace> {
        (self.total.packet_bytes > self.max_bytes).then(|| self.largest().cloned()).flatten()
    }

    pub(super) fn largest(&self) -> Option<&Namespace> {
        self.by_packet_bytes.get_max().map(|(_, namespace)| namespace)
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
}
