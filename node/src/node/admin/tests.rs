//! Tests the admin port without a node.

use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;
use crate::metrics::NodeGauges;

fn admin(ready: impl Fn() -> Result<(), String> + Send + Sync + 'static) -> Admin {
    Admin::new(Exporter::of_node(NodeGauges::default), ready, CancellationToken::new())
}

/// Asks as another machine does.
fn ask(admin: &Admin, method: Method, path: &str) -> Response<Full<Bytes>> {
    let request = Request::builder().method(method).uri(path).body(()).unwrap();
    admin.answer(&request.into_parts().0, Source::Direct(Ipv4Addr::new(10, 0, 0, 1).into()))
}

#[test]
fn readiness_is_checked_for_each_request() {
    let is_ready = Arc::new(AtomicBool::new(false));
    let asked = is_ready.clone();
    let admin =
        admin(
            move || {
                if asked.load(Ordering::Relaxed) { Ok(()) } else { Err("no leader".to_owned()) }
            },
        );
    let status = || ask(&admin, Method::GET, "/readyz").status();
    assert_eq!(status(), StatusCode::SERVICE_UNAVAILABLE);
    is_ready.store(true, Ordering::Relaxed);
    assert_eq!(status(), StatusCode::OK);
}

#[test]
fn node_that_failed_is_not_healthy() {
    let admin = admin(|| Ok(())).with_health(|| Err("the disk is full".to_owned()));
    let answer = ask(&admin, Method::GET, "/healthz");
    assert_eq!(answer.status(), StatusCode::SERVICE_UNAVAILABLE);
    assert_eq!(ask(&admin, Method::GET, "/readyz").status(), StatusCode::OK);
}

#[test]
fn drain_needs_a_post_from_this_machine() {
    let admin = admin(|| Ok(()));
    let refused = ask(&admin, Method::GET, "/drain");
    assert_eq!(refused.status(), StatusCode::METHOD_NOT_ALLOWED);
    assert_eq!(refused.headers()[ALLOW], "POST");
    assert_eq!(ask(&admin, Method::POST, "/drain").status(), StatusCode::FORBIDDEN);
    assert!(!admin.drain.is_cancelled());
    let head = Request::post("/drain").body(()).unwrap().into_parts().0;
    let local = Source::Direct(Ipv4Addr::LOCALHOST.into());
    assert_eq!(admin.answer(&head, local).status(), StatusCode::ACCEPTED);
    assert!(admin.drain.is_cancelled());
}

#[test]
fn drain_needs_the_token_if_there_is_one() {
    let admin = admin(|| Ok(())).with_token(Some("a-token-of-an-operator".into()));
    let refused = ask(&admin, Method::POST, "/drain");
    assert_eq!(refused.status(), StatusCode::UNAUTHORIZED);
    assert_eq!(refused.headers()[WWW_AUTHENTICATE], "Bearer");
    assert!(!admin.drain.is_cancelled());
    assert_eq!(ask(&admin, Method::GET, "/readyz").status(), StatusCode::OK);
}

#[test]
fn other_paths_and_methods_are_refused() {
    let admin = admin(|| Ok(()));
    assert_eq!(ask(&admin, Method::GET, "/").status(), StatusCode::NOT_FOUND);
    let refused = ask(&admin, Method::POST, "/metrics").status();
    assert_eq!(refused, StatusCode::METHOD_NOT_ALLOWED);
    assert_eq!(ask(&admin, Method::HEAD, "/healthz").status(), StatusCode::OK);
}

