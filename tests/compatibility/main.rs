//! Tests that programs keep working: those written for Redis, and those written for our releases.
//!
//! `third_party` has clients by other authors. `make clients` runs them.

// Redis doesn't run on Windows. `make platforms` compares it with a node under Wine.
#![cfg(unix)]
mod commands;
mod differential;
mod export;
mod import;
mod like_redis;
mod manual;
mod rust_examples;
#[expect(dead_code, reason = "other suites use the rest")]
#[path = "../support/mod.rs"]
mod support;
#[expect(dead_code, reason = "other suites use the rest")]
#[path = "../support/templates.rs"]
mod templates;
