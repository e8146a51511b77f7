//! Tests the proposal queue with a simulated leader.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::batch_timing::Destination;
use super::batcher::Batcher;
use super::leader_client::{AttemptError, Propose};
use super::queue_contents::{MAX_CHANGE_BYTES, MAX_DEFERRAL};
use super::*;
use crate::net::Progress;
use crate::raft::apply::apply_outputs::ApplyOutputs;
use crate::raft::apply::own_registration::OwnRegistration;
use crate::raft::base::agreed_level::AgreedLevel;
use crate::raft::base::failure_cause::FailureCause;
use crate::raft::base::types::ProposalResult;
use crate::raft::network::wire::decode_proposal;
use crate::state::{
    Incarnation, NodeId, Outcome, Pid, Proposal, Rooms, SessionId, SocketUp, State,
};

const ME: NodeId = 1;
const INCARNATION: Incarnation = 1;

/// What the simulated leader does with an attempt.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Leader {
    /// Commits the proposal, and answers at once.
    Commits,
    /// Commits the proposal, but the answer is lost.
    CommitsSilently,
    /// The proposal is lost, and this node cannot know that.
    Loses,
    /// There is no leader.
    Absent,
    /// Never answers, and never commits.
    Hangs,
    /// Has the proposal, and commits it when the test catches up.
    IsSlow,
    Refuses,
}

/// The log and the apply task of this node, simplified.
struct World {
    plan: VecDeque<Leader>,
    otherwise: Leader,
    attempts: usize,
    /// Attempts that follow one which may have reached a log.
    repeats: usize,
    proposals: Vec<Proposal>,
    state: State,
    applied: Vec<Change>,
    /// While set, committed proposals are not applied on this node.
    lagging: bool,
    unapplied: VecDeque<Proposal>,
    destination: Destination,
}

#[derive(Clone)]
struct FakeLeader {
    world: Arc<Mutex<World>>,
    outputs: Arc<ApplyOutputs>,
}

impl FakeLeader {
    fn apply(&self, world: &mut World) {
        while let Some(proposal) = world.unapplied.pop_front() {
            let index = world.state.index() + 1;
            let (incarnation, first) = (proposal.incarnation, proposal.first_seq);
            let changes = proposal.changes.clone();
            let mut applied = Vec::new();
            world.state.apply(index, proposal, &mut applied);
            for change in applied {
                world.applied.push(changes[(change.seq - first) as usize].clone());
                if let Some(waiter) = self.outputs.waiters.take(incarnation, change.seq) {
                    waiter.resolve(Ok(change.outcome));
                }
                let live = self.outputs.registration.get().live;
                let after = OwnRegistration { live, last_seq: change.seq };
                self.outputs.registration.finish_batch(live, after);
            }
        }
    }

    fn catch_up(&self) {
        let mut world = self.world.lock().unwrap();
        world.lagging = false;
        self.apply(&mut world);
    }
}

impl Propose for FakeLeader {
    fn destination(&self) -> Destination {
        self.world.lock().unwrap().destination
    }

    async fn propose(
        &mut self,
        proposal: Bytes,
        _changes: u32,
        again: bool,
        until: Instant,
    ) -> Result<ProposalResult, AttemptError> {
        let does = {
            let mut world = self.world.lock().unwrap();
            world.attempts += 1;
            world.repeats += usize::from(again);
            let does = world.plan.pop_front().unwrap_or(world.otherwise);
            if matches!(does, Leader::Commits | Leader::CommitsSilently | Leader::IsSlow) {
                let proposal = decode_proposal(&proposal).unwrap();
                world.proposals.push(proposal.clone());
                world.unapplied.push_back(proposal);
                if !world.lagging {
                    self.apply(&mut world);
                }
            }
            does
        };
        match does {
            Leader::Commits => Ok(ProposalResult::default()),
            Leader::CommitsSilently | Leader::Loses => Err(AttemptError::Unknown),
            Leader::Refuses => Ok(ProposalResult { refused: true }),
            Leader::Absent => {
                let pause = Instant::now() + Duration::from_millis(50);
                tokio::time::sleep_until(pause.min(until)).await;
                Err(AttemptError::NotSent)
            }
            Leader::IsSlow => std::future::pending().await,
            Leader::Hangs => {
                tokio::time::sleep_until(until).await;
                Err(AttemptError::Unknown)
            }
        }
    }
}

