//! Resolves names that have several addresses: a node with IPv4 and IPv6, or one name for all
//! nodes of a service.

use std::io;
use std::time::Duration;

use futures_util::future::select_ok;
use tokio::net::{TcpStream, lookup_host};

/// If an address has not answered after this time, the next one is tried, too.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(150);

/// Returns all addresses that `host:port` has now.
pub(super) async fn resolve(address: &str) -> io::Result<Vec<String>> {
    let mut addresses: Vec<_> =
        lookup_host(address).await?.map(|found| found.to_string()).collect();
    addresses.sort_unstable();
    addresses.dedup();
    Ok(addresses)
}

/// Opens a stream to the first address that answers, without Nagle's delay, which would make raft
/// thirty times slower.
pub(super) async fn connect(address: &str) -> io::Result<TcpStream> {
    let addresses = (0..).zip(lookup_host(address).await?);
    let attempts = addresses.map(|(index, address)| {
        Box::pin(async move {
            if index > 0 {
                tokio::time::sleep(NEXT_ADDRESS_DELAY * index).await;
            }
            TcpStream::connect(address).await
        })
    });
    let attempts: Vec<_> = attempts.collect();
    if attempts.is_empty() {
        return Err(io::Error::new(io::ErrorKind::NotFound, "the name has no address"));
    }
    let (stream, _others) = select_ok(attempts).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}
