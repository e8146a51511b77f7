//! Lists a worker in the replicated state. The state checks its program, and gives it placement
//! keys.

pub(super) mod worker_load;

use std::time::Duration;

use futures_util::future::OptionFuture;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use super::cores::key_lease::{KeyLease, Listing};
use super::cores::link_phase::LinkStep;
use super::link::Link;
use super::link::worker_stream::StreamEnd;
use super::warnings::{Refused, code};
use crate::gateway::placement::{Placement, SINGLE_KEY};
use crate::gateway::protocol::Frames;
use crate::gateway::single::{LastSave, Standby, StandbyStep};
use crate::raft::Receipt;
use crate::state::{Change, FeatureLevel, Outcome, Profile, Standing, WorkerStep, bucket_of};

/// How long a new worker waits for the cluster. Then it tries another node.
const LISTING_TIMEOUT: Duration = Duration::from_secs(10);

/// How often a new worker checks whether the workers that it has displaced are gone.
const DISPLACEMENT_POLL: Duration = Duration::from_millis(50);

const OLD_DATA: &str = "this standby takes over with the data that it loaded at startup. In \
    production it would exit, and its supervisor would start it again. If the application loads \
    nothing at startup, set FLOTILLA_TAKEOVER=immediate";

const SLOW_SHUTDOWN: &str = "this worker has not exited within gateway.save_timeout after its \
    handover. Another worker takes over now, and will not see what this one still saves. Exit \
    sooner, or raise that setting";

#[derive(Default)]
pub(super) struct WorkerListing {
    pub(super) keys: KeyLease,
    standby: Standby,
    last_save: LastSave,
}

impl WorkerListing {
    /// Lists the worker, unless it is listed.
    pub(super) async fn list(&mut self, link: &mut Link) -> Result<(), StreamEnd> {
        if self.keys.listing() != Listing::Unlisted {
            return Ok(());
        }
        let receipt = propose_step(link, step_up(link));
        self.keys.handle_listed();
        let cluster = link.cluster.clone();
        let raft = cluster.raft();
        // With this choice, the first lease has the worker's role. After a failure, a tick repeats it.
        let chooses = link.placement() == Some(&Placement::Single);
        let choice = chooses.then(|| raft.proposals().enqueue(choose_active()));
        let listed = futures_util::future::join(receipt, OptionFuture::from(choice));
        match timeout(LISTING_TIMEOUT, listed).await.map(|(outcome, _)| outcome) {
            Ok(Ok(Outcome::OtherApplication(it))) => return Err(StreamEnd::OtherApplication(it)),
            Ok(Ok(Outcome::OtherProgram(it))) => return Err(StreamEnd::OtherProgram(it)),
            Ok(Ok(Outcome::OtherChannel(it))) => return Err(StreamEnd::OtherChannel(it)),
            Ok(Ok(_)) => {}
            Ok(Err(_)) | Err(_) => return Err(StreamEnd::Unlisted),
        }
        let agent = link.id;
        let standing = raft.read_state(|state| state.standing_of(agent));
        link.hello.only_emits =
            standing == Some(Standing::OnlyEmits) && link.hello.ticket.is_none();
        // The clients of a displaced worker have passed no check of this program, so they must not
        // receive its broadcasts.
        let displacement = async {
            while standing.is_some_and(Standing::takes_clients)
                && raft.read_state(|state| state.has_displaced_workers())
            {
                sleep(DISPLACEMENT_POLL).await;
            }
        };
        timeout(LISTING_TIMEOUT, displacement).await.map_err(|_elapsed| StreamEnd::Unlisted)
    }

    /// Handles the frame `handlers`.
    pub(super) fn handle_first_handler(&self, link: &mut Link) {
        link.hello.lacks_handlers = false;
        self.check_standing(link);
    }