#[test]
fn only_a_browser_gets_the_status_page() {
    const BROWSER: &str = "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8";
    const JAVA: &str = "text/html, image/gif, image/jpeg, *; q=.2, */*; q=.2";
    let ask_for = |admin: &Admin, method: Method, path: &str, accept: &str| {
        let request = Request::builder().method(method).uri(path).header("accept", accept);
        admin.answer(&request.body(()).unwrap().into_parts().0, Source::Proxy)
    };
    let without_status = admin(|| Ok(()));
    let admin = admin(|| Ok(())).with_operations(TwoNodes);
    let admin = admin.with_token(Some("a-token-of-an-operator".into()));

    let page = ask_for(&admin, Method::GET, "/", BROWSER);
    assert_eq!(page.status(), StatusCode::OK);
    assert_eq!(page.headers()[CONTENT_TYPE], "text/html; charset=utf-8");
    let policy = page.headers()["content-security-policy"].to_str().unwrap();
    assert!(policy.starts_with("default-src 'none';") && !policy.contains("unsafe"), "{policy}");
    assert!(!page.headers().contains_key("access-control-allow-origin"));

    let others = [
        ask(&admin, Method::GET, "/"),
        ask_for(&admin, Method::GET, "/", "*/*"),
        ask_for(&admin, Method::GET, "/", "application/json, text/html; q=0"),
        ask_for(&admin, Method::GET, "/", JAVA),
        ask_for(&admin, Method::POST, "/", BROWSER),
        ask_for(&admin, Method::GET, "/index.html", BROWSER),
        ask_for(&without_status, Method::GET, "/", BROWSER),
    ];
    assert_eq!(others.map(|response| response.status()), [StatusCode::NOT_FOUND; 7]);
}

async fn get(address: std::net::SocketAddr, path: &str) -> String {
    send(address, &format!("GET {path}"), "", "").await
}

/// Sends a request, and returns the response. `headers` consists of complete lines.
async fn send(address: std::net::SocketAddr, line: &str, headers: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let length = body.len();
    let request = format!(
        "{line} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\
         {headers}content-length: {length}\r\n\r\n{body}"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    answer
}

/// Returns a function that tells whether this process still has a descriptor of the socket.
///
/// A connection attempt cannot tell that. A child process that another test starts holds a copy of
/// each descriptor until its `exec`, and another test can bind the port as soon as it is free.
#[cfg(target_os = "linux")]
fn watch_listener(listener: &TcpListener) -> impl Fn() -> bool + use<> {
    use std::fs::{read_dir, read_link};
    use std::os::fd::AsRawFd as _;

    // The link contains the socket's inode number.
    let socket = read_link(format!("/proc/self/fd/{}", listener.as_raw_fd())).unwrap();
    move || {
        let mut descriptors = read_dir("/proc/self/fd").unwrap().flatten();
        descriptors.any(|entry| read_link(entry.path()).is_ok_and(|target| target == socket))
    }
}

#[cfg(not(target_os = "linux"))]
fn watch_listener(listener: &TcpListener) -> impl Fn() -> bool + use<> {
    let address = listener.local_addr().unwrap();
    move || std::net::TcpStream::connect(address).is_ok()
}

#[tokio::test]
async fn port_answers_until_shutdown_and_leaves_no_task_behind() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let is_open = watch_listener(&listener);
    let (tasks, shutdown) = (TaskTracker::new(), CancellationToken::new());
    let admin = Arc::new(admin(|| Err("starting".to_owned())));
    tasks.spawn(admin.serve(listener, tasks.clone(), shutdown.clone()));

    let metrics = get(address, "/metrics").await;
    assert!(metrics.starts_with("HTTP/1.1 200 OK\r\n"), "{metrics}");
    assert!(metrics.contains("flotilla_connections 0\n"), "{metrics}");
    let ready = get(address, "/readyz").await;
    assert!(ready.starts_with("HTTP/1.1 503 ") && ready.ends_with("starting\n"), "{ready}");

    // A silent connection does not delay the shutdown.
    let _silent = TcpStream::connect(address).await.unwrap();
    assert!(is_open());
    shutdown.cancel();
    tasks.close();
    tasks.wait().await;
    assert!(!is_open());
}

