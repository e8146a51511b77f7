//! Remembers the addresses of the last ended sockets, because a handler can fail after its client
//! has left.

use std::collections::VecDeque;

use crate::gateway::protocol::SocketNumber;
use crate::metrics::events::PublicAddress;

const MAX_SOCKETS: usize = 1024;

#[derive(Default)]
pub(super) struct EndedAddresses(VecDeque<(SocketNumber, PublicAddress)>);

impl EndedAddresses {
    pub(super) fn insert(&mut self, socket: SocketNumber, address: PublicAddress) {
        if self.0.len() == MAX_SOCKETS {
            self.0.pop_front();
        }
        self.0.push_back((socket, address));
    }

    pub(super) fn get(&self, socket: SocketNumber) -> Option<PublicAddress> {
        self.0.iter().rfind(|(number, _)| *number == socket).map(|(_, address)| *address)
    }
}
