//! Decides what a client learns of the error of a handler.
//!
//! The text of an arbitrary error can have a query, an address or another user's data. So a client
//! gets only strings, and the errors of this library.

use std::any::Any;
use std::borrow::Cow;
use std::error::Error as StdError;

use super::failure_ack::INTERNAL_ERROR;
use crate::server::base::connect_error::ConnectError;
use crate::server::base::error::Error;
use crate::server::base::event_values::{EventError, ExtractError};
use crate::server::base::handler_calls;
use crate::server::base::rejection::{Rejection, Verdict};
use crate::server::base::session_store::session_results::SessionError;
use crate::server::broadcast::ack_emit::AckError;
use crate::server::broadcast::receipts::EmitError;
use crate::util::errors::ErrorKind;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Disclosure {
    /// The client gets the error's text.
    Shown,
    /// The client gets the message and the data of a [`Rejection`], without the errors around it.
    Chosen(ConnectError),
    /// The client gets [`INTERNAL_ERROR`].
    Hidden,
    /// The client gets no ack, so that it retries.
    Temporary,
}

/// `dyn Any` and `dyn Error` both have `downcast_ref`, but share no trait.
macro_rules! of_library_error {
    ($error:expr) => {
        None.or_else(|| $error.downcast_ref().map(Error::kind).map(Disclosure::of_kind))
            .or_else(|| $error.downcast_ref().map(EmitError::kind).map(Disclosure::of_kind))
            .or_else(|| $error.downcast_ref().map(SessionError::kind).map(Disclosure::of_kind))
            .or_else(|| $error.downcast_ref().map(Disclosure::of_ack_error))
            .or_else(|| $error.downcast_ref().map(Disclosure::of_extract_error))
            .or_else(|| $error.downcast_ref().map(Rejection::verdict).map(Disclosure::of_verdict))
            .or_else(|| {
                ($error.is::<ConnectError>() || $error.is::<EventError>())
                    .then_some(Disclosure::Shown)
            })
    };
}

impl Disclosure {
    /// Call this in the handler's task, directly after the handler has failed.
    pub(crate) fn of(error: &dyn Any) -> Self {
        if error.is::<&str>() || error.is::<String>() || error.is::<Cow<'_, str>>() {
            Self::Shown
        } else if let Some(boxed) = error.downcast_ref::<Box<dyn StdError + Send + Sync>>() {
            Self::of_boxed(&**boxed)
        } else if let Some(boxed) = error.downcast_ref::<Box<dyn StdError>>() {
            Self::of_boxed(&**boxed)
        } else {
            of_library_error!(error).unwrap_or_else(Self::of_unknown)
        }
    }

    pub(crate) fn of_boxed(error: &(dyn StdError + 'static)) -> Self {
        // The type of a boxed string is private. Only its `Debug` text is the quoted message.
        let is_string = || format!("{error:?}") == format!("{:?}", error.to_string());
        let mut chain = std::iter::successors(Some(error), |&error| error.source());
        let rejection = chain.find_map(|error| error.downcast_ref::<Rejection>());
        of_library_error!(error)
            .or_else(|| rejection.map(Rejection::verdict).map(Self::of_verdict))
            .unwrap_or_else(|| if is_string() { Self::Shown } else { Self::of_unknown() })
    }

    /// A type such as `anyhow::Error` hides that it has wrapped a rejection or a temporary failure.
    fn of_unknown() -> Self {
        match handler_calls::remaining_rejection() {
            Some(verdict) => Self::of_verdict(&verdict),
            None if handler_calls::has_met_outage() => Self::Temporary,
            None => Self::Hidden,
        }
    }

    fn of_kind(kind: ErrorKind) -> Self {
        match kind {
            ErrorKind::Token => Self::Hidden,
            _ if kind.is_temporary() => Self::Temporary,
            _ => Self::Shown,
        }
    }

    fn of_ack_error(error: &AckError) -> Self {
        if let AckError::Emit(error) = error { Self::of_kind(error.kind()) } else { Self::Shown }
    }

    fn of_extract_error(error: &ExtractError) -> Self {
        if matches!(error, ExtractError::Shape(_)) { Self::Shown } else { Self::Hidden }
    }

    fn of_verdict(verdict: &Verdict) -> Self {
        match verdict {
            Verdict::Refuse(error) => Self::Chosen(error.clone()),
            Verdict::Retry(_) => Self::Temporary,
            Verdict::Internal(_) => Self::Hidden,
        }
    }

    /// The message for the client of an error with this text.
    pub(crate) fn message<'a>(&'a self, text: &'a str) -> &'a str {
        match self {
            Self::Shown => text,
            Self::Chosen(error) => &error.message,
            Self::Hidden | Self::Temporary => INTERNAL_ERROR,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::Disclosure::{Hidden, Shown, Temporary};
    use super::*;
    use crate::server::base::handler_calls::HandlerCalls;

    fn boxed(error: impl Into<Box<dyn StdError + Send + Sync>>) -> Disclosure {
        Disclosure::of(&error.into())
    }

    #[test]
    fn only_strings_and_errors_of_the_library_are_shown_also_in_a_box() {
        assert_eq!([Disclosure::of(&"no"), Disclosure::of(&"no".to_owned())], [Shown, Shown]);
        assert_eq!([boxed("a \"b\"\n"), boxed("no".to_owned())], [Shown, Shown]);
        let driver = || io::Error::other("duplicate key");
        assert_eq!([Disclosure::of(&driver()), boxed(driver())], [Hidden, Hidden]);
        assert_eq!(
            [Disclosure::of(&EmitError::Reserved), boxed(EmitError::Reserved)],
            [Shown, Shown]
        );
        assert_eq!(
            [boxed(EmitError::NoQuorum), boxed(Rejection::retry(driver()))],
            [Temporary, Temporary]
        );
        assert_eq!(Disclosure::of(&Rejection::new("sold out")).message("other"), "sold out");
    }

    #[test]
    fn unknown_error_after_an_awaited_outage_is_temporary_but_a_string_is_shown() {
        HandlerCalls::default().follow(|| {
            handler_calls::note_awaited(&Err::<(), _>(ErrorKind::NoQuorum.into()));
            assert_eq!(Disclosure::of(&io::Error::other("wrapped")), Temporary);
            assert_eq!(Disclosure::of(&"try later"), Shown);
        });
    }
}
