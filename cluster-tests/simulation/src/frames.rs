//! Parses the WebSocket frames and Socket.IO packets that a client receives, by the specifications.

use serde::Deserialize;

/// What a packet means to a simulated client.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Packet {
    Connect(Connect),
    /// The string argument after the event's name, and the offset. The offset is the last argument,
    /// and only a recoverable namespace sends it.
    Event(String, Option<String>),
    Disconnect,
}

/// The payload of the server's CONNECT.
#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(super) struct Connect {
    pub(super) sid: String,
    pub(super) pid: Option<String>,
}

/// Parses consecutive unmasked text frames into the packets of one namespace.
///
/// Panics on anything that a server must not send here.
pub(super) fn parse(frames: &[u8], namespace: &str) -> Vec<Packet> {
    texts(frames).into_iter().map(|text| packet(text, namespace)).collect()
}

/// The texts of consecutive unmasked text frames.
pub(super) fn texts(mut frames: &[u8]) -> Vec<&str> {
    let mut texts = Vec::new();
    while !frames.is_empty() {
        assert_eq!(frames[0], 0x81, "a final text frame");
        let (start, len) = match frames[1] {
            126 => (4, usize::from(frames[2]) << 8 | usize::from(frames[3])),
            127 => {
                (10, frames[2..10].iter().fold(0_usize, |len, byte| len << 8 | usize::from(*byte)))
            }
            len => (2, usize::from(len)),
        };
        assert!(frames[1] < 128, "an unmasked frame");
        let text = std::str::from_utf8(&frames[start..start + len]).expect("text is UTF-8");
        texts.push(text);
        frames = &frames[start + len..];
    }
    texts
}

fn packet(text: &str, namespace: &str) -> Packet {
    let (kind, mut rest) = text.split_at(2);
    if namespace != "/" {
        rest = rest.strip_prefix(namespace).expect("the packet names its namespace");
        rest = rest.strip_prefix(',').expect("a comma ends the namespace");
    }
    match kind {
        "40" => Packet::Connect(serde_json::from_str(rest).expect("an object of texts")),
        "41" => Packet::Disconnect,
        "42" => {
            let mut texts: Vec<String> = serde_json::from_str(rest).expect("an event of texts");
            let offset = (texts.len() == 3).then(|| texts.pop()).flatten();
            let [_event, text] = <[_; 2]>::try_from(texts).expect("an event with one text");
            Packet::Event(text, offset)
        }
        _ => panic!("{text:?} is no packet for a simulated client"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_are_read_one_after_the_other() {
        assert_eq!(parse(b"\x81\x0440{}", "/"), [Packet::Connect(Connect::default())]);
        let event = br#"42/b,["m","1:2"]"#;
        let mut frames = vec![0x81, event.len() as u8];
        frames.extend_from_slice(event);
        frames.extend_from_slice(b"\x81\x0541/b,");
        let event = Packet::Event("1:2".to_owned(), None);
        assert_eq!(parse(&frames, "/b"), [event, Packet::Disconnect]);
    }

    #[test]
    fn recoverable_namespace_tells_pid_and_offset() {
        let connect = Connect { sid: "s".to_owned(), pid: Some("p".to_owned()) };
        assert_eq!(packet(r#"40{"sid":"s","pid":"p"}"#, "/"), Packet::Connect(connect));
        let event = Packet::Event("1:2".to_owned(), Some("a-1-0".to_owned()));
        assert_eq!(packet(r#"42["m","1:2","a-1-0"]"#, "/"), event);
    }

    #[test]
    fn long_frames_have_two_bytes_of_length() {
        let event = format!(r#"42["m","{}"]"#, "x".repeat(300));
        let mut frames = vec![0x81, 126, (event.len() >> 8) as u8, event.len() as u8];
        frames.extend_from_slice(event.as_bytes());
        assert_eq!(parse(&frames, "/"), [Packet::Event("x".repeat(300), None)]);
    }
}
