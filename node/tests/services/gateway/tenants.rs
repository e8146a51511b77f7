//! Tests nodes that have both workers and parent namespaces in Rust.

use flotilla::extractors::Rejection;
use flotilla::prelude::*;
use flotilla::testing::{TestClient, TestError};
use serde_json::json;

use super::raw_worker::RawWorker;
use super::with_gateway;
use crate::common::{TestNode, start_with};

async fn connect(node: &TestNode, name: &str) -> Result<TestClient, TestError> {
    TestClient::builder(node.node.addresses().listen).namespace(name).connect().await
}

#[tokio::test]
async fn emit_of_a_worker_leaves_a_child_to_its_rust_parent() {
    for is_pattern in [true, false] {
        let register = move |io: &Io| {
            let parent = if is_pattern {
                io.of_pattern("^/tenant-").unwrap()
            } else {
                io.of_when(async |name: String, _| name.starts_with("/tenant-"))
            };
            parent.guard(async || Err(Rejection::new("members only")));
        };
        let first = start_with("n1", Vec::new(), with_gateway, register).await;
        let mut worker = RawWorker::open(&first).await;
        worker.send([json!(["emit", "/tenant-1", [], [], ["vote"], 0, 0, 7, 0])]).await;
        worker.expect(json!(["answered", 7, true])).await;
        match connect(&first, "/tenant-1").await {
            Err(TestError::Rejected(error)) => assert_eq!(error.message, "members only"),
            other => panic!("{other:?}"),
        }

        // The worker still checks the clients of other names. Its socket on the second node makes
        // the first node create `/chat` before it has a client there.
        let seeds = vec![first.node.addresses().cluster.to_string()];
        let join = |config: &mut Config| {
            with_gateway(config);
            config.cluster.bootstrap_expect = 3;
        };
        let second = start_with("n2", seeds, join, register).await;
        let mut clients = Vec::new();
        for node in [&second, &first] {
            let accept = async {
                let socket = worker.allow_namespace().await;
                worker.send([json!(["accept", socket])]).await;
                worker.expect(json!(["connected", socket])).await;
                worker.send([]).await;
            };
            let (client, ()) = tokio::join!(connect(node, "/chat"), accept);
            clients.push(client.unwrap());
        }
        drop(clients);
    }
}
