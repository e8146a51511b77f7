//! Tests of one or several nodes in this process, with real clients.
//!
//! They are one program, because linking takes longer than most of the tests. A new file needs a
//! `mod` line here. Put tests that need a separate process into `whole_process.rs`.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod ack_order;
mod admin_ui;
mod api;
mod api_attribute;
mod architecture;
mod common;
mod compiler_messages;
mod compression;
mod conformance;
mod controllers;
mod disconnect_logs;
mod drain;
mod eio3;
mod eio3_server;
mod embed;
mod encryption;
mod engine_hooks;
mod engine_options;
mod examples;
mod fuzz_short;
mod gateway;
mod header_fields;
mod import_circles;
mod isolation;
mod limits;
mod links;
mod logger;
mod main_namespace;
mod open_files;
mod parsers;
mod polling;
mod proxies;
mod push;
mod recovery;
mod relay;
mod relay_application;
mod reload;
mod routes;
mod routes_http;
mod rows;
mod server_api;
mod server_arguments;
mod server_cluster;
mod server_conn;
mod server_drops;
mod server_dynamic;
mod server_handlers;
mod server_listeners;
mod server_remote;
mod server_rooms;
mod server_side;
mod session_layer;
mod sessions;
mod settings;
mod short_forms;
mod single_node;
mod support;
mod upgrade;
mod websocket;
