//! A program signs and revokes tokens.

use std::time::Duration;

use flotilla::ErrorKind;
use flotilla::prelude::*;
use serde_json::json;

use crate::common::{start, start_full};

#[tokio::test]
async fn signed_token_admits_its_user_until_it_is_revoked() {
    let with_tokens = |config: &mut FullConfig| {
        config.auth.namespaces = vec!["/".to_owned()];
        config.auth.secrets = vec!["qTd1xVb7cKm4Zr9LwYf2Hs6NpGu8Ja3E".to_owned().into()];
        config.auth.claims.login = "sid".to_owned();
        config.auth.max_lifetime = Some(Duration::from_secs(86_400));
    };
    let node = start_full("n1", Vec::new(), with_tokens, |io: &Io| {
        io.of("/").on("who", async |session: Session, ack: Ack| ack.send(&*session.get()));
    })
    .await;
    let io = node.io();
    let auth = |login| {
        let claims = json!({"sub": 7, "login": login, "session": {"role": "admin"}});
        json!({"token": io.sign_token(claims).unwrap()}).to_string()
    };
    let (of_phone, of_laptop) = (auth("phone"), auth("laptop"));
    let (mut phone, mut laptop) = (node.open().await, node.open().await);
    phone.connect("/", &of_phone).await;
    laptop.connect("/", &of_laptop).await;

    io.revoke_login(7, "phone").await.unwrap();
    phone.expect_closed().await;
    assert_eq!(laptop.call(&json!(["who"])).await, json!({"user": "7", "role": "admin"}));
    io.revoke_tokens("7").await.unwrap();
    laptop.expect_closed().await;
    for auth in [of_phone, of_laptop] {
        let mut client = node.open().await;
        client.ask("/", &auth).await;
        assert!(client.text().await.contains("Revoked"));
    }
    node.open().await.connect("/", &auth("phone")).await;

    let error = io.sign_token(json!({"user": 7})).unwrap_err();
    assert!(error.kind() == ErrorKind::Token && error.to_string().contains("sub"), "{error}");
}

#[tokio::test]
async fn node_without_tokens_says_so() {
    let node = start(|_io| {}).await;
    let error = node.io().revoke_tokens(7).await.unwrap_err();
    assert!(error.to_string().contains("[auth]"), "{error}");
}
