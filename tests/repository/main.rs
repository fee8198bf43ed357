//! Checks of the repository itself: the sources, the manual, the scripts and the packages.

// These checks need bash and make, and their result is the same on every system.
#![cfg(unix)]
mod a_write;
mod compared_texts;
mod dist;
mod docs;
mod generated;
mod limits;
mod mutants;
mod pgo;
mod profiles;
mod redis_conf;
mod scripts;
mod tidy;
#[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only `pgo` uses `find`"))]
#[path = "../support/tools.rs"]
mod tools;
mod warnings;
