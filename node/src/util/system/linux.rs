//! Features that only Linux has. On other systems, these functions do nothing.

use std::fs;
use std::net::SocketAddr;

use tokio::net::{TcpSocket, TcpStream};

/// The boot id of the machine, which changes with each start of the machine.
pub(crate) fn machine_boot() -> Option<String> {
    // Wine shows the `/proc` of its host.
    if !cfg!(target_os = "linux") {
        return None;
    }
    let id = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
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

/// The TCP ports at which these processes listen. `None` outside Linux.
pub(crate) fn listening_ports(pids: impl Iterator<Item = u32>) -> Option<Vec<u16>> {
    const LISTEN: &str = "0A";
    let tables = ["tcp", "tcp6"].map(|name| fs::read_to_string(format!("/proc/net/{name}")).ok());
    tables[0].as_ref()?;
    let descriptors = pids.filter_map(|pid| fs::read_dir(format!("/proc/{pid}/fd")).ok()).flatten();
    let files: Vec<_> = descriptors.filter_map(|it| fs::read_link(it.ok()?.path()).ok()).collect();
    let port_of = |row: &str| {
        let fields: Vec<_> = row.split_whitespace().collect();
        let [_, local, _, LISTEN, _, _, _, _, _, inode, ..] = fields[..] else { return None };
        let is_own = files.iter().any(|file| file.as_os_str() == &*format!("socket:[{inode}]"));
        u16::from_str_radix(local.rsplit_once(':')?.1, 16).ok().filter(|_| is_own)
    };
    Some(tables.iter().flatten().flat_map(|table| table.lines()).filter_map(port_of).collect())
}
