//! Bugs that the simulation can plant in the gateway, to show that its checks find them.

use std::cell::Cell;

/// A rule that the gateway breaks on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[non_exhaustive]
pub enum GatewayBug {
    /// `drained` waits only for the router of the worker's own node.
    DrainSkipsOtherNodes,
    /// The next agent of a worker does not wait for the acks of its `send` frames.
    MoveForgetsAsks,
    /// An agent keeps the sockets that its worker has not accepted.
    RefusedSocketStays,
}

thread_local! {
    static PLANTED: Cell<Option<GatewayBug>> = const { Cell::new(None) };
}

impl GatewayBug {
    /// Sets the bug of all gateways that run in this thread.
    pub fn plant(bug: Option<Self>) {
        PLANTED.set(bug);
    }

    pub(super) fn is_planted(self) -> bool {
        PLANTED.get() == Some(self)
    }
}
