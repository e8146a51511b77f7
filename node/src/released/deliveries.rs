//! The subscription to the effects of a namespace, with the closed types of its messages.

use tokio::sync::mpsc;

use super::effects::{Effect, Outcome};
use crate::raft::{BatchGuard, Raft, UnhandledBatches, Waiter, open};
use crate::state::open::Effect as OpenEffect;
use crate::state::{LogPosition, Namespace};

/// One batch for the subscriber of a namespace.
#[derive(Debug)]
pub struct DeliveryBatch {
    pub batch: Vec<Delivery>,
    /// Keep this until the subscriber has acted on the whole batch.
    pub handled: BatchGuard,
}

/// One message to the subscriber of a namespace.
#[derive(Debug)]
pub struct Delivery {
    pub news: DeliveryEvent,
    /// The subscriber answers this after it has acted on `news`.
    pub waiter: Option<(Waiter, Outcome)>,
}

/// `raft/apply/delivery_batch.rs` explains the variants.
#[derive(Debug)]
pub enum DeliveryEvent {
    Applied(LogPosition, Effect),
    Registered,
    Opening,
}

impl Delivery {
    /// A subscriber gets one delivery for each packet of a run.
    fn all_of_open(batch: Vec<open::Delivery>) -> Vec<Self> {
        let mut all = Vec::with_capacity(batch.len());
        for delivery in batch {
            // Runs come from other nodes, so they have no waiter.
            if let open::DeliveryEvent::Applied(last, OpenEffect::Packets(run, sender)) =
                &delivery.news
            {
                all.extend(run.packets_at(*last).map(|(position, packet)| {
                    let effect = Effect::Packet(packet.to_packet(), *sender);
                    Self { news: DeliveryEvent::Applied(position, effect), waiter: None }
                }));
            } else {
                all.extend(Self::of_open(delivery));
            }
        }
        all
    }

    /// `None` for a delivery that this type cannot express. Its waiter is answered at once.
    fn of_open(open::Delivery { news, waiter }: open::Delivery) -> Option<Self> {
        let news = match news {
            open::DeliveryEvent::Applied(position, effect) => {
                Effect::of_open(effect).map(|effect| DeliveryEvent::Applied(position, effect))
            }
            open::DeliveryEvent::Registered => Some(DeliveryEvent::Registered),
            open::DeliveryEvent::Opening => Some(DeliveryEvent::Opening),
            open::DeliveryEvent::Marker(_) => None,
        };
        let Some(news) = news else {
            let (waiter, outcome) = waiter?;
            waiter.resolve(Ok(outcome));
            return None;
        };
        let waiter = waiter.map(|(waiter, outcome)| (waiter, Outcome::of_open(outcome)));
        Some(Self { news, waiter })
    }
}

impl Raft {
    /// Subscribes to the changes of a namespace, in the order of the log.
    ///
    /// The queue is bounded: while it is full, no entry is applied. A second subscription replaces
    /// the first. The counter says how many batches the subscriber has not finished. A task
    /// converts them, so a batch can be counted a moment before the receiver has it.
    pub fn subscribe(
        &self,
        namespace: Namespace,
    ) -> (mpsc::Receiver<DeliveryBatch>, UnhandledBatches) {
        let (mut batches, unhandled) = self.deliveries(namespace);
        let (sender, receiver) = mpsc::channel(batches.max_capacity());
        // The task ends with the subscription or with the receiver.
        self.handle().spawn(async move {
            while let Some(open::DeliveryBatch { batch, handled }) = batches.recv().await {
                let Ok(slot) = sender.reserve().await else {
                    // As the apply task does for a subscriber that has ended.
                    for (waiter, outcome) in batch.into_iter().filter_map(|unsent| unsent.waiter) {
                        waiter.resolve(Ok(outcome));
                    }
                    batches.close();
                    continue;
                };
                slot.send(DeliveryBatch { batch: Delivery::all_of_open(batch), handled });
            }
        });
        (receiver, unhandled)
    }
}
