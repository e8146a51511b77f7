//! Features that only Linux has. On other systems, these functions do nothing.

use std::net::SocketAddr;

use tokio::net::{TcpSocket, TcpStream};

/// The boot id of the machine, which changes with each start of the machine.
pub(crate) fn machine_boot() -> Option<String> {
    // Wine shows the `/proc` of its host.
    if !cfg!(target_os = "linux") {
        return None;
    }
    let id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    Some(id.trim().to_owned())
}

/// While the result exists, the system gives this IPv4 port to no program that asks for a free one.
/// A server with `SO_REUSEADDR` can still listen on it.
pub(crate) fn reserve_port(address: SocketAddr) -> Option<TcpSocket> {
    if !cfg!(target_os = "linux") {
        return None;
    }
    let socket = TcpSocket::new_v4().ok()?;
    socket.set_reuseaddr(true).ok()?;
    socket.bind(address).ok()?;
    Some(socket)
}

/// Holds back a TCP segment that is not full.
#[cfg(target_os = "linux")]
pub(crate) fn cork(stream: &TcpStream) {
    // A failure only costs one more segment.
    let _ = socket2::SockRef::from(stream).set_tcp_cork(true);
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn cork(_stream: &TcpStream) {}

/// Gives this thread `SCHED_BATCH`, if it has the default policy and niceness.
#[cfg(target_os = "linux")]
pub(crate) fn set_batch_policy() {
    use rustix::process::getpriority_process;
    use thread_priority::{
        NormalThreadSchedulePolicy, ThreadPriority, ThreadSchedulePolicy,
        set_thread_priority_and_policy, thread_native_id, thread_schedule_policy,
    };
    use tracing::debug;

    const OTHER: ThreadSchedulePolicy =
        ThreadSchedulePolicy::Normal(NormalThreadSchedulePolicy::Other);
    const BATCH: ThreadSchedulePolicy =
        ThreadSchedulePolicy::Normal(NormalThreadSchedulePolicy::Batch);

    let is_default = thread_schedule_policy() == Ok(OTHER) && getpriority_process(None) == Ok(0);
    if !is_default {
        debug!("keeping the scheduling policy and niceness that the operator has set");
        return;
    }
    // The niceness stays 0.
    let priority = ThreadPriority::Os(Default::default());
    if let Err(error) = set_thread_priority_and_policy(thread_native_id(), priority, BATCH) {
        // For example, a container may forbid it. The node then works as well, but needs more
        // CPU time.
        debug!(?error, "cannot set the scheduling policy SCHED_BATCH");
    }
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn set_batch_policy() {}
