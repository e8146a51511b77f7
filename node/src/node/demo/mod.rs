//! The built-in applications for trying and testing a node.

pub mod conformance;
pub mod relay;
