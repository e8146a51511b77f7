//! Picks ports that stay available to a node while it is down.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::ops::Range;
use std::sync::Mutex;

use tokio::net::TcpSocket;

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

/// Binds the port without listening. A child process that another thread is starting keeps the
/// socket open for a moment. A listening socket would block the port during that time.
fn probe(port: u16) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(loopback(port))?;
    Ok(socket)
}

/// Whether a server can listen on this port of the loopback interface.
pub fn is_free(port: u16) -> bool {
    probe(port).is_ok()
}

/// A free address on the loopback interface. No running process gets it from here again.
///
/// # Panics
///
/// When all ports of the range are taken.
pub fn free_address() -> SocketAddr {
    let mut reserved = RESERVED.lock().expect("ports were left");
    loop {
        if let Some(port) = reserved.unused.find(|port| is_free(*port)) {
            return loopback(port);
        }
        let try_lock = |first| Some((first, UdpSocket::bind(loopback(first)).ok()?));
        let (first, lock) = PORTS.step_by(BLOCK.into()).find_map(try_lock).expect("ports are left");
        reserved.locks.push(lock);
        reserved.unused = first..first + BLOCK;
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn no_address_is_handed_out_twice() {
        let first = free_address();
        let second = free_address();
        assert_ne!(first, second);
        TcpListener::bind(first).unwrap();
    }

    #[test]
    fn port_of_a_server_is_not_free() {
        let address = free_address();
        let _server = TcpListener::bind(address).unwrap();
        assert!(!is_free(address.port()));
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn open_probe_does_not_block_its_port() {
        let address = free_address();
        let _kept_by_a_child = probe(address.port()).unwrap();
        TcpListener::bind(address).unwrap();
    }

    #[test]
    fn block_of_an_address_is_locked() {
        let port = free_address().port();
        assert!(UdpSocket::bind(loopback(port - port % BLOCK)).is_err());
    }
}
