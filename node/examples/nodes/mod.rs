//! Tells the example pages the addresses of their own node and of the other nodes.

use std::net::SocketAddr;

use flotilla::prelude::*;
use flotilla::socketio::from_ack;

/// Answers the event `nodes` with the listen address of this node, and a list of the listen
/// addresses of the other nodes.
pub(crate) fn tell_pages(node: &Node) {
    let own = node.addresses().listen;
    let namespace = node.io().of("/");
    namespace.on_server_event("address", move |event: ServerEvent| async move {
        event.answer(own).expect("an address is JSON");
    });
    namespace.on("nodes", move |io: Io, ack: Ack| async move {
        let answers = match io.server_side_emit_with_ack("address", ()).await {
            Ok(answers) | Err(AckError::Partial { answers }) => answers,
            Err(_) => Vec::new(),
        };
        let others = answers.iter().filter_map(|answer| from_ack::<SocketAddr>(answer).ok());
        let mut others: Vec<SocketAddr> = others.collect();
        others.sort();
        ack.send(&(own, others)).expect("addresses are JSON");
    });
}