struct Fixture {
    proposals: ProposalQueue,
    fake: FakeLeader,
    transfers: Progress,
    stop: CancellationToken,
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

fn limits() -> QueueLimits {
    QueueLimits { changes: 10_000, bytes: 4 << 20, timeout: Duration::from_secs(5) }
}

fn bench(plan: &[Leader], otherwise: Leader) -> Fixture {
    bench_with(plan, otherwise, limits())
}

fn bench_with(plan: &[Leader], otherwise: Leader, limits: QueueLimits) -> Fixture {
    let outputs = Arc::new(ApplyOutputs::new(ME));
    let mut state = State::default();
    let up = crate::state::NodeUp {
        boot: 1,
        name: "n1".into(),
        address: "h:1".into(),
        version: "1".into(),
    };
    let changes = vec![Change::NodeUp(Box::new(up))];
    let registration = Proposal { node: ME, incarnation: 0, first_seq: 0, stamp_ms: 0, changes };
    state.apply(INCARNATION, registration, &mut Vec::new());
    let world = World {
        plan: plan.iter().copied().collect(),
        otherwise,
        attempts: 0,
        repeats: 0,
        proposals: Vec::new(),
        state,
        applied: Vec::new(),
        lagging: false,
        unapplied: VecDeque::new(),
        destination: Destination::SingleLog,
    };
    let fake = FakeLeader { world: Arc::new(Mutex::new(world)), outputs: outputs.clone() };
    let proposals = ProposalQueue::new(limits, AgreedLevel::new(crate::state::FeatureLevel::FLOOR));
    outputs.registration.begin(INCARNATION);
    proposals.open();
    let stop = CancellationToken::new();
    let batcher = Arc::new(Batcher::new(Duration::from_millis(1)));
    let task = ProposeTask::new(ME, &proposals, outputs, batcher, fake.clone(), Arc::new(|| 0));
    let tasks = tokio_util::task::TaskTracker::new();
    let transfers = Progress::default();
    tasks.spawn(task.waiting_for(transfers.clone()).run(stop.clone()));
    Fixture { proposals, fake, transfers, stop }
}

fn change(number: u64) -> Change {
    Change::NodeDown { node: 1000 + number, incarnation: 1 }
}

fn changes(range: std::ops::Range<u64>) -> Vec<Change> {
    range.map(change).collect()
}

impl Fixture {
    fn world(&self) -> MutexGuard<'_, World> {
        self.fake.world.lock().unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn proposal_after_a_burst_waits_for_as_many_changes() {
    let bench = bench(&[], Leader::Commits);
    bench.world().destination = Destination::Leader;
    let propose = |numbers: std::ops::Range<u64>| -> Vec<_> {
        changes(numbers).into_iter().map(|change| bench.proposals.enqueue(change)).collect()
    };
    let answered = async |receipts: Vec<Receipt>| {
        for receipt in receipts {
            receipt.await.unwrap();
        }
    };
    answered(propose(0..6)).await;
    let start = Instant::now();
    let few = propose(6..8);
    for _ in 0..10 {
        tokio::task::yield_now().await;
    }
    let others = propose(8..12);
    answered(few).await;
    answered(others).await;
    assert_eq!(start.elapsed(), Duration::ZERO, "until as many have come");
    answered(propose(12..14)).await;
    assert!(start.elapsed() > Duration::ZERO, "fewer came");
    let sizes: Vec<_> = bench.world().proposals.iter().map(|all| all.changes.len()).collect();
    assert_eq!(sizes, [6, 6, 2]);
    let start = Instant::now();
    answered(propose(14..15)).await;
    assert_eq!(start.elapsed(), Duration::ZERO, "two changes are no burst");
}

#[tokio::test(start_paused = true)]
async fn changes_apply_once_and_in_order_whatever_the_leader_does() {
    use Leader::{Absent, Commits, CommitsSilently, Hangs, Loses};
    let plan = [Commits, CommitsSilently, Loses, Absent, Hangs, CommitsSilently, Loses, Commits];
    let bench = bench(&plan, Commits);
    let mut receipts = Vec::new();
    for number in 0..50 {
        receipts.push(bench.proposals.enqueue(change(number)));
        if number % 7 == 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
    for receipt in receipts {
        assert_eq!(receipt.await, Ok(Outcome::Applied));
    }
    assert_eq!(bench.world().applied, changes(0..50));
}

#[tokio::test(start_paused = true)]
async fn only_attempts_after_an_unknown_outcome_count_as_repeated() {
    use Leader::{Absent, CommitsSilently, Loses};
    let bench = bench(&[Absent, Loses, Absent, CommitsSilently, Absent], Leader::Commits);
    assert_eq!(bench.proposals.enqueue(change(0)).await, Ok(Outcome::Applied));
    assert_eq!(bench.proposals.enqueue(change(1)).await, Ok(Outcome::Applied));
    // Change 0: its second attempt is lost, and two more follow. Change 1: no attempt may have
    // reached a log before the last one.
    assert_eq!(bench.world().repeats, 2);
}

#[tokio::test(start_paused = true)]
async fn changes_queued_during_a_proposal_share_the_next_entry() {
    let bench = bench(&[Leader::Absent], Leader::Commits);
    let first = bench.proposals.enqueue(change(0));
    tokio::time::sleep(Duration::from_millis(1)).await;
    let mut last = None;
    for number in 1..100 {
        last = Some(bench.proposals.enqueue(change(number)));
    }
    assert_eq!(first.await, Ok(Outcome::Applied));
    assert_eq!(last.unwrap().await, Ok(Outcome::Applied));
    let sizes: Vec<_> = bench.world().proposals.iter().map(|p| p.changes.len()).collect();
    assert_eq!(sizes, [1, 99]);
}

#[tokio::test(start_paused = true)]
async fn entries_are_bounded_by_their_bytes() {
    let bench = bench(&[Leader::Absent], Leader::Commits);
    let value = "x".repeat(400 << 10);
    let session = SessionId::random();
    let put = |len: usize| Change::SessionPut {
        session,
        expected: 9,
        salt: 0,
        value: value[..len].to_owned().into(),
    };
    let mut receipts = vec![bench.proposals.enqueue(change(0))];
    tokio::time::sleep(Duration::from_millis(1)).await;
    for len in [400 << 10, 400 << 10, 400 << 10, 1] {
        receipts.push(bench.proposals.enqueue(put(len)));
    }
    for receipt in receipts {
        receipt.await.unwrap();
    }
    let sizes: Vec<_> = bench.world().proposals.iter().map(|p| p.changes.len()).collect();
    assert_eq!(sizes, [1, 2, 2]);
}

#[tokio::test(start_paused = true)]
async fn session_filter_counts_towards_the_bytes_of_an_entry() {
    let bench = bench(&[Leader::Absent], Leader::Commits);
    let filter = serde_json::json!({"a": "x".repeat(400 << 10)});
    let target =
        crate::state::Target { filter: Some(filter.try_into().unwrap()), ..Default::default() };
    let disconnect =
        Change::DisconnectMatching { namespace: "/".into(), target: target.into(), close: false };
    let mut receipts = vec![bench.proposals.enqueue(change(0))];
    tokio::time::sleep(Duration::from_millis(1)).await;
    receipts.extend((0..4).map(|_| bench.proposals.enqueue(disconnect.clone())));
    for receipt in receipts {
        receipt.await.unwrap();
    }
    let sizes: Vec<_> = bench.world().proposals.iter().map(|p| p.changes.len()).collect();
    assert_eq!(sizes, [1, 2, 2]);
}

#[tokio::test(start_paused = true)]
async fn without_a_leader_changes_are_refused_at_their_deadline() {
    let bench = bench(&[], Leader::Absent);
    let start = Instant::now();
    let first = bench.proposals.enqueue(change(0));
    tokio::time::sleep(Duration::from_secs(1)).await;
    let second = bench.proposals.enqueue(change(1));
    assert_eq!(first.await, Err(ErrorKind::NoQuorum));
    assert_eq!(start.elapsed().as_secs(), 5);
    assert_eq!(second.await, Err(ErrorKind::NoQuorum));
    assert_eq!(start.elapsed().as_secs(), 6);
    bench.world().otherwise = Leader::Commits;
    assert_eq!(bench.proposals.enqueue(change(2)).await, Ok(Outcome::Applied));
    assert_eq!(bench.world().applied, [change(2)]);
}

#[tokio::test(start_paused = true)]
async fn sent_change_is_unknown_at_its_deadline_and_still_applied_once() {
    let bench = bench(&[], Leader::Hangs);
    let sent = bench.proposals.enqueue(change(0));
    tokio::time::sleep(Duration::from_millis(1)).await;
    let queued = bench.proposals.enqueue(change(1));
    assert_eq!(sent.await, Err(ErrorKind::Timeout));
    assert_eq!(queued.await, Err(ErrorKind::NoQuorum));
    bench.world().otherwise = Leader::CommitsSilently;
    assert_eq!(bench.proposals.enqueue(change(2)).await, Ok(Outcome::Applied));
    assert_eq!(bench.world().applied, [change(0), change(2)]);
}

/// One change is at a slow leader, and one waits behind it, while large messages move for so long.
async fn behind_a_transfer(seconds: u32) -> (Fixture, [Receipt; 2]) {
    let bench = bench(&[Leader::IsSlow], Leader::Commits);
    bench.world().lagging = true;
    let sent = bench.proposals.enqueue(change(0));
    tokio::time::sleep(Duration::from_millis(1)).await;
    let queued = bench.proposals.enqueue(change(1));
    for _ in 0..seconds {
        tokio::time::sleep(Duration::from_secs(1)).await;
        bench.transfers.note(Instant::now());
    }
    (bench, [sent, queued])
}

#[tokio::test(start_paused = true)]
async fn changes_wait_for_a_transfer_that_moves_and_are_sent_once() {
    let (bench, receipts) = behind_a_transfer(60).await;
    bench.fake.catch_up();
    for receipt in receipts {
        assert_eq!(receipt.await, Ok(Outcome::Applied));
    }
    assert_eq!(bench.world().attempts, 2);
}

#[tokio::test(start_paused = true)]
async fn transfer_extends_no_wait_of_a_fenced_node() {
    let (bench, [sent, _queued]) = behind_a_transfer(1).await;
    bench.proposals.fence();
    for _ in 0..2 * limits().timeout.as_secs() + 2 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        bench.transfers.note(Instant::now());
    }
    let outcome = tokio::time::timeout(Duration::ZERO, sent).await;
    assert_eq!(outcome, Ok(Err(ErrorKind::Timeout)));
}

#[tokio::test(start_paused = true)]
async fn changes_expire_when_a_transfer_stalls_or_takes_twenty_timeouts() {
    for (seconds, remaining) in [(60, limits().timeout), (101, Duration::ZERO)] {
        let (bench, [sent, queued]) = behind_a_transfer(seconds).await;
        let start = Instant::now();
        assert_eq!(sent.await, Err(ErrorKind::Timeout));
        assert_eq!(queued.await, Err(ErrorKind::NoQuorum));
        assert_eq!(start.elapsed(), remaining, "the clock is simulated");
        assert_eq!(bench.world().attempts, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn change_behind_an_overdue_proposal_is_refused_at_its_deadline() {
    let timeout = Duration::from_millis(100);
    let bench = bench_with(&[], Leader::Hangs, QueueLimits { timeout, ..limits() });
    assert_eq!(bench.proposals.enqueue(change(0)).await, Err(ErrorKind::Timeout));
    let start = Instant::now();
    assert_eq!(bench.proposals.enqueue(change(1)).await, Err(ErrorKind::NoQuorum));
    assert_eq!(start.elapsed(), timeout, "the clock is simulated");
}

#[tokio::test(start_paused = true)]
async fn node_that_lags_behind_the_leader_answers_when_it_has_applied() {
    let bench = bench(&[], Leader::Commits);
    bench.world().lagging = true;
    let mut receipts = Vec::new();
    for number in 0..5 {
        receipts.push(bench.proposals.enqueue(change(number)));
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(bench.world().unapplied.len(), 1, "one proposal is in flight at a time");
    assert!(receipts.iter().all(Receipt::is_pending));
    bench.fake.catch_up();
    for receipt in receipts {
        assert_eq!(receipt.await, Ok(Outcome::Applied));
    }
}

#[tokio::test(start_paused = true)]
async fn proposal_is_repeated_after_a_lost_answer_and_applied_once() {
    let bench = bench(&[Leader::CommitsSilently, Leader::CommitsSilently], Leader::Commits);
    bench.world().lagging = true;
    let receipt = bench.proposals.enqueue(change(0));
    tokio::time::sleep(Duration::from_millis(1)).await;
    bench.fake.catch_up();
    assert_eq!(receipt.await, Ok(Outcome::Applied));
    let world = bench.world();
    assert_eq!(world.proposals.len(), 3);
    assert!(world.proposals.iter().all(|proposal| *proposal == world.proposals[0]));
    assert_eq!(world.applied, [change(0)]);
}

#[tokio::test(start_paused = true)]
async fn committed_change_that_is_not_applied_here_in_time_is_unknown() {
    let bench = bench(&[], Leader::Commits);
    bench.world().lagging = true;
    let receipt = bench.proposals.enqueue(change(0));
    let start = Instant::now();
    assert_eq!(receipt.await, Err(ErrorKind::Timeout));
    assert_eq!(start.elapsed().as_secs(), 5);
}

#[tokio::test(start_paused = true)]
async fn fence_refuses_unsent_changes_at_once() {
    let bench = bench(&[], Leader::Hangs);
    let sent = bench.proposals.enqueue(change(0));
    tokio::time::sleep(Duration::from_millis(1)).await;
    let start = Instant::now();
    let queued = bench.proposals.enqueue(change(1));
    bench.proposals.fence();
    assert_eq!(queued.await, Err(ErrorKind::NoQuorum));
    assert_eq!(bench.proposals.enqueue(change(2)).await, Err(ErrorKind::NoQuorum));
    assert_eq!(start.elapsed(), Duration::ZERO);
    assert_eq!(sent.await, Err(ErrorKind::Timeout));
    bench.world().otherwise = Leader::Commits;
    bench.proposals.open();
    assert_eq!(bench.proposals.enqueue(change(3)).await, Ok(Outcome::Applied));
    assert_eq!(bench.world().applied, [change(0), change(3)]);
}

#[tokio::test(start_paused = true)]
async fn fenced_queue_accepts_changes_that_go_ahead_and_sends_them_first() {
    let bench = bench(&[], Leader::Commits);
    bench.proposals.fence();
    assert!(bench.proposals.is_fenced());
    let (waiter, ahead) = Receipt::pending();
    bench.proposals.enqueue_while_fenced(change(0), waiter);
    assert_eq!(bench.proposals.enqueue(change(1)).await, Err(ErrorKind::NoQuorum));
    bench.proposals.open();
    let receipts = [ahead, bench.proposals.enqueue(change(2))];
    for receipt in receipts {
        assert_eq!(receipt.await, Ok(Outcome::Applied));
    }
    assert_eq!(bench.world().applied, [change(0), change(2)]);
}

#[tokio::test(start_paused = true)]
async fn changes_fail_when_their_incarnation_ends() {
    let bench = bench(&[Leader::Refuses], Leader::Commits);
    let receipt = bench.proposals.enqueue(change(0));
    tokio::time::sleep(Duration::from_millis(1)).await;
    // The apply task finds that the cluster has declared this node dead.
    let outputs = &bench.fake.outputs;
    outputs.waiters.fail_all(FailureCause::DeclaredDead);
    outputs.registration.clear();
    assert_eq!(receipt.await, Err(ErrorKind::NoQuorum));
    outputs.registration.begin(50);
    let _again = bench.proposals.enqueue(change(1));
    tokio::time::sleep(Duration::from_millis(1)).await;
    let world = bench.world();
    let last = world.proposals.last().unwrap();
    assert_eq!((last.incarnation, last.first_seq), (50, 1));
    assert_eq!(last.changes, [change(1)]);
}

#[tokio::test(start_paused = true)]
async fn queue_is_bounded_by_number_and_bytes() {
    let few = QueueLimits { changes: 3, ..limits() };
    let bench = bench_with(&[], Leader::Hangs, few);
    let _in_flight = bench.proposals.enqueue(change(0));
    tokio::time::sleep(Duration::from_millis(1)).await;
    let _queued: Vec<_> = (1..4).map(|number| bench.proposals.enqueue(change(number))).collect();
    assert_eq!(bench.proposals.enqueue(change(4)).await, Err(ErrorKind::QueueFull));
    assert_eq!(bench.proposals.enqueue_without_receipt(change(4)), Err(ErrorKind::QueueFull));

    let put = |len: usize| Change::SessionPut {
        session: SessionId::random(),
        expected: 0,
        salt: 0,
        value: "x".repeat(len).into(),
    };
    let small = QueueLimits { bytes: 1000, ..limits() };
    let bench = bench_with(&[], Leader::Hangs, small);
    assert_eq!(bench.proposals.enqueue(put(1000)).await, Err(ErrorKind::ChangeTooLarge));

    let large = QueueLimits { bytes: 64 << 20, ..limits() };
    let bench = bench_with(&[], Leader::Commits, large);
    assert_eq!(
        bench.proposals.enqueue(put(MAX_CHANGE_BYTES)).await,
        Err(ErrorKind::ChangeTooLarge)
    );
    assert!(bench.proposals.enqueue(put(MAX_CHANGE_BYTES / 2)).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn drain_completes_accepted_changes_and_refuses_new_ones() {
    let bench = bench(&[Leader::Absent, Leader::Loses], Leader::Commits);
    let receipts: Vec<_> = (0..10).map(|number| bench.proposals.enqueue(change(number))).collect();
    let (_, refused) = tokio::join!(bench.proposals.drain(), async {
        tokio::time::sleep(Duration::from_millis(1)).await;
        bench.proposals.enqueue(change(10)).await
    });
    assert_eq!(refused, Err(ErrorKind::Draining));
    assert_eq!(bench.world().applied, changes(0..10));
    for receipt in receipts {
        assert_eq!(receipt.await, Ok(Outcome::Applied));
    }
}

#[tokio::test(start_paused = true)]
async fn deferrable_changes_are_proposed_after_the_longest_deferral() {
    let bench = bench(&[], Leader::Commits);
    let first = bench.proposals.try_enqueue_deferrable(change(0)).unwrap();
    tokio::time::sleep(MAX_DEFERRAL / 2).await;
    let second = bench.proposals.try_enqueue_deferrable(change(1)).unwrap();
    assert_eq!(bench.world().attempts, 0);
    let start = Instant::now();
    assert_eq!(first.await, Ok(Outcome::Applied));
    assert_eq!(second.await, Ok(Outcome::Applied));
    assert!(Instant::now() - start <= MAX_DEFERRAL / 2 + Duration::from_millis(2));
    assert_eq!(bench.world().attempts, 1, "one entry for both");
    assert_eq!(bench.world().applied, changes(0..2));
}

#[tokio::test(start_paused = true)]
async fn deferrable_change_goes_with_the_next_urgent_one_and_keeps_its_place() {
    let bench = bench(&[], Leader::Commits);
    let first = bench.proposals.try_enqueue_deferrable(change(0)).unwrap();
    tokio::task::yield_now().await;
    let start = Instant::now();
    let second = bench.proposals.enqueue(change(1));
    let third = bench.proposals.try_enqueue_deferrable(change(2)).unwrap();
    for receipt in [first, second, third] {
        assert_eq!(receipt.await, Ok(Outcome::Applied));
    }
    assert_eq!(Instant::now(), start);
    assert_eq!(bench.world().applied, changes(0..3));
}

#[tokio::test(start_paused = true)]
async fn flush_and_drain_propose_deferrable_changes_at_once() {
    let bench = bench(&[], Leader::Commits);
    let start = Instant::now();
    let flushed = bench.proposals.try_enqueue_deferrable(change(0)).unwrap();
    bench.proposals.flush();
    assert_eq!(flushed.await, Ok(Outcome::Applied));
    let drained = bench.proposals.try_enqueue_deferrable(change(1)).unwrap();
    bench.proposals.drain().await;
    assert_eq!(drained.await, Ok(Outcome::Applied));
    assert_eq!(Instant::now(), start);
    let refused = bench.proposals.try_enqueue_deferrable(change(2)).map(drop);
    assert_eq!(refused, Err(ErrorKind::Draining));
}

#[tokio::test(start_paused = true)]
async fn withdraw_removes_the_deferred_change_of_one_socket() {
    let bench = bench(&[], Leader::Commits);
    let [first, second, third] = [SocketId::random(), SocketId::random(), SocketId::random()];
    let receipts =
        [first, second].map(|id| bench.proposals.try_enqueue_deferrable(socket_up(id)).unwrap());
    assert!(!bench.proposals.withdraw(third), "it was never proposed");
    assert!(bench.proposals.withdraw(first));
    assert!(!bench.proposals.withdraw(first), "it is not there any more");
    let [taken_back, stays] = receipts;
    assert_eq!(taken_back.await, Err(ErrorKind::Gone));
    assert_eq!(stays.await, Ok(Outcome::Applied));
    assert!(!bench.proposals.withdraw(second), "it was sent");
    assert_eq!(bench.proposals.queued(), (0, 0));
    // If the only queued change is withdrawn, nothing is sent.
    let attempts = bench.world().attempts;
    let _taken_back = bench.proposals.try_enqueue_deferrable(socket_up(third)).unwrap();
    assert!(bench.proposals.withdraw(third));
    tokio::time::sleep(MAX_DEFERRAL * 2).await;
    assert_eq!(bench.world().attempts, attempts);
    bench.proposals.drain().await;
}

#[tokio::test(start_paused = true)]
async fn flushed_change_cannot_be_withdrawn() {
    let bench = bench(&[], Leader::Commits);
    let id = SocketId::random();
    let receipt = bench.proposals.try_enqueue_deferrable(socket_up(id)).unwrap();
    bench.proposals.flush();
    assert!(!bench.proposals.withdraw(id), "it may be on its way");
    assert_eq!(receipt.await, Ok(Outcome::Applied));
}

#[tokio::test(start_paused = true)]
async fn fence_refuses_deferred_changes() {
    let bench = bench(&[], Leader::Commits);
    let receipt = bench.proposals.try_enqueue_deferrable(change(0)).unwrap();
    bench.proposals.fence();
    assert_eq!(receipt.await, Err(ErrorKind::NoQuorum));
    bench.proposals.open();
    assert_eq!(bench.proposals.enqueue(change(1)).await, Ok(Outcome::Applied));
    assert_eq!(bench.world().applied, changes(1..2));
}

fn socket_up(socket: SocketId) -> Change {
    Change::SocketUp(Box::new(SocketUp {
        parent: 0,
        socket,
        pid: Pid::random(),
        namespace: "/".into(),
        session: SessionId::random(),
        keep_session_ms: 0,
        rooms: Rooms::new(),
        recovery: None,
    }))
}

const PERSISTENT: Persistence =
    Persistence { incarnation: INCARNATION, passes_fence: true, link: None, call: 0 };

#[tokio::test(start_paused = true)]
async fn persistent_changes_outlast_a_fence_and_the_timeout_while_others_fail() {
    let bench = bench(&[], Leader::Absent);
    let proposals = &bench.proposals;
    let persist = |number| proposals.persist(change(number), PERSISTENT);
    let (in_flight, beside) = (persist(0), proposals.enqueue(change(1)));
    tokio::time::sleep(Duration::from_millis(100)).await;
    let (queued, fenced) = (persist(2), proposals.enqueue(change(3)));
    proposals.fence();
    let later = persist(4);
    let held_back = Persistence { passes_fence: false, ..PERSISTENT };
    let refused = proposals.persist(change(5), held_back);
    assert_eq!(
        [later.admission(), refused.admission()],
        [Ok(()), Err(ErrorKind::NoQuorum)].map(Some)
    );
    assert_eq!([fenced.await, refused.await], [Err(ErrorKind::NoQuorum), Err(ErrorKind::NoQuorum)]);
    assert_eq!(beside.await, Err(ErrorKind::Timeout));
    tokio::time::sleep(limits().timeout * 4).await;
    bench.world().otherwise = Leader::Commits;
    for receipt in [in_flight, queued, later] {
        assert_eq!(receipt.await, Ok(Outcome::Applied));
    }
    assert_eq!(bench.world().applied, [0, 1, 2, 4].map(change));
}

#[tokio::test(start_paused = true)]
async fn persistent_change_of_an_ended_incarnation_is_never_applied() {
    let bench = bench(&[], Leader::Commits);
    let ended = Persistence { incarnation: INCARNATION + 1, ..PERSISTENT };
    let stale = bench.proposals.persist(change(0), ended);
    assert_eq!(stale.await, Err(ErrorKind::NoQuorum));
    assert_eq!(bench.proposals.enqueue(change(1)).await, Ok(Outcome::Applied));
    assert_eq!(bench.world().applied, [change(1)]);
}

#[tokio::test(start_paused = true)]
async fn joined_changes_are_never_split_and_are_refused_together() {
    let bench = bench(&[], Leader::Commits);
    let propose_all = |numbers| bench.proposals.enqueue_all(changes(numbers));
    let accepted = [0..3000, 3000..8000].map(|numbers| propose_all(numbers).unwrap());
    assert_eq!(propose_all(8000..10_001).unwrap_err(), ErrorKind::QueueFull);
    for receipt in accepted.into_iter().flatten() {
        assert_eq!(receipt.await, Ok(Outcome::Applied));
    }
    let sizes: Vec<_> = bench.world().proposals.iter().map(|all| all.changes.len()).collect();
    assert_eq!(sizes, [3000, 5000]);
}
