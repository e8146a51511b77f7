//! Applies [`CopyData`], and keeps all copies of `socket.data` within their limit.

use std::sync::Arc;

use crate::state::change::ChangeContext;
use crate::state::change::id::SocketBits;
use crate::state::change::outcome::Outcome;
use crate::state::recovery::packets::RecoveryWindow;
use crate::state::{CopyData, DataCopy, FeatureLevel, NewData, SocketId, State};

impl State {
    pub(super) fn copy_data(&mut self, context: ChangeContext, write: &CopyData) -> Outcome {
        let id = write.socket.to_bits();
        let Some(history) = self.history(&id) else { return Outcome::UnknownSocket };
        let replaces_detached =
            write.read_at.is_none() && self.feature_level >= FeatureLevel::TENTH;
        if history.claim != write.claim || (history.data.is_some() && !replaces_detached) {
            return Outcome::UnknownSocket;
        }
        let previous = history.copy.as_ref().map_or(0, |copy| copy.rooms_index);
        let rooms_index = match write.read_at {
            None => context.position.index,
            Some(index) if index >= previous && self.owns(context, &id) => previous,
            Some(_) => return Outcome::UnknownSocket,
        };
        match &write.data {
            NewData::Whole(text) => self.store_copy(&id, Some(text), rooms_index, None),
            NewData::Last(text) => self.store_copy(&id, Some(text), rooms_index, Some(write.claim)),
            NewData::Dropped => self.store_copy(&id, None, rooms_index, None),
            NewData::Patch { base, patch } => {
                let copy = history.copy.as_ref().filter(|copy| copy.version == *base);
                let Some(old) = copy.and_then(|copy| copy.text.as_deref()) else {
                    return Outcome::UnknownSocket;
                };
                let space = self.space_for_copy(write.socket).try_into().unwrap_or(usize::MAX);
                let text = patch.apply(old, space);
                self.store_copy(&id, text.as_deref(), rooms_index, None);
            }
        }
        self.forget_detached_data(&id);
        Outcome::Applied
    }

    /// Replaces the copy, if the socket has one.
    pub(super) fn update_copy(&mut self, id: &SocketBits, data: Option<&str>) {
        if let Some(copy) = self.history(id).and_then(|history| history.copy.as_ref()) {
            self.store_copy(id, data, copy.rooms_index, None);
        }
    }

    /// Drops the copy if `data` does not fit.
    fn store_copy(
        &mut self,
        id: &SocketBits,
        data: Option<&str>,
        rooms_index: u64,
        last_of: Option<u64>,
    ) {
        let space = self.space_for_copy(SocketId::from_bits(*id));
        let text = data.filter(|data| data.len() as u64 <= space).map(Arc::from);
        let previous = self.data_copy(SocketId::from_bits(*id)).map_or(0, |copy| copy.version);
        let version = previous + u64::from(self.feature_level >= FeatureLevel::TENTH);
        self.edit_window_of(id, |it| {
            it.set_copy(id, DataCopy { text, version, rooms_index, last_of })
        });
    }

    /// A claim would prefer the data of `SocketDetached` to the newer copy.
    fn forget_detached_data(&mut self, id: &SocketBits) {
        if self.history(id).is_some_and(|history| history.data.is_some()) {
            self.edit_window_of(id, |window| window.forget_data(id));
        }
    }

    fn edit_window_of(&mut self, id: &SocketBits, edit: impl FnOnce(&mut RecoveryWindow)) {
        let Some(row) = self.sockets.get(id) else { return };
        let Some(window) = self.windows.get_mut(&row.scope.namespace) else { return };
        let window = Arc::make_mut(window);
        edit(window);
        self.shared_windows.measure(&row.scope.namespace, Some(window));
    }

    pub(crate) fn data_copy(&self, socket: SocketId) -> Option<&DataCopy> {
        self.history(&socket.to_bits())?.copy.as_deref()
    }

    /// How many bytes the next copy of this socket may have. The window's `max_bytes` applies to
    /// the copies separately, so that they displace nothing.
    pub(crate) fn space_for_copy(&self, socket: SocketId) -> u64 {
        let id = socket.to_bits();
        let window = self.sockets.get(&id).and_then(|row| self.windows.get(&row.scope.namespace));
        let Some(window) = window else { return 0 };
        let (limit, used) = if window.is_shared {
            (self.shared_windows.max_bytes, self.shared_windows.copy_bytes())
        } else {
            (window.terms.max_bytes, window.copy_bytes())
        };
        limit.saturating_sub(used - window.history(&id).map_or(0, |history| history.copy_len()))
    }
}
