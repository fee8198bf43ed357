//! Tests of single decisions, and a simulation of whole lives.

mod decisions;
mod simulation;
