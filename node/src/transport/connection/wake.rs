//! Waits until a connection has work: a deadline, packets in its outbox, or input.

use std::future::poll_fn;
use std::io;
use std::task::{Context, Poll};

use tokio::time::Instant;

use super::{ActiveTransport, ConnectionTask};
use crate::transport::polling::PollingEvent;
use crate::transport::websocket::ReceivedBytes;

/// Why the task woke up.
pub(super) enum Wake {
    Deadline,
    /// The outbox has packets, a nudge or a reason to close.
    Outbox {
        is_shared: bool,
    },
    /// A stalled stream takes bytes again.
    Writable,
    Received(io::Result<ReceivedBytes>),
    Requests(PollingEvent),
    /// This node or the relaying node stops, and the client has all its acks.
    MayEnd,
}

impl ConnectionTask {
    pub(super) async fn next_wake(&mut self) -> Wake {
        let deadlines =
            [self.core.deadline(), self.handler_deadline, self.post_connect_delay.deadline()];
        let deadline = deadlines.into_iter().flatten().min();
        let deadline = deadline.expect("an open connection has a heartbeat");
        poll_fn(|context| {
            // `may_end` is checked before and after `poll_wake`, because another thread may resume
            // or pause the input meanwhile.
            let could_end = self.may_end();
            match self.poll_wake(context, deadline) {
                Poll::Pending if could_end && self.may_end() => Poll::Ready(Wake::MayEnd),
                woken => woken,
            }
        })
        .await
    }

    fn poll_wake(&mut self, context: &mut Context<'_>, deadline: Instant) -> Poll<Wake> {
        if self.timer.poll(context, deadline).is_ready() {
            return Poll::Ready(Wake::Deadline);
        }
        if self.reads_first
            && let Poll::Ready(wake) = self.poll_transport(context)
        {
            self.reads_first = false;
            return Poll::Ready(wake);
        }
        let outbox = if self.post_connect_delay.deadline().is_some() {
            // During the delay, everything stays in the outbox: packets, nudges and a reason to
            // close.
            Poll::Pending
        } else if self.takes_packets() {
            self.outbox.poll_pending(context)
        } else {
            self.outbox.poll_nudge(context).map(|()| false)
        };
        if let Poll::Ready(is_shared) = outbox {
            self.reads_first = true;
            return Poll::Ready(Wake::Outbox { is_shared });
        }
        if self.reads_first { Poll::Pending } else { self.poll_transport(context) }
    }

    pub(super) fn poll_transport(&mut self, context: &mut Context<'_>) -> Poll<Wake> {
        let is_paused = self.outbox.is_input_paused();
        match &mut self.transport {
            ActiveTransport::Polling(polling) => {
                // The probing WebSocket comes first: a client that has sent its upgrade packet may
                // at once send a request, to see whether polling has ended.
                if let Some(probe) = &mut polling.probe
                    && let Poll::Ready(received) = probe.poll_read(context)
                {
                    return Poll::Ready(Wake::Received(received));
                }
                polling.poll_event(context, !is_paused).map(Wake::Requests)
            }
            ActiveTransport::WebSocket(websocket) => {
                if websocket.is_stalled() && websocket.poll_writable(context).is_ready() {
                    // If the stream has failed, the next write reports it.
                    return Poll::Ready(Wake::Writable);
                }
                if is_paused {
                    return Poll::Pending;
                }
                websocket.poll_read(context).map(Wake::Received)
            }
        }
    }
}
