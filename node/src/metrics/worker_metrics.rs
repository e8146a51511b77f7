//! The counters and the histogram of the gateway.

use super::declare::{declare_counters, declare_histograms};
use super::instruments::{Counter, Delays};

declare_counters! {
    /// Connections taken from their worker: `released` (it stopped in order), `lost`.
    "flotilla_worker_moves_total" by reason {
        pub(crate) static MOVES_RELEASED = "released";
        pub(crate) static MOVES_LOST = "lost";
    }
    /// Workers of this node that have crashed, hung or lost their link. A planned stop does not count.
    "flotilla_workers_lost_total" { pub(crate) static WORKERS_LOST; }
    /// Workers that were refused: wrong key, path, version or TLS, too many, or the node is not
    /// ready.
    "flotilla_worker_links_refused_total" { pub(crate) static LINKS_REFUSED; }
    /// Workers that have moved their link from this node to another, with their sockets.
    "flotilla_worker_link_moves_total" { pub(crate) static LINK_MOVES; }
    /// Emits and other calls that workers have dropped: too large, or too many without a link.
    "flotilla_worker_emits_dropped_total" { pub(crate) static EMITS_DROPPED; }
    /// Clients that were told to try again, because no worker took them in time.
    "flotilla_worker_clients_turned_away_total" { pub(crate) static CLIENTS_TURNED_AWAY; }
    /// Handshakes with the header `Flotilla-Retry` that got a 503 while the worker of this node
    /// restarted. The load balancer takes them to another node.
    "flotilla_worker_handshakes_passed_on_total" { pub(crate) static HANDSHAKES_PASSED_ON; }
    /// Clients that were disconnected, because their worker had dropped their socket, or this
    /// node could not reach it.
    "flotilla_worker_sockets_unserved_total" { pub(crate) static SOCKETS_UNSERVED; }
    /// Frames of workers that were invalid or could not be carried out. The worker gets a warning.
    "flotilla_worker_frames_refused_total" { pub(crate) static FRAMES_REFUSED; }
    /// Acks of workers that were not sent, because emits or joins before them had failed.
    "flotilla_worker_acks_withheld_total" { pub(crate) static ACKS_WITHHELD; }
}

declare_histograms! {
    pub(crate) fn histograms;

    /// Time from reading an event until its worker reports it as done.
    "flotilla_worker_delay_seconds" { pub(crate) static DELAY; }
}