    pub(super) fn handle_tick(&mut self, link: &mut Link) {
        self.check_standing(link);
        // The exit of this node would end the link, and with it the wait of the next worker.
        if self.last_save.deadline().is_some() {
            link.gateway.wait_for_busy_workers();
        }
        if self.last_save.take_overdue(Instant::now()) {
            warn!(
                worker = link.hello.name,
                "worker has not exited within gateway.save_timeout; the next one may miss its last save"
            );
            link.warn(Refused::Frame, code::SLOW_SHUTDOWN, SLOW_SHUTDOWN);
            self.unlist(link, true);
            self.retry_unlisting(link);
        }
    }

    /// Ends the link if the worker must lose its clients, or may get some.
    fn check_standing(&self, link: &mut Link) {
        if self.keys.listing() != Listing::Listed {
            return;
        }
        let raft = link.cluster.raft();
        let has_handlers = !link.hello.lacks_handlers;
        match raft.read_state(|state| state.standing_of(link.id)) {
            // If this fails, the next tick proposes it again.
            Some(Standing::LacksHandlers) if has_handlers && link.phase.stays() => {
                let _ = raft.proposals().enqueue_without_receipt(change(link, step_up(link)));
            }
            Some(Standing::OnlyEmits) if link.hello.only_emits => {
                if link.phase.is(LinkStep::Serving) && !would_only_emit(link) {
                    link.end = Some(StreamEnd::StandingChanged);
                }
            }
            Some(Standing::OnlyEmits | Standing::Displaced) => {
                link.end = Some(StreamEnd::Displaced)
            }
            Some(Standing::HasHandlers | Standing::LacksHandlers) | None => {}
        }
    }

    /// Shutdown code that blocks answers no pings, so only `gateway.save_timeout` may end it.
    pub(super) fn awaits_last_save(&self) -> bool {
        self.last_save.deadline().is_some()
    }

    /// Handles the frame `release`. The last active worker of [`Placement::Single`] keeps its key
    /// while its shutdown code runs. Any other worker frees its keys now.
    pub(super) fn handle_release(&mut self, link: &Link) {
        let tenure = link.cluster.raft().read_state(|state| state.tenure());
        if tenure.process == link.process && self.keys.listing() == Listing::Listed {
            let deadline = Instant::now() + link.gateway.config.save_timeout;
            self.last_save.begin(deadline);
        } else {
            self.unlist(link, true);
        }
    }

    /// If this change fails, keys that the worker gets meanwhile wait until it has left.
    pub(super) fn list_as_draining(&self, link: &Link) {
        if self.keys.listing() == Listing::Listed {
            link.cluster.raft().proposals().enqueue(change(link, WorkerStep::Draining));
        }
    }

    /// Frees the keys of the worker. It must have no pending changes, and get no more events.
    /// [`retry_unlisting`](Self::retry_unlisting) must follow.
    pub(super) fn unlist(&mut self, link: &Link, has_released: bool) {
        let has_released = has_released || self.last_save.deadline().is_some();
        // A worker that its node sends away dials another one.
        self.keys.leave(has_released, link.gateway.stopping.is_cancelled(), Instant::now());
    }

    pub(super) fn retry_unlisting(&mut self, link: &mut Link) {
        let Listing::Leaving { may_return, not_before } = self.keys.listing() else { return };
        if Instant::now() < not_before {
            return;
        }
        if link.has_node_ended()
            || !propose_step(link, WorkerStep::Gone { may_return }).has_failed()
        {
            self.keys.handle_left();
        }
    }

    /// The end of a node that stops frees the keys of its workers, too.
    pub(super) fn must_retry_unlisting(&self, link: &Link) -> bool {
        matches!(self.keys.listing(), Listing::Leaving { .. })
            && !link.gateway.stopping.is_cancelled()
    }

    /// Handles the frame `confirm`. The worker trusts only the leases that follow `confirmed`.
    pub(super) fn confirm_lease(&mut self, link: &mut Link, number: u64) {
        link.outgoing.write(None, Frames::one("confirmed", format_args!("{number}")));
        self.renew_lease(link);
    }

