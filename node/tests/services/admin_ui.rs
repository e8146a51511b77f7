//! Tests the application `admin` with the packets that the official page sends.

use std::fs;

use flotilla::apps::admin_ui::{AdminUiConfig, AdminUiMode};
use flotilla::config::{App, Config};
use flotilla::server::{Data, Io, Socket};
use serde_json::{Value, json};

use crate::common::client::Client;
use crate::common::roaming::{receive, send};
use crate::common::{PATIENCE, TestNode, capture_log, start_with, until};

const PASSWORD: &str = r#"{"username":"admin","password":"correct horse"}"#;

fn application(io: &Io) {
    io.of("/").on("join", async |socket: Socket, Data(room): Data<String>| {
        socket.join(room).await.unwrap();
        socket.emit("joined", 1);
    });
}

/// Starts a node with the application `admin`.
async fn start(
    name: &str,
    seeds: Vec<String>,
    change: impl FnOnce(&mut AdminUiConfig),
) -> TestNode {
    let enable = |config: &mut Config| {
        config.apps = vec![App::Admin];
        config.admin_ui.password = "correct horse".into();
        if !config.cluster.seeds.is_empty() {
            // The node joins the cluster of its seed, and forms none of its own.
            config.cluster.bootstrap_expect = 3;
        }
        change(&mut config.admin_ui);
    };
    start_with(name, seeds, enable, application).await
}

async fn start_two() -> [TestNode; 2] {
    start_two_with(|_config| {}).await
}

async fn start_two_with(change_second: impl FnOnce(&mut AdminUiConfig)) -> [TestNode; 2] {
    let first = start("n1", Vec::new(), |_config| {}).await;
    let seeds = vec![first.node.addresses().cluster.to_string()];
    let nodes = [first, start("n2", seeds, change_second).await];
    for node in &nodes {
        until("the link", async || (node.node.peers_up() == 1).then_some(())).await;
    }
    nodes
}

/// Logs in, and returns the client with the id of its login session.
async fn log_in(node: &TestNode) -> (Client, String) {
    let mut admin = node.open().await;
    admin.connect("/admin", PASSWORD).await;
    let session = next(&mut admin, &["session"], |_event| true).await;
    let session = session[1].as_str().unwrap().to_owned();
    (admin, session)
}

/// Returns the next event that has one of these names and for which `holds` is true: its name and
/// its arguments.
async fn next(admin: &mut Client, names: &[&str], holds: impl Fn(&[Value]) -> bool) -> Vec<Value> {
    let search = async {
        loop {
            let text = admin.text().await;
            let event = text.strip_prefix("2/admin,").unwrap_or_else(|| panic!("{text}"));
            let event: Vec<Value> = serde_json::from_str(event).unwrap();
            if names.iter().any(|name| event[0] == *name) && holds(&event) {
                return event;
            }
        }
    };
    let found = tokio::time::timeout(PATIENCE, search).await;
    found.unwrap_or_else(|_| panic!("{names:?} should have come"))
}

