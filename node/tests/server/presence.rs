//! Tests presence for an application in Rust. The suite `cluster-tests/js/presence` tests it with
//! real processes and faults.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use flotilla::ErrorKind;
use flotilla::config::{FullConfig, PresenceNotify};
use flotilla::server::{Ack, Data, Io, Socket};
use serde_json::{Value, json};

use crate::common::{Notes, note, noted, start_full, until};

#[tokio::test]
async fn hook_gets_each_batch_until_it_succeeds_and_members_has_the_users() {
    let settings = |config: &mut FullConfig| {
        config.presence.rooms = vec!["doc:*".to_owned()];
        config.presence.keys = vec!["name".to_owned()];
        config.presence.grace = Duration::ZERO;
        config.presence.notify = Some(PresenceNotify::Application);
    };
    let (notes, calls) = (Notes::default(), Arc::new(AtomicU32::new(0)));
    let application = |io: &Io| {
        io.of("/").on("enter", async |socket: Socket, Data(user): Data<Value>, ack: Ack| {
            socket.session().set("name", "Ann").await.unwrap();
            socket.session().set("user", user).await.unwrap();
            socket.join("doc:7").await.unwrap();
            ack.send("ok").unwrap();
        });
        let notes = notes.clone();
        io.on_presence(move |events| {
            let (notes, call) = (notes.clone(), calls.fetch_add(1, Ordering::Relaxed));
            async move {
                assert_ne!(call, 0, "the hook panics");
                if call == 1 {
                    return Err("the database is away".into());
                }
                events.iter().for_each(|it| note(&notes, format!("{:?} {}", it.kind, it.user)));
                Ok(())
            }
        });
    };
    let node = start_full("n1", Vec::new(), settings, application).await;
    let mut client = node.connect().await;
    client.call(&json!(["enter", 7])).await;
    let member = until("the member", async || node.io().to("doc:7").members().ok()?.pop()).await;
    assert_eq!((&*member.room, &*member.user), ("doc:7", "7"));
    assert_eq!(member.info, json!({"name": "Ann"}));
    for operator in [node.io().to("news"), node.io().to("doc:7").except("a"), node.io().local()] {
        assert_eq!(operator.members().unwrap_err().kind(), ErrorKind::BadTarget);
    }
    drop(client);
    assert_eq!(noted(&notes, 3).await, ["Reset ", "Joined 7", "Left 7"]);
}