    /// Called with each tick.
    pub(super) fn renew_lease(&mut self, link: &mut Link) {
        let Some(placement) = link.placement() else { return };
        let is_single = *placement == Placement::Single;
        let node_lease = link.cluster.raft().lease_left();
        if node_lease.is_zero() || link.outage.has_node_ended() {
            return;
        }
        let (is_active, epoch) = is_single.then(|| self.role(link)).unzip();
        let lease = self.keys.renew(node_lease, Instant::now());
        let (ms, is_active, epoch) = (lease.as_millis(), json!(is_active), json!(epoch));
        let tenure = link.gateway.own_tenure(link.process);
        let frame = Frames::one("lease", format_args!("{ms},{is_active},{epoch}{tenure}"));
        // Also if the queue is full, or a busy worker would lose its lease. One that reads nothing
        // loses its link after `gateway.worker_timeout`.
        link.outgoing.write(None, frame);
    }

    /// Whether this is the active worker of [`Placement::Single`], and its epoch then. If none is
    /// active, the cluster chooses one now, because HTTP requests need it before any client does.
    fn role(&mut self, link: &mut Link) -> (bool, Option<u64>) {
        let raft = link.cluster.raft();
        let (place, takes_buckets) =
            raft.read_state(|state| (state.place_of(SINGLE_KEY), state.takes_buckets()));
        if place.is_none() && takes_buckets && self.keys.listing() == Listing::Listed {
            // If this is refused, the next tick proposes it again.
            let _ = raft.proposals().enqueue_without_receipt(choose_active());
        }
        if link.hello.age_ms.is_some() {
            match self.standby.check(&link.gateway, link.id, place.map(|place| place.agent)) {
                StandbyStep::Restart if link.phase.is(LinkStep::Serving) => {
                    link.end = Some(StreamEnd::OldData)
                }
                StandbyStep::WarnOfOldData => link.warn(Refused::Frame, code::OLD_DATA, OLD_DATA),
                StandbyStep::Restart | StandbyStep::Continue => {}
            }
        }
        let has_clients =
            self.keys.listing() == Listing::Listed && self.last_save.deadline().is_none();
        let own = place.filter(|place| place.agent == link.id && has_clients);
        (own.is_some(), own.and_then(|place| place.epoch))
    }
}

/// Called before the worker is listed, because the log gets its calls first. It decides whether
/// they depend on placement keys.
pub(super) fn predict_standing(link: &mut Link) {
    link.hello.only_emits = link.hello.ticket.is_none() && would_only_emit(link);
}

fn would_only_emit(link: &Link) -> bool {
    let raft = link.cluster.raft();
    let standing = || raft.read_state(|state| state.standing_for(&link.hello.program(), false));
    link.hello.lacks_handlers
        && raft.feature_level() >= FeatureLevel::TWELFTH
        && standing() == Ok(Standing::OnlyEmits)
}

fn step_up(link: &Link) -> WorkerStep {
    let hello = &link.hello;
    let channel = hello.channel.as_str().into();
    let profile = Profile::unless_plain(channel, hello.ignores_channel, !hello.lacks_handlers);
    WorkerStep::Up {
        name: link.holder_name(),
        application: hello.application.as_str().into(),
        program: hello.program.as_str().into(),
        data: link.gateway.loaded_data(hello, link.process).map(Box::new),
        profile: profile.filter(|_| link.cluster.raft().feature_level() >= FeatureLevel::TWELFTH),
    }
}

fn choose_active() -> Change {
    Change::PlaceBucket(bucket_of(SINGLE_KEY))
}

fn change(link: &Link, step: WorkerStep) -> Change {
    Change::Worker { agent: link.id, step }
}

fn propose_step(link: &Link, step: WorkerStep) -> Receipt {
    link.cluster.raft().proposals().persist(change(link, step), link.as_agent())
}
