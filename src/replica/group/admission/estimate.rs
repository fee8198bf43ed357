//! The cost by which a write is admitted, before anything of it has run.

use super::transactions;
use crate::acl::Calls;
use crate::fsm::costs::forecast::{Basis, Cost, Reserve};
use crate::fsm::costs::growth::argument_bytes;
use crate::fsm::execution::execute::COMMAND_COST_BYTES;
use crate::fsm::sessions::SESSION_BYTES;
use crate::replica::group::core::Core;
use crate::replica::group::requests::pending::PendingRequest;
use crate::request::shards::{Change, Order};
use crate::request::{Batch, Request};

/// Estimates the cost of a write without scripts. Only the batches of clients count as work, so that
/// the cluster can be changed and repaired under any load.
pub fn estimate(core: &mut Core, pending: &PendingRequest) -> Cost {
    match &pending.request {
        Request::Run { batch, .. } => {
            let cost = if transactions::is_transaction(batch, &pending.auth.calls) {
                transactions::estimate(core, batch, &pending.auth.calls)
            } else {
                let measuring = core.capacity.backlog.measuring(&core.config);
                core.capacity.backlog.forecast.cost(&core.fsm, batch, measuring)
            };
            if matches!(pending.auth.calls, Calls::Exempt) {
                return Cost { work_bytes: 0, ..cost };
            }
            cost
        }
        // Our clients open a session before any write, also before one that frees memory.
        Request::OpenSession => {
            let reserve = Reserve::HalfAboveBase;
            Cost { basis: Basis::Final, reserve, ..Cost::of_bytes(SESSION_BYTES) }
        }
        Request::Shards(order) => match **order {
            Order::Change(Change::Piece { growth_bytes, .. }) => Cost::of_bytes(growth_bytes),
            _ => Cost::NOTHING,
        },
        _ => Cost::NOTHING,
    }
}

/// The cost by which a batch is admitted before its scripts run: a short write that adds a little.
pub fn cost_before_scripts(batch: &Batch) -> Cost {
    let bytes = Cost::of_bytes(argument_bytes(batch).max(1));
    Cost {
        basis: Basis::Final,
        reserve: Reserve::None,
        work_bytes: COMMAND_COST_BYTES as u64,
        ..bytes
    }
}
