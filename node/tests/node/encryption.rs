//! Tests nodes that encrypt their links, and clients that connect by TLS.
//!
//! The certificates are made by the program `openssl`.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use flotilla::config::{App, Config};
use flotilla::net::{ClusterTls, ListenTls};
use futures_util::{SinkExt, StreamExt};
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};
use tokio_tungstenite::tungstenite::Message;

use crate::common::{TestNode, roaming, start_with, until};

const SECRET: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

/// Starts three nodes with these settings, and sends an event from one to the clients of all.
async fn form_cluster(encrypt: impl Fn(&mut Config, usize)) {
    let mut nodes: Vec<TestNode> = Vec::new();
    for n in 0..3 {
        let seeds = nodes.iter().map(|node| node.node.addresses().cluster.to_string()).collect();
        let change = |config: &mut Config| {
            config.cluster.bootstrap_expect = if n == 0 { 1 } else { 3 };
            encrypt(config, n);
        };
        nodes.push(start_with(&format!("n{n}"), seeds, change, |io| drop(io.of("/"))).await);
    }
    let mut clients = Vec::new();
    for node in &nodes {
        until("the links", async || (node.node.peers_up() == 2).then_some(())).await;
        clients.push(node.connect().await);
    }
    let namespace = nodes[0].io().of("/");
    until("all sockets", async || (namespace.fetch_sockets().len() == 3).then_some(())).await;
    nodes[0].io().emit("hello", 1).await.unwrap();
    for client in &mut clients {
        client.expect(r#"2["hello",1]"#).await;
    }
}

#[tokio::test]
async fn nodes_with_the_same_secret_form_a_cluster() {
    let new = || {
        let output = Command::new(env!("CARGO_BIN_EXE_flotilla")).arg("secret").output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    let secret = new();
    assert_ne!(secret, new());
    form_cluster(|config, _| config.cluster.secret = vec![secret.as_str().into()]).await;
}

/// One node has no secret yet.
#[tokio::test]
async fn encryption_is_switched_on_node_by_node() {
    let encrypt = |config: &mut Config, n: usize| {
        if n != 1 {
            config.cluster.secret = vec![SECRET.into()];
            config.cluster.allow_plain = true;
        }
    };
    form_cluster(encrypt).await;
}

#[tokio::test]
async fn nodes_with_certificates_of_the_same_ca_form_a_cluster() {
    let dir = new_certificate();
    let (certificate, key) = files(dir.path());
    let tls = ClusterTls { ca: certificate.clone(), certificate, key };
    form_cluster(|config, _| config.cluster.tls = Some(tls.clone())).await;
}

#[tokio::test]
async fn client_connects_by_tls_and_sees_a_replaced_certificate() {
    let dir = new_certificate();
    let (certificate, key) = files(dir.path());
    let tls = ListenTls { certificate, key };
    let change = |config: &mut Config| config.listen.tls = Some(tls);
    let node = start_with("n1", Vec::new(), change, |io| drop(io.of("/"))).await;

    let stream = connect_by_tls(node.node.addresses().listen, dir.path()).await.unwrap();
    let url = format!("ws://{}/socket.io/?EIO=4&transport=websocket", node.node.addresses().listen);
    let (mut client, _) = tokio_tungstenite::client_async(url, stream).await.unwrap();
    client.send(Message::text("40")).await.unwrap();
    for start in ["0{", "40{"] {
        let packet = client.next().await.unwrap().unwrap();
        assert!(packet.to_text().unwrap().starts_with(start), "{packet}");
    }
    let sockets = node.io().of("/").sockets();
    assert!(sockets[0].handshake_details().secure);

    let request = "GET /socket.io/?EIO=4&transport=polling HTTP/1.1\r\n";
    let address = node.node.addresses().listen;
    let answer = roaming::receive(roaming::send(address, request, b"").await).await;
    assert_eq!(answer.status, 400);
    assert_eq!(answer.body, "This port needs TLS: use https:// or wss://\n");

    let newer = new_certificate();
    assert!(connect_by_tls(node.node.addresses().listen, newer.path()).await.is_err());
    for name in ["key.pem", "certificate.pem"] {
        fs::copy(newer.path().join(name), dir.path().join(name)).unwrap();
    }
    until("the new certificate", async || {
        connect_by_tls(node.node.addresses().listen, newer.path()).await.ok()
    })
    .await;

    let newest = new_certificate();
    for name in ["key.pem", "certificate.pem"] {
        fs::copy(newest.path().join(name), dir.path().join(name)).unwrap();
    }
    node.node.reload().await;
    assert!(connect_by_tls(address, newest.path()).await.is_ok(), "a reload takes effect at once");
    client.send(Message::text("41")).await.unwrap();
}

#[tokio::test]
async fn worker_connects_by_tls_with_the_certificate_for_clients() {
    let dir = new_certificate();
    let (certificate, key) = files(dir.path());
    let change = |config: &mut Config| {
        config.apps = vec![App::Gateway];
        config.gateway.address.set_port(0);
        config.listen.tls = Some(ListenTls { certificate, key });
    };
    let node = start_with("n1", Vec::new(), change, |_io| {}).await;
    let address = node.node.gateway_address().unwrap();
    let stream = connect_by_tls(address, dir.path()).await.unwrap();
    let url = format!("ws://{address}/v1/workers");
    let (mut worker, _) = tokio_tungstenite::client_async(url, stream).await.unwrap();
    let hello = r#"{"version":1,"calls":{"process":"p","link":1,"sent":0}}"#;
    worker.send(Message::text(hello)).await.unwrap();
    let mut texts =
        worker.map(Result::unwrap).filter(|message| std::future::ready(message.is_text()));
    assert!(texts.next().await.unwrap().to_text().unwrap().contains(r#""tls":true"#));
}

/// Opens a stream with TLS. The client trusts the certificate in `dir`.
async fn connect_by_tls(address: SocketAddr, dir: &Path) -> io::Result<TlsStream<TcpStream>> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(files(dir).0).unwrap()).unwrap();
    #[expect(deprecated, reason = "the node has only this provider")]
    let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let stream = TcpStream::connect(address).await.unwrap();
    TlsConnector::from(Arc::new(config)).connect(ServerName::from(address.ip()), stream).await
}

/// The certificate and the key that [`new_certificate`] writes.
fn files(dir: &Path) -> (PathBuf, PathBuf) {
    (dir.join("certificate.pem"), dir.join("key.pem"))
}

/// Makes a key, and a certificate for 127.0.0.1 that is its own CA.
fn new_certificate() -> TempDir {
    const REQUEST: &str = "[req]\nprompt = no\ndistinguished_name = name\nx509_extensions = usage\n\
        [name]\nCN = flotilla\n\
        [usage]\nbasicConstraints = critical, CA:false\nsubjectAltName = IP:127.0.0.1\n";
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("request.cnf"), REQUEST).unwrap();
    let output = Command::new("openssl")
        .current_dir(dir.path())
        .args(["req", "-x509", "-config", "request.cnf", "-days", "2", "-nodes"])
        .args(["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1"])
        .args(["-keyout", "key.pem", "-out", "certificate.pem"])
        .output()
        .expect("openssl is installed");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    dir
}
