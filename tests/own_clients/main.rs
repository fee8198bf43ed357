//! Tests of our own clients: `cachecli`, and the libraries for Rust, Python, Go and JavaScript.

mod cachecli;
mod calls;
mod command_lists;
mod drivers;
#[path = "../support/fake_node.rs"]
mod fake_node;
mod logins;
#[expect(dead_code, reason = "other suites use the rest")]
#[path = "../end_to_end/faults/network.rs"]
mod network;
mod other_languages;
mod pipelines;
#[path = "../support/ports.rs"]
mod ports;
mod proxy;
mod rust;
mod scenarios;
mod sessions;
#[expect(dead_code, reason = "other suites use the rest")]
#[path = "../support/mod.rs"]
mod support;
#[expect(dead_code, reason = "other suites use the rest")]
#[path = "../support/templates.rs"]
mod templates;
