//! Writes lines on a thread of its own, so that a reader that stalls cannot stop those who log.
//!
//! While the reader keeps up, a caller waits until its line is written. So the line precedes what
//! the program prints next, and survives a kill. These waits are limited:
//!
//! | The reader | A caller |
//! | --- | --- |
//! | keeps up with a few lines | waits for its line |
//! | is slow, or there are many lines | waits for a twentieth of the time, else only queues its line |
//! | stalls | waits once, and then only queues its line |
//! | leaves the queue full | waits once, and then drops its line |
//!
//! The queue of `tracing-appender` cannot do this: it either blocks for ever or drops at once, and
//! only its guard can flush it, once.

#![expect(clippy::disallowed_methods, reason = "threads wait in real time, also without a runtime")]

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use crate::metrics::LOG_LINES_DROPPED;
use crate::util::lock::Lock as _;

const CAPACITY_BYTES: usize = 1024 * 1024;

/// A full queue must shrink to this size within [`MAX_WAIT`], or lines are dropped.
const ROOMY_BYTES: usize = CAPACITY_BYTES / 8 * 7;

/// The longest wait of a caller. The thread of raft logs too, so it is far below an election timeout.
const MAX_WAIT: Duration = Duration::from_millis(100);

/// A token bucket limits the waits for written lines. It refills in this multiple of the time waited.
const REFILL_FACTOR: u32 = 20;

const FLUSH_TIMEOUT: Duration = Duration::from_millis(1500);

/// The time for the last line, after a flush has timed out.
const LAST_LINE_TIMEOUT: Duration = Duration::from_millis(500);

/// Clones share the queue. Its thread runs until the process ends.
#[derive(Clone)]
pub(super) struct LineQueue(Arc<Shared>);

struct Shared {
    state: Mutex<State>,
    line_added: Condvar,
    line_written: Condvar,
}

struct State {
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
    /// The number of lines that were ever queued.
    added: u64,
    /// How many of these were written or given up.
    done: u64,
    /// When the open write began.
    writing_since: Option<Instant>,
    /// When the token bucket will be full again.
    refilled_at: Instant,
    backlog: Backlog,
}

/// The waits that have timed out since the queue was last empty.
#[derive(Default)]
struct Backlog {
    is_late: bool,
    is_dropping: bool,
    flush_deadline: Option<Instant>,
}

type Locked<'a> = MutexGuard<'a, State>;

impl LineQueue {
    pub(super) fn start(output: impl Write + Send + 'static) -> io::Result<Self> {
        let state = Mutex::new(State {
            lines: VecDeque::new(),
            bytes: 0,
            added: 0,
            done: 0,
            writing_since: None,
            refilled_at: Instant::now(),
            backlog: Backlog::default(),
        });
        let shared = Shared { state, line_added: Condvar::new(), line_written: Condvar::new() };
        let queue = Self(Arc::new(shared));
        let writer = queue.clone();
        thread::Builder::new().name("log".to_owned()).spawn(move || writer.write_lines(output))?;
        Ok(queue)
    }

    pub(super) fn push(&self, line: &[u8]) {
        let mut state = self.0.state.locked_despite_panics();
        if state.is_full() && !state.backlog.is_dropping {
            let has_room = |state: &State| state.bytes <= ROOMY_BYTES;
            state = self.wait(state, Instant::now() + MAX_WAIT, has_room);
            state.backlog.is_dropping = !has_room(&state);
        }
        if state.is_full() {
            return LOG_LINES_DROPPED.add(1);
        }
        let number = self.add(&mut state, line);
        let began = Instant::now();
        if state.backlog.is_late || state.refilled_at > began + MAX_WAIT * REFILL_FACTOR {
            return;
        }
        state = self.wait(state, began + MAX_WAIT, |state| state.done >= number);
        state.refilled_at = state.refilled_at.max(began) + began.elapsed() * REFILL_FACTOR;
        state.backlog.is_late |= state.done < number;
    }

    /// Waits for the queued lines, and returns whether they were written. The flushes of one backlog
    /// share their timeout, so that many panics stop a node only once.
    pub(super) fn flush(&self) -> bool {
        let mut state = self.0.state.locked_despite_panics();
        let last = state.added;
        if state.done < last {
            let deadline =
                *state.backlog.flush_deadline.get_or_insert_with(|| Instant::now() + FLUSH_TIMEOUT);
            state = self.wait(state, deadline, |state| state.done >= last);
        }
        state.done >= last
    }

    /// Like [`flush`](Self::flush), but with a new timeout, unless an earlier step of the same exit
    /// has just used it.
    pub(super) fn flush_at_exit(&self) -> bool {
        self.0
            .state
            .locked_despite_panics()
            .backlog
            .flush_deadline
            .take_if(|it| it.elapsed() > FLUSH_TIMEOUT);
        self.flush()
    }

