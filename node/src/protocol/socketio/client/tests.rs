//! Tests each rule about what a client may send, and when.

use std::time::Duration;

use proptest::prelude::*;

use super::*;
use crate::protocol::socketio::PacketLimits;
use crate::protocol::socketio::msgpack::Msgpack;
use crate::protocol::socketio::parser::{OutgoingPacket, Parser};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(45);

fn new_client() -> (Client, Instant) {
    let start = Instant::now();
    (Client::new(start + CONNECT_TIMEOUT, Limits::default()), start)
}

/// A client that is in `/` and in `/chat`.
fn connected() -> Client {
    let (mut client, _) = new_client();
    for namespace in ["/", "/chat"] {
        text(&mut client, &format!("0{namespace},"));
        client.handle_accepted(namespace);
    }
    client
}

fn text(client: &mut Client, text: &str) -> Option<Output> {
    client.handle_message(Message::Text(text.into()));
    client.poll_output()
}

fn binary(client: &mut Client, part: &'static str) -> Option<Output> {
    client.handle_message(Message::Binary(part.into()));
    client.poll_output()
}

fn event(namespace: &str, id: Option<u64>, json: &str) -> Option<Output> {
    let payload = Payload::parse(json.into(), Vec::new()).unwrap();
    Some(Output::Event { namespace: namespace.into(), id, payload })
}

fn connect(namespace: &str) -> Option<Output> {
    Some(Output::Connect { namespace: namespace.into(), auth: None })
}

fn closed(error: ProtocolError) -> Option<Output> {
    Some(Output::Close(error))
}

