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
    /// A node that is declared dead during a move passes the worker's last events on again.
    MoveRepeatsEvents,
    /// An agent reports that the sockets of its own node have ended.
    AgentDeniesOwnNode,
    /// An agent that has passed its worker on reports that the worker's sockets have ended.
    AgentDeniesAfterMove,
    /// A router reports that its closed sockets have ended, before it has told their worker.
    RouterDeniesUntoldClose,
    /// A client's waits for several unreached workers count towards one limit.
    WaitsForWorkersAddUp,
    /// A new or recovered socket does not wait for the end of its client's old socket.
    ConnectsOvertakeEnds,
    /// A worker whose logins fail or hang gets clients like any other.
    FailingWorkerIsChosen,
    /// The clients of a lost worker with the handover `reconnect` stay connected.
    LostWorkerKeepsClients,
    /// An agent settles calls that are not committed, so that their worker does not repeat them.
    CallsSettleEarly,
    /// A new link repeats the calls that the old one has committed since its last `settled`.
    CallsRepeatTwice,
    /// A client gets its CONNECT before the worker has run its `connection` handlers.
    ConnectPrecedesJoins,
    /// An agent passes a barrier before the joins and leaves that it has read are committed.
    BarrierSkipsCommit,
    /// A local reply does not wait for the earlier calls of its worker, or for the log.
    RepliesSkipTheirWait,
    /// A resent call is not marked, so the client's node delivers a local reply again.
    RepliesRepeatTwice,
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