async fn refused(node: &TestNode, auth: &str) {
    let mut client = node.open().await;
    client.ask("/admin", auth).await;
    client.expect(r#"4/admin,{"message":"invalid credentials"}"#).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn admins_log_in_with_the_password_and_then_at_any_node() {
    let nodes = start_two().await;
    for auth in [
        "",
        r#"{"sessionId":null}"#,
        r#"{"sessionId":"0123"}"#,
        r#"{"sessionId":7}"#,
        r#"{"username":"admin","password":"wrong horse"}"#,
        r#"{"username":"root","password":"correct horse"}"#,
    ] {
        refused(&nodes[0], auth).await;
    }
    let (_admin, session) = log_in(&nodes[0]).await;
    for node in &nodes {
        let mut again = node.open().await;
        again.connect("/admin", &json!({"sessionId": session}).to_string()).await;
        let config = next(&mut again, &["config"], |_event| true).await;
        let features = config[1]["supportedFeatures"].as_array().unwrap();
        assert!(features.contains(&json!("ALL_EVENTS")), "{features:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn login_is_not_valid_at_a_node_with_another_password() {
    let nodes = start_two_with(|config| config.password = "battery staple".into()).await;
    let (_admin, session) = log_in(&nodes[0]).await;
    refused(&nodes[1], &json!({"sessionId": session}).to_string()).await;
}

#[tokio::test]
async fn command_is_logged_with_the_socket_id_and_without_the_sid() {
    // If ours were the only subscriber, the thread of another test could disable log lines.
    capture_log();
    let file = tempfile::NamedTempFile::new().unwrap();
    let log = tracing_subscriber::fmt().with_ansi(false).with_writer(file.reopen().unwrap());
    let _guard = tracing::subscriber::set_default(log.finish());
    let node = start("n1", Vec::new(), |_config| {}).await;
    let mut client = node.connect().await;
    let (mut admin, _session) = log_in(&node).await;
    admin.send(r#"2/admin,["emit","/",null,"hello",1]"#).await;
    client.expect(r#"2["hello",1]"#).await;
    let log = fs::read_to_string(file.path()).unwrap();
    let line = log.lines().find(|line| line.contains("an admin changes sockets")).unwrap();
    assert!(line.contains("socket=") && !line.contains("sid="), "{line}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn admin_sees_and_changes_the_sockets_of_all_nodes() {
    let nodes = start_two().await;
    let mut early = nodes[1].connect().await;
    let id = early.id.clone();
    until("the socket", async || nodes[0].io().of("/").all_sockets().first().copied()).await;

    let (mut admin, _session) = log_in(&nodes[0]).await;
    let is_early = |socket: &Value| socket["id"] == *id && socket["nsp"] == "/";
    let sockets = next(&mut admin, &["all_sockets"], |event| {
        event[1].as_array().unwrap().iter().any(is_early)
    })
    .await;
    let socket = sockets[1].as_array().unwrap().iter().find(|socket| is_early(socket)).unwrap();
    assert_eq!(socket["transport"], "websocket");
    assert_eq!(socket["rooms"], json!([id]));
    assert_eq!(socket["handshake"]["address"], "127.0.0.1");

    early.send(r#"2["join","red"]"#).await;
    early.expect(r#"2["joined",1]"#).await;
    // These events come in any order, each with the time at its end.
    let names = ["event_received", "event_sent", "room_joined"];
    let mut awaited = vec![
        json!([names[0], "/", id, ["join", "red"]]),
        json!([names[1], "/", id, ["joined", 1]]),
        json!([names[2], "/", "red", id]),
    ];
    while !awaited.is_empty() {
        let is_awaited = |event: &[Value]| awaited.contains(&Value::from(&event[..4]));
        let event = next(&mut admin, &names, is_awaited).await;
        awaited.retain(|awaited| *awaited != Value::from(&event[..4]));
    }

    let late = nodes[1].connect().await;
    next(&mut admin, &["socket_connected"], |event| event[1]["id"] == *late.id).await;

    admin.send(r#"2/admin,["emit","/","red","hello",1,{"a":2}]"#).await;
    early.expect(r#"2["hello",1,{"a":2}]"#).await;
    admin.send(&format!(r#"2/admin,["join","/","blue","{id}"]"#)).await;
    next(&mut admin, &["room_joined"], |event| event[2] == "blue" && event[3] == *id).await;
    admin.send(r#"2/admin,["leave","/","red"]"#).await;
    next(&mut admin, &["room_left"], |event| event[2] == "red" && event[3] == *id).await;
    admin.send(&format!(r#"2/admin,["_disconnect","/",false,"{id}"]"#)).await;
    early.expect("1").await;
    let gone = next(&mut admin, &["socket_disconnected"], |event| event[2] == *id).await;
    assert_eq!(gone[3], "server namespace disconnect");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_node_sends_its_numbers() {
    let nodes = start_two().await;
    let _client = nodes[1].connect().await;
    let (mut admin, _session) = log_in(&nodes[0]).await;
    for (name, namespace) in [("n1", "/admin"), ("n2", "/")] {
        let one = json!({"name": namespace, "socketsCount": 1});
        let stats = next(&mut admin, &["server_stats"], |event| {
            let namespaces = event[1]["namespaces"].as_array().unwrap();
            event[1]["serverId"] == name && namespaces.contains(&one)
        })
        .await;
        assert_eq!(stats[1]["clientsCount"], 1);
        assert_eq!(stats[1]["pollingClientsCount"], 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readonly_admins_in_production_see_only_numbers() {
    let node = start("n1", Vec::new(), |config| {
        config.readonly = true;
        config.mode = AdminUiMode::Production;
    })
    .await;
    let mut client = node.connect().await;
    let (mut admin, _session) = log_in(&node).await;
    let config = next(&mut admin, &["config"], |_event| true).await;
    assert_eq!(config[1], json!({"supportedFeatures": ["AGGREGATED_EVENTS"]}));
    admin.send(r#"2/admin,["_disconnect","/",true]"#).await;
    let names = ["all_sockets", "socket_connected", "event_received", "server_stats"];
    for _ in 0..2 {
        assert_eq!(next(&mut admin, &names, |_event| true).await[0], "server_stats");
    }
    client.send(r#"2["join","red"]"#).await;
    client.expect(r#"2["joined",1]"#).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sockets_have_listeners_only_while_an_admin_looks() {
    let node = start("n1", Vec::new(), |_config| {}).await;
    let client = node.connect().await;
    let socket = until("the socket", async || node.io().of("/").sockets().pop()).await;
    assert_eq!(socket.id().to_string(), client.id);
    let has_listeners = || socket.has_catch_all_listeners();
    assert!(!has_listeners());
    let (admin, _session) = log_in(&node).await;
    until("the listeners", async || has_listeners().then_some(())).await;
    drop(admin);
    until("the end of the recording", async || (!has_listeners()).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_serves_the_page() {
    let page = tempfile::tempdir().unwrap();
    fs::write(page.path().join("index.html"), "<html><head><title>Admin</title>").unwrap();
    let dir = page.path().to_owned();
    let node = start("n1", Vec::new(), |config| config.dir = Some(dir)).await;
    let address = node.node.addresses().listen;
    for path in ["/admin", "/admin/"] {
        let answer = receive(send(address, &format!("GET {path} HTTP/1.1\r\n"), b"").await).await;
        assert_eq!(answer.status, 200, "{answer:?}");
        assert!(answer.body.contains("<title>Admin</title>"), "{answer:?}");
    }
}
