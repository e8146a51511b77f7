//! Passes the connections of one port on to the nodes of `dev --nodes`, like a TCP load balancer.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::io::copy_bidirectional;
use tokio::net::TcpStream;

use super::node_process::NodeProcess;
use crate::config::DevMember;
use crate::node::Port;
use crate::program::terminal::print_warnings;

/// The pause after a failed `accept`, as without free files.
const ACCEPT_RETRY: Duration = Duration::from_secs(1);

/// Which of the ready nodes gets a connection.
#[derive(Clone, Copy)]
pub(in crate::program) enum Spread {
    InTurn,
    /// For commands that send several requests to one node.
    First,
}

/// Returns only if there is no `port`. The limit of open files bounds the connections.
pub(in crate::program) async fn forward(
    port: Option<&Port>,
    nodes: &[NodeProcess],
    address_of: fn(&DevMember) -> SocketAddr,
    spread: Spread,
) {
    let Some(port) = port else { return };
    let mut connections = FuturesUnordered::new();
    let mut turn = 0;
    loop {
        let client = accept(port, &mut connections).await;
        // A node that is not ready comes last. Its answer tells the client why.
        let (mut order, unready): (Vec<_>, Vec<_>) = nodes.iter().partition(|it| it.is_ready());
        if let (Spread::InTurn, ready @ 1..) = (spread, order.len()) {
            order.rotate_left(turn % ready);
            turn = turn.wrapping_add(1);
        }
        let targets = order.into_iter().chain(unready).map(|node| address_of(&node.member));
        connections.push(pass_on(client, targets.collect()));
    }
}

/// Serves the `connections` until the next client comes.
pub(in crate::program) async fn accept<F: Future>(
    Port { listener, address }: &Port,
    connections: &mut FuturesUnordered<F>,
) -> TcpStream {
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            Some(_) = connections.next() => continue,
        };
        match accepted {
            Ok((client, _)) => return client,
            Err(error) => {
                print_warnings(&[format!("cannot accept a connection at {address}: {error}")]);
            }
        }
        tokio::select! {
            () = tokio::time::sleep(ACCEPT_RETRY) => {}
            Some(_) = connections.next() => {}
        }
    }
}

/// Connects the client to the first of `targets` that listens. An error closes both sides, and
/// the client or the node reports that.
async fn pass_on(mut client: TcpStream, targets: Vec<SocketAddr>) -> std::io::Result<()> {
    let mut node = TcpStream::connect(&*targets).await?;
    client.set_nodelay(true)?;
    node.set_nodelay(true)?;
    copy_bidirectional(&mut client, &mut node).await.map(drop)
}
