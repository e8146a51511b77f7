//! The kinds of failed calls, and errors for the people who start a program.

mod kind;

use std::error::Error;
use std::fmt::{self, Formatter};

pub use kind::ErrorKind;

/// Ends each message about a disk that is full, or soon will be.
pub(crate) const FULL_DISK_REMEDY: &str = "enlarge the disk, or delete files outside of data_dir";

/// Writes an error and its causes in one line.
///
/// If `main` returns an error, Rust prints its `Debug` text. So errors that reach `main` call this
/// function in their `Debug` implementation.
pub(crate) fn write_with_causes(error: &dyn Error, f: &mut Formatter<'_>) -> fmt::Result {
    write!(f, "{error}")?;
    for cause in std::iter::successors(error.source(), |&cause| cause.source()) {
        write!(f, ": {cause}")?;
    }
    Ok(())
}

/// Displays an error with its causes.
pub(crate) struct WithCauses<'a>(pub(crate) &'a dyn Error);

impl fmt::Display for WithCauses<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write_with_causes(self.0, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(thiserror::Error)]
    enum Outer {
        #[error("the start failed")]
        Caused(#[source] std::num::ParseIntError),
        #[error(transparent)]
        Same(std::num::ParseIntError),
    }

    impl fmt::Debug for Outer {
        fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
            write_with_causes(self, f)
        }
    }

    #[test]
    fn causes_follow_the_error_and_nothing_is_written_twice() {
        let cause = || "x".parse::<u8>().unwrap_err();
        let texts = [Outer::Caused(cause()), Outer::Same(cause())].map(|e| format!("{e:?}"));
        assert_eq!(texts[0], "the start failed: invalid digit found in string");
        assert_eq!(texts[1], "invalid digit found in string");
    }
}
