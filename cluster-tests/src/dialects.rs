//! The test applications for the dialect suites, one for each dialect.

pub mod api;
pub mod controllers;
pub mod routes;
