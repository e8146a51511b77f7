//! Compares the parser with `openapi.json`, and tries what it must refuse and accept.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::calls::{Call, Write};
use crate::metrics::push_metrics::{CallName, ErrorCode};

/// The message of the error, or `ok`.
fn parse(name: CallName, body: &Value) -> String {
    parse_text(name, &body.to_string())
}

fn parse_text(name: CallName, body: &str) -> String {
    Call::parse(name, body.as_bytes()).map_or_else(|error| error.to_string(), |_| "ok".to_owned())
}

fn description() -> Value {
    serde_json::from_str(include_str!("openapi.json")).unwrap()
}

fn resolve<'a>(description: &'a Value, schema: &'a Value) -> &'a Value {
    schema["$ref"].as_str().map_or(schema, |path| description.pointer(&path[1..]).unwrap())
}

/// Checks the object at `pointer` in a valid `body` against its schema, and the objects in it.
fn compare(all: &Value, name: CallName, body: &Value, pointer: &str, schema: &Value) {
    let with = |field: &str, value: Value| {
        let mut body = body.clone();
        body.pointer_mut(pointer).unwrap()[field] = value;
        parse(name, &body)
    };
    let properties = schema["properties"].as_object().unwrap();
    let refusal = with("unheard_of", json!(1));
    if properties.is_empty() {
        return assert!(refusal.contains("has no fields"), "{name:?}: {refusal}");
    }
    let known: BTreeSet<_> =
        refusal.split_once("expected one of ").unwrap().1.split(", ").collect();
    assert_eq!(known, properties.keys().map(String::as_str).collect(), "{name:?} {pointer}");

    for (field, property) in properties {
        let (property, at) = (resolve(all, property), format!("{name:?} {pointer}/{field}"));
        let is_required =
            schema["required"].as_array().is_some_and(|all| all.contains(&json!(field)));
        let refuses = |value| with(field, value).contains(field.as_str());
        if schema.get("anyOf").is_none() && schema.get("minProperties").is_none() {
            // As a missing field, this one would widen the call.
            let narrows_call = matches!(name, CallName::Revoke) && field == "login";
            assert_eq!(refuses(Value::Null), is_required || narrows_call, "{at}");
        }
        if schema.get("maxProperties").is_none() {
            for (kind, value) in
                [("boolean", json!(true)), ("integer", json!(1)), ("string", json!("/x"))]
            {
                let kinds = property["type"]
                    .as_array()
                    .cloned()
                    .unwrap_or_else(|| vec![property["type"].clone()]);
                let fits = kinds.contains(&json!(kind)) && field != "after";
                assert_eq!(refuses(value), !fits, "{at} as {kind}");
            }
        }
        for (bound, step) in [("minimum", -1), ("maximum", 1)] {
            if let Some(bound) = property[bound].as_i64() {
                assert!(!refuses(json!(bound)) && refuses(json!(bound + step)), "{at}");
            }
        }
        let inner = format!("{pointer}/{field}");
        // The long lists of a target take time, and all calls share their parser.
        let is_tried = |max: &u64| *max < 20_000 || matches!(name, CallName::Emit);
        if let Some(max) = property["maxItems"].as_u64().filter(is_tried) {
            let item =
                body.pointer(&format!("{inner}/0")).cloned().unwrap_or_else(|| json!("AAAA"));
            let items = |count| json!(vec![&item; count as usize]);
            assert!(!refuses(items(max)) && refuses(items(max + 1)), "{at}");
        }
        let item = resolve(all, &property["items"]);
        for (inner, schema) in [(format!("{inner}/0"), item), (inner, property)] {
            if schema.get("properties").is_some() && body.pointer(&inner).is_some() {
                compare(all, name, body, &inner, schema);
            }
        }
    }
}

#[test]
fn openapi_has_the_calls_fields_types_and_limits_of_the_parser() {
    let all = description();
    assert_eq!(all["paths"].as_object().unwrap().len(), CallName::ALL.len());
    for &name in CallName::ALL {
        let call = &all["paths"][format!("/v1/{}", name.as_str())]["post"];
        let schema = resolve(&all, &call["requestBody"]["content"]["application/json"]["schema"]);
        let example = &schema["examples"][0];
        assert_eq!(parse(name, example), "ok", "{name:?}");
        compare(&all, name, example, "", schema);
    }
    let codes = all.pointer("/components/schemas/Failure/properties/error/properties/code/enum");
    assert_eq!(codes, Some(&ErrorCode::ALL.iter().map(|code| code.as_str()).collect()));
}

