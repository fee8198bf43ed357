//! Measurements of single layers. They run only with `--ignored`.

mod fsm_cost;
mod wal_latency;
