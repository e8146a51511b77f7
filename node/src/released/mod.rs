//! What exists only for released programs.

mod config;
