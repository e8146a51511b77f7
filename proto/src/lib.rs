//! The gRPC messages and services that Flotilla's nodes use with each other, generated from
//! `proto/*.proto`. Each package is one module (`flotilla.raft` is `raft`). The crate has no logic.

// Declares `pub mod flotilla { pub mod raft; … }`, with one module for each package.
include!(concat!(env!("OUT_DIR"), "/packages.rs"));

pub use flotilla::*;
