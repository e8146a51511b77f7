//! Tests that a child namespace keeps its parent, whatever else the application does with it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use flotilla::config::App;
use flotilla::extractors::Rejection;
use flotilla::prelude::*;
use flotilla::server::ParentNamespace;
use flotilla::testing::{TestClient, TestError};
use serde_json::{Value, json};

use super::short_forms::capture_warnings;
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

fn by_key(io: &Io) -> ParentNamespace {
    io.of_when(async |_name, auth: Value| auth["key"] == "right")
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
            for time in ["before", "between", "after"] {
                parent.child(&format!("/tenant-handled-{time}"));
            }
            io.of("/public").on_connect(async || {}).public();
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
async fn only_a_public_namespace_admits_a_client_that_the_function_refuses() {
    // The admin UI adds handlers to every namespace, and has a namespace of its own.
    let with_admin_ui = |config: &mut Config| {
        config.apps = vec![App::Admin];
        config.admin_ui.password = "correct horse".into();
    };
    let node = start_with("n1", Vec::new(), with_admin_ui, |io| {
        io.of("/named");
        io.of("/handled-before").on_connect(async || {});
        let parent = by_key(io);
        parent.child("/handled-before");
        parent.child("/handled").on_connect(async || {});
        io.of("/public").public().on_connect(async || {});
        io.of("/").on_connect(async || {});
        io.set_state(parent);
    })
    .await;
    node.io().of("/late").on_connect(async || {});
    node.io().of("/late-public").public();
    let children = ["/handled", "/handled-before", "/late", "/named"];
    for name in children {
        assert_eq!(refusal(&node, name).await, "Invalid namespace", "{name}");
        connect(&node, name, "right").await.unwrap();
        assert_eq!(refusal(&node, name).await, "Invalid namespace", "{name}");
    }
    for name in ["/", "/public", "/late-public"] {
        for key in ["right", "wrong"] {
            connect(&node, name, key).await.unwrap();
        }
    }
    assert_ne!(refusal(&node, "/admin").await, "Invalid namespace");
    let found = node.io().state::<ParentNamespace>().children();
    assert_eq!(found.iter().map(NamespaceHandle::name).collect::<Vec<_>>(), children);
}

#[tokio::test]
#[should_panic(expected = r#"neither: /vault; call io.of("/vault").public()"#)]
async fn namespace_with_handlers_that_is_neither_public_nor_a_child_fails_the_start() {
    start(|io| {
        by_key(io);
        io.of("/vault").on("open", async || {});
    })
    .await;
}

#[tokio::test]
#[should_panic(expected = "neither: /news;")]
async fn namespace_of_push_that_is_neither_public_nor_a_child_fails_the_start() {
    let with_push = |config: &mut FullConfig| {
        config.push.address = Some(config.base.listen.address);
        config.base.apps = vec![App::Push];
        config.auth.namespaces = vec!["/news".to_owned()];
        config.auth.secrets = vec!["the-secret-that-signs-the-tokens".into()];
    };
    start_full("n1", Vec::new(), with_push, |io| _ = by_key(io)).await;
}

#[tokio::test]
#[should_panic(expected = "/vault cannot be a child of this parent")]
async fn public_namespace_cannot_become_a_child() {
    start(|io| {
        io.of("/vault").public();
        by_key(io).child("/vault");
    })
    .await;
}

#[tokio::test]
#[should_panic(expected = "/vault is a child of of_when")]
async fn child_cannot_become_public() {
    start(|io| _ = by_key(io).child("/vault").public()).await;
}

#[tokio::test]
async fn late_function_logs_the_namespaces_that_it_closes() {
    let (log, _guard) = capture_warnings();
    let node = start(|io| _ = io.of("/chat").on_connect(async || {})).await;
    by_key(node.io());
    let log = log.text();
    assert!(log.contains("a late call of of_when") && log.contains("/chat"), "{log}");
    assert_eq!(refusal(&node, "/chat").await, "Invalid namespace");
}

#[tokio::test]
async fn public_namespace_keeps_the_guard_of_a_pattern() {
    let node = start(|io| {
        by_key(io);
        io.of("/tenant-before").public();
        by_pattern(io).guard(require_key);
        io.of("/tenant-after").public();
    })
    .await;
    for name in ["/tenant-before", "/tenant-after"] {
        assert_eq!(refusal(&node, name).await, "wrong key");
    }
}

#[tokio::test]
async fn pattern_that_follows_a_function_gives_its_delivery_mode_to_a_declared_child() {
    let with_recovery = |config: &mut FullConfig| config.recovery = Some(RecoveryConfig::default());
    let node = start_full("n1", Vec::new(), with_recovery, |io| {
        by_function(io);
        io.of_pattern("^/positions-").unwrap().delivery(DeliveryMode::Direct);
        io.of("/positions-1");
        io.of("/tenant-1");
    })
    .await;
    // Only a namespace with replicated delivery has recovery, and gives its clients a `pid`.
    for (name, is_replicated) in [("/positions-1", false), ("/tenant-1", true)] {
        let mut client = node.open().await;
        client.ask(name, "").await;
        let response = client.text().await;
        assert!(response.starts_with('0'), "{response}");
        assert_eq!(response.contains(r#""pid""#), is_replicated, "{response}");
    }
}

#[tokio::test]
async fn client_of_an_existing_namespace_can_retry_after_the_function_panics() {
    let is_down = Arc::new(AtomicBool::new(true));
    let node = start(|io| {
        io.set_state(is_down.clone());
        io.of_when(async |_name, _auth| {
            let is_down = Io::current().state::<Arc<AtomicBool>>().load(Ordering::Relaxed);
            assert!(!is_down, "as the test wants");
            true
        });
        io.of("/tenant-1");
    })
    .await;
    let during_outage = connect(&node, "/tenant-1", "right").await;
    assert!(matches!(during_outage, Err(TestError::Disconnected)), "{during_outage:?}");
    assert_eq!(refusal(&node, "/unknown").await, "Invalid namespace");
    is_down.store(false, Ordering::Relaxed);
    connect(&node, "/tenant-1", "right").await.unwrap();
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
