//! The payload that this thread is encoding or decoding. Serde's traits have no parameter for it,
//! so [`Binary`](crate::protocol::socketio::Binary) and [`Raw`] find it here.

use std::cell::RefCell;

use bytes::Bytes;

use crate::protocol::socketio::{Payload, Raw, json};

thread_local! {
    static CONTEXT: RefCell<Option<PayloadContext>> = const { RefCell::new(None) };
}

enum PayloadContext {
    Encoding(EncodedBinaries),
    Decoding {
        payload: Payload,
        /// Whether a value has taken the attachment, by number.
        is_taken: Vec<bool>,
    },
}

/// What a value has added to a payload, beside its JSON text.
#[derive(Default)]
pub(super) struct EncodedBinaries {
    pub(super) attachments: Vec<Bytes>,
    /// Whether the text contains the key of [binary objects](super::binary).
    pub(super) has_binary_object: bool,
}

/// Restores the previous context when it is dropped. Calls can therefore be nested, and a panic
/// leaves no context behind.
struct ContextGuard(Option<PayloadContext>);

impl ContextGuard {
    fn enter(context: Option<PayloadContext>) -> Self {
        Self(CONTEXT.replace(context))
    }
}

impl Drop for ContextGuard {
    fn drop(&mut self) {
        CONTEXT.set(self.0.take());
    }
}

/// Calls `encode`, which writes the text of a payload.
pub(super) fn encoding<E>(encode: impl FnOnce() -> Result<(), E>) -> Result<EncodedBinaries, E> {
    let _guard = ContextGuard::enter(Some(PayloadContext::Encoding(EncodedBinaries::default())));
    encode()?;
    match CONTEXT.take() {
        Some(PayloadContext::Encoding(encoded)) => Ok(encoded),
        _ => unreachable!("nested calls restore the context"),
    }
}

/// Calls `decode`, which reads values from the text of `payload`. Also returns true if at least
/// one attachment was not read by a `Binary` or a `Raw`.
pub(super) fn decoding<R>(payload: &Payload, decode: impl FnOnce() -> R) -> (R, bool) {
    let is_taken = vec![false; payload.attachments.len()];
    let _guard =
        ContextGuard::enter(Some(PayloadContext::Decoding { payload: payload.clone(), is_taken }));
    let decoded = decode();
    let has_unread_attachments = CONTEXT.with_borrow(|context| match context {
        Some(PayloadContext::Decoding { is_taken, .. }) => is_taken.contains(&false),
        _ => false,
    });
    (decoded, has_unread_attachments)
}

/// Calls `run` as if this thread worked on no payload.
pub(super) fn without_context<R>(run: impl FnOnce() -> R) -> R {
    let _guard = ContextGuard::enter(None);
    run()
}

/// Adds attachments to the payload that is being encoded, and returns the number of the first one.
/// Returns `None` outside of a payload.
pub(super) fn attach(attachments: &[Bytes]) -> Option<usize> {
    CONTEXT.with_borrow_mut(|context| match context {
        Some(PayloadContext::Encoding(encoded)) => {
            let first = encoded.attachments.len();
            encoded.attachments.extend_from_slice(attachments);
            Some(first)
        }
        _ => None,
    })
}

/// Records that the text that is being written contains the key of binary objects.
pub(super) fn note_binary_object() {
    CONTEXT.with_borrow_mut(|context| {
        if let Some(PayloadContext::Encoding(encoded)) = context {
            encoded.has_binary_object = true;
        }
    });
}

/// Returns an attachment of the payload that is being decoded.
pub(super) fn take_attachment(number: usize) -> Option<Bytes> {
    CONTEXT.with_borrow_mut(|context| {
        let Some(PayloadContext::Decoding { payload, is_taken }) = context else { return None };
        let attachment = payload.attachments.get(number)?.clone();
        is_taken[number] = true;
        Some(attachment)
    })
}

pub(super) fn is_decoding() -> bool {
    CONTEXT.with_borrow(|context| matches!(context, Some(PayloadContext::Decoding { .. })))
}

/// Returns a part of the payload that is being decoded, with its attachments.
pub(super) fn take_raw(element: &str) -> Option<Raw> {
    CONTEXT.with_borrow_mut(|context| {
        let Some(PayloadContext::Decoding { payload, is_taken }) = context else { return None };
        if !is_taken.is_empty() {
            for placeholder in json::placeholders(element).unwrap_or_default() {
                if let Some(is_taken) = is_taken.get_mut(placeholder.number) {
                    *is_taken = true;
                }
            }
        }
        Some(payload.raw(element))
    })
}
