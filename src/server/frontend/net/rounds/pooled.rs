//! The two steps of a round in which the [pool](crate::server::frontend::net::pool) serves the sockets.
//!
//! It reads before the first request of the round is decoded, and writes after the last one.

use super::{CONNECTIONS_PER_ROUND, Connections};
use crate::server::frontend::context::{BYTES_PER_COMMAND, ConnectionContext};
use crate::server::frontend::net::connection::{Connection, Transfer};
use crate::server::frontend::net::pool::{SocketPool, Task};
use crate::server::frontend::pipeline::pipeline::BUFFER_BYTES;

impl Connections {
    /// Reads the sockets of the deferred connections first, and of the `woken` connections next. Large reads
    /// are granted only as far as the budget of work goes.
    pub(super) fn read_in_pool(
        &mut self,
        pool: &SocketPool,
        woken: &[u64],
        cx: &mut ConnectionContext,
    ) {
        let mut tasks = Vec::new();
        let mut left_bytes = cx.common.budget * BYTES_PER_COMMAND;
        for &id in self.deferred.iter().chain(woken).take(CONNECTIONS_PER_ROUND) {
            if left_bytes == 0 {
                break;
            }

            // A connection that was woken twice has left the list with its first task.
            let Some(connection) = self.open.get_mut(&id) else { continue };
            cx.id = id;
            let Some(room) = connection.grant_early_read(cx) else { continue };
            left_bytes = left_bytes.saturating_sub(room.saturating_sub(BUFFER_BYTES));

            let connection = self.open.remove(&id).expect("it was just found");
            tasks.push(Task { id, connection, transfer: Transfer::Receive(room) });
        }
        self.run_in_pool(pool, tasks, cx);
    }

    /// Writes the replies of the connections of a round.
    pub(super) fn write_in_pool(
        &mut self,
        pool: &SocketPool,
        pushed: &[u64],
        round: &[u64],
        cx: &mut ConnectionContext,
    ) {
        for &id in round {
            self.visit(id, cx, Connection::write);
        }

        // A writer that has its reply may rely on its messages and invalidations being sent.
        for ids in [pushed, round] {
            let tasks = ids.iter().filter_map(|&id| self.take_for_sending(id)).collect();
            self.run_in_pool(pool, tasks, cx);
        }
    }

    fn take_for_sending(&mut self, id: u64) -> Option<Task> {
        let is_granted = std::mem::take(&mut self.open.get_mut(&id)?.is_send_granted);
        if !is_granted {
            return None;
        }
        Some(Task { id, connection: self.open.remove(&id)?, transfer: Transfer::Send })
    }

    fn run_in_pool(&mut self, pool: &SocketPool, tasks: Vec<Task>, cx: &mut ConnectionContext) {
        for Task { id, connection, transfer } in pool.run(tasks) {
            self.open.insert(id, connection);
            self.visit(id, cx, |connection, cx| connection.end_transfer(transfer, cx));
        }
    }
}
