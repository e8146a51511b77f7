//! The result of a worker's check of a handshake. The handshake's extensions carry it.

use std::sync::Arc;

use tokio::sync::OnceCell;

use super::routing::KeptRequest;
use crate::server::Handshake;

/// Marks a handshake that no worker could check. A worker then checks it at the first CONNECT, and
/// the cell is set once the worker has accepted it.
#[derive(Clone, Default)]
pub(super) struct LateCheck(pub(super) Arc<OnceCell<Option<KeptRequest>>>);

pub(super) fn kept_request(handshake: &Handshake) -> Option<&KeptRequest> {
    let extensions = &handshake.extensions;
    extensions.get().or_else(|| extensions.get::<LateCheck>()?.0.get()?.as_ref())
}
