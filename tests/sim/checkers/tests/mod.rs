//! Tests of the checkers in `tests/sim/checkers`, with histories that are known to be right or wrong.

mod linearizability;
mod observations;