#[test]
fn client_connects_to_a_namespace_and_then_sends_to_it() {
    let (mut client, _) = new_client();
    let auth = Some(ByteString::from(r#"{"token":1}"#));
    let asked = text(&mut client, r#"0/chat,{"token":1}"#);
    assert_eq!(asked, Some(Output::Connect { namespace: "/chat".into(), auth }));
    client.handle_accepted("/chat");
    assert_eq!(text(&mut client, r#"2/chat,["a"]"#), event("/chat", None, r#"["a"]"#));
    assert_eq!(text(&mut client, r#"2/chat,7["a"]"#), event("/chat", Some(7), r#"["a"]"#));
}

#[test]
fn namespaces_of_one_connection_are_independent() {
    let mut client = connected();
    assert_eq!(
        text(&mut client, "1/chat,"),
        Some(Output::Disconnect { namespace: "/chat".into() })
    );
    assert_eq!(text(&mut client, r#"2["a"]"#), event("/", None, r#"["a"]"#));
}

#[test]
fn second_connect_to_a_connected_namespace_closes() {
    assert_eq!(text(&mut connected(), "0"), closed(ProtocolError::AlreadyConnected));
}

#[test]
fn anything_before_connect_closes() {
    let closes = closed(ProtocolError::NotConnected);
    for packet in [r#"2["a"]"#, "30[]", "1"] {
        assert_eq!(text(&mut new_client().0, packet), closes, "{packet}");
    }
    for packet in ["30[]", "1"] {
        let (mut connecting, _) = new_client();
        text(&mut connecting, "0");
        assert_eq!(text(&mut connecting, packet), closes, "{packet}");
    }
}

#[test]
fn events_wait_for_the_answer_to_their_connect() {
    let (mut client, _) = new_client();
    text(&mut client, "0");
    text(&mut client, "0/chat,");
    for packet in [r#"2/chat,["a"]"#, r#"2["b"]"#, r#"2/chat,7["c"]"#] {
        assert_eq!(text(&mut client, packet), None, "{packet}");
    }
    client.handle_accepted("/chat");
    assert_eq!(client.poll_output(), event("/chat", None, r#"["a"]"#));
    assert_eq!(client.poll_output(), event("/chat", Some(7), r#"["c"]"#));
    assert_eq!(client.poll_output(), None);
    client.handle_accepted("/");
    assert_eq!(client.poll_output(), event("/", None, r#"["b"]"#));
    assert_eq!(client.poll_output(), None);
    assert!(client.early.is_none(), "an idle connection keeps nothing of it");
}

#[test]
fn disconnect_waits_behind_the_events_before_an_answer() {
    let leaving = || {
        let (mut client, _) = new_client();
        text(&mut client, "0");
        text(&mut client, r#"2["a"]"#);
        assert_eq!(text(&mut client, "1"), None);
        client
    };
    let mut client = leaving();
    client.handle_accepted("/");
    assert_eq!(client.poll_output(), event("/", None, r#"["a"]"#));
    assert_eq!(client.poll_output(), Some(Output::Disconnect { namespace: "/".into() }));
    assert_eq!(client.poll_output(), None);
    assert_eq!(text(&mut client, "0"), connect("/"));
    for packet in ["1", r#"2["b"]"#] {
        assert_eq!(text(&mut leaving(), packet), closed(ProtocolError::NotConnected));
    }
}

#[test]
fn events_before_a_refusal_close() {
    let (mut client, _) = new_client();
    text(&mut client, "0");
    text(&mut client, "0/chat,");
    text(&mut client, r#"2["a"]"#);
    client.handle_rejected("/chat");
    assert_eq!(client.poll_output(), None, "nothing came for this one");
    client.handle_rejected("/");
    assert_eq!(client.poll_output(), closed(ProtocolError::NotConnected));
    assert_eq!(client.poll_output(), None);
}

#[test]
fn events_before_an_answer_are_bounded() {
    let limits = Limits { max_early_packets: 2, max_early_bytes: 20, ..Limits::default() };
    let connecting = || {
        let mut client = Client::new(Instant::now() + CONNECT_TIMEOUT, limits);
        text(&mut client, "0");
        client
    };
    let mut client = connecting();
    assert_eq!(text(&mut client, r#"2["a"]"#), None);
    assert_eq!(text(&mut client, r#"2["b"]"#), None);
    assert_eq!(text(&mut client, r#"2["c"]"#), closed(ProtocolError::TooManyEarlyEvents));
    let long = r#"2["0123456789 0123456789"]"#;
    assert_eq!(text(&mut connecting(), long), closed(ProtocolError::TooManyEarlyEvents));
}

#[test]
fn provisional_client_may_send_acks_and_leave_while_its_events_wait() {
    let (mut client, _) = new_client();
    text(&mut client, "0");
    client.handle_provisional("/");
    assert_eq!(client.deadline(), None, "it is connected in time");
    assert!(!client.has_queued_events());
    assert_eq!(text(&mut client, r#"2["a"]"#), None);
    assert!(client.has_queued_events());
    let ack = Output::Ack {
        namespace: "/".into(),
        id: 4,
        payload: Payload::parse("[]".into(), Vec::new()).unwrap(),
    };
    assert_eq!(text(&mut client, "34[]"), Some(ack));
    client.handle_accepted("/");
    assert_eq!(client.poll_output(), event("/", None, r#"["a"]"#));
    assert_eq!(client.poll_output(), None);
    assert_eq!(text(&mut client, r#"2["b"]"#), event("/", None, r#"["b"]"#));

    let (mut leaving, _) = new_client();
    text(&mut leaving, "0");
    leaving.handle_provisional("/");
    assert_eq!(text(&mut leaving, r#"2["a"]"#), None);
    assert_eq!(text(&mut leaving, "1"), event("/", None, r#"["a"]"#), "what it sent comes first");
    let left = Some(Output::Disconnect { namespace: "/".into() });
    assert_eq!(leaving.poll_output(), left);
    assert_eq!(leaving.poll_output(), None);
    assert!(leaving.early.is_none());
    text(&mut leaving, "0");
    leaving.handle_accepted("/");
    assert_eq!(leaving.poll_output(), None);
}

#[test]
fn second_connect_before_the_answer_is_ignored() {
    let (mut client, _) = new_client();
    text(&mut client, "0");
    assert_eq!(text(&mut client, "0"), None);
    client.handle_provisional("/");
    assert_eq!(text(&mut client, "0"), None);
    client.handle_accepted("/");
    assert_eq!(text(&mut client, r#"2["a"]"#), event("/", None, r#"["a"]"#));
}

#[test]
fn events_of_a_provisional_client_are_bounded_by_their_bytes_only() {
    let limits = Limits { max_early_packets: 1, max_welcomed_bytes: 20_000, ..Limits::default() };
    let mut client = Client::new(Instant::now() + CONNECT_TIMEOUT, limits);
    text(&mut client, "0");
    client.handle_provisional("/");
    for _ in 0..10 {
        assert_eq!(text(&mut client, r#"2["a"]"#), None);
    }
    // Events before an answer have limits of their own.
    text(&mut client, "0/chat,");
    assert_eq!(text(&mut client, r#"2/chat,["a"]"#), None);
    let outcomes: Vec<_> = (0..1_000).filter_map(|_| text(&mut client, r#"2["a"]"#)).collect();
    assert_eq!(outcomes, [closed(ProtocolError::TooManyEarlyEvents).unwrap()]);

    let mut client = Client::new(Instant::now() + CONNECT_TIMEOUT, limits);
    text(&mut client, "0");
    client.handle_provisional("/");
    let long = format!(r#"2["{}"]"#, "a".repeat(30_000));
    assert_eq!(text(&mut client, &long), None, "one is taken whatever its size");
    assert_eq!(text(&mut client, r#"2["a"]"#), closed(ProtocolError::TooManyEarlyEvents));
}

#[test]
fn event_to_a_namespace_not_joined_closes() {
    let refused = text(&mut connected(), r#"2/other,["a"]"#);
    assert_eq!(refused, closed(ProtocolError::NotConnected));
}

#[test]
fn event_after_the_client_disconnected_closes() {
    let mut client = connected();
    text(&mut client, "1/chat,");
    assert_eq!(text(&mut client, r#"2/chat,["a"]"#), closed(ProtocolError::NotConnected));
}

#[test]
fn client_may_connect_again_after_it_disconnected() {
    let mut client = connected();
    text(&mut client, "1/chat,");
    assert_eq!(text(&mut client, "0/chat,"), connect("/chat"));
}

#[test]
fn packets_sent_before_the_client_knew_of_its_disconnect_are_dropped() {
    let mut client = connected();
    client.handle_server_disconnect("/chat");
    for packet in [r#"2/chat,["a"]"#, "3/chat,1[]"] {
        assert_eq!(text(&mut client, packet), None, "{packet}");
    }
    assert_eq!(text(&mut client, "0/chat,"), connect("/chat"));
    client.handle_accepted("/chat");
    assert_eq!(text(&mut client, r#"2/chat,["a"]"#), event("/chat", None, r#"["a"]"#));
    client.handle_server_disconnect("/chat");
    assert_eq!(text(&mut client, "1/chat,"), None);
}

#[test]
fn connect_error_from_a_client_closes() {
    let closes = closed(ProtocolError::UnexpectedConnectError);
    assert_eq!(text(&mut connected(), "4{}"), closes);
    assert_eq!(text(&mut new_client().0, "4{}"), closes);
}

#[test]
fn invalid_packets_close() {
    for (packet, error) in [
        (r#"2["connect"]"#, ProtocolError::ReservedEvent),
        ("0/other,[]", ProtocolError::InvalidPayload),
        ("2[", ProtocolError::InvalidPayload),
        ("8", ProtocolError::UnknownType),
        (r#"511-["a"]"#, ProtocolError::TooManyAttachments),
        (r#"50-["a"]"#, ProtocolError::IllegalAttachments),
        (r#"51-["a",{"_placeholder":true,"num":1}]"#, ProtocolError::IllegalPlaceholder),
    ] {
        assert_eq!(text(&mut connected(), packet), closed(error), "{packet}");
    }
}

/// Sends a packet in either format, and returns whether the client core passes it on.
fn send_shaped(
    packets: PacketLimits,
    is_msgpack: bool,
    kind: codec::Kind,
    json: &str,
    attachments: usize,
) -> Result<(), ProtocolError> {
    let limits = Limits::for_payloads(1_000_000, packets);
    let decoder = is_msgpack.then(|| Msgpack.decoder());
    let mut client = Client { limits, ..connected() }.with_decoder(decoder);
    let parts = vec![Bytes::from_static(b"x"); attachments];
    let messages = if is_msgpack {
        let (namespace, id) = ("/", Some(1));
        Msgpack.encode(&OutgoingPacket { kind, namespace, id, json, attachments: &parts })
    } else {
        let header = match attachments {
            0 => (kind as u8).to_string(),
            _ => format!("{}{attachments}-", kind as u8 + 3),
        };
        let text = Message::Text(format!("{header}1{json}").into());
        [text].into_iter().chain(parts.into_iter().map(Message::Binary)).collect()
    };
    let output = messages.into_iter().find_map(|message| {
        client.handle_message(message);
        client.poll_output()
    });
    match output.expect("a complete packet has an output") {
        Output::Close(error) => Err(error),
        _ => Ok(()),
    }
}

#[test]
fn packet_beyond_the_limits_of_its_connection_closes_with_either_parser() {
    let raised = PacketLimits { max_attachments: 12, max_elements: 300, max_depth: 110 };
    let long = |elements: u16| format!(r#"["a"{}]"#, ",0".repeat(usize::from(elements) - 1));
    let deep = |depth: u16| {
        let [open, close] = ["[", "]"].map(|bracket| bracket.repeat(usize::from(depth) - 1));
        format!(r#"["a",{open}{{"_placeholder":true,"num":0}}{close}]"#)
    };
    for limits in [PacketLimits::OFFICIAL, raised] {
        for kind in [codec::Kind::Event, codec::Kind::Ack] {
            for is_msgpack in [false, true] {
                let send =
                    |json: String, parts| send_shaped(limits, is_msgpack, kind, &json, parts);
                assert_eq!(send(long(limits.max_elements), 0), Ok(()));
                let refused = send(long(limits.max_elements + 1), 0);
                assert_eq!(refused, Err(ProtocolError::TooManyElements));
                assert_eq!(send(deep(limits.max_depth), 1), Ok(()));
                assert_eq!(send(deep(limits.max_depth + 1), 1), Err(ProtocolError::PayloadTooDeep));
            }
            let send = |parts: u16| send_shaped(limits, false, kind, r#"["a"]"#, parts.into());
            assert_eq!(send(limits.max_attachments), Ok(()));
            assert_eq!(send(limits.max_attachments + 1), Err(ProtocolError::TooManyAttachments));
        }
    }
}

#[test]
fn msgpack_event_without_a_name_is_ignored() {
    let mut client = connected().with_decoder(Some(Msgpack.decoder()));
    for json in ["[]", "[null]"] {
        let (kind, namespace) = (codec::Kind::Event, "/");
        let packet = OutgoingPacket { kind, namespace, id: None, json, attachments: &[] };
        client.handle_message(Msgpack.encode(&packet).remove(0));
        assert_eq!(client.poll_output(), None, "{json}");
    }
}

#[test]
fn binary_packet_comes_with_its_attachments() {
    let mut client = connected();
    let json = r#"["a",{"_placeholder":true,"num":0},{"_placeholder":true,"num":1}]"#;
    assert_eq!(text(&mut client, &format!("52-/chat,3{json}")), None);
    assert_eq!(binary(&mut client, "x"), None);
    let payload = Payload { json: json.into(), attachments: vec!["x".into(), "y".into()] };
    let complete = Output::Event { namespace: "/chat".into(), id: Some(3), payload };
    assert_eq!(binary(&mut client, "y"), Some(complete));

    let json = r#"[{"_placeholder":true,"num":0}]"#;
    assert_eq!(text(&mut client, &format!("61-4{json}")), None);
    let payload = Payload { json: json.into(), attachments: vec!["z".into()] };
    assert_eq!(
        binary(&mut client, "z"),
        Some(Output::Ack { namespace: "/".into(), id: 4, payload })
    );
}

#[test]
fn unexpected_binary_closes() {
    assert_eq!(binary(&mut connected(), "x"), closed(ProtocolError::UnexpectedBinary));
}

#[test]
fn text_while_attachments_are_awaited_closes() {
    let mut client = connected();
    text(&mut client, r#"51-["a"]"#);
    assert_eq!(text(&mut client, r#"2["a"]"#), closed(ProtocolError::UnexpectedText));
}

#[test]
fn attachments_too_large_together_close() {
    let limits = Limits { max_attachment_bytes: 3, ..Limits::default() };
    let mut client = Client { limits, ..connected() };
    text(&mut client, r#"52-["a"]"#);
    assert_eq!(binary(&mut client, "xy"), None);
    assert_eq!(binary(&mut client, "xy"), closed(ProtocolError::AttachmentsTooLarge));
}

#[test]
fn acks_with_unknown_ids_are_passed_on() {
    let payload = Payload::parse("[1]".into(), Vec::new()).unwrap();
    let ack = Output::Ack { namespace: "/".into(), id: 999, payload };
    assert_eq!(text(&mut connected(), "3999[1]"), Some(ack));
}

#[test]
fn event_may_have_a_number_as_its_name_and_ack_without_id_is_ignored() {
    let mut client = connected();
    assert_eq!(text(&mut client, "2[7]"), event("/", None, "[7]"));
    assert_eq!(text(&mut client, "3[1]"), None);
    assert_eq!(text(&mut client, r#"2["a"]"#), event("/", None, r#"["a"]"#));
}

#[test]
fn rejected_namespace_leaves_the_connection_open() {
    let mut client = connected();
    assert_eq!(text(&mut client, "0/secret,"), connect("/secret"));
    client.handle_rejected("/secret");
    assert_eq!(client.poll_output(), None);
    assert_eq!(text(&mut client, "0/secret,"), connect("/secret"));
}

#[test]
fn connection_without_a_namespace_is_closed_after_the_timeout() {
    let (mut client, start) = new_client();
    let deadline = start + CONNECT_TIMEOUT;
    assert_eq!(client.deadline(), Some(deadline));
    client.handle_deadline(deadline - Duration::from_millis(1));
    assert_eq!(client.poll_output(), None);
    client.handle_deadline(deadline);
    assert_eq!(client.poll_output(), closed(ProtocolError::ConnectTimeout));
    assert_eq!(client.deadline(), None);
}

#[test]
fn rejection_does_not_stop_the_connect_timeout() {
    let (mut client, start) = new_client();
    text(&mut client, "0/secret,");
    client.handle_rejected("/secret");
    client.handle_deadline(start + CONNECT_TIMEOUT);
    assert_eq!(client.poll_output(), closed(ProtocolError::ConnectTimeout));
}

#[test]
fn once_a_namespace_was_joined_there_is_no_timeout() {
    let (mut client, start) = new_client();
    text(&mut client, "0");
    client.handle_accepted("/");
    text(&mut client, "1");
    assert_eq!(client.deadline(), None);
    client.handle_deadline(start + CONNECT_TIMEOUT);
    assert_eq!(client.poll_output(), None);
}

#[test]
fn one_namespace_too_many_is_refused_and_the_connection_stays_open() {
    let (mut client, _) = new_client();
    let max = Limits::default().max_namespaces;
    for number in 0..max {
        let namespace = format!("/{number}");
        assert_eq!(text(&mut client, &format!("0{namespace}")), connect(&namespace));
        assert_eq!(client.check_limits(&namespace), Ok(()));
        client.handle_accepted(&namespace);
    }
    assert_eq!(text(&mut client, "0/more"), connect("/more"));
    assert_eq!(client.check_limits("/more"), Err(ProtocolError::TooManyNamespaces));
    client.handle_rejected("/more");
    assert_eq!(text(&mut client, r#"2/7,["a"]"#), event("/7", None, r#"["a"]"#));
    // One that the server has ended makes room for another.
    client.handle_server_disconnect("/7");
    assert_eq!(text(&mut client, "0/more"), connect("/more"));
    assert_eq!(client.check_limits("/more"), Ok(()));
}

#[test]
fn namespaces_that_the_client_left_or_was_refused_do_not_count() {
    let limits = Limits { max_namespaces: 1, ..Limits::default() };
    let mut client = Client::new(Instant::now() + CONNECT_TIMEOUT, limits);
    let mut ask = |leave: fn(&mut Client)| {
        assert_eq!(text(&mut client, "0/a"), connect("/a"));
        assert_eq!(client.check_limits("/a"), Ok(()));
        leave(&mut client);
    };
    ask(|client| client.handle_rejected("/a"));
    for _ in 0..2 {
        ask(|client| {
            client.handle_accepted("/a");
            client.handle_server_disconnect("/a");
        });
    }
    // This DISCONNECT crosses with the server's.
    ask(|client| {
        client.handle_accepted("/a");
        client.handle_server_disconnect("/a");
        assert_eq!(text(client, "1/a,"), None);
    });
    ask(|client| {
        client.handle_accepted("/a");
        assert!(text(client, "1/a,").is_some());
    });
    ask(|_client| {});
    assert_eq!(text(&mut client, "0/b"), connect("/b"));
    assert_eq!(client.check_limits("/b"), Err(ProtocolError::TooManyNamespaces));
}

/// One POST can bring so many. If each answer visited all waiting events, this test would take 250
/// million steps.
#[test]
fn accepting_a_namespace_visits_only_its_own_events() {
    let (mut client, _) = new_client();
    let namespaces: Vec<String> =
        (0..Limits::default().max_namespaces).map(|number| format!("/{number}")).collect();
    for namespace in &namespaces {
        assert_eq!(text(&mut client, &format!("0{namespace}")), connect(namespace));
        client.handle_provisional(namespace);
        for _ in 0..5 {
            assert_eq!(text(&mut client, &format!(r#"2{namespace},["a"]"#)), None);
        }
    }
    assert!(client.awaits_commit());
    for namespace in &namespaces {
        client.handle_accepted(namespace);
        for _ in 0..5 {
            assert_eq!(client.poll_output(), event(namespace, None, r#"["a"]"#));
        }
        assert_eq!(client.poll_output(), None);
    }
    assert!(!client.awaits_commit());
}

#[test]
fn namespace_with_a_name_that_is_too_long_is_refused() {
    let (mut client, _) = new_client();
    let name = format!("/{}", "x".repeat(1024));
    assert_eq!(text(&mut client, &format!("0{name}")), connect(&name));
    assert_eq!(client.check_limits(&name), Err(ProtocolError::IllegalNamespace));
    assert_eq!(client.check_limits(&name[1..]), Ok(()));
}

#[test]
fn limits_grow_with_the_longest_message() {
    assert_eq!(Limits::for_payloads(1_000_000, PacketLimits::OFFICIAL), Limits::default());
    assert_eq!(Limits::for_payloads(1024, PacketLimits::OFFICIAL), Limits::default());
    let large = Limits::for_payloads(50_000_000, PacketLimits::OFFICIAL);
    assert_eq!((large.max_early_bytes, large.max_attachment_bytes), (50_000_000, 500_000_000));
    assert_eq!(
        Limits::for_payloads(1 << 30, PacketLimits::OFFICIAL).max_attachment_bytes,
        u32::MAX
    );
}

#[test]
fn oldest_namespaces_that_the_server_ended_are_forgotten() {
    let (mut client, _) = new_client();
    // More than the counter of ended namespaces can hold.
    for number in 0..70_000 {
        let namespace = format!("/{number}");
        assert_eq!(text(&mut client, &format!("0{namespace}")), connect(&namespace));
        client.handle_accepted(&namespace);
        client.handle_server_disconnect(&namespace);
        assert!(client.namespaces.len() <= 2 * usize::from(REMEMBERED_DISCONNECTS));
        assert_eq!(client.namespace_count, 0);
    }
    // The latest ones are remembered, because their client may not know yet that they have ended.
    for number in [69_000, 69_999] {
        assert_eq!(text(&mut client, &format!("2/{number},[\"late\"]")), None);
    }
}

#[test]
fn answers_that_come_too_late_change_nothing() {
    let mut client = connected();
    text(&mut client, "1/chat,");
    client.handle_accepted("/chat");
    client.handle_server_disconnect("/chat");
    assert_eq!(text(&mut client, r#"2/chat,["a"]"#), closed(ProtocolError::NotConnected));
}

#[test]
fn nothing_comes_after_the_close() {
    let mut client = connected();
    text(&mut client, "8");
    assert_eq!(text(&mut client, r#"2["a"]"#), None);
    assert_eq!(text(&mut client, "0/other"), None);
    client.handle_accepted("/other");
    assert_eq!(client.deadline(), None);
}

#[test]
fn client_is_small() {
    assert!(size_of::<Client>() <= 232, "{} bytes", size_of::<Client>());
}

proptest! {
    #[test]
    fn no_sequence_of_messages_panics(
        messages in prop::collection::vec((r#"[0-6](1-)?(/c,)?[0-9]?(\["a".?\]|\{\})?"#, any::<bool>()), 0..12),
    ) {
        let mut client = connected();
        for (message, is_text) in messages {
            let output = if is_text { text(&mut client, &message) } else { binary(&mut client, "x") };
            if let Some(Output::Connect { namespace, .. }) = output {
                client.handle_accepted(&namespace);
            }
        }
    }
}

/// A client of Socket.IO v4, which uses Engine.IO revision 3.
fn legacy() -> Client {
    let start = Instant::now();
    let mut client = Client::for_revision(Revision::V3, start + CONNECT_TIMEOUT, Limits::default());
    assert_eq!(client.poll_output(), connect("/"), "it is in `/` without asking");
    client
}

#[test]
fn legacy_client_may_send_events_once_the_main_namespace_accepts_it() {
    let mut client = legacy();
    client.handle_accepted("/");
    assert_eq!(client.deadline(), None);
    assert_eq!(text(&mut client, r#"2["a"]"#), event("/", None, r#"["a"]"#));

    let mut early = legacy();
    assert_eq!(text(&mut early, r#"2["a"]"#), None);
    early.handle_accepted("/");
    assert_eq!(early.poll_output(), event("/", None, r#"["a"]"#));
}

#[test]
fn legacy_client_that_asks_for_the_main_namespace_is_closed() {
    let mut client = legacy();
    client.handle_accepted("/");
    assert_eq!(text(&mut client, "0"), closed(ProtocolError::AlreadyConnected));
}

#[test]
fn legacy_client_sends_its_auth_in_the_query_of_a_namespace() {
    let mut client = legacy();
    let auth = Some(ByteString::from(r#"{"tok":"xyz"}"#));
    let asked = text(&mut client, "0/chat?tok=xyz,");
    assert_eq!(asked, Some(Output::Connect { namespace: "/chat".into(), auth }));
    client.handle_accepted("/chat");
    assert_eq!(text(&mut client, r#"2/chat,["a"]"#), event("/chat", None, r#"["a"]"#));
    assert_eq!(text(&mut client, r#"0/other,{"a":1}"#), connect("/other"), "v4 has no payload");
}

#[test]
fn legacy_client_whose_main_namespace_was_refused_may_go_elsewhere() {
    let mut client = legacy();
    client.handle_rejected("/");
    assert_eq!(text(&mut client, "0/chat"), connect("/chat"));
}

#[test]
fn query_of_a_legacy_client_may_have_commas_with_another_parser() {
    let mut client = legacy().with_decoder(Some(Msgpack.decoder()));
    let (kind, namespace) = (codec::Kind::Connect, "/chat?ids=1,2&token=x");
    let packet = OutgoingPacket { kind, namespace, id: None, json: "", attachments: &[] };
    client.handle_message(Msgpack.encode(&packet).remove(0));
    let auth = Some(ByteString::from(r#"{"ids":"1,2","token":"x"}"#));
    assert_eq!(client.poll_output(), Some(Output::Connect { namespace: "/chat".into(), auth }));
}

#[test]
fn legacy_connect_with_too_long_a_query_is_refused_and_the_connection_stays() {
    let mut client = legacy();
    let longest = format!("0/chat?{}", "x".repeat(8191));
    assert!(matches!(text(&mut client, &format!("{longest}x")), Some(Output::Connect { .. })));
    assert_eq!(client.check_limits("/chat"), Err(ProtocolError::IllegalNamespace));
    client.handle_rejected("/chat");
    assert!(matches!(text(&mut client, &longest), Some(Output::Connect { auth: Some(_), .. })));
    assert_eq!(client.check_limits("/chat"), Ok(()));
}
