//! How far the link of a worker is in a stop or a move, and when its connections may close.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::outgoing::Outgoing;
use crate::gateway::protocol::{LONGEST_CLOSE_DELAY, RouterSlot};

/// With `gateway.one_process`, `drain` waits only until no connection has ended for this long. A
/// sleeping client must not use up the 1.6 s that pm2 gives a process.
const QUIET: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum LinkStep {
    /// The worker has just moved here, and some routers have not resumed it yet.
    Arriving,
    #[default]
    Serving,
    Draining,
    /// Also once the link has ended.
    Releasing,
    Moving,
}

#[derive(Default)]
pub(crate) struct LinkPhase {
    step: LinkStep,
    /// The routers that have not confirmed the step yet.
    awaited: BTreeSet<RouterSlot>,
    /// From `stopping` on: when the next connection may close, and the time between two.
    close_slots: Option<(Instant, Duration)>,
    /// Ends the wait of `drain` for the planned closes.
    quiet_at: Option<Instant>,
    has_planned_close: bool,
}

impl LinkPhase {
    pub(crate) fn is(&self, step: LinkStep) -> bool {
        self.step == step
    }

    /// Whether the worker takes new sockets here.
    pub(crate) fn stays(&self) -> bool {
        self.is(LinkStep::Arriving) || self.is(LinkStep::Serving)
    }

    /// Whether the worker has begun a planned stop. It may close its clients before it sends `drain`.
    pub(crate) fn is_stopping(&self) -> bool {
        self.has_planned_close || self.is(LinkStep::Draining) || self.is(LinkStep::Releasing)
    }

    /// During a move, the replies of the worker could not keep their place among its actions.
    pub(crate) fn may_act(&self) -> bool {
        !self.is(LinkStep::Arriving) && !self.is(LinkStep::Moving)
    }

    /// Whether the worker moves, and all routers have sent their last frames.
    pub(crate) fn is_suspended(&self) -> bool {
        self.is(LinkStep::Moving) && self.awaited.is_empty()
    }

    pub(crate) fn begin(&mut self, step: LinkStep, awaited: impl IntoIterator<Item = RouterSlot>) {
        self.step = step;
        self.awaited = awaited.into_iter().collect();
    }

    /// Records that a router has confirmed the step, or is lost.
    pub(crate) fn confirm(&mut self, slot: RouterSlot, outgoing: &mut Outgoing) {
        let is_last = self.awaited.remove(&slot) && self.awaited.is_empty();
        match self.step {
            LinkStep::Draining if is_last => outgoing.queue_frame("drained", format_args!("")),
            LinkStep::Releasing if is_last => outgoing.queue_frame("released", format_args!("")),
            _ => {}
        }
    }

    /// Spreads the closes that follow over `window`, as a drain does.
    pub(crate) fn pace_closes(&mut self, clients: usize, window: Duration, now: Instant) {
        self.close_slots = Some((now, window.div_f64(clients.max(1) as f64)));
    }

    pub(crate) fn paces_closes(&self) -> bool {
        self.close_slots.is_some()
    }

    /// Returns the delay of a planned close. With `awaits_client`, `drain` waits for its end.
    pub(crate) fn plan_close(&mut self, awaits_client: bool, now: Instant) -> Duration {
        self.has_planned_close = true;
        let mut delay = Duration::ZERO;
        if let Some((next, interval)) = &mut self.close_slots {
            delay = next.saturating_duration_since(now).min(LONGEST_CLOSE_DELAY);
            *next += *interval;
        }
        self.quiet_at = self.quiet_at.max((!awaits_client).then(|| now + delay + QUIET));
        delay
    }

    /// A connection of the worker has ended.
    pub(crate) fn handle_closed(&mut self, now: impl FnOnce() -> Instant) {
        self.quiet_at = self.quiet_at.map(|at| at.max(now() + QUIET));
    }

    /// Whether `drain` must stop waiting for the closes. True only once.
    pub(crate) fn take_quiet(&mut self, has_passed: impl FnOnce(Instant) -> bool) -> bool {
        let is_waiting = self.is(LinkStep::Draining) && !self.awaited.is_empty();
        is_waiting && self.quiet_at.take_if(|at| has_passed(*at)).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn step_ends_once_with_its_last_router() {
        for (step, frame) in [
            (LinkStep::Draining, r#"["drained"]"#),
            (LinkStep::Releasing, r#"["released"]"#),
            (LinkStep::Moving, ""),
        ] {
            let mut link = LinkPhase::default();
            let mut outgoing = Outgoing::default();
            link.begin(step, [0, 1]);
            [1, 1, 7].into_iter().for_each(|slot| link.confirm(slot, &mut outgoing));
            assert!(outgoing.unhandled() == 0 && !link.is_suspended() && !link.stays());
            [0, 0].into_iter().for_each(|slot| link.confirm(slot, &mut outgoing));
            assert_eq!(outgoing.message().split().concat(), frame);
            assert_eq!([link.is_suspended(), !link.may_act()], [step == LinkStep::Moving; 2]);
        }
    }

    #[test]
    fn closes_are_spread_and_drain_waits_while_they_make_progress() {
        let mut link = LinkPhase::default();
        let now = Instant::now();
        link.pace_closes(3, Duration::from_secs(3), now);
        assert_eq!([(); 3].map(|()| link.plan_close(false, now).as_secs()), [0, 1, 2]);
        assert!(!link.take_quiet(|_| true), "the worker has not sent drain");
        link.begin(LinkStep::Draining, [0]);
        let last_end = now + Duration::from_secs(9);
        link.handle_closed(|| last_end);
        assert!(link.take_quiet(|at| at == last_end + QUIET));
        link.plan_close(true, now);
        assert!(!link.take_quiet(|_| true));
    }
}
