//! Tests of I/O threads. A seed chooses which thread takes the next step.

mod bursts;
mod node;
mod order;
