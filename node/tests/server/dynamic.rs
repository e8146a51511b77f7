//! Tests dynamic namespaces: a node creates them when a client connects, and removes them after
//! their last socket has left.

use std::sync::{Arc, Mutex};

use flotilla::config::{Config, DeliveryMode};
use flotilla::server::{Ack, ConnectError, Data, Io, NamespaceHandle, ParentNamespace, Socket};
use serde_json::{Value, json};

use crate::common::client::Client;
use crate::common::{TestNode, spawn, start, start_three, start_with, until};

type Names = Arc<Mutex<Vec<String>>>;

async fn start_tidy(register: impl FnOnce(&Io)) -> TestNode {
    let tidy = |config: &mut Config| config.socketio.cleanup_empty_child_namespaces = true;
    start_with("n1", Vec::new(), tidy, register).await
}

fn watch_new(io: &Io) -> Names {
    let names = Names::default();
    let noted = names.clone();
    io.on_new_namespace(move |namespace| noted.lock().unwrap().push(namespace.name().to_owned()));
    names
}

async fn in_namespace(node: &TestNode, name: &str) -> Client {
    let mut client = node.open().await;
    client.connect(name, "").await;
    client
}

async fn refused(node: &TestNode, name: &str, auth: &str) {
    let mut client = node.open().await;
    client.ask(name, auth).await;
    client.expect(&format!(r#"4{name},{{"message":"Invalid namespace"}}"#)).await;
}

#[tokio::test]
async fn pattern_makes_a_namespace_for_each_name_that_it_matches() {
    let node = start(|io: &Io| {
        io.of_pattern(r"^/dynamic-\d+$")
            .unwrap()
            .with(async |socket: Socket| match socket.namespace_name() {
                "/dynamic-13" => Err(ConnectError::with_data("unlucky", json!([13]))),
                _ => Ok(()),
            })
            .on_connect(async |socket: Socket| {
                socket.emit("name", socket.namespace_name());
            })
            .on("ping", async |ack: Ack| ack.send(()).unwrap());
    })
    .await;
    let names = watch_new(node.io());
    for name in ["/dynamic-1", "/dynamic-101"] {
        let mut client = in_namespace(&node, name).await;
        client.expect(&format!(r#"2{name},["name","{name}"]"#)).await;
        client.send(&format!(r#"2{name},0["ping"]"#)).await;
        client.expect(&format!("3{name},0[]")).await;
    }
    let mut client = node.open().await;
    client.ask("/dynamic-13", "").await;
    client.expect(r#"4/dynamic-13,{"message":"unlucky","data":[13]}"#).await;
    for name in ["/dynamic-", "/dynamic-1x", "/other"] {
        refused(&node, name, "").await;
    }
    let made = ["/dynamic-1", "/dynamic-101", "/dynamic-13"];
    assert_eq!(*names.lock().unwrap(), made);
    let namespaces = node.io().namespaces();
    assert_eq!(namespaces.iter().map(|namespace| namespace.name()).collect::<Vec<_>>(), made);
    assert!(node.io().of_pattern("(").is_err());
}

#[tokio::test]
async fn predicates_get_name_and_auth_and_the_first_match_wins() {
    fn mark(parent: &ParentNamespace, mark: &'static str) {
        parent.on_connect(move |socket: Socket| {
            socket.emit("parent", mark);
            async {}
        });
    }
    let node = start(|io: &Io| {
        mark(
            &io.of_when(async |name: String, auth: Value| {
                // The predicate can wait. The next one runs only after it has returned.
                tokio::task::yield_now().await;
                name.starts_with("/a") && auth["key"] == "right"
            }),
            "first",
        );
        mark(&io.of_when(async |_, _| panic!("as the test wants")), "panics");
        mark(&io.of_pattern("^/a").unwrap(), "second");
        mark(&io.of_pattern("^/ab").unwrap(), "third");
    })
    .await;
    for (name, auth, parent) in [
        ("/a1", r#"{"key":"right"}"#, "first"),
        ("/a2", r#"{"key":"wrong"}"#, "second"),
        ("/ab", "", "second"),
        ("/a1", r#"{"key":"right"}"#, "first"),
    ] {
        let mut client = node.open().await;
        client.connect(name, auth).await;
        client.expect(&format!(r#"2{name},["parent","{parent}"]"#)).await;
    }
    refused(&node, "/b", r#"{"key":"right"}"#).await;
    // The predicate decides for each client, and a later parent cannot admit one to its child.
    refused(&node, "/a1", r#"{"key":"wrong"}"#).await;
}

#[tokio::test]
async fn concurrent_connects_create_one_namespace() {
    const COUNT: usize = 30;
    let node = start_tidy(|io: &Io| {
        io.of_when(async |_name: String, _auth: Value| {
            tokio::task::yield_now().await;
            true
        })
        .on("ping", async |ack: Ack| ack.send(()).unwrap());
    })
    .await;
    let names = watch_new(node.io());
    let address = node.node.addresses().listen;
    let connecting: Vec<_> = (0..COUNT)
        .map(|_| {
            spawn(async move {
                let mut client = Client::open(address).await;
                client.connect("/same", "").await;
                client
            })
        })
        .collect();
    let mut clients = Vec::new();
    for client in connecting {
        clients.push(client.await.unwrap());
    }
    assert_eq!(*names.lock().unwrap(), ["/same"]);
    assert_eq!(node.io().of("/same").sockets().len(), COUNT);
    node.io().of("/same").emit("all", ()).await.unwrap();
    for client in &mut clients {
        client.expect(r#"2/same,["all"]"#).await;
    }
}

#[tokio::test]
async fn children_are_removed_after_their_last_socket_and_can_return() {
    let node = start_tidy(|io: &Io| {
        io.of("/static").on("ping", async |ack: Ack| ack.send(()).unwrap());
        io.of_pattern("^/dynamic-").unwrap().with(async |socket: Socket| {
            match socket.auth::<Value>().unwrap()["out"].as_bool() {
                Some(true) => Err(ConnectError::new("out")),
                _ => Ok(()),
            }
        });
    })
    .await;
    let io = node.io();
    let names = watch_new(io);
    let is_gone = |name| until("the end", async move || (!io.has_namespace(name)).then_some(()));

    for round in 1..=3 {
        let mut first = in_namespace(&node, "/dynamic-1").await;
        let second = in_namespace(&node, "/dynamic-1").await;
        drop(second);
        let namespace = io.of("/dynamic-1");
        until("one to leave", async || (namespace.sockets().len() == 1).then_some(())).await;
        assert!(io.has_namespace("/dynamic-1"));
        first.send("1/dynamic-1,").await;
        is_gone("/dynamic-1").await;
        assert_eq!(names.lock().unwrap().len(), round);
        // A handle of the removed namespace reaches the sockets of a new one with the same name.
        let mut third = in_namespace(&node, "/dynamic-1").await;
        namespace.emit("after", round).await.unwrap();
        third.expect(&format!(r#"2/dynamic-1,["after",{round}]"#)).await;
        namespace.direct().emit("direct", round).await.unwrap();
        third.expect(&format!(r#"2/dynamic-1,["direct",{round}]"#)).await;
        drop(third);
        is_gone("/dynamic-1").await;
        names.lock().unwrap().pop();
    }

    // Middleware refuses the only client.
    let mut client = node.open().await;
    client.ask("/dynamic-2", r#"{"out":true}"#).await;
    client.expect(r#"4/dynamic-2,{"message":"out"}"#).await;
    is_gone("/dynamic-2").await;
    // The application disconnects the only client.
    let mut client = in_namespace(&node, "/dynamic-3").await;
    io.of("/dynamic-3").disconnect_sockets(false).await.unwrap();
    client.expect("1/dynamic-3,").await;
    is_gone("/dynamic-3").await;
    // A namespace that the application has created itself is not removed.
    drop(in_namespace(&node, "/static").await);
    let left = io.of("/static");
    until("the socket to leave", async || left.fetch_sockets().is_empty().then_some(())).await;
    assert!(io.has_namespace("/static"));
}

#[tokio::test]
async fn children_stay_unless_cleanup_is_enabled() {
    let node = start(|io: &Io| {
        io.of_pattern("^/dynamic-").unwrap();
    })
    .await;
    drop(in_namespace(&node, "/dynamic-1").await);
    let child = node.io().of("/dynamic-1");
    until("the socket to leave", async || child.fetch_sockets().is_empty().then_some(())).await;
    assert!(node.io().has_namespace("/dynamic-1"));
}

#[tokio::test]
async fn parents_reach_all_their_children() {
    let (give, mut parents) = tokio::sync::mpsc::channel(1);
    let node = start(move |io: &Io| {
        let parent = io.of_pattern("^/n[0-9]$").unwrap();
        parent.delivery(DeliveryMode::Direct).on_connect(async |socket: Socket| {
            socket.join(format!("room of {}", socket.namespace_name())).await.unwrap();
            socket.emit("ready", ());
        });
        give.try_send(parent).unwrap();
        io.of("/other");
    })
    .await;
    let parent = parents.recv().await.unwrap();
    parent.emit("nobody yet", ()).await.unwrap();
    let mut clients = Vec::new();
    for name in ["/n1", "/n2", "/other"] {
        clients.push((name, in_namespace(&node, name).await));
    }
    for (name, client) in &mut clients[..2] {
        client.expect(&format!(r#"2{name},["ready"]"#)).await;
    }
    let children: Vec<_> = parent.children();
    let names: Vec<_> = children.iter().map(NamespaceHandle::name).collect();
    assert_eq!(names, ["/n1", "/n2"]);
    parent.emit("all", 1).await.unwrap();
    parent.to("room of /n2").emit("two", 2).await.unwrap();
    parent.except("room of /n2").emit("one", 1).await.unwrap();
    parent.operator().local().volatile().compress(true).emit("local", ()).await.unwrap();
    assert!(parent.emit("connect", ()).await.is_err());
    let wanted: [&[&str]; 2] = [
        &[r#"["all",1]"#, r#"["one",1]"#, r#"["local"]"#],
        &[r#"["all",1]"#, r#"["two",2]"#, r#"["local"]"#],
    ];
    for ((name, client), wanted) in clients.iter_mut().zip(wanted) {
        for event in wanted {
            client.expect(&format!("2{name},{event}")).await;
        }
    }
    // `/other` is not a child of the parent, so its client has received nothing before this event.
    node.io().of("/other").emit("own", ()).await.unwrap();
    clients[2].1.expect(r#"2/other,["own"]"#).await;
}

#[tokio::test]
async fn namespace_of_the_application_is_a_child_if_the_pattern_matches() {
    let (give, mut parents) = tokio::sync::mpsc::channel(1);
    let node = start(move |io: &Io| {
        let parent = io.of_pattern("^/p-").unwrap();
        parent.on("who", async |ack: Ack| ack.send("the parent's").unwrap());
        give.try_send(parent).unwrap();
        io.of("/p-1").on("own", async |ack: Ack| ack.send("its own").unwrap());
    })
    .await;
    let parent = parents.recv().await.unwrap();
    let mut client = in_namespace(&node, "/p-1").await;
    client.send(r#"2/p-1,0["who"]"#).await;
    client.expect(r#"3/p-1,0["the parent's"]"#).await;
    client.send(r#"2/p-1,1["own"]"#).await;
    client.expect(r#"3/p-1,1["its own"]"#).await;
    parent.emit("all", ()).await.unwrap();
    client.expect(r#"2/p-1,["all"]"#).await;
}

#[tokio::test]
async fn one_dynamic_namespace_too_many_is_refused_and_the_connection_stays_open() {
    const MAX: usize = 2000;
    let node = start(|io: &Io| {
        let parent = io.of_pattern("^/d-").unwrap();
        parent.delivery(DeliveryMode::Direct);
        parent.on("echo", async |Data(n): Data<usize>, ack: Ack| ack.send(n).unwrap());
        io.of("/other");
    })
    .await;
    let mut client = node.open().await;
    // The events follow at once, so most of them wait until the cluster knows their socket.
    for n in 0..MAX {
        client.ask(&format!("/d-{n}"), "").await;
        client.send(&format!(r#"2/d-{n},7["echo",{n}]"#)).await;
    }
    let mut answers = Vec::new();
    for _ in 0..2 * MAX {
        answers.push(client.text().await);
    }
    answers.retain(|answer| !answer.starts_with('0'));
    answers.sort_unstable();
    let mut echoes: Vec<String> = (0..MAX).map(|n| format!("3/d-{n},7[{n}]")).collect();
    echoes.sort_unstable();
    assert_eq!(answers, echoes);

    let message = "too many namespaces: a connection can be in 2000 dynamic ones";
    client.ask("/d-more", "").await;
    client.expect(&format!(r#"4/d-more,{{"message":"{message}"}}"#)).await;
    client.connect("/other", "").await;
    // After leaving one namespace, the client can connect to another.
    client.send("1/d-7,").await;
    client.connect("/d-more", "").await;
}

#[tokio::test]
async fn client_may_leave_while_a_predicate_runs() {
    let gate = Arc::new(tokio::sync::Notify::new());
    let judging = gate.clone();
    let node = start_tidy(move |io: &Io| {
        io.of_when(move |name: String, _auth: Value| {
            let judging = judging.clone();
            async move {
                if name == "/slow" {
                    judging.notified().await;
                }
                true
            }
        });
    })
    .await;
    let mut client = node.open().await;
    client.ask("/slow", "").await;
    // The client can connect to other namespaces in the meantime.
    client.connect("/quick", "").await;
    assert!(!node.io().has_namespace("/slow"));
    drop(client);
    until("all to be gone", async || (node.io().clients_count() == 0).then_some(())).await;
    gate.notify_one();
    let later = in_namespace(&node, "/quick").await;
    assert!(!node.io().has_namespace("/slow"));
    drop(later);
}

#[tokio::test]
async fn event_sent_while_a_predicate_runs_closes_the_connection() {
    let node = start(|io: &Io| {
        io.of_when(async |_name: String, _auth: Value| std::future::pending().await);
    })
    .await;
    let mut client = node.open().await;
    client.ask("/never", "").await;
    client.send(r#"2/never,["too early"]"#).await;
    client.expect_closed().await;
}

#[tokio::test]
async fn hook_for_new_namespaces_runs_before_their_first_client() {
    let node = start(|io: &Io| {
        io.of_pattern("^/").unwrap();
        io.on_new_namespace(|namespace: NamespaceHandle| {
            namespace.with(async |socket: Socket| {
                Err(ConnectError::new(format!("{} is closed", socket.namespace_name())))
            });
            assert_ne!(namespace.name(), "/panic", "as the test wants");
        });
    })
    .await;
    for name in ["/a", "/panic"] {
        let mut clients = [node.open().await, node.open().await];
        for client in &mut clients {
            client.ask(name, "").await;
        }
        for client in &mut clients {
            client.expect(&format!(r#"4{name},{{"message":"{name} is closed"}}"#)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn children_span_nodes_and_are_removed_on_each_node_separately() {
    let parents = || |io: &Io| drop(io.of_pattern("^/d-").unwrap());
    let first = start_tidy(parents()).await;
    let seeds = vec![first.node.addresses().cluster.to_string()];
    let join = |config: &mut Config| {
        config.cluster.bootstrap_expect = 3;
        config.socketio.cleanup_empty_child_namespaces = true;
    };
    let second = start_with("n2", seeds, join, parents()).await;
    let mut here = in_namespace(&first, "/d-1").await;
    let mut there = in_namespace(&second, "/d-1").await;
    let kept = first.io().of("/d-1");
    until("both to be known", async || (kept.fetch_sockets().len() == 2).then_some(())).await;
    kept.emit("both", ()).await.unwrap();
    for client in [&mut here, &mut there] {
        client.expect(r#"2/d-1,["both"]"#).await;
    }
    drop(here);
    until("the end", async || (!first.io().has_namespace("/d-1")).then_some(())).await;
    assert!(second.io().has_namespace("/d-1"));

    kept.emit("kept", 1).await.unwrap();
    there.expect(r#"2/d-1,["kept",1]"#).await;
    // The first node has no socket in the namespace, but it still collects the answers.
    for asked in [kept.emit_with_ack("ask", ()), first.io().of("/d-1").emit_with_ack("ask", ())] {
        let question = there.text().await;
        let id = question.strip_prefix("2/d-1,").unwrap().strip_suffix(r#"["ask"]"#).unwrap();
        there.send(&format!("3/d-1,{id}[7]")).await;
        assert_eq!(asked.answer::<u8>().await.unwrap(), 7);
    }
}

#[tokio::test]
async fn kept_operator_and_socket_reach_the_namespace_that_was_created_again() {
    let node = start_tidy(|io: &Io| drop(io.of_pattern("^/d$").unwrap())).await;
    let first = in_namespace(&node, "/d").await;
    let namespace = node.io().of("/d");
    let operator = namespace.direct();
    let socket = until("the socket", async || node.io().of("/d").sockets().pop()).await;
    drop(first);
    until("the end", async || (!node.io().has_namespace("/d")).then_some(())).await;

    let mut second = in_namespace(&node, "/d").await;
    until("the new socket", async || namespace.sockets().pop()).await;
    operator.clone().emit("operator", ()).await.unwrap();
    socket.local().emit("socket", ()).await.unwrap();
    operator.clone().local().sockets_join("room").await.unwrap();
    let asked = operator.to("room").emit_with_ack("ask", ());
    node.io().of("/d").emit("last", ()).await.unwrap();
    second.expect(r#"2/d,["operator"]"#).await;
    second.expect(r#"2/d,["socket"]"#).await;
    let question = second.text().await;
    let id = question.strip_prefix("2/d,").unwrap().strip_suffix(r#"["ask"]"#).unwrap();
    second.send(&format!("3/d,{id}[7]")).await;
    assert_eq!(asked.answer::<u8>().await.unwrap(), 7);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn emit_opens_no_namespace_and_a_parent_reaches_only_its_children_on_all_nodes() {
    let parents = Mutex::new(Vec::new());
    let nodes = start_three(|io: &Io| {
        let tenants = io.of_when(async |name: String, _| name.starts_with("/tenant-"));
        tenants.with(async |socket: Socket| match socket.auth::<Value>().unwrap() {
            Value::Null => Err(ConnectError::new("no key")),
            _ => Ok(()),
        });
        let others = io.of_when(async |name: String, _| name == "/other");
        parents.lock().unwrap().push([tenants, others, io.of_pattern("^/").unwrap()]);
    })
    .await;
    let [sender, owner, _] = &nodes;
    let names = ["/tenant-7", "/other", "/any"];
    let mut clients = Vec::new();
    for name in names {
        let mut client = owner.open().await;
        client.connect(name, "{}").await;
        clients.push(client);
        let known = async || sender.io().of(name).all_sockets().pop();
        until("the socket", known).await;
    }
    let parents = parents.into_inner().unwrap().remove(0);
    for (parent, name) in parents.iter().zip(names) {
        parent.emit("from the parent of", name).await.unwrap();
    }
    for (client, name) in clients.iter_mut().zip(names) {
        sender.io().of(name).emit("own", ()).await.unwrap();
        client.expect(&format!(r#"2{name},["from the parent of","{name}"]"#)).await;
        client.expect(&format!(r#"2{name},["own"]"#)).await;
    }
    assert!(sender.io().namespaces().is_empty());
    let mut stranger = sender.open().await;
    stranger.ask("/tenant-7", "").await;
    stranger.expect(r#"4/tenant-7,{"message":"no key"}"#).await;
}

#[tokio::test]
async fn after_the_start_only_a_handler_declares_a_namespace() {
    let node = start(|_io| {}).await;
    let late = node.io().of("/late");
    late.emit("nobody", ()).await.unwrap();
    refused(&node, "/late", "").await;
    late.on("ping", async |ack: Ack| ack.send(()));
    let mut client = in_namespace(&node, "/late").await;
    late.emit("news", ()).await.unwrap();
    client.expect(r#"2/late,["news"]"#).await;
    assert_eq!(late.sockets().len(), 1);
    client.send(r#"2/late,0["ping"]"#).await;
    client.expect("3/late,0[]").await;
}
