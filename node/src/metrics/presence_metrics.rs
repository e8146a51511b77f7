//! The counters of presence and of the webhook.

use super::declare::declare_counters;
use super::instruments::Counter;

declare_counters! {
    /// Presence events that the backend has confirmed. Only the leader counts them.
    "flotilla_presence_events_total" { pub(crate) static CONFIRMED_EVENTS; }
    /// Presence events that cancelled each other out because the backend was far behind. Only the
    /// leader counts them.
    "flotilla_presence_cancelled_events_total" { pub(crate) static CANCELLED_EVENTS; }
    /// Batches of presence events sent to the webhook or to a handler: `confirmed`, `failed`. Only
    /// the leader counts them.
    "flotilla_presence_batches_total" by outcome {
        pub(crate) static PRESENCE_BATCHES: PresenceBatches { confirmed, failed }
    }
    /// Client events addressed to the webhook: `answered`, `refused` (the backend returned a 4xx
    /// status), `failed` (the client got no ack), `cancelled` (by a `revoke` call).
    "flotilla_webhook_events_total" by outcome {
        pub(crate) static WEBHOOK_EVENTS: WebhookEvents { answered, refused, failed, cancelled }
    }
}
