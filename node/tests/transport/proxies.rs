//! Tests the client's address and `secure` in the handshakes of clients behind proxies.

use std::net::SocketAddr;

use axum::{Extension, Router};
use flotilla::config::{FullConfig, TrustProxy};
use flotilla::server::Io;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};

use crate::common::roaming::{self, Roamer};
use crate::common::{TestNode, spawn, start_full, start_with};

async fn behind(trust_proxy: &str) -> TestNode {
    let trust_proxy: TrustProxy = serde_json::from_str(trust_proxy).unwrap();
    let change = |config: &mut flotilla::config::Config| config.engine.trust_proxy = trust_proxy;
    start_with("n1", Vec::new(), change, |io: &Io| drop(io.of("/"))).await
}

/// Connects a client with these headers. Returns the address and `secure` from its handshake.
async fn seen(node: &TestNode, headers: &str) -> (String, bool) {
    seen_at(node, node.node.addresses().listen, headers).await
}

async fn seen_at(node: &TestNode, entry: SocketAddr, headers: &str) -> (String, bool) {
    let head = format!("GET /socket.io/?EIO=4&transport=polling HTTP/1.1\r\n{headers}");
    let answer = roaming::receive(roaming::send(entry, &head, b"").await).await;
    let open: serde_json::Value = serde_json::from_str(&answer.body[1..]).unwrap();
    let roamer = Roamer { sid: open["sid"].as_str().unwrap().to_owned() };
    roamer.connect([entry, entry]).await;
    let sockets = node.io().of("/").sockets();
    let socket = sockets.iter().find(|socket| socket.conn().id() == roamer.sid).unwrap();
    let details = socket.handshake_details();
    assert_eq!(details.address, socket.conn().remote_address().ip().to_string());
    (details.address, details.secure)
}

const FORWARDED: &str = "X-Forwarded-For: 6.6.6.6, 203.0.113.7\r\nX-Forwarded-For: 10.0.0.2\r\n\
     X-Forwarded-Proto: https\r\n";

#[tokio::test]
async fn headers_of_proxies_count_only_if_they_are_trusted() {
    let node = behind("false").await;
    assert_eq!(seen(&node, FORWARDED).await, ("127.0.0.1".to_owned(), false));
    let node = behind(r#"["10.0.0.0/8"]"#).await;
    assert_eq!(seen(&node, FORWARDED).await, ("127.0.0.1".to_owned(), false));
    let node = behind(r#"["10.0.0.0/8", "127.0.0.1"]"#).await;
    assert_eq!(seen(&node, FORWARDED).await, ("203.0.113.7".to_owned(), true));
    assert_eq!(seen(&node, "").await, ("127.0.0.1".to_owned(), false));
    // The client controls the first entry, but cannot use it to hide its address.
    let appended = "X-Forwarded-For: münchen, 203.0.113.7\r\n";
    assert_eq!(seen(&node, appended).await.0, "203.0.113.7");
    let node = behind("true").await;
    assert_eq!(seen(&node, FORWARDED).await, ("10.0.0.2".to_owned(), true));
    assert!(!seen(&node, "X-Forwarded-Proto: http\r\n").await.1);
}

#[tokio::test]
async fn embedding_application_says_what_came_by_tls() {
    /// The extension in which the application records whether a stream uses TLS.
    #[derive(Clone, Copy)]
    struct Tls(bool);
    let node = behind("false").await;
    for tls in [true, false] {
        let layer = node.node.layer().with_secure(|extensions| {
            extensions.get::<Tls>().is_some_and(|Tls(is_secure)| *is_secure)
        });
        let application: Router = Router::new().layer(layer).layer(Extension(Tls(tls)));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let entry = listener.local_addr().unwrap();
        spawn(async move { axum::serve(listener, application).await });
        assert_eq!(seen_at(&node, entry, "").await.1, tls);
    }
}

/// A node with these values of `listen.proxy_protocol` and `engine.trust_proxy`.
async fn with_proxy_protocol(proxies: &str, trust_proxy: &str) -> TestNode {
    let change = |config: &mut FullConfig| {
        config.base.listen.proxy_protocol = serde_json::from_str(proxies).unwrap();
        config.base.engine.trust_proxy = serde_json::from_str(trust_proxy).unwrap();
    };
    start_full("n1", Vec::new(), change, |io: &Io| drop(io.of("/"))).await
}

/// Starts a proxy that begins each stream to `node` with `header`, one byte in each write.
async fn proxy(node: &TestNode, header: &'static [u8]) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (entry, node) = (listener.local_addr().unwrap(), node.node.addresses().listen);
    spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut server = TcpStream::connect(node).await.unwrap();
            server.set_nodelay(true).unwrap();
            for byte in header {
                server.write_u8(*byte).await.unwrap();
                tokio::task::yield_now().await;
            }
            spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
        }
    });
    entry
}

const VERSION_1: &[u8] = b"PROXY TCP4 198.51.100.9 10.0.0.1 99 80\r\n";

#[tokio::test]
async fn proxy_protocol_names_the_client_whose_own_headers_do_not_count() {
    let node = with_proxy_protocol(r#"["127.0.0.1"]"#, r#"["127.0.0.1"]"#).await;
    let version_2_with_tls =
        b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x14\xc6\x33\x64\x08\x0a\0\0\x01\0\x63\0\x50\x20\0\x05\x01\0\0\0\0";
    for (header, headers, address, is_secure) in [
        (VERSION_1, FORWARDED, "198.51.100.9", false),
        (version_2_with_tls, "", "198.51.100.8", true),
        (b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0", "", "127.0.0.1", false),
        // The client is a trusted proxy itself.
        (b"PROXY TCP4 127.0.0.1 10.0.0.1 99 80\r\n", FORWARDED, "10.0.0.2", true),
    ] {
        let entry = proxy(&node, header).await;
        assert_eq!(seen_at(&node, entry, headers).await, (address.to_owned(), is_secure));
    }
}

#[tokio::test]
async fn listed_proxies_must_send_one_header_and_others_none() {
    let header = str::from_utf8(VERSION_1).unwrap();
    for (proxies, headers) in [("true", 1), (r#"["10.0.0.0/8"]"#, 0), ("false", 0)] {
        let node = with_proxy_protocol(proxies, "true").await;
        for sent in 0..3 {
            let head = header.repeat(sent) + "GET /socket.io/?EIO=4&transport=polling HTTP/1.1\r\n";
            let stream = roaming::send(node.node.addresses().listen, &head, b"").await;
            let status = roaming::receive(stream).await.status;
            assert_eq!(status, if sent == headers { 200 } else { 400 }, "{proxies}, {sent}");
        }
    }
}
