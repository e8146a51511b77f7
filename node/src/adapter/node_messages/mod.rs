//! Messages between nodes that are for no client.
//!
//! - `questions`, `asking`: questions to other nodes. Their answers are collected like acks.
//! - `calls`: typed questions between the services of nodes.
//! - `notices`: messages for the gateway of one node, such as the acks of workers.
//! - `inbound_budget`: limits the memory of waiting questions, and of waiting direct packets.

pub(super) mod asking;
pub(super) mod calls;
pub(super) mod inbound_budget;
pub(super) mod notices;
pub(super) mod questions;
