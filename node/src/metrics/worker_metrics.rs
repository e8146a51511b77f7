//! The counters and the histogram of the gateway.

use super::declare::{declare_counters, declare_histograms};
use super::instruments::{Counter, Delays};

declare_counters! {
    /// Client connections that were taken away from their worker: `released` (the worker shut down
    /// gracefully), `lost` (the worker failed).
    "flotilla_worker_moves_total" by reason {
        pub(crate) static MOVES_RELEASED = "released";
        pub(crate) static MOVES_LOST = "lost";
    }
    /// Workers on this node that crashed, hung or lost their connection. A graceful shutdown does
    /// not count.
    "flotilla_workers_lost_total" { pub(crate) static WORKERS_LOST; }
    /// Rejected worker connections. The cause is a wrong key, path, version or TLS configuration,
    /// too many workers, or a node that is not ready.
    "flotilla_worker_links_refused_total" { pub(crate) static LINKS_REFUSED; }
    /// Times that a worker switched from this node to another node and kept its sockets.
    "flotilla_worker_link_moves_total" { pub(crate) static LINK_MOVES; }
    /// Emits and other calls that workers dropped, either because a call was too large or because
    /// too many calls piled up while the worker was disconnected.
    "flotilla_worker_emits_dropped_total" { pub(crate) static EMITS_DROPPED; }
    /// Clients that were told to retry because no worker accepted them in time.
    "flotilla_worker_clients_turned_away_total" { pub(crate) static CLIENTS_TURNED_AWAY; }
    /// Handshakes with a `Flotilla-Retry` header that were rejected with status 503 while this
    /// node's worker was restarting. The load balancer retries them on another node.
    "flotilla_worker_handshakes_passed_on_total" { pub(crate) static HANDSHAKES_PASSED_ON; }
    /// Clients that were disconnected because their worker had dropped their socket, or because
    /// this node could not reach the worker.
    "flotilla_worker_sockets_unserved_total" { pub(crate) static SOCKETS_UNSERVED; }
    /// Frames from workers that were invalid or could not be executed. The worker receives a
    /// warning.
    "flotilla_worker_frames_refused_total" { pub(crate) static FRAMES_REFUSED; }
    /// Worker acks that were not sent to the client because an earlier emit or join had failed.
    "flotilla_worker_acks_withheld_total" { pub(crate) static ACKS_WITHHELD; }
}

declare_histograms! {
    pub(crate) fn histograms;

    /// Time from reading an event until the worker reports that it has handled the event.
    "flotilla_worker_delay_seconds" { pub(crate) static DELAY; }
}
