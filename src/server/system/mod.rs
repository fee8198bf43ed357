//! What the process needs from the operating system: clocks, signals, memory, ports and its log.
//!
//! This folder decides nothing about the cluster. Only [`os`] has code for single systems.

pub mod allocator;
pub mod listen;
pub mod logging;
pub mod memory;
pub mod os;
