//! Tests the services of the binary.

mod admin_ui;
mod gateway;
mod push;
mod relay_application;
mod watch;
