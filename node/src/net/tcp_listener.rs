//! Binds TCP ports, and accepts their connections.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;
use std::{fmt, io};

use futures_util::FutureExt as _;
use socket2::SockRef;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tracing::{info, warn};

use crate::util::errors::write_with_causes;
use crate::util::system;

/// How many connections may wait to be accepted. The system reduces this to its own maximum.
const BACKLOG: u32 = i32::MAX as u32;

/// The pause after a failed accept. If no file descriptor is left, it takes a while until one is
/// free again.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Binds a port for clients, workers or operators. After an outage, thousands of clients connect
/// in the same second. If the system's queue is full, a client waits until TCP tries again. So
/// this queue is as long as the system allows (`net.core.somaxconn`). That of
/// [`TcpListener::bind`] holds 128.
///
/// The address `[::]` serves IPv6 and IPv4, or only IPv4 on a machine without IPv6.
pub fn listen(address: SocketAddr) -> Result<TcpListener, ListenError> {
    or_ipv4(address, bind).map_err(|source| ListenError { address, source })
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if is_any_ipv6(address) {
        // The default depends on the system (`net.ipv6.bindv6only`).
        SockRef::from(&socket).set_only_v6(false)?;
    }
    system::allow_rebinding(&socket)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Binds `0.0.0.0` in place of `[::]`, if that fails for another reason than a port in use.
fn or_ipv4<T>(address: SocketAddr, bind: impl Fn(SocketAddr) -> io::Result<T>) -> io::Result<T> {
    match bind(address) {
        Err(error) if is_any_ipv6(address) && error.kind() != io::ErrorKind::AddrInUse => {
            let bound = bind((Ipv4Addr::UNSPECIFIED, address.port()).into())?;
            info!(%address, %error, "machine has no IPv6, the port serves only IPv4");
            Ok(bound)
        }
        bound => bound,
    }
}

fn is_any_ipv6(address: SocketAddr) -> bool {
    address.ip() == Ipv6Addr::UNSPECIFIED
}

/// Binds the port for other nodes, and returns the bound address too. Unlike [`listen`], it
/// accepts a host name.
pub(crate) async fn bind_cluster_port(address: &str) -> io::Result<(SocketAddr, TcpListener)> {
    let listener = match address.parse() {
        Ok(address) if is_any_ipv6(address) => listen(address)?,
        _ => TcpListener::bind(address).await?,
    };
    Ok((listener.local_addr()?, listener))
}

/// Accepts the connections of one port, and survives failures to accept.
pub(crate) struct Acceptor {
    listener: TcpListener,
    /// Who connects to the port, for the log.
    port: &'static str,
    is_failing: bool,
}

impl Acceptor {
    pub(crate) fn new(listener: TcpListener, port: &'static str) -> Self {
        Self { listener, port, is_failing: false }
    }

    /// Waits for the next connection. Warns only of the first failure in a row. Cancel-safe.
    pub(crate) async fn accept(&mut self) -> (TcpStream, SocketAddr) {
        loop {
            match accept(&self.listener).await {
                Ok(accepted) => {
                    self.is_failing = false;
                    return accepted;
                }
                Err(error) => {
                    if !std::mem::replace(&mut self.is_failing, true) {
                        warn!(port = self.port, %error, "could not accept a connection");
                    }
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Returns a connection that the system has accepted already.
    pub(crate) fn accept_waiting(&self) -> Option<(TcpStream, SocketAddr)> {
        accept(&self.listener).now_or_never()?.ok()
    }
}

/// Accepts the next stream and disables Nagle's delay, because packets are small and must be sent
/// at once. Cancel-safe.
async fn accept(listener: &TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
    let (stream, address) = listener.accept().await?;
    // This fails if the stream has already ended. The first read then reports it.
    let _ = stream.set_nodelay(true);
    // At `[::]`, the system reports a client with IPv4 as `::ffff:192.0.2.1`.
    let ip = address.ip().to_canonical();
    let address = if ip.is_ipv4() { SocketAddr::new(ip, address.port()) } else { address };
    Ok((stream, address))
}

/// The node cannot listen on an address for clients, workers or operators.
#[derive(thiserror::Error)]
#[error("cannot listen on {address}; {}", listen_advice(.source))]
pub struct ListenError {
    pub address: SocketAddr,
    pub source: io::Error,
}

impl fmt::Debug for ListenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_with_causes(self, f)
    }
}

impl From<ListenError> for io::Error {
    fn from(error: ListenError) -> Self {
        error.source
    }
}

/// Returns what an operator can do if a program cannot listen on an address.
pub(crate) fn listen_advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrInUse => "stop the process that listens there, or set another address",
        io::ErrorKind::PermissionDenied => "set a port of 1024 or higher",
        _ => "set an address of this machine",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::dns;

    /// Nobody accepts connections in this test. The system drops attempts to connect when the
    /// queue is full.
    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn many_clients_fit_into_the_queue() {
        let allowed = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap();
        let count = allowed.trim().parse::<usize>().unwrap().min(400);
        let listener = listen("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.local_addr().unwrap();
        let connecting = (0..count).map(|_| TcpStream::connect(address));
        let connected = futures_util::future::try_join_all(connecting);
        let connected = tokio::time::timeout(Duration::from_secs(30), connected).await;
        assert_eq!(connected.expect("all fit").unwrap().len(), count);
    }

    #[tokio::test]
    async fn port_at_all_addresses_serves_both_families() {
        let has_ipv6 = bind("[::1]:0".parse().unwrap()).is_ok();
        let (_, for_nodes) = bind_cluster_port("[::]:0").await.unwrap();
        for listener in [listen("[::]:0".parse().unwrap()).unwrap(), for_nodes] {
            let port = listener.local_addr().unwrap().port();
            for host in std::iter::once("127.0.0.1").chain(has_ipv6.then_some("::1")) {
                let client = TcpStream::connect((host, port)).await.unwrap();
                assert_eq!(accept(&listener).await.unwrap().1, client.local_addr().unwrap());
            }
        }
    }

    #[test]
    fn only_a_port_at_all_addresses_falls_back_to_ipv4() {
        let bound = |address: &str, failure: io::ErrorKind| {
            let bind = |at: SocketAddr| if at.is_ipv4() { Ok(at) } else { Err(failure.into()) };
            or_ipv4(address.parse().unwrap(), bind).ok().map(|at| at.to_string())
        };
        assert_eq!(bound("[::]:80", io::ErrorKind::Unsupported).as_deref(), Some("0.0.0.0:80"));
        assert_eq!(bound("[::]:80", io::ErrorKind::AddrInUse), None);
        assert_eq!(bound("[::1]:80", io::ErrorKind::Unsupported), None);
    }

    #[tokio::test]
    async fn streams_have_no_nagle_delay() {
        let (address, listener) = bind_cluster_port("127.0.0.1:0").await.unwrap();
        let (accepted, dialled) =
            tokio::join!(accept(&listener), async { dns::connect(&address.to_string()).await });
        assert!(accepted.unwrap().0.nodelay().unwrap());
        assert!(dialled.unwrap().nodelay().unwrap());
    }

    #[tokio::test]
    async fn every_address_of_a_name_is_tried() {
        // The name may also have an IPv6 address, at which nobody listens.
        let (address, _listener) = bind_cluster_port("127.0.0.1:0").await.unwrap();
        let name = format!("localhost:{}", address.port());
        assert_eq!(dns::connect(&name).await.unwrap().peer_addr().unwrap(), address);
        assert!(dns::resolve(&name).await.unwrap().contains(&address.to_string()));
    }
}
