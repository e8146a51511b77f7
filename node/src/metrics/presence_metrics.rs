//! The counters of presence and of the webhook.

use super::declare::declare_counters;
use super::instruments::Counter;

declare_counters! {
    /// Events of presence that the backend has confirmed. Grows only on the leader.
    "flotilla_presence_events_total" { pub(crate) static CONFIRMED_EVENTS; }
    /// Events of presence that cancelled each other, because the backend was far behind. Grows only
    /// on the leader.
    "flotilla_presence_cancelled_events_total" { pub(crate) static CANCELLED_EVENTS; }
    /// Batches sent to the webhook or to a handler: `confirmed`, `failed`. Grows only on the
    /// leader.
    "flotilla_presence_batches_total" by outcome {
        pub(crate) static PRESENCE_BATCHES: PresenceBatches { confirmed, failed }
    }
    /// Events of clients for the webhook: `answered`, `refused` (4xx), `failed` (no ack),
    /// `cancelled` (by `revoke`).
    "flotilla_webhook_events_total" by outcome {
        pub(crate) static WEBHOOK_EVENTS: WebhookEvents { answered, refused, failed, cancelled }
    }
}
