//! Checks that only one machine at a time runs a single task, or takes itself for the leader.

use std::future::pending;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use flotilla::internals::raft::Raft;

use super::checks::Violation;

const LEADER_CHECK: Duration = Duration::from_millis(10);

#[derive(Clone, Default)]
pub(super) struct SingleTask(Arc<Mutex<Record>>);

#[derive(Default)]
struct Record {
    running: usize,
    epoch: u64,
    moves: usize,
    /// The highest term in which a machine has been the only leader.
    term: u64,
    violations: Vec<Violation>,
}

/// A crash drops it, too.
struct Running(SingleTask);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.record().running -= 1;
    }
}

impl SingleTask {
    /// Runs until the process ends.
    pub(super) async fn run(self, machine: usize, raft: Arc<Raft>) {
        let task = raft.run_alone(|epoch| {
            let running = self.start(machine, epoch);
            async move {
                let _running = running;
                pending().await
            }
        });
        tokio::join!(task, self.check_leader(machine, &raft));
    }

    fn start(&self, machine: usize, epoch: u64) -> Running {
        let mut record = self.record();
        if record.running > 0 || epoch < record.epoch {
            record.violations.push(Violation::SecondTask { machine, epoch });
        }
        record.running += 1;
        record.moves += usize::from(record.epoch != 0 && epoch > record.epoch);
        record.epoch = epoch;
        Running(self.clone())
    }

    async fn check_leader(&self, machine: usize, raft: &Raft) {
        loop {
            if raft.is_only_leader() {
                let (term, mut record) = (raft.stats().term, self.record());
                if term < record.term {
                    return record.violations.push(Violation::SecondLeader { machine, term });
                }
                record.term = term;
            }
            tokio::time::sleep(LEADER_CHECK).await;
        }
    }

    /// Call this after a long period without faults.
    pub(super) fn check_running(&self, ms: u64) {
        let mut record = self.record();
        if record.running == 0 {
            record.violations.push(Violation::NoTask { ms });
        }
    }

    /// How often the task has moved to another incarnation, and the violations.
    pub(super) fn finish(&self) -> (usize, Vec<Violation>) {
        let mut record = self.record();
        (record.moves, std::mem::take(&mut record.violations))
    }

    fn record(&self) -> MutexGuard<'_, Record> {
        self.0.lock().expect("nothing panics while it holds the record")
    }
}
