//! The namespace of the demo page: the relay's events with recovery, users, teams, the state of the
//! nodes, and a ticker that shows whether a client misses anything.

use std::net::SocketAddr;
use std::time::Duration;

use serde::Serialize;
use serde_json::json;

use super::{ErrorAck, Parsed, answer_session, refuse, reply, serve};
use crate::adapter::RecoveryConfig;
use crate::raft::Status;
use crate::server::auth::Credentials;
use crate::server::{Ack, Data, EmitError, Io, NamespaceHandle, Socket};
use crate::state::{Target, USER_KEY};
use crate::util::random;

const NAMESPACE: &str = "/relay-demo";

const TICK_INTERVAL: Duration = Duration::from_millis(250);

/// Each node numbers its own ticks. So the numbers of the other nodes go on while one fails.
#[derive(Serialize)]
struct Tick {
    node: String,
    /// `host:port` for clients. A page learns from it where to go when its own node fails.
    address: String,
    /// The numbers of one series have no gap.
    series: u32,
    number: u64,
}

#[derive(Serialize)]
struct Member {
    name: String,
    up: bool,
    votes: bool,
    leader: bool,
    /// Whether this is the node that answers.
    own: bool,
}

/// Registers the namespace and starts the ticker. `listen` is this node's address for clients.
pub(crate) fn register(io: &Io, listen: SocketAddr) {
    let namespace = io.of_recoverable(NAMESPACE, RecoveryConfig::default());
    serve(&namespace);
    namespace
        .on("team", async |socket: Socket, team: Parsed<String>, ack: Ack| match team {
            Ok(Data(team)) => answer_session(socket.session().set("team", team), ack).await,
            Err(error) => refuse(ack, &error),
        })
        .on("user", async |socket: Socket, user: Parsed<String>, ack: Ack| match user {
            Ok(_) if requires_token(&socket) => {
                let message = "the token says who the user is".to_owned();
                reply(ack, &ErrorAck { error: "Forbidden", message });
            }
            Ok(Data(user)) => answer_session(socket.session().set(USER_KEY, user), ack).await,
            Err(error) => refuse(ack, &error),
        })
        .on("exists", async |io: Io, name: Parsed<String>, ack: Ack| match name {
            Ok(Data(name)) => reply(ack, &(has_socket(&io, &name),)),
            Err(error) => refuse(ack, &error),
        })
        .on("nodes", async |io: Io, ack: Ack| reply(ack, &(members(&io),)));
    io.cluster().spawn(run_ticker(io.clone(), namespace, listen));
}

/// Whether a message for this name has a recipient, also one that may still recover its socket.
fn has_socket(io: &Io, name: &str) -> bool {
    let filter = json!({"username": name}).try_into().ok();
    io.cluster().view().selects_any(NAMESPACE, &Target { filter, ..Target::default() })
}

/// False under `flotilla dev`, which checks tokens but also admits clients without one.
fn requires_token(socket: &Socket) -> bool {
    let no_token = Credentials { auth: None, headers: &[] };
    socket.io().tokens().is_some_and(|tokens| tokens.checks(NAMESPACE, no_token))
}

/// The members of the cluster, as this node sees them.
fn members(io: &Io) -> Vec<Member> {
    let (cluster, raft) = (io.cluster(), io.cluster().raft());
    let leader = raft.leader().filter(|_| raft.current_status() != Status::Fenced);
    let members = raft.members().into_iter().map(|member| {
        let own = member.node == raft.node_id();
        let up = own || cluster.is_connected_to(member.node);
        let leader = up && leader == Some(member.node);
        Member { name: member.name, up, votes: member.votes, leader, own }
    });
    members.collect()
}

/// Emits ticks while the namespace has a socket, also one whose client is away.
async fn run_ticker(io: Io, namespace: NamespaceHandle, listen: SocketAddr) {
    let raft = io.cluster().raft();
    let (mut series, mut number) = (new_series(), 1);
    loop {
        tokio::time::sleep(TICK_INTERVAL).await;
        let has_sockets = raft.read_state(|state| state.namespaces().any(|name| name == NAMESPACE));
        if !has_sockets || raft.current_status() != Status::Ready {
            continue;
        }
        let own = raft.members().into_iter().find(|member| member.node == raft.node_id());
        let Some(own) = own else { continue };
        let address = client_address(listen, &own.address);
        match namespace.emit("tick", Tick { node: own.name, address, series, number }).await {
            Ok(()) => number += 1,
            // The tick may have been delivered or not. Neither number would be right for the next.
            Err(EmitError::Timeout) => (series, number) = (new_series(), 1),
            // The tick is never delivered, so the next one gets its number.
            Err(_) => {}
        }
    }
}

fn new_series() -> u32 {
    let mut bytes = [0; 4];
    random::fill(&mut bytes);
    u32::from_ne_bytes(bytes)
}

/// A node that listens on all its addresses names the host by which its peers know it.
fn client_address(listen: SocketAddr, cluster_address: &str) -> String {
    match cluster_address.rsplit_once(':') {
        Some((host, _)) if listen.ip().is_unspecified() => format!("{host}:{}", listen.port()),
        _ => listen.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_for_clients_is_never_unspecified() {
        let address = |listen: &str, cluster| client_address(listen.parse().unwrap(), cluster);
        assert_eq!(address("127.0.0.1:3002", "10.0.0.2:5001"), "127.0.0.1:3002");
        assert_eq!(address("0.0.0.0:3001", "n2.example:5001"), "n2.example:3001");
        assert_eq!(address("[::]:3001", "[fd00::2]:5001"), "[fd00::2]:3001");
    }
}
