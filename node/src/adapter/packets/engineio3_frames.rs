//! Converts packets to the forms of Engine.IO 3, when the first client needs one.
//!
//! A packet is encoded once as frames of Engine.IO 4. Text frames are the same in both versions.
//! Only the forms that differ are built here, from those frames.

use std::sync::OnceLock;

use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};

use super::encoded::{frame_len, pieces, write_frame_header};
use crate::protocol::engineio::v3;
use crate::protocol::engineio::v3::{Form, Piece};

/// The forms are boxed, because most packets never need them.
#[derive(Debug, Default)]
pub(in crate::adapter) struct EngineIo3Forms(OnceLock<Box<Forms>>);

#[derive(Debug, Default)]
struct Forms {
    bytes_frames: OnceLock<Box<[u8]>>,
    text_frames: OnceLock<Box<[u8]>>,
    polling_text: OnceLock<Box<[u8]>>,
    polling_bytes: OnceLock<Box<[u8]>>,
}

impl EngineIo3Forms {
    /// Binary frames with the packet type before the content. Here and below, `frames` are those
    /// of Engine.IO 4.
    pub(in crate::adapter) fn bytes_frames(&self, frames: &[u8]) -> &[u8] {
        self.forms().bytes_frames.get_or_init(|| {
            frames_of(frames, |bytes, out| {
                write_frame_header(OpCode::Data(Data::Binary), bytes.len() + 1, out);
                out.push(v3::MESSAGE);
                out.extend_from_slice(bytes);
            })
        })
    }

    /// Attachments as base64 text, for clients that accept no binary frames.
    pub(in crate::adapter) fn text_frames(&self, frames: &[u8]) -> &[u8] {
        self.forms().text_frames.get_or_init(|| {
            frames_of(frames, |bytes, out| {
                let text = v3::base64_text(bytes);
                write_frame_header(OpCode::Data(Data::Text), text.len(), out);
                out.extend_from_slice(text.as_bytes());
            })
        })
    }

    /// The packets for a long-polling body.
    pub(in crate::adapter) fn polling(&self, frames: &[u8], form: Form) -> &[u8] {
        let forms = self.forms();
        let cell = match form {
            Form::Text => &forms.polling_text,
            Form::Bytes => &forms.polling_bytes,
        };
        cell.get_or_init(|| {
            let mut body = Vec::with_capacity(frames.len() + 8);
            pieces(frames).for_each(|piece| v3::append(piece, form, &mut body));
            body.into_boxed_slice()
        })
    }

    fn forms(&self) -> &Forms {
        self.0.get_or_init(Box::default)
    }
}

fn frames_of(frames: &[u8], mut write_bytes: impl FnMut(&[u8], &mut Vec<u8>)) -> Box<[u8]> {
    let mut out = Vec::with_capacity(frame_len(frames.len()));
    for piece in pieces(frames) {
        match piece {
            Piece::Text(text) => {
                write_frame_header(OpCode::Data(Data::Text), text.len(), &mut out);
                out.extend_from_slice(text);
            }
            Piece::Bytes(bytes) => write_bytes(bytes, &mut out),
        }
    }
    out.into_boxed_slice()
}

#[cfg(test)]
mod tests {
    use tokio_tungstenite::tungstenite::protocol::frame::coding::Control;

    use crate::adapter::Encoded;
    use crate::protocol::engineio::Encoding;
    use crate::protocol::socketio::Payload;
    use crate::protocol::socketio::codec::Kind;

    use super::*;

    fn event(json: &str, attachments: &[&'static [u8]]) -> std::sync::Arc<Encoded> {
        let attachments = attachments.iter().map(|bytes| (*bytes).into()).collect();
        let payload = Payload { json: json.into(), attachments };
        Encoded::packet(Kind::Event, "/", None, &payload)
    }

    #[test]
    fn revisions_3_and_4_share_text_frames() {
        let encoded = event(r#"["é"]"#, &[]);
        for encoding in [Encoding::V3Bytes, Encoding::V3Text] {
            assert!(std::ptr::eq(encoded.frames_in(encoding), encoded.frames()));
        }
        assert!(!encoded.has_bytes());
        assert_eq!(encoded.polling_v3(Form::Text), "7:42[\"é\"]".as_bytes());
    }

    #[test]
    fn control_frames_are_the_same_in_all_encodings_and_absent_from_polling() {
        let pong = Encoded::control(Control::Pong, b"abc");
        for encoding in [Encoding::V3Bytes, Encoding::V3Text] {
            assert_eq!(pong.frames_in(encoding), b"\x8a\x03abc");
        }
        assert_eq!(pong.polling_v3(Form::Text), b"");
    }

    #[test]
    fn attachments_get_a_type_byte_or_become_base64() {
        let encoded = event("[0]", &[&[1, 2, 3]]);
        assert!(encoded.has_bytes());
        assert_eq!(encoded.frames(), b"\x81\x07451-[0]\x82\x03\x01\x02\x03");
        assert_eq!(
            encoded.frames_in(Encoding::V3Bytes),
            b"\x81\x07451-[0]\x82\x04\x04\x01\x02\x03"
        );
        assert_eq!(encoded.frames_in(Encoding::V3Text), b"\x81\x07451-[0]\x81\x06b4AQID");
        assert_eq!(encoded.polling_v3(Form::Text), b"7:451-[0]6:b4AQID");
        assert_eq!(
            encoded.polling_v3(Form::Bytes),
            b"\x00\x07\xff451-[0]\x01\x04\xff\x04\x01\x02\x03"
        );
    }

    #[test]
    fn each_form_is_built_once_and_the_frames_of_revision_4_do_not_change() {
        let encoded = event("[0]", &[&[7; 300]]);
        for encoding in [Encoding::V4, Encoding::V3Bytes, Encoding::V3Text] {
            let first = encoded.frames_in(encoding);
            assert!(std::ptr::eq(first, encoded.frames_in(encoding)));
        }
        for form in [Form::Text, Form::Bytes] {
            assert!(std::ptr::eq(encoded.polling_v3(form), encoded.polling_v3(form)));
        }
        assert!(std::ptr::eq(encoded.frames_in(Encoding::V4), encoded.frames()));
    }
}
