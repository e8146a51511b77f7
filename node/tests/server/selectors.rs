//! A selector never reaches more clients than it names.

use flotilla::extractors::Rejection;
use flotilla::prelude::*;
use serde_json::{Value, json};

use crate::common::start;

#[tokio::test]
async fn empty_list_selects_nobody_and_filters_combine() {
    let node = start(|io: &Io| {
        let login = async |session: Session, Auth(auth): Auth<Value>| -> Result<(), Rejection> {
            session.set("company", &auth["company"]);
            Ok(session.set("role", "admin").await?)
        };
        io.of("/").guard(login).on("ping", async |ack: Ack| ack.send(()));
    })
    .await;
    let (mut red, mut blue) = (node.open().await, node.open().await);
    red.connect("/", r#"{"company":"red"}"#).await;
    blue.connect("/", r#"{"company":"blue"}"#).await;
    let (all, no_rooms) = (node.io().of("/"), Vec::<String>::new());
    let of_red = || all.session(json!({"company": "red"}));

    for nobody in [
        all.to(&no_rooms),
        all.to(&no_rooms).local(),
        of_red().session(json!({"company": "blue"})).session(json!({"role": "admin"})),
    ] {
        assert!(nobody.fetch_sockets().is_empty());
        nobody.sockets_join("room").await.unwrap();
        nobody.disconnect_sockets(true).await.unwrap();
        assert!(nobody.clone().emit_with_ack("leak", ()).await.unwrap().is_empty());
        nobody.emit("leak", ()).await.unwrap();
    }
    assert!(all.rooms().is_empty());
    assert!(matches!(all.session(json!({})).emit("leak", ()).await, Err(EmitError::Filter(_))));

    of_red().session(json!({"role": "admin"})).emit("payroll", ()).await.unwrap();
    all.to(&no_rooms).to(&blue.id).emit("own", ()).await.unwrap();
    assert_eq!(red.so_far().await, [r#"2["payroll"]"#]);
    assert_eq!(blue.so_far().await, [r#"2["own"]"#]);
}
