//! Tests how a node applies a worker's verdict on a handshake or a preflight.

use std::net::SocketAddr;
use std::time::Duration;

use flotilla::config::{Config, Placement};
use serde_json::{Value, json};

use super::raw_worker::RawWorker;
use super::{start, start_two};
use crate::common::TestNode;
use crate::common::client::Client;
use crate::common::roaming::{Answer, Roamer, receive, send};

const APP: &str = "https://app.test";
const PASTED: &str = "https://pasted.test";
const ALLOW_ORIGIN: &str = "access-control-allow-origin";

fn address(node: &TestNode) -> SocketAddr {
    node.node.addresses().listen
}

fn head(method: &str, query: &str, origin: &str) -> String {
    format!("{method} /socket.io/?transport=polling&{query} HTTP/1.1\r\nOrigin: {origin}\r\n")
}

fn header<'a>(answer: &'a Answer, name: &str) -> Vec<&'a str> {
    answer.headers.iter().filter(|it| it.0 == name).map(|it| it.1.as_str()).collect()
}

fn open_packet(answer: &Answer) -> Value {
    serde_json::from_str(&answer.packets()[0][1..]).unwrap()
}

fn roamer(answer: &Answer) -> Roamer {
    Roamer { sid: open_packet(answer)["sid"].as_str().unwrap().to_owned() }
}

fn with_pasted_origin(config: &mut Config) {
    config.engine.cors_origins = vec![PASTED.to_owned()];
}

async fn answering(node: &TestNode, name: &str) -> RawWorker {
    let hello =
        json!({"version": 1, "name": name, "allow_request": true, "answers_requests": true});
    let mut worker = RawWorker::with_hello(node, hello).await;
    worker.take("welcome").await;
    worker
}

/// Answers the worker's next request, and returns that request.
async fn decide(worker: &mut RawWorker, verdict: impl FnOnce(&Value) -> Value) -> Value {
    let mut question = worker.take("request").await;
    worker.send([json!(["verdict", question[1], verdict(&question[2])])]).await;
    question[2].take()
}

async fn exchange(node: &TestNode, worker: &mut RawWorker, head: &str, verdict: Value) -> Answer {
    let stream = send(address(node), head, b"").await;
    decide(worker, |_| verdict).await;
    receive(stream).await
}

async fn open_with(node: &TestNode, worker: &mut RawWorker, verdict: Value) -> Client {
    tokio::join!(node.open(), decide(worker, |_| verdict)).0
}

