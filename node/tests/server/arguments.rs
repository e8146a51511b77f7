//! Tests arguments that are easily lost: binary data in untyped values, strings that were cut in
//! the middle of a character, and arguments that do not fit their handler.

use bytes::Bytes;
use flotilla::server::{Ack, Auth, Data, Io, Socket};
use flotilla::socketio::Binary;
use serde_json::{Value, json};

use crate::common::start;

#[tokio::test]
async fn binary_data_survives_in_untyped_values() {
    let node = start(|io: &Io| {
        io.of("/")
            .on("same", async |Data(value): Data<Value>, ack: Ack| ack.send(&value).unwrap())
            .on("len", async |Data(value): Data<Value>, ack: Ack| {
                let file: Binary = serde_json::from_value(value["file"].clone()).unwrap();
                ack.send(file.0.len()).unwrap();
            })
            .on("make", async |socket: Socket| {
                let file = Binary(Bytes::from_static(b"\x00\xff"));
                socket.emit("made", json!({"file": file}));
            });
    })
    .await;
    let mut client = node.connect().await;
    let file = r#"{"file":{"_placeholder":true,"num":0}}"#;

    client.send(&format!(r#"51-0["same",{file}]"#)).await;
    client.send_binary(b"\x00\x01\xff").await;
    client.expect(&format!("61-0[{file}]")).await;
    client.expect_binary(b"\x00\x01\xff").await;

    client.send(&format!(r#"51-1["len",{file}]"#)).await;
    client.send_binary(b"\x00\x01\xff").await;
    client.expect("31[3]").await;

    client.send(r#"2["make"]"#).await;
    client.expect(&format!(r#"51-["made",{file}]"#)).await;
    client.expect_binary(b"\x00\xff").await;
}

#[tokio::test]
async fn half_of_a_character_is_read_as_a_replacement_character() {
    let node = start(|io: &Io| {
        io.of("/")
            .on("say", async |Data(text): Data<String>, ack: Ack| ack.send(&text).unwrap())
            .on("auth", async |Auth(auth): Auth<Value>, ack: Ack| ack.send(&auth).unwrap())
            .on("ask me", async |socket: Socket, ack: Ack| {
                let answer: String = socket.emit_with_ack("ask", ()).answer().await.unwrap();
                ack.send(&answer).unwrap();
            });
    })
    .await;
    let mut client = node.open().await;
    client.connect("/", r#"{"token":7,"name":"Ann \ud83c"}"#).await;
    client.send(r#"20["say","party \ud83c"]"#).await;
    client.expect("30[\"party \u{fffd}\"]").await;
    client.send(r#"21["auth"]"#).await;
    client.expect("31[{\"token\":7,\"name\":\"Ann \u{fffd}\"}]").await;
    client.send(r#"22["ask me"]"#).await;
    client.answer(r#"["ask"]"#, r#"["\udf89"]"#).await;
    client.expect("32[\"\u{fffd}\"]").await;
}

#[tokio::test]
async fn event_that_does_not_fit_and_has_no_other_answer_is_answered_with_an_error() {
    let node = start(|io: &Io| {
        io.of("/")
            .on("add", async |Data((a, b)): Data<(i64, i64)>, ack: Ack| ack.send(a + b).unwrap())
            .on("two", async |Data(_number): Data<i64>| {})
            .on("two", async |ack: Ack| {
                tokio::task::yield_now().await;
                ack.send("fits").unwrap();
            })
            .on("noted", async |Data(_number): Data<i64>| {})
            .on("noted", async || {})
            .on("ping", async |ack: Ack| ack.send(()).unwrap());
    })
    .await;
    let mut client = node.connect().await;
    for (event, message) in [
        (json!(["add", 1, "b"]), "argument 2 should be a whole number, not \"b\""),
        (json!(["add", 1]), "argument 2 is missing"),
    ] {
        assert_eq!(client.call(&event).await, json!({"error": {"message": message}}));
    }
    assert_eq!(client.call(&json!(["two", "text"])).await, "fits");
    let noted = client.call(&json!(["noted", "text"])).await;
    assert!(noted["error"]["message"].is_string(), "{noted}");
    client.send(r#"2["add","nobody waits"]"#).await;
    assert!(client.so_far().await.is_empty());
}
