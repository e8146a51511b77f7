//! Tests how values become payloads, and payloads values.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::ser::{Error as _, Serializer};
use serde_json::{Value, json};

use super::super::{Binary, Raw};
use super::*;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Upload {
    name: String,
    parts: Vec<Binary>,
}

fn upload() -> Upload {
    Upload { name: "a".into(), parts: vec![binary("x"), binary("y")] }
}

fn binary(text: &'static str) -> Binary {
    Binary(Bytes::from_static(text.as_bytes()))
}

fn encoded(event: Option<&str>, args: &(impl Serialize + ?Sized)) -> String {
    to_payload(event, args).unwrap().json.to_string()
}

fn event(json: &str, attachments: &[&'static str]) -> Payload {
    let attachments = attachments.iter().map(|text| Bytes::from_static(text.as_bytes()));
    Payload::parse(json.into(), attachments.collect()).unwrap()
}

#[test]
fn tuples_and_arrays_are_several_arguments() {
    assert_eq!(encoded(Some("a"), &(1, "b")), r#"["a",1,"b"]"#);
    assert_eq!(encoded(Some("a"), &[1, 2]), r#"["a",1,2]"#);
    assert_eq!(encoded(Some("a"), &([0; 0],)), r#"["a",[]]"#);
    assert_eq!(encoded(Some("a"), &[0; 0]), r#"["a"]"#);
    assert_eq!(encoded(None, &(1, "b")), r#"[1,"b"]"#);
    assert_eq!(encoded(None, &[0; 0]), "[]");
}

#[test]
fn anything_else_is_one_argument() {
    assert_eq!(encoded(Some("a"), &vec![1, 2]), r#"["a",[1,2]]"#);
    assert_eq!(encoded(Some("a"), "b"), r#"["a","b"]"#);
    assert_eq!(encoded(Some("a"), &None::<i32>), r#"["a",null]"#);
    assert_eq!(encoded(Some("a"), &json!({"b": 1})), r#"["a",{"b":1}]"#);
    assert_eq!(encoded(None, &json!([1])), "[[1]]");
}

#[test]
fn unit_is_no_argument() {
    assert_eq!(encoded(Some("a\"b"), &()), r#"["a\"b"]"#);
    assert_eq!(encoded(None, &()), "[]");
}

#[test]
fn arguments_are_read_into_what_is_asked_for() {
    let payload = event(r#"["a",1,"b",null]"#, &[]);
    assert_eq!(from_event::<(u8, String)>(&payload).unwrap(), (1, "b".into()));
    assert_eq!(from_event::<u8>(&payload).unwrap(), 1);
    assert_eq!(from_event::<Value>(&payload).unwrap(), json!(1));
    assert_eq!(from_event::<(u8, &str)>(&payload).unwrap(), (1, "b"));
    from_event::<()>(&payload).unwrap();
    from_event::<String>(&payload).unwrap_err();
}

#[test]
fn numbers_of_every_type_are_read() {
    let text = format!(r#"["a",{},{},-1,255,0.5,"b"]"#, u128::MAX, i128::MIN);
    let payload = event(&text, &[]);
    assert_eq!(from_event::<u128>(&payload).unwrap(), u128::MAX);
    let (unsigned, signed, small, byte, float, last): (u128, i128, i8, u8, f32, String) =
        from_event(&payload).unwrap();
    assert_eq!((unsigned, signed), (u128::MAX, i128::MIN));
    assert_eq!((small, byte, float, &*last), (-1, 255, 0.5, "b"));
    let first = payload.args().next().unwrap();
    assert_eq!(from_element::<u128>(&payload, first).unwrap(), u128::MAX);
    from_element::<i128>(&payload, first).unwrap_err();
}

#[test]
fn missing_arguments_are_null() {
    let payload = event(r#"["a",1]"#, &[]);
    assert_eq!(from_event::<(u8, Option<u8>)>(&payload).unwrap(), (1, None));
    assert_eq!(from_event::<(u8, Value)>(&payload).unwrap(), (1, Value::Null));
    from_event::<(u8, u8)>(&payload).unwrap_err();
    let empty = event(r#"["a"]"#, &[]);
    assert_eq!(from_event::<Option<u8>>(&empty).unwrap(), None);
    from_event::<()>(&empty).unwrap();
}

#[test]
fn acks_have_no_name() {
    let payload = event(r#"[1,"b"]"#, &[]);
    assert_eq!(from_ack::<(u8, String)>(&payload).unwrap(), (1, "b".into()));
    assert_eq!(from_ack::<Option<u8>>(&Payload { json: "[]".into(), ..payload }).unwrap(), None);
}

#[test]
fn binary_travels_as_attachments_from_anywhere() {
    let payload = to_payload(Some("a"), &(binary("z"), upload())).unwrap();
    let text = r#"["a",{"_placeholder":true,"num":0},{"name":"a","parts":[{"_placeholder":true,"num":1},{"_placeholder":true,"num":2}]}]"#;
    assert_eq!(payload.json, text);
    assert_eq!(payload.attachments, ["z", "x", "y"]);
    let (first, second): (Binary, Upload) = from_event(&payload).unwrap();
    assert_eq!((first, second), (binary("z"), upload()));
}

#[test]
fn placeholder_without_its_attachment_is_no_binary_data() {
    serde_json::from_str::<Binary>(r#"{"_placeholder":true,"num":0}"#).unwrap_err();
    let payload = event(r#"["a",{"_placeholder":true,"num":0}]"#, &[]);
    from_event::<Binary>(&payload).unwrap_err();
    let error = from_event::<Binary>(&event(r#"["a",7]"#, &[])).unwrap_err();
    assert!(error.to_string().contains("expected binary data"), "{error}");
}

#[test]
fn binary_outside_of_a_payload_is_an_object() {
    let value = json!({"file": binary("hi"), "none": [binary("")]});
    let text = r#"{"file":{"_flotilla_binary":"aGk="},"none":[{"_flotilla_binary":""}]}"#;
    assert_eq!(value.to_string(), text);
    assert_eq!(serde_json::from_value::<Binary>(value["file"].clone()).unwrap(), binary("hi"));
    serde_json::from_str::<Binary>(r#"{"_flotilla_binary":"?"}"#).unwrap_err();
}

#[test]
fn binary_in_a_value_is_sent_as_an_attachment() {
    let value = json!({"file": binary("hi"), "_flotilla_binary": "text"});
    let payload = to_payload(Some("a"), &(&value, binary("x"), [&value])).unwrap();
    let [first, second] = [1, 2].map(|number| {
        format!(r#"{{"file":{{"_placeholder":true,"num":{number}}},"_flotilla_binary":"text"}}"#)
    });
    let placeholder = r#"{"_placeholder":true,"num":0}"#;
    assert_eq!(payload.json, format!(r#"["a",{first},{placeholder},[{second}]]"#));
    assert_eq!(payload.attachments, ["x", "hi", "hi"]);
}

#[test]
fn value_contains_the_binary_data_of_a_payload() {
    let text = r#"["a",{"b":[{"num":1.0,"_placeholder":true}]},{"_placeholder":true,"num":0},3]"#;
    let payload = event(text, &["x", "hi"]);
    let hi = json!({"b": [binary("hi")]});
    assert_eq!(from_event::<Value>(&payload).unwrap(), hi);
    let (first, second, third): (Value, Binary, u8) = from_event(&payload).unwrap();
    assert_eq!((&first, second, third), (&hi, binary("x"), 3));
    assert_eq!(from_element::<Value>(&payload, payload.args().next().unwrap()).unwrap(), hi);
    let again = to_payload(Some("a"), &first).unwrap();
    assert_eq!(again.json, r#"["a",{"b":[{"_placeholder":true,"num":0}]}]"#);
    assert_eq!(again.attachments, ["hi"]);
}

#[test]
fn raw_beside_a_value_with_binary_data_passes_unchanged() {
    let text = r#"["a",{"_placeholder":true,"num":1},{ "b":1.00,"c":{"_placeholder":true,"num":0},"d":"\ud83d" }]"#;
    let (value, raw): (Value, Raw) = from_event(&event(text, &["x", "y"])).unwrap();
    assert_eq!(value, json!(binary("y")));
    assert_eq!(raw.json(), r#"{ "b":1.00,"c":{"_placeholder":true,"num":0},"d":"\ud83d" }"#);
    assert_eq!(raw.attachments(), ["x"]);
}

#[test]
fn raw_outside_of_a_payload_is_a_value() {
    let raw = |json: &str, attachments| Raw::parse(json.into(), attachments).unwrap();
    let file = raw(r#"{ "a":[{"_placeholder":true,"num":0}],"b":"\ud83d"}"#, vec!["hi".into()]);
    let value = json!({"raw": file});
    assert_eq!(value, json!({"raw": {"a": [binary("hi")], "b": "\u{fffd}"}}));
    let read: Raw = serde_json::from_value(value["raw"].clone()).unwrap();
    assert_eq!(read.json(), "{\"a\":[{\"_placeholder\":true,\"num\":0}],\"b\":\"\u{fffd}\"}");
    assert_eq!(read.attachments(), ["hi"]);
    assert_eq!(json!(raw("1e999", Vec::new())), Value::Null);
}

/// Official clients close their connection in both cases.
#[test]
fn client_cannot_forge_too_many_attachments_or_illegal_ones() {
    let objects = [r#"{"_flotilla_binary":"aGk="}"#; 12].join(",");
    let forged: Value = from_event(&event(&format!(r#"["a",[{objects}]]"#), &[])).unwrap();
    let payload = to_payload(Some("a"), &forged).unwrap();
    assert_eq!(payload.attachments, ["hi"; 10]);
    assert_eq!(payload.json.matches(r#"{"_flotilla_binary":"aGk="}"#).count(), 2);

    let text = r#"["a",[{"_flotilla_binary":"aGk="},{"_placeholder":true,"num":7}]]"#;
    let forged: Value = from_event(&event(text, &[])).unwrap();
    let payload = to_payload(Some("a"), &forged).unwrap();
    assert_eq!((&*payload.json, payload.attachments.len()), (text, 0));
    to_payload(Some("a"), &(&forged, binary("x"))).unwrap_err();
}

#[test]
fn binary_objects_in_a_raw_argument_stay_objects() {
    let text = r#"["a",{"_flotilla_binary":"aGk="}]"#;
    let raw: Raw = from_event(&event(text, &[])).unwrap();
    let payload = to_payload(Some("a"), &(raw, json!(binary("x")))).unwrap();
    assert_eq!(payload.attachments, ["x"]);
    let (object, bytes): (Value, Binary) = from_event(&payload).unwrap();
    assert_eq!((object, bytes), (json!(binary("hi")), binary("x")));
}

#[test]
fn unpaired_surrogate_is_read_as_a_replacement_character() {
    let payload = event(r#"["a","b\ud83c",{"c\udf89":["\ud83c"]},"d"]"#, &[]);
    let (text, value, last): (String, Value, char) = from_event(&payload).unwrap();
    assert_eq!((&*text, last), ("b\u{fffd}", 'd'));
    assert_eq!(value, json!({"c\u{fffd}": ["\u{fffd}"]}));
    assert_eq!(from_ack::<(Value, String)>(&payload).unwrap().1, text);
    assert_eq!(from_element::<String>(&payload, r#""\ud83c""#).unwrap(), "\u{fffd}");
}

#[test]
fn errors_name_the_argument_and_the_expected_type() {
    let payload = event(r#"["a",1,"b"]"#, &[]);
    let error = |result: Result<(), serde_json::Error>| result.unwrap_err().to_string();
    let text = "invalid type: string \"b\", expected u8 (argument 2)";
    assert_eq!(error(from_event::<(u8, u8)>(&payload).map(drop)), text);
    let text = "invalid type: integer `1`, expected a string (argument 1)";
    assert_eq!(error(from_event::<String>(&payload).map(drop)), text);
    let text = "invalid type: null, expected a string (argument 3 is missing)";
    assert_eq!(error(from_event::<(u8, String, String)>(&payload).map(drop)), text);
    let cut = event(r#"["a","\ud83c"]"#, &[]);
    assert!(error(from_event::<u8>(&cut).map(drop)).ends_with("expected u8 (argument 1)"));
}

#[test]
fn raw_arguments_pass_unchanged() {
    let payload = event(r#"["a",{ "b":1.00,"c":"\ud83d"},[2] ]"#, &[]);
    let (first, second): (Raw, Raw) = from_event(&payload).unwrap();
    assert_eq!(encoded(Some("m"), &(second, first)), r#"["m",[2],{ "b":1.00,"c":"\ud83d"}]"#);
}

#[test]
fn raw_argument_shares_the_text_it_came_in() {
    let payload = event(r#"["a",{"b":1}]"#, &[]);
    let raw: Raw = from_event(&payload).unwrap();
    assert_eq!(raw.json().as_ptr(), payload.args().next().unwrap().as_ptr());
}

#[test]
fn raw_argument_takes_only_its_own_attachments() {
    let text = r#"["a",{"_placeholder":true,"num":0},[{"num":2,"_placeholder":true},{"_placeholder":true,"num":1},{"_placeholder":true,"num":2}],3]"#;
    let payload = event(text, &["x", "y", "z"]);
    let (_, raw, three): (Raw, Raw, Raw) = from_event(&payload).unwrap();
    let renumbered = r#"[{"num":0,"_placeholder":true},{"_placeholder":true,"num":1},{"_placeholder":true,"num":0}]"#;
    assert_eq!(raw.json(), renumbered);
    assert_eq!(raw.attachments(), ["z", "y"]);
    assert!(three.attachments().is_empty());
}

#[test]
fn raw_arguments_are_renumbered_beside_others() {
    let payload = event(r#"["a",{"_placeholder":true,"num":0}]"#, &["x"]);
    let raw: Raw = from_event(&payload).unwrap();
    let both = to_payload(None, &(binary("y"), &raw, &raw)).unwrap();
    let text = r#"[{"_placeholder":true,"num":0},{"_placeholder":true,"num":1},{"_placeholder":true,"num":2}]"#;
    assert_eq!(both.json, text);
    assert_eq!(both.attachments, ["y", "x", "x"]);
}

#[test]
fn payload_may_be_encoded_while_another_one_is() {
    struct Nested;
    impl Serialize for Nested {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            let inner = to_payload(None, &binary("inner")).map_err(S::Error::custom)?;
            assert_eq!(inner.attachments, ["inner"]);
            binary("outer").serialize(serializer)
        }
    }
    let payload = to_payload(None, &(Nested, binary("last"))).unwrap();
    assert_eq!(payload.attachments, ["outer", "last"]);
}

/// Asks for bytes as `bytes::Bytes` does, whose feature `serde` this crate does not enable.
#[derive(Debug, PartialEq)]
struct Buffer(Vec<u8>);

impl<'de> Deserialize<'de> for Buffer {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;
        impl serde::de::Visitor<'_> for Visitor {
            type Value = Buffer;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("byte array")
            }

            fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Buffer, E> {
                Ok(Buffer(bytes.to_vec()))
            }
        }
        deserializer.deserialize_byte_buf(Visitor)
    }
}

/// Reads an event whose arguments have `@` for the attachment `x`.
fn with_bytes<T: DeserializeOwned>(arguments: &str) -> Result<T, serde_json::Error> {
    let arguments = arguments.replace('@', r#"{"_placeholder":true,"num":0}"#);
    from_event(&event(&format!(r#"["a",{arguments}]"#), &["x"]))
}

#[test]
fn bytes_are_read_at_any_depth_and_beside_other_types() {
    #[derive(Debug, PartialEq, Deserialize)]
    enum Part {
        Empty,
        File(Buffer),
        Named { file: Option<Buffer> },
    }
    #[derive(Deserialize)]
    struct Mail {
        parts: BTreeMap<u8, Vec<Part>>,
        binary: Binary,
        value: Value,
        raw: Raw,
        text: String,
    }
    let x = || Buffer(b"x".to_vec());
    assert_eq!(with_bytes::<Buffer>("@").unwrap(), x());
    assert_eq!(with_bytes::<(u8, (Buffer,))>("1,[@]").unwrap(), (1, (x(),)));
    let mail: Mail = with_bytes(
        r#"{"parts":{"7":["Empty",{"File":@},{"Named":{"file":@}},{"Named":{"file":null}}]},
        "binary":@,"value":[@],"raw":[1],"text":"\ud83d","unknown":@}"#,
    )
    .unwrap();
    let named = |file| Part::Named { file };
    assert_eq!(mail.parts[&7], [Part::Empty, Part::File(x()), named(Some(x())), named(None)]);
    assert_eq!((mail.binary, mail.value), (binary("x"), json!([{"_flotilla_binary": "eA=="}])));
    assert_eq!((encoded(None, &mail.raw), mail.text), ("[[1]]".into(), "\u{fffd}".into()));
}

#[test]
fn bytes_are_read_in_the_types_that_serde_buffers() {
    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(tag = "type")]
    enum Tagged {
        File { file: Buffer },
        Say { text: String },
    }
    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(untagged)]
    enum Untagged {
        Number(u8),
        File(Buffer),
    }
    #[derive(Deserialize)]
    struct Flattened {
        #[serde(flatten)]
        rest: BTreeMap<String, Buffer>,
    }
    let x = || Buffer(b"x".to_vec());
    assert_eq!(
        with_bytes::<Tagged>(r#"{"file":@,"type":"File"}"#).unwrap(),
        Tagged::File { file: x() }
    );
    assert_eq!(
        with_bytes::<Vec<Untagged>>("[1,@]").unwrap(),
        [Untagged::Number(1), Untagged::File(x())]
    );
    assert!(with_bytes::<Tagged>(r#"{"text":@,"type":"Say"}"#).is_err(), "bytes are no string");
    assert_eq!(with_bytes::<Flattened>(r#"{"a":@}"#).unwrap().rest["a"], x());
}

#[test]
fn error_beside_bytes_names_the_real_mistake() {
    let explained = |error| argument_errors::explain_arguments(&error);
    let error = with_bytes::<(Buffer, u8)>(r#"@,"seven""#).unwrap_err();
    assert!(explained(error).starts_with("argument 2 should be a whole number"));
    let error = with_bytes::<Vec<Buffer>>("[@,{}]").unwrap_err();
    assert_eq!(explained(error), "argument 1 should be binary data, not an object");
    let error = with_bytes::<String>("@").unwrap_err();
    assert_eq!(explained(error), "argument 1 should be a string, not an object");
}
