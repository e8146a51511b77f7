//! Tests that a child namespace keeps its parent, whatever else the application does with it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use flotilla::config::App;
use flotilla::extractors::Rejection;
use flotilla::prelude::*;
use flotilla::server::ParentNamespace;
use flotilla::testing::{TestClient, TestError};
use serde_json::{Value, json};

use crate::common::{Notes, TestNode, note, noted, start, start_full, start_with, until};

async fn require_key(Auth(auth): Auth<Value>) -> Result<(), Rejection> {
    if auth["key"] == "right" { Ok(()) } else { Err(Rejection::new("wrong key")) }
}

async fn connect(node: &TestNode, name: &str, key: &str) -> Result<TestClient, TestError> {
    let client = TestClient::builder(node.node.addresses().listen);
    client.namespace(name).auth(json!({"key": key})).connect().await
}

async fn refusal(node: &TestNode, name: &str) -> String {
    match connect(node, name, "wrong").await {
        Err(TestError::Rejected(error)) => error.message,
        other => panic!("{name}: {other:?}"),
    }
}

fn by_function(io: &Io) -> ParentNamespace {
    io.of_when(async |name: String, _| name.starts_with("/tenant-"))
}

fn by_renamed_function(io: &Io) -> ParentNamespace {
    io.of_when(async |name: String, _| name.starts_with("/tenant-"))
}

fn by_pattern(io: &Io) -> ParentNamespace {
    io.of_pattern("^/tenant-").unwrap()
}

#[tokio::test]
async fn declared_child_has_its_parents_guard_and_handlers_in_any_order_of_calls() {
    let declare = |io: &Io, time: &str| {
        io.of(&format!("/tenant-named-{time}"));
        io.of(&format!("/tenant-handled-{time}")).on("own", async |ack: Ack| ack.send(()));
        io.of_recoverable(&format!("/tenant-recoverable-{time}"), RecoveryConfig::default());
    };
    for add_parent in [by_function, by_pattern] {
        let node = start(|io| {
            declare(io, "before");
            let parent = add_parent(io);
            declare(io, "between");
            parent.guard(require_key).on("ping", async |ack: Ack| ack.send("pong"));
            declare(io, "after");
            io.of("/public").on_connect(async || {});
        })
        .await;
        declare(node.io(), "late");
        for time in ["before", "between", "after", "late"] {
            for kind in ["named", "handled", "recoverable"] {
                let name = format!("/tenant-{kind}-{time}");
                assert_eq!(refusal(&node, &name).await, "wrong key", "{name}");
                let mut member = connect(&node, &name, "right").await.unwrap();
                assert_eq!(member.ask::<String>("ping", ()).await.unwrap(), "pong");
                if kind == "handled" {
                    member.ask::<()>("own", ()).await.unwrap();
                }
            }
        }
        connect(&node, "/public", "wrong").await.unwrap();
    }
}

#[tokio::test]
async fn name_or_late_handler_does_not_admit_a_client_that_the_function_refuses() {
    // The admin UI adds handlers to every namespace.
    let with_admin_ui = |config: &mut Config| {
        config.apps = vec![App::Admin];
        config.admin_ui.password = "correct horse".into();
    };
    let node = start_with("n1", Vec::new(), with_admin_ui, |io| {
        io.of_when(async |_name, auth: Value| auth["key"] == "right");
        io.of("/named");
        io.of("/handled").on_connect(async || {});
        io.of("/").on_connect(async || {});
    })
    .await;
    node.io().of("/late").on_connect(async || {});
    for name in ["/named", "/late"] {
        assert_eq!(refusal(&node, name).await, "Invalid namespace");
        connect(&node, name, "right").await.unwrap();
    }
    let mut stranger = connect(&node, "/handled", "wrong").await.unwrap();
    let _member = connect(&node, "/handled", "right").await.unwrap();
    assert!(matches!(stranger.next_event().await, Err(TestError::Disconnected)));
    assert_eq!(refusal(&node, "/handled").await, "Invalid namespace");
    for key in ["right", "wrong"] {
        connect(&node, "/", key).await.unwrap();
    }
}

