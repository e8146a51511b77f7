//! The counters of presence and of the webhook.

use super::declare::declare_counters;
use super::instruments::Counter;

declare_counters! {
    /// Events of presence that the backend has confirmed.
    "flotilla_presence_events_total" { pub(crate) static CONFIRMED_EVENTS; }
    /// Events of presence that cancelled each other, because the backend was far behind.
    "flotilla_presence_cancelled_events_total" { pub(crate) static CANCELLED_EVENTS; }
    /// Batches of presence events that were sent to the webhook or to the application.
    "flotilla_presence_batches_total" by outcome {
        pub(crate) static PRESENCE_BATCHES: PresenceBatches { confirmed, failed }
    }
    /// Events of clients for the webhook.
    "flotilla_webhook_events_total" by outcome {
        pub(crate) static WEBHOOK_EVENTS: WebhookEvents { answered, refused, failed }
    }
}
