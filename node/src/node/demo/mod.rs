//! The built-in applications for trying and testing a node.

pub(crate) mod conformance;
pub(crate) mod relay;