#[tokio::test]
async fn readiness_thread_responds_while_the_clients_thread_is_blocked() {
    use std::io::{Read as _, Write as _};

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let is_open = watch_listener(&listener);
    let (tasks, shutdown) = (TaskTracker::new(), CancellationToken::new());
    let admin = Arc::new(admin(|| Ok(())));
    tasks.spawn(admin.serve_with_readiness_thread(listener, tasks.clone(), shutdown.clone()));
    assert!(get(address, "/metrics").await.contains("flotilla_connections 0\n"));

    // This loop never yields, and the test's runtime has no other thread.
    let patience = Duration::from_secs(60);
    let began = tokio::time::Instant::now();
    let mut response = String::new();
    while !response.contains("overloaded") {
        assert!(began.elapsed() < patience, "{response}");
        std::thread::sleep(Duration::from_millis(50));
        let mut stream = std::net::TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(patience)).unwrap();
        stream.write_all(b"GET /readyz HTTP/1.1\r\nhost: a\r\n\r\n").unwrap();
        response.clear();
        stream.read_to_string(&mut response).unwrap();
    }
    assert!(response.starts_with("HTTP/1.1 503 "), "{response}");
    while !get(address, "/readyz").await.starts_with("HTTP/1.1 200 ") {
        assert!(began.elapsed() < patience * 2);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    let _silent = TcpStream::connect(address).await.unwrap();
    assert!(is_open());
    shutdown.cancel();
    tasks.close();
    tasks.wait().await;
    assert!(!is_open());
}

/// A cluster with the member `n2`, which can be removed.
struct TwoNodes;

impl Operations for TwoNodes {
    fn report(&self) -> ClusterReport {
        ClusterReport { node: "n1".to_owned(), ..ClusterReport::default() }
    }

    fn remove(&self, member: String) -> BoxFuture<'static, Result<String, String>> {
        let is_known = member == "n2";
        let answer = if is_known { Ok("removed".to_owned()) } else { Err("unknown".to_owned()) };
        Box::pin(std::future::ready(answer))
    }

    fn leave(&self) -> Result<BoxFuture<'static, String>, String> {
        Ok(Box::pin(pending()))
    }
}

#[tokio::test]
async fn operator_is_told_if_the_node_stops_before_it_has_left() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (tasks, shutdown) = (TaskTracker::new(), CancellationToken::new());
    let admin = Arc::new(admin(|| Ok(())).with_operations(TwoNodes));
    tasks.spawn(admin.clone().serve(listener, tasks.clone(), shutdown.clone()));
    let stop = async {
        admin.drain.cancelled().await;
        // These displace each other, but not the operator.
        let mut silent = Vec::new();
        for _ in 0..=MAX_CONNECTIONS {
            silent.push(TcpStream::connect(address).await.unwrap());
        }
        assert_eq!(silent[0].read(&mut [0]).await.unwrap(), 0);
        shutdown.cancel();
    };
    let (answer, ()) = tokio::join!(send(address, "POST /leave", "", ""), stop);
    assert!(
        answer.starts_with("HTTP/1.1 409 ") && answer.contains("still be a member"),
        "{answer}"
    );
}

#[tokio::test]
async fn operator_on_this_machine_sees_the_cluster_and_removes_a_member() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (tasks, shutdown) = (TaskTracker::new(), CancellationToken::new());
    let admin = Arc::new(admin(|| Ok(())).with_operations(TwoNodes));
    tasks.spawn(admin.serve(listener, tasks.clone(), shutdown.clone()));

    let status = get(address, "/status").await;
    let (_, json) = status.split_once("\r\n\r\n").unwrap();
    let report: ClusterReport = serde_json::from_str(json).unwrap();
    assert_eq!(report, TwoNodes.report());

    let long = "n".repeat(MAX_BODY_BYTES + 1);
    for (headers, body, status) in [
        ("", "n2\n", "200"),
        ("", "n3", "409"),
        ("", long.as_str(), "400"),
        ("origin: http://example.com\r\n", "n2", "403"),
    ] {
        let answer = send(address, "POST /remove", headers, body).await;
        assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{body}: {answer}");
    }
    assert!(get(address, "/remove").await.starts_with("HTTP/1.1 405 "));
    let of_page = send(address, "POST /leave", "origin: http://example.com\r\n", "").await;
    assert!(of_page.starts_with("HTTP/1.1 403 "), "{of_page}");
    shutdown.cancel();
    tasks.close();
    tasks.wait().await;
}
