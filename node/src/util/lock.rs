//! Locks a mutex of the standard library.

use std::sync::{Mutex, MutexGuard, PoisonError};

pub(crate) trait Lock<T: ?Sized> {
    /// Panics if code has panicked under this lock, because the value may be half changed.
    fn locked(&self) -> MutexGuard<'_, T>;

    /// For a value that stays usable after a panic, or whose lock is held around an application's
    /// code.
    fn locked_despite_panics(&self) -> MutexGuard<'_, T>;
}

impl<T: ?Sized> Lock<T> for Mutex<T> {
    #[inline]
    fn locked(&self) -> MutexGuard<'_, T> {
        self.lock().expect("no code panics under a lock")
    }

    #[inline]
    fn locked_despite_panics(&self) -> MutexGuard<'_, T> {
        self.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
