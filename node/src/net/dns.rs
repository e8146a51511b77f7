//! Resolves names that have several addresses: a node with IPv4 and IPv6, or one name for all
//! nodes of a service.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::select_ok;
use futures_util::stream::FuturesUnordered;
use tokio::net::{TcpStream, lookup_host};

/// If an address has not answered after this time, the next one is tried, too.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(150);

const REDIAL_INTERVAL: Duration = Duration::from_millis(250);

/// Limits the sockets of one dial. The oldest attempts go on.
const MAX_ATTEMPTS: usize = 16;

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
///
/// Opens more sockets while it gets no response, because a node must reach the leader within the
/// stall grace after a cut. TCP itself repeats its first segment only once a second.
pub(super) async fn connect(address: &str) -> io::Result<TcpStream> {
    let addresses: Vec<SocketAddr> = lookup_host(address).await?.collect();
    first_result(|| connect_to_any(&addresses)).await
}

/// Starts a further attempt after each [`REDIAL_INTERVAL`], without giving up the earlier ones.
async fn first_result<F: Future>(mut attempt: impl FnMut() -> F) -> F::Output {
    let mut attempts = FuturesUnordered::new();
    loop {
        if attempts.len() < MAX_ATTEMPTS {
            attempts.push(attempt());
        }
        if let Ok(Some(result)) = tokio::time::timeout(REDIAL_INTERVAL, attempts.next()).await {
            return result;
        }
    }
}

async fn connect_to_any(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let addresses = (0..).zip(addresses.iter().copied());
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

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn dial_succeeds_soon_after_a_cut_and_keeps_a_slow_attempt() {
        let ms = Duration::from_millis;
        for (cut, round_trip, expected) in [(1100, 10, 1260), (0, 900, 900)] {
            let start = Instant::now();
            let attempt = || async move {
                sleep(if start.elapsed() < ms(cut) { ms(60_000) } else { ms(round_trip) }).await;
            };
            first_result(attempt).await;
            assert_eq!(start.elapsed(), ms(expected));
        }
    }
}
