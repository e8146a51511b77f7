//! Decides what follows a failed attempt to propose. It does no I/O.

use super::leader_client::AttemptError;

/// How far the attempts for one proposal have come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SendProgress {
    /// No log has the proposal.
    Unsent,
    /// A log may have the proposal, so it must be repeated until its outcome is known.
    MaybeSent,
    /// As `MaybeSent`, but the deadline has passed, and the waiters have got `Timeout`.
    Overdue,
}

/// What to do with a proposal after a failed attempt.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum AfterFailure {
    Repeat,
    /// Answer its waiters with `Timeout`, and repeat it.
    TimeOutAndRepeat,
    /// No log has it, and its deadline has passed.
    Abandon,
}

impl SendProgress {
    pub(super) fn note_failure(
        &mut self,
        error: AttemptError,
        is_past_deadline: bool,
    ) -> AfterFailure {
        if *self == Self::Unsent && error == AttemptError::Unknown {
            *self = Self::MaybeSent;
        }
        match (*self, is_past_deadline) {
            (_, false) | (Self::Overdue, true) => AfterFailure::Repeat,
            (Self::Unsent, true) => AfterFailure::Abandon,
            (Self::MaybeSent, true) => {
                *self = Self::Overdue;
                AfterFailure::TimeOutAndRepeat
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsent_proposal_is_abandoned_at_its_deadline() {
        let mut progress = SendProgress::Unsent;
        assert_eq!(progress.note_failure(AttemptError::NotSent, false), AfterFailure::Repeat);
        assert_eq!(progress.note_failure(AttemptError::NotSent, true), AfterFailure::Abandon);
    }

    #[test]
    fn proposal_that_a_log_may_have_times_out_once_and_is_never_abandoned() {
        let mut progress = SendProgress::Unsent;
        assert_eq!(progress.note_failure(AttemptError::Unknown, false), AfterFailure::Repeat);
        assert_eq!(
            progress.note_failure(AttemptError::NotSent, true),
            AfterFailure::TimeOutAndRepeat
        );
        for error in [AttemptError::Unknown, AttemptError::NotSent] {
            assert_eq!(progress.note_failure(error, true), AfterFailure::Repeat);
        }
    }

    #[test]
    fn first_attempt_with_an_unknown_outcome_counts_after_the_deadline() {
        let mut progress = SendProgress::Unsent;
        assert_eq!(
            progress.note_failure(AttemptError::Unknown, true),
            AfterFailure::TimeOutAndRepeat
        );
    }
}