    /// Writes the last line of the process. It replaces the lines that a slow reader has not taken
    /// in time.
    pub(super) fn finish(&self, line: &[u8]) {
        let began = Instant::now();
        let is_flushed = self.flush_at_exit();
        let mut state = self.0.state.locked_despite_panics();
        if !is_flushed {
            LOG_LINES_DROPPED.add(state.lines.len() as u64);
            state.added -= state.lines.len() as u64;
            state.lines.clear();
            state.bytes = 0;
        }
        let number = self.add(&mut state, line);
        let flush_end = if is_flushed { began + FLUSH_TIMEOUT } else { Instant::now() };
        let deadline = flush_end + LAST_LINE_TIMEOUT;
        state.backlog.flush_deadline = Some(deadline);
        drop(self.wait(state, deadline, |state| state.done >= number));
    }

    /// The age of the write that has not ended.
    pub(super) fn blocked_for(&self) -> Duration {
        self.0
            .state
            .locked_despite_panics()
            .writing_since
            .map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Returns the number of the line.
    fn add(&self, state: &mut State, line: &[u8]) -> u64 {
        state.lines.push_back(line.to_vec());
        state.bytes += line.len();
        state.added += 1;
        self.0.line_added.notify_one();
        state.added
    }

    fn wait<'a>(
        &self,
        state: Locked<'a>,
        deadline: Instant,
        is_over: impl Fn(&State) -> bool,
    ) -> Locked<'a> {
        let timeout = deadline.saturating_duration_since(Instant::now());
        let waited = self.0.line_written.wait_timeout_while(state, timeout, |it| !is_over(it));
        waited.unwrap_or_else(PoisonError::into_inner).0
    }

    /// Each line is one write, so that it does not mix with the output of other processes.
    fn write_lines(&self, mut output: impl Write) {
        let mut state = self.0.state.locked_despite_panics();
        loop {
            let Some(line) = state.lines.pop_front() else {
                state.backlog = Backlog::default();
                state = self.0.line_added.wait(state).unwrap_or_else(PoisonError::into_inner);
                continue;
            };
            state.bytes -= line.len();
            state.writing_since = Some(Instant::now());
            drop(state);
            if output.write_all(&line).is_err() {
                LOG_LINES_DROPPED.add(1);
            }
            state = self.0.state.locked_despite_panics();
            state.writing_since = None;
            state.done += 1;
            self.0.line_written.notify_all();
        }
    }
}

impl State {
    fn is_full(&self) -> bool {
        self.bytes >= CAPACITY_BYTES
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

    use super::*;

    /// Blocks while the channel is full.
    struct Pipe(SyncSender<Vec<u8>>);

    impl Write for Pipe {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.send(bytes.to_vec()).map(|()| bytes.len()).map_err(io::Error::other)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn queue_to_pipe(room: usize) -> (LineQueue, Receiver<Vec<u8>>) {
        let (sender, reader) = sync_channel(room);
        (LineQueue::start(Pipe(sender)).unwrap(), reader)
    }

    /// The queue holds 64 of these.
    fn line(number: u8) -> Vec<u8> {
        vec![number; CAPACITY_BYTES / 64]
    }

    /// Returns a queue whose thread is blocked in the write of line 0.
    fn stalled_queue() -> (LineQueue, Receiver<Vec<u8>>) {
        let (queue, reader) = queue_to_pipe(0);
        queue.push(&line(0));
        while queue.blocked_for().is_zero() {
            thread::yield_now();
        }
        (queue, reader)
    }

    #[test]
    fn stalled_reader_loses_only_the_lines_that_do_not_fit_into_the_queue() {
        let (queue, reader) = stalled_queue();
        let dropped_before = LOG_LINES_DROPPED.total();
        (1..100).for_each(|number| queue.push(&line(number)));
        assert!(LOG_LINES_DROPPED.total() - dropped_before >= 35);
        assert!(reader.iter().take(65).map(|line| line[0]).eq(0..65));
        queue.push(&line(100));
        assert_eq!(reader.recv().unwrap()[0], 100);
    }

    #[test]
    fn flush_returns_after_the_queued_lines_are_written() {
        let (queue, reader) = queue_to_pipe(50);
        (0..50).for_each(|number| queue.push(&line(number)));
        while !queue.flush_at_exit() {}
        assert!(reader.try_iter().map(|line| line[0]).eq(0..50));
    }

    #[test]
    fn exit_gives_up_a_stalled_reader_and_keeps_the_reason() {
        let (queue, reader) = stalled_queue();
        (1..100).for_each(|number| queue.push(&line(number)));
        queue.finish(&line(200));
        assert!(!queue.flush());
        assert!(reader.iter().take(2).map(|line| line[0]).eq([0, 200]));
    }
}
