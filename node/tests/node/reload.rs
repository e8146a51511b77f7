//! Tests how a running node gets new keys: at SIGHUP, and from its application.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::process::Stdio;

use flotilla::config::{FullConfig, PushKey};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::process::Command;
use tokio_tungstenite::tungstenite::Error;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;

use crate::common::{roaming, start_full, until};

const OLD: &str = "the-old-key-of-a-backend-or-a-worker";
const NEW: &str = "the-new-key-of-a-backend-or-a-worker";

async fn push_accepts(address: SocketAddr, key: &str) -> bool {
    let head = format!("POST /v1/emit HTTP/1.1\r\nAuthorization: Bearer {key}\r\n");
    roaming::receive(roaming::send(address, &head, b"{}").await).await.status != 401
}

/// Whether push, and whether the gateway, accepts this key.
async fn accepted(addresses: &Value, key: &str) -> [bool; 2] {
    let address = |name: &str| addresses[name].as_str().unwrap().parse::<SocketAddr>().unwrap();
    let mut request = "ws://localhost/v1/workers".into_client_request().unwrap();
    request.headers_mut().insert("authorization", format!("Bearer {key}").parse().unwrap());
    let stream = TcpStream::connect(address("gateway")).await.unwrap();
    let link = tokio_tungstenite::client_async(request, stream).await;
    let is_refused = matches!(link, Err(Error::Http(answer)) if answer.status() == 401);
    [push_accepts(address("push"), key).await, !is_refused]
}

#[tokio::test]
async fn sighup_replaces_keys_but_never_opens_a_port_or_ends_the_node() {
    let dir = tempfile::tempdir().unwrap();
    let [file, log, data] = ["node.toml", "log", "data"].map(|name| dir.path().join(name));
    let write_keys = |keys: &str| {
        let port = format!("address = '127.0.0.1:0'\nkeys = {keys}\n");
        fs::write(&file, format!("apps = ['gateway']\n[push]\n{port}[gateway]\n{port}")).unwrap();
    };
    write_keys(&format!("['{OLD}']"));
    let mut node = Command::new(env!("CARGO_BIN_EXE_flotilla"))
        .env_clear()
        .args(["--listen=127.0.0.1:0", "--admin=127.0.0.1:0", "--cluster-address=127.0.0.1:0"])
        .args(["--config".as_ref(), file.as_os_str(), "--data-dir".as_ref(), data.as_os_str()])
        .stdin(Stdio::null())
        .stderr(File::create(&log).unwrap())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let pid = Pid::from_raw(node.id().unwrap().cast_signed()).unwrap();
    let json = until("the start", async || fs::read(data.join("addresses.json")).ok()).await;
    let addresses: Value = serde_json::from_slice(&json).unwrap();
    assert_eq!(accepted(&addresses, OLD).await, [true, true]);

    for (count, keys) in (1..).zip([&format!("['{NEW}']"), "[]", "['unfinished"]) {
        write_keys(keys);
        kill_process(pid, Signal::HUP).unwrap();
        let reloads = || fs::read_to_string(&log).unwrap().matches("reload has finished").count();
        until("the reload", async || (reloads() == count).then_some(())).await;
        assert_eq!(accepted(&addresses, OLD).await, [false, false], "{keys}");
        assert_eq!(accepted(&addresses, NEW).await, [true, true], "{keys}");
    }
    kill_process(pid, Signal::TERM).unwrap();
    assert!(node.wait().await.unwrap().success());
}

#[tokio::test]
async fn application_replaces_keys_unless_the_new_ones_are_invalid() {
    let mut started = None;
    let settings = |config: &mut FullConfig| {
        config.push.address = Some(config.base.listen.address);
        config.push.keys = vec![PushKey::new(OLD)];
        started = Some(config.clone());
    };
    let node = start_full("n1", Vec::new(), settings, |_io| {}).await;
    let (mut config, push) = (started.unwrap(), node.node.push_address().unwrap());
    for (key, is_valid) in [(NEW, true), ("short", false)] {
        config.push.keys = vec![PushKey::new(key)];
        assert_eq!(node.node.replace_keys(&config).is_ok(), is_valid, "{key}");
        assert!(push_accepts(push, NEW).await && !push_accepts(push, OLD).await, "{key}");
    }
}