#[tokio::test]
async fn later_guard_of_a_parent_runs_before_that_of_an_existing_child() {
    let node = start(|io| _ = io.set_state(by_function(io))).await;
    connect(&node, "/tenant-1", "wrong").await.unwrap();
    node.io().of("/tenant-1").guard(async || Err(Rejection::new("the child's")));
    node.io().state::<ParentNamespace>().guard(require_key);
    assert_eq!(refusal(&node, "/tenant-1").await, "wrong key");
}

#[tokio::test]
async fn temporary_failure_of_the_function_closes_the_connection_without_an_error() {
    let is_down = Arc::new(AtomicBool::new(true));
    let node = start(|io| {
        io.set_state(is_down.clone());
        io.try_of_when(async |name: String, _| match &*name {
            _ if Io::current().state::<Arc<AtomicBool>>().load(Ordering::Relaxed) => {
                Err(Rejection::retry("no database"))
            }
            "/unpaid" => Err(Rejection::new("pay first")),
            _ => Ok(true),
        });
    })
    .await;
    let during_outage = connect(&node, "/tenant-1", "right").await;
    assert!(matches!(during_outage, Err(TestError::Disconnected)), "{during_outage:?}");
    is_down.store(false, Ordering::Relaxed);
    connect(&node, "/tenant-1", "right").await.unwrap();
    assert_eq!(refusal(&node, "/unpaid").await, "pay first");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_without_the_child_reaches_it_and_gets_its_server_events_after_a_rename() {
    // Feature level 11 is that of a cluster that still has a node of 0.2.0.
    for level in ["11", "12"] {
        let notes = Notes::default();
        let register = |io: &Io, parent: ParentNamespace| {
            parent.on_server_event("reload", async |event: ServerEvent| {
                note(&Io::current().state::<Notes>(), event.namespace().name());
            });
            io.set_state(parent).set_state(notes.clone());
        };
        let limit = |config: &mut Config| config.cluster.max_feature_level = level.parse().ok();
        let old = start_with("n1", Vec::new(), limit, |io| register(io, by_function(io))).await;
        let seeds = vec![old.node.addresses().cluster.to_string()];
        let join = |config: &mut FullConfig| {
            limit(&mut config.base);
            config.base.cluster.bootstrap_expect = 3;
        };
        let new = start_full("n2", seeds, join, |io| register(io, by_renamed_function(io))).await;
        until("the link", async || (old.node.peers_up() == 1).then_some(())).await;

        let mut member = connect(&old, "/tenant-1", "right").await.unwrap();
        until("the socket", async || new.io().of("/tenant-1").all_sockets().pop()).await;
        new.io().state::<ParentNamespace>().emit("maintenance", ()).await.unwrap();
        assert_eq!(member.next_event().await.unwrap().name(), "maintenance");
        for name in ["/tenant-1", "/other", "/tenant-without-clients"] {
            old.io().of(name).server_side_emit("reload", ()).unwrap();
        }
        assert_eq!(noted(&notes, 2).await, ["/tenant-1", "/tenant-without-clients"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn named_parents_keep_their_children_when_their_order_changes() {
    let register = |io: &Io, kinds: [&'static str; 2]| {
        for kind in kinds {
            let parent = io.of_when(move |name: String, _| std::future::ready(name.contains(kind)));
            parent.named(kind);
            if kind == "tenant" {
                io.set_state(parent);
            }
        }
    };
    let old = start(|io| register(io, ["admin", "tenant"])).await;
    let seeds = vec![old.node.addresses().cluster.to_string()];
    let join = |config: &mut Config| config.cluster.bootstrap_expect = 3;
    let new = start_with("n2", seeds, join, |io| register(io, ["tenant", "admin"])).await;
    let mut admin = connect(&old, "/admin-1", "right").await.unwrap();
    let mut member = connect(&old, "/tenant-1", "right").await.unwrap();
    until("the socket", async || new.io().of("/tenant-1").all_sockets().pop()).await;
    new.io().state::<ParentNamespace>().emit("for tenants", ()).await.unwrap();
    new.io().of("/admin-1").emit("for admins", ()).await.unwrap();
    assert_eq!(member.next_event().await.unwrap().name(), "for tenants");
    assert_eq!(admin.next_event().await.unwrap().name(), "for admins");
}
