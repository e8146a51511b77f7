//! Tests the frames with which workers read and set sessions, and filter by them.

use serde_json::json;

use super::placement::start_two;
use super::raw_worker::RawWorker;

#[tokio::test]
async fn worker_sets_a_session_and_filters_by_it_in_one_message() {
    let nodes = start_two(None).await;
    let mut worker = RawWorker::open(&nodes[0]).await;
    let (mut outsider, _) = worker.serve(&nodes[0]).await;
    for (node, team) in nodes.iter().zip([7, 8]) {
        let (mut client, socket) = worker.serve(node).await;
        let filter = json!({"team": team});
        worker
            .send([
                json!(["set_session", socket, filter, []]),
                json!(["where", filter, "emit", "/", [], [], ["for the team"], 0, 0, 0, 0]),
            ])
            .await;
        client.expect(r#"2["for the team"]"#).await;
        worker.expect(json!(["session", socket, filter])).await;

        worker.send([json!(["where", filter, "fetch", "/", [], [], 1])]).await;
        let rows = worker.take("sockets").await[2].take();
        assert_eq!(rows.as_array().unwrap().len(), 1, "{rows}");
        assert_eq!((&rows[0]["id"], &rows[0]["session"]), (&json!(client.id), &filter));

        worker.send([json!(["where", filter, "sockets_disconnect", "/", [], [], false])]).await;
        client.expect("1").await;
        worker.take("disconnected").await;
        drop(client);
        worker.take("closed").await;
    }
    worker.send([json!(["emit", "/", [], [], ["for all"], 0, 0, 0, 0])]).await;
    outsider.expect(r#"2["for all"]"#).await;
}

#[tokio::test]
async fn session_that_is_set_before_accept_reaches_the_next_worker() {
    let nodes = start_two(None).await;
    for node in &nodes {
        let mut old = RawWorker::open(&nodes[0]).await;
        let mut client = node.open().await;
        client.ask("/", "").await;
        let socket = old.take("connect").await[1].take();
        old.send([json!(["set_session", socket, {"user": "7"}, []]), json!(["accept", socket])])
            .await;
        old.take("connected").await;
        old.send([]).await;
        client.accepted().await;
        nodes[1].io().of("/").session(json!({"user": "7"})).emit("from Rust", ()).await.unwrap();
        client.expect(r#"2["from Rust"]"#).await;
        drop(old);

        let mut new = RawWorker::open(&nodes[0]).await;
        let connect = new.take("connect").await;
        assert_eq!(connect[10], json!({"user": "7"}));
        new.send([json!(["refuse", connect[1], {"message": "no"}])]).await;
        client.expect("1").await;
        drop(client);
        new.take("disconnected").await;
        new.take("closed").await;
        new.send([]).await;
        super::gauge(node, "worker_sockets", 0).await;
    }
}

#[tokio::test]
async fn warning_has_the_code_and_names_the_socket_of_a_refused_write() {
    let nodes = start_two(None).await;
    let mut worker = RawWorker::open(&nodes[0]).await;
    let mut clients = Vec::new();
    for node in &nodes {
        let (client, socket) = worker.serve(node).await;
        clients.push(client);
        let half = "x".repeat(40_000);
        worker.send([json!(["set_session", socket, {"a": half}, []])]).await;
        worker.take("session").await;
        // The state refuses the first of these writes, and the agent the second.
        for text in [half.clone(), half.repeat(2)] {
            worker.send([json!(["set_session", socket, {"b": text}, []])]).await;
            let message = "a session was not set: the session would exceed session.max_bytes";
            worker.expect(json!(["warning", message, "SessionTooLarge", 0, socket])).await;
        }
        worker.send([json!(["join", socket, [half]])]).await;
        let warning = worker.take("warning").await;
        assert_eq!((&warning[2], &warning[4]), (&json!("RoomNameTooLong"), &json!(0)));
        worker.expect(json!(["disconnected", socket, "server namespace disconnect"])).await;
    }
}

/// Each write has an effect for all sockets of the connection, which may be thousands.
#[tokio::test]
async fn middleware_that_sets_the_same_values_in_another_namespace_writes_nothing() {
    let nodes = start_two(None).await;
    let (mut worker, mut client) = (RawWorker::open(&nodes[0]).await, nodes[0].open().await);
    let mut revisions = Vec::new();
    for (name, team) in [("/a", 7), ("/b", 7), ("/c", 8)] {
        client.ask(name, "").await;
        let socket = worker.allow_namespace().await;
        let set = json!(["set_session", socket, {"team": team}, ["absent"]]);
        worker.send([set, json!(["accept", socket])]).await;
        while worker.next_frame().await[0] != "connected" {}
        worker.send([]).await;
        client.accepted().await;
        let namespace = nodes[0].io().of(name);
        let session = namespace.sockets()[0].session();
        assert_eq!(session.value("team"), team);
        revisions.push(session.revision());
    }
    assert!(revisions[0] == revisions[1] && revisions[1] != revisions[2], "{revisions:?}");
}
