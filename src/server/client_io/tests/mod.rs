//! Tests of the order between I/O threads. A seed chooses which thread takes the next step.

mod node;
mod order;
