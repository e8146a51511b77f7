//! Sets the scheduling policy of the node's threads.

use serde::Deserialize;

use crate::util::system;

/// The scheduling policy of a node's threads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Scheduling {
    /// Linux's `SCHED_BATCH`: a thread that wakes up does not interrupt the running one, and finds
    /// more work when it runs later. This saves CPU time where several nodes share the cores of
    /// one machine.
    Batch,
    /// The policy with which the process was started.
    #[default]
    Inherit,
}

/// Sets the policy of this thread, and of the threads that it starts from now on.
///
/// If the operator has started the process with another policy or niceness, that one is kept. The
/// binary calls this function at its start. A program that embeds a node decides for itself.
pub fn schedule(scheduling: Scheduling) {
    match scheduling {
        Scheduling::Batch => system::set_batch_policy(),
        Scheduling::Inherit => {}
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::{fs, thread};

    use rustix::process::getpriority_process;
    use thread_priority::{
        NormalThreadSchedulePolicy, ThreadPriority, ThreadSchedulePolicy,
        set_thread_priority_and_policy, thread_native_id,
    };

    use super::*;

    const SCHED_OTHER: u32 = 0;
    const SCHED_BATCH: u32 = 3;
    const SCHED_IDLE: u32 = 5;

    /// The policy of this thread according to the kernel (proc_pid_stat(5), field 41). The C
    /// library only reports what it assumes.
    fn policy() -> u32 {
        let stat = fs::read_to_string("/proc/thread-self/stat").unwrap();
        // The third field is the first one after the name, which may contain spaces.
        let (_name, fields) = stat.rsplit_once(") ").unwrap();
        fields.split(' ').nth(41 - 3).unwrap().parse().unwrap()
    }

    /// The policy of a thread whose parent has called [`schedule`].
    fn policy_after(scheduling: Scheduling) -> u32 {
        let parent = thread::spawn(move || {
            schedule(scheduling);
            thread::spawn(policy).join().unwrap()
        });
        parent.join().unwrap()
    }

    #[test]
    fn threads_inherit_the_policy() {
        let own = policy();
        assert_eq!(policy_after(Scheduling::Inherit), own);
        let is_default = own == SCHED_OTHER && getpriority_process(None) == Ok(0);
        let expected = if is_default { SCHED_BATCH } else { own };
        assert_eq!(policy_after(Scheduling::Batch), expected);
    }

    #[test]
    fn policy_of_the_operator_is_kept() {
        let idle = ThreadSchedulePolicy::Normal(NormalThreadSchedulePolicy::Idle);
        let kept = thread::spawn(move || {
            // This also sets the niceness to 0, which a test that runs under `nice` is not
            // allowed to do.
            let _ = set_thread_priority_and_policy(
                thread_native_id(),
                ThreadPriority::Os(Default::default()),
                idle,
            );
            schedule(Scheduling::Batch);
            policy()
        });
        assert_eq!(kept.join().unwrap(), SCHED_IDLE);
    }
}
