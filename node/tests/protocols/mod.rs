//! Tests other revisions and formats of the protocols, the conformance suites, and random input.

mod conformance;
mod eio3;
mod eio3_server;
mod fuzz_short;
mod parsers;
