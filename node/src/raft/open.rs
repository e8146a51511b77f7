//! The types of raft that can grow. Directly in `raft`, their names belong to closed types.

pub(crate) use super::apply::delivery_batch::{Delivery, DeliveryBatch, DeliveryEvent};
pub(crate) use super::base::receipt::ChangeResult;
