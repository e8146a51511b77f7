//! Tests streams between two nodes with the same, with different and with replaced secrets.

use futures_util::StreamExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;
use crate::metrics::NODE_CONNECTIONS_REFUSED;
use crate::net::{Dialer, bind_cluster_port, incoming_with_tls};

const OLD: &str = "an old secret of thirty-two or more characters";
const NEW: &str = "a new secret of thirty-two or more characters";

/// What a node sends first: the preface of HTTP/2.
const PREFACE: &[u8; 33] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

fn node(secrets: &[&str], allow_plain: bool) -> Option<NodeTls> {
    let secrets: Vec<_> = secrets.iter().map(|secret| ClusterSecret::from(*secret)).collect();
    Some(NodeTls::with_secrets(&secrets, allow_plain))
}

/// Lets one node connect to another one. Returns whether they can exchange bytes.
async fn can_talk(from: &Option<NodeTls>, to: &Option<NodeTls>) -> bool {
    let (address, listener) = bind_cluster_port("127.0.0.1:0").await.unwrap();
    let mut incoming = incoming_with_tls(listener, to.clone());
    let dialer = Dialer::with_tls(from.clone());
    let dial = async {
        let mut stream = (dialer.dial)(format!("http://{address}").parse().unwrap()).await?;
        stream.write_all(PREFACE).await?;
        stream.flush().await?;
        let mut answer = [0; 7];
        stream.read_exact(&mut answer).await?;
        assert_eq!(&answer, b"welcome");
        Ok::<_, io::Error>(())
    };
    let accept = async {
        let mut stream = incoming.next().await.unwrap().unwrap();
        let mut preface = [0; PREFACE.len()];
        stream.read_exact(&mut preface).await.unwrap();
        assert_eq!(&preface, PREFACE);
        stream.write_all(b"welcome").await.unwrap();
        stream.flush().await.unwrap();
        // The stream stays open until the other node has read the answer.
        std::future::pending::<()>().await;
    };
    tokio::select! {
        dialled = dial => dialled.is_ok(),
        () = accept => false,
    }
}

#[tokio::test]
async fn secret_is_replaced_in_two_steps_and_in_any_order() {
    let nodes = [&[OLD][..], &[OLD, NEW], &[NEW, OLD], &[NEW]].map(|known| node(known, false));
    for (from, one) in nodes.iter().enumerate() {
        for (to, other) in nodes.iter().enumerate() {
            let share_a_secret = from.abs_diff(to) < 3;
            assert_eq!(can_talk(one, other).await, share_a_secret, "from {from} to {to}");
        }
    }
}

#[tokio::test]
async fn stream_without_encryption_is_refused_unless_it_is_allowed() {
    let (plain, strict, open) = (None, node(&[OLD], false), node(&[OLD], true));
    let before = NODE_CONNECTIONS_REFUSED.unauthenticated.total();
    assert!(!can_talk(&plain, &strict).await);
    assert!(NODE_CONNECTIONS_REFUSED.unauthenticated.total() > before, "it is counted");
    assert!(!can_talk(&strict, &plain).await);
    for (one, other) in [(&plain, &open), (&strict, &open)] {
        assert!(can_talk(one, other).await && can_talk(other, one).await);
    }
    // While encryption is switched on, a wrong secret must not divide the cluster.
    assert!(can_talk(&open, &node(&[NEW], true)).await);
    assert!(!can_talk(&open, &node(&[NEW], false)).await);
}

#[test]
fn unusable_file_is_named_with_its_setting() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("text");
    std::fs::write(&path, "no certificate").unwrap();
    let refused = |certificate: &std::path::Path| {
        let settings = ListenTls { certificate: certificate.to_owned(), ..ListenTls::default() };
        ClientTls::new(&settings).err().unwrap().to_string()
    };
    assert_eq!(refused("".as_ref()), "listen.tls.certificate: must name a file in PEM");
    let error = refused(&dir.path().join("missing"));
    assert!(error.contains("missing cannot be read: No such file"), "{error}");
    let error = refused(&path);
    assert!(error.contains("text has no certificate in PEM"), "{error}");
}

#[tokio::test]
async fn each_mismatch_of_encryption_is_named_with_its_fix() {
    let (old, new, lenient) = (node(&[OLD], false), node(&[NEW], false), node(&[OLD], true));
    for (from, to, expected) in [
        (&None, &old, Some("the other node encrypts")),
        (&old, &None, Some("the other node does not encrypt")),
        (&old, &new, Some("the other node has a different secret")),
        (&None, &None, None),
        (&old, &old, None),
        (&lenient, &None, None),
    ] {
        let (address, listener) = bind_cluster_port("127.0.0.1:0").await.unwrap();
        let incoming = incoming_with_tls(listener, to.clone());
        let serving = crate::net::serve(incoming, Default::default(), std::future::pending());
        let (dialer, address) = (Dialer::with_tls(from.clone()), address.to_string());
        let found = tokio::select! {
            found = dialer.encryption_mismatch(&address) => found,
            served = serving => panic!("{served:?}"),
        };
        assert_eq!(found.as_deref().and_then(|text| text.split(':').next()), expected);
    }
}