#[test]
fn forgotten_or_empty_target_reaches_nobody() {
    for to in [
        "null",
        "{}",
        "[]",
        r#"{"except":["a"]}"#,
        r#"{"everyone":false}"#,
        r#"{"session":{}}"#,
        r#"{"rooms":null}"#,
    ] {
        let body = format!(r#"{{"to":{to},"event":"e"}}"#);
        let error = Call::parse(CallName::Emit, body.as_bytes()).unwrap_err();
        assert_eq!(error.code, ErrorCode::BadTarget, "{to}");
    }
    for to in
        [json!({"rooms": []}), json!({"rooms": [], "everyone": true, "session": {"user": "7"}})]
    {
        let body = json!({"to": to, "event": "e"}).to_string();
        let call = Call::parse(CallName::Emit, body.as_bytes());
        assert!(matches!(call, Ok(Call::Write(to, _)) if to.target.is_none()));
    }
}

#[test]
fn null_widens_the_target_of_no_call() {
    let all = description();
    for &name in CallName::ALL {
        let call = &all["paths"][format!("/v1/{}", name.as_str())]["post"];
        let schema = resolve(&all, &call["requestBody"]["content"]["application/json"]["schema"]);
        if schema["properties"]["to"]["$ref"] != "#/components/schemas/Target" {
            continue;
        }
        for (field, property) in
            all["components"]["schemas"]["Target"]["properties"].as_object().unwrap()
        {
            let mut body = schema["examples"][0].clone();
            body["to"] = json!({"rooms": ["a"], "session": {"user": "7"}});
            body["to"][field] = Value::Null;
            let message = parse(name, &body);
            let is_refused = message.starts_with(&format!("to.{field}: must not be null"));
            assert_eq!(is_refused, field == "rooms" || field == "session", "{name:?}: {message}");
            let allows_null = resolve(&all, property)["type"][1] == "null";
            assert_eq!(message == "ok", allows_null, "{name:?} {field}: {message}");
        }
    }
}

#[test]
fn null_as_the_login_does_not_widen_a_revocation() {
    let message = parse(CallName::Revoke, &json!({"sub": "7", "login": null}));
    assert!(message.starts_with("login: must not be null"), "{message}");
    assert_eq!(parse(CallName::Revoke, &json!({"sub": "7"})), "ok");
}

#[test]
fn errors_name_the_field_and_the_fix() {
    let to = json!({"everyone": true});
    let emit = |more: Value| {
        let mut body = json!({"to": to, "event": "e"});
        body.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        body
    };
    let placeholder = json!([{"_placeholder": true, "num": 0}]);
    for (more, message) in [
        (json!({"to": {"room": "a"}}), "to.room: unknown field; expected one of namespace, rooms,"),
        (json!({"to": {"rooms": "a"}}), "to.rooms: must be a list"),
        (json!({"to": {"rooms": null, "everyone": true}}), "to.rooms: must not be null; send []"),
        (json!({"to": {"rooms": ["a", 7]}}), "to.rooms[1]: must be a string"),
        (json!({"to": {"rooms": ["a".repeat(4097)]}}), "to.rooms[0]: may have at most 4096 bytes"),
        (json!({"to": {"session": {"team": [1]}}}), "to.session: its values must be strings"),
        (
            json!({"to": {"namespace": "chat", "everyone": true}}),
            "to.namespace: must begin with a slash",
        ),
        (json!({"args": {"order": 81}}), "args: must be the list of arguments"),
        (json!({"args": placeholder, "attachments": ["?"]}), "attachments[0]: must be base64"),
        (json!({"args": [{"_placeholder": true, "num": 1}], "attachments": ["AA"]}), "args: each"),
        (json!({"event": "disconnect"}), "event: is reserved"),
    ] {
        let single = parse(CallName::Emit, &emit(more.clone()));
        assert!(single.starts_with(message), "{single}");
        let calls = json!({"calls": [{"emit": emit(json!({}))}, {"emit": emit(more)}]});
        assert_eq!(parse(CallName::Batch, &calls), format!("calls[1].emit.{single}"));
    }
    let user = json!({"to": to, "set": {"user": "8"}});
    assert!(parse(CallName::SetSession, &user).starts_with("set: must not have the key user"));
    let twice = r#"{"to":{"rooms":["a"]},"to":{"everyone":true},"event":"e"}"#;
    assert_eq!(parse_text(CallName::Emit, twice), "to: appears twice; remove one");
}

#[test]
fn deep_nesting_is_refused_in_any_field() {
    let deep = "[".repeat(100_000) + &"]".repeat(100_000);
    for (name, body, field) in [
        (
            CallName::Emit,
            format!(r#"{{"to":{{"everyone":true}},"event":"e","args":{deep}}}"#),
            "args",
        ),
        (
            CallName::Emit,
            format!(r#"{{"to":{{"session":{{"a":{deep}}}}},"event":"e"}}"#),
            "to.session",
        ),
        (
            CallName::SetSession,
            format!(r#"{{"to":{{"everyone":true}},"set":{{"a":{deep}}}}}"#),
            "set",
        ),
    ] {
        let message = parse_text(name, &body);
        assert!(message.starts_with(field) && message.contains("nested"), "{message}");
    }
}

#[test]
fn ordinary_forms_are_accepted_and_arguments_stay_as_they_are() {
    let body = "\u{feff} {\r\n\"to\": {\"rooms\": [\"a\"], \"except\": null}, \"event\": \"\\u00e4\", \
                \"args\": [ 1e400, 12345678901234567890123, {\"b\":1,\"a\":2} ], \"volatile\": null}\r\n";
    let Ok(Call::Write(_, Write::Emit { event, .. })) =
        Call::parse(CallName::Emit, body.as_bytes())
    else {
        panic!("refused");
    };
    assert!(event.elements().eq(["\"ä\"", "1e400", "12345678901234567890123", r#"{"b":1,"a":2}"#]));
    let php = json!({"to": {"everyone": true}, "set": [], "remove": ["a"]});
    assert_eq!(parse(CallName::SetSession, &php), "ok");
    let token = Call::parse(CallName::Token, br#"{"sub": 7, "session": [], "expires_in": 60.0}"#);
    assert!(matches!(token, Ok(Call::Token { claims, .. }) if claims["sub"] == "7"));
}