#[tokio::test]
async fn admission_gives_its_headers_and_options_to_the_connection_at_every_node() {
    let nodes = start_two(|config| config.engine.max_payload_bytes = 2000).await;
    let mut worker = answering(&nodes[0], "only").await;
    let stream = send(address(&nodes[1]), &head("GET", "EIO=4", APP), b"").await;
    let request = decide(&mut worker, |_| {
        json!({
            "keeps_request": true,
            "headers": [["Set-Cookie", "a=1"], ["Set-Cookie", "b=2"], [ALLOW_ORIGIN, APP]],
            "options": {"max_payload_bytes": 5000, "ping_interval_ms": 7000, "allow_upgrades": false},
        })
    })
    .await;
    let answer = receive(stream).await;
    assert_eq!(header(&answer, "set-cookie"), ["a=1", "b=2"]);
    assert_eq!(header(&answer, ALLOW_ORIGIN), [APP]);
    let expected = json!({
        "sid": request["id"], "upgrades": [], "pingInterval": 7000, "pingTimeout": 20_000, "maxPayload": 5000,
    });
    assert_eq!(open_packet(&answer), expected);

    let client = roamer(&answer);
    let connect =
        client.post(address(&nodes[0]), &format!(r#"40{{"a":"{}"}}"#, "x".repeat(4000))).await;
    assert_eq!((connect.status, header(&connect, ALLOW_ORIGIN)), (200, vec![APP]));
    assert!(header(&connect, "set-cookie").is_empty());
    assert_eq!(worker.take("connect").await[7]["request_id"], request["id"]);
    // The worker gets no question about this preflight, so it could not answer one.
    let preflight = format!("{}Origin: {APP}\r\n", client.head("OPTIONS"));
    let preflight = receive(send(address(&nodes[0]), &preflight, b"").await).await;
    assert_eq!((preflight.status, header(&preflight, ALLOW_ORIGIN)), (204, vec![APP]));
    assert_eq!(client.post(address(&nodes[0]), &"4".repeat(5001)).await.status, 413);
}

#[tokio::test]
async fn options_decide_about_the_transport_and_the_revision() {
    for (setting, option, status) in
        [(false, json!(true), 200), (true, json!(false), 400), (true, Value::Null, 200)]
    {
        let node = start(|config| config.engine.allow_eio3 = setting).await;
        let mut worker = answering(&node, "only").await;
        let verdict = |options| json!({"keeps_request": true, "options": options});
        let narrow = verdict(json!({"transports": ["websocket"]}));
        let answer = exchange(&node, &mut worker, &head("GET", "EIO=4", APP), narrow).await;
        assert!(answer.body.contains("Transport unknown"), "{answer:?}");
        let old = verdict(json!({"allow_eio3": option}));
        assert_eq!(
            exchange(&node, &mut worker, &head("GET", "EIO=3", APP), old).await.status,
            status
        );
    }
}

#[tokio::test]
async fn client_gets_the_response_of_the_application_to_any_request_without_a_sid() {
    let node = start(|_config| {}).await;
    let mut worker = answering(&node, "only").await;
    for (method, status) in [("GET", 401), ("POST", 400), ("OPTIONS", 200)] {
        let stream = send(address(&node), &head(method, "EIO=4", APP), b"").await;
        let headers = json!([["WWW-Authenticate", "Basic"], [ALLOW_ORIGIN, APP]]);
        let verdict = json!({"status": status, "headers": headers, "body": "bm8="});
        assert_eq!(decide(&mut worker, |_| verdict).await["method"], method);
        let answer = receive(stream).await;
        assert_eq!((answer.status, &*answer.body), (status, "no"));
        assert_eq!(header(&answer, "www-authenticate"), ["Basic"]);
        assert_eq!(header(&answer, ALLOW_ORIGIN), [APP]);
    }
    for (verdict, status, text) in [(json!("not you"), 403, "not you"), (json!(7), 500, "protocol")]
    {
        let answer = exchange(&node, &mut worker, &head("GET", "EIO=4", APP), verdict).await;
        assert!(answer.status == status && answer.body.contains(text), "{answer:?}");
    }
}

#[tokio::test]
async fn setting_allows_an_origin_only_if_the_application_has_no_rules_for_origins() {
    let node = start(with_pasted_origin).await;
    let mut worker = answering(&node, "only").await;
    for (headers, options, allowed) in [
        (json!([]), json!({}), vec![PASTED]),
        (json!([]), json!({"cors": false}), vec![]),
        (json!([["Vary", "Cookie, origin"]]), json!({}), vec![]),
        (json!([[ALLOW_ORIGIN, APP]]), json!({}), vec![APP]),
    ] {
        let verdict = json!({"keeps_request": true, "headers": headers, "options": options});
        let answer = exchange(&node, &mut worker, &head("GET", "EIO=4", PASTED), verdict).await;
        let post = format!("{}Origin: {PASTED}\r\n", roamer(&answer).head("POST"));
        let post = receive(send(address(&node), &post, b"6").await).await;
        let verdict = json!({"status": 400, "headers": headers, "options": options});
        let preflight =
            exchange(&node, &mut worker, &head("OPTIONS", "EIO=4", PASTED), verdict).await;
        for response in [answer, post, preflight] {
            assert_eq!(
                header(&response, ALLOW_ORIGIN),
                allowed,
                "{headers} {options} {response:?}"
            );
        }
    }
}

#[tokio::test]
async fn origin_that_only_the_setting_allows_can_poll_only_the_nodes_own_namespaces() {
    let node = start(with_pasted_origin).await;
    node.io().of("/own").on_connect(async || {});
    let mut worker = answering(&node, "only").await;
    let verdict = json!({"keeps_request": true, "options": {"cors": false}});
    let answer = exchange(&node, &mut worker, &head("GET", "EIO=4", PASTED), verdict).await;
    assert_eq!(header(&answer, ALLOW_ORIGIN), [PASTED]);
    let client = roamer(&answer);
    for (connect, expected) in [("40", r#"44{"message":"Bad request"}"#), ("40/own,", "40/own,")] {
        client.say(address(&node), connect).await;
        let packets = client.poll(address(&node)).await.packets();
        assert!(packets[0].starts_with(expected), "{packets:?}");
    }
    // A failure has no CORS headers either, but its client must try again.
    let failure = json!({"status": 500, "options": {"cors": false}});
    let client =
        roamer(&exchange(&node, &mut worker, &head("GET", "EIO=4", PASTED), failure).await);
    let poll = client.begin_poll(address(&node)).await;
    client.say(address(&node), "40").await;
    assert!(!receive(poll).await.body.contains("Bad request"));
}

#[tokio::test]
async fn check_of_origins_accepts_only_what_the_application_allows_explicitly() {
    let nodes = start_two(|config| config.engine.check_origin = true).await;
    let node = &nodes[0];
    node.io().of("/own").on_connect(async || {});
    let mut worker = answering(node, "only").await;
    let allowing = |origin: &Value| json!({"status": 204, "headers": [[ALLOW_ORIGIN, origin]]});
    let handshake = format!("{}Cookie: user=ann\r\n", head("GET", "EIO=4&ticket=1", APP));

    let wildcard = exchange(node, &mut worker, &handshake, allowing(&json!("*"))).await;
    let reflected = send(address(node), &handshake, b"").await;
    for _ in 0..2 {
        let probe = decide(&mut worker, |request| allowing(&request["headers"]["origin"])).await;
        assert_eq!(
            (&probe["method"], &probe["headers"]["cookie"]),
            (&json!("OPTIONS"), &Value::Null)
        );
    }
    assert_eq!([wildcard.status, receive(reflected).await.status], [403; 2]);

    let unknown = send(address(node), &handshake, b"").await;
    for verdict in [allowing(&json!(APP)), json!({"status": 429})] {
        let probe = decide(&mut worker, |_| verdict).await;
        assert_eq!(probe["url"], "/socket.io/?EIO=4&transport=polling");
    }
    assert_eq!(receive(unknown).await.status, 503);

    let explicit = send(address(node), &handshake, b"").await;
    for verdict in [allowing(&json!(APP)), allowing(&json!(APP)), json!({"keeps_request": true})] {
        decide(&mut worker, |_| verdict).await;
    }
    let client = roamer(&receive(explicit).await);
    for (origin, status) in [(PASTED, 403), (APP, 200)] {
        let post = format!("{}Origin: {origin}\r\n", client.head("POST"));
        let post = send(address(&nodes[1]), &post, b"40/own,").await;
        assert_eq!(receive(post).await.status, status);
    }
    let refusal = r#"44/own,{"message":"Origin not allowed"}"#;
    assert_eq!(client.poll(address(node)).await.packets(), [refusal]);
    client.say(address(node), "40").await;
    worker.accept().await;
}

#[tokio::test]
async fn refusal_keeps_a_client_only_out_of_the_namespaces_of_workers() {
    let node = start(|_config| {}).await;
    node.io().of("/own").on_connect(async || {});
    let mut worker = answering(&node, "only").await;
    let mut client = open_with(&node, &mut worker, json!({"status": 401})).await;
    client.connect("/own", "").await;
    client.ask("/", "").await;
    client.expect(r#"4{"message":"Bad request"}"#).await;

    let handshake = head("GET", "EIO=4", APP);
    let whole = json!({"status": 403, "all_namespaces": true});
    assert_eq!(exchange(&node, &mut worker, &handshake, whole).await.status, 403);

    // After a failure that may pass, the client tries again, and then gets the real response.
    let failure = json!({"status": 503});
    let mut client = open_with(&node, &mut worker, failure.clone()).await;
    client.ask("/", "").await;
    client.expect_closed().await;
    for status in [503, 200] {
        assert_eq!(exchange(&node, &mut worker, &handshake, failure.clone()).await.status, status);
    }
}

#[tokio::test]
async fn own_namespaces_work_without_an_answer_and_other_clients_repeat_their_handshake() {
    let node = start(|config| config.gateway.no_worker_timeout = Duration::from_millis(20)).await;
    node.io().of("/own").on_connect(async || {});
    let before_the_worker = node.open().await;
    let mut worker = answering(&node, "only").await;
    let unanswered = node.open().await;
    worker.take("request").await;
    for mut client in [before_the_worker, unanswered] {
        client.connect("/own", "").await;
        client.ask("/", "").await;
        client.expect_closed().await;
    }
    // The returning client waits for the worker, while another one gives up on it.
    let slow = async {
        let question = worker.take("request").await;
        Client::open_by(address(&node), "EIO=4&another", &[]).await;
        worker.take("request").await;
        worker.send([json!(["verdict", question[1], {"keeps_request": true}])]).await;
    };
    let (mut client, ()) = tokio::join!(node.open(), slow);
    tokio::join!(client.connect("/", ""), worker.accept());
}

#[tokio::test]
async fn holder_of_a_placement_key_answers_the_handshakes_with_that_key() {
    let nodes = super::placement::start_two(Some(Placement::Query("doc".to_owned()))).await;
    let mut first = answering(&nodes[0], "first").await;
    let admit = || json!({"keeps_request": true});
    let handshake = |key: &str| head("GET", &format!("EIO=4&doc={key}"), APP);
    let client = roamer(&exchange(&nodes[0], &mut first, &handshake("a"), admit()).await);
    client.say(address(&nodes[0]), "40").await;
    first.accept().await;
    let mut second = answering(&nodes[1], "second").await;
    for node in &nodes {
        assert_eq!(exchange(node, &mut first, &handshake("a"), admit()).await.status, 200);
        assert_eq!(exchange(node, &mut second, &handshake("second"), admit()).await.status, 200);
    }
}

#[tokio::test]
async fn request_from_the_port_of_a_worker_returns_to_that_worker() {
    let node = start(|_config| {}).await;
    let _emptier = answering(&node, "emptier").await;
    let hello = json!({"version": 1, "allow_request": true});
    let mut worker = RawWorker::with_hello(&node, hello).await;
    let welcome = worker.take("welcome").await;
    let [link, secret] = ["link", "proxy_secret"].map(|key| welcome[1][key].as_str().unwrap());
    let proof = format!("Flotilla-Proxy: {secret}\r\nFlotilla-Kept: {link} t0ken\r\n");
    for _ in 0..3 {
        let stream = send(address(&node), &(head("GET", "EIO=4", APP) + &proof), b"").await;
        let request = decide(&mut worker, |_| json!({"keeps_request": true})).await;
        assert_eq!(
            (&request["kept"], &request["headers"]["flotilla-kept"]),
            (&json!("t0ken"), &Value::Null)
        );
        assert_eq!(receive(stream).await.status, 200);
    }
}
