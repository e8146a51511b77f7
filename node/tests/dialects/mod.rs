//! Tests the dialects in which applications are written.

mod api;
mod api_attribute;
mod controllers;
mod event_metrics;
mod routes;
mod routes_http;
