//! Picks ports that stay available to a node while it is down.

use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::Mutex;

// Below Linux's ephemeral range (32768 and up): a port from inside it could be taken by some
// outgoing connection while its node is down, and then the node could not come back.
const PORTS: Range<u16> = 20_000..32_000;

/// A process reserves this many ports at a time.
const BLOCK: u16 = 50;

/// Test programs run side by side, and must not take the port of each other's stopped nodes. So a
/// process holds the first UDP port of each of its blocks, as a lock, until it ends.
struct Reserved {
    locks: Vec<UdpSocket>,
    unused: Range<u16>,
}

static RESERVED: Mutex<Reserved> = Mutex::new(Reserved { locks: Vec::new(), unused: 0..0 });

fn loopback(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

/// A free address on the loopback interface. No running process gets it from here again.
///
/// # Panics
///
/// When all ports of the range are taken.
pub fn free_address() -> SocketAddr {
    let mut reserved = RESERVED.lock().expect("ports were left");
    loop {
        let mut unused = reserved.unused.by_ref().map(loopback);
        if let Some(address) = unused.find(|address| TcpListener::bind(address).is_ok()) {
            return address;
        }
        let try_lock = |first| Some((first, UdpSocket::bind(loopback(first)).ok()?));
        let (first, lock) = PORTS.step_by(BLOCK.into()).find_map(try_lock).expect("ports are left");
        reserved.locks.push(lock);
        reserved.unused = first..first + BLOCK;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_address_is_handed_out_twice() {
        let first = free_address();
        let second = free_address();
        assert_ne!(first, second);
        TcpListener::bind(first).unwrap();
    }

    #[test]
    fn block_of_an_address_is_locked() {
        let port = free_address().port();
        assert!(UdpSocket::bind(loopback(port - port % BLOCK)).is_err());
    }
}
