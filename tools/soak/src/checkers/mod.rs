//! The checkers that several workloads share. They get what was observed as values, and do no I/O.

pub mod answers;
pub mod jobs;
pub mod linearizable;
pub mod rates;
