//! The rest of a node, as the tests lend it to a front end: a lone router, its disk and its clocks.

use std::cell::Cell;
use std::time::{Duration, Instant};

use crate::fsm::{Fsm, Limits};
use crate::lone_router::lone_router;
use crate::protocol::node_context::ProcessUsage;
use crate::raft::Time;
use crate::replica::group::{Effects, Input, Now};
use crate::replica::router::Router;
use crate::server::frontend::Node;

/// See the [module](self).
pub struct LoneNode {
    pub router: Router,
    /// The time of the front end. `None` stands for the real clock.
    pub instant: Option<Instant>,
    /// How often the front end has read the router's clocks, as it does for each new permit.
    pub clock_readings: Cell<usize>,
    /// The router's clocks, which advance by a millisecond in each turn.
    now: Now,
    /// The reports of the disk, which the next turn gets.
    reports: Vec<Input>,
}

impl LoneNode {
    /// Creates a node that is loading, because it has taken no turn.
    pub fn loading(fsm: Fsm) -> Self {
        Self {
            router: lone_router(fsm),
            instant: Some(Instant::now()),
            clock_readings: Cell::new(0),
            now: Now { time: Time::ZERO, wall_ms: 1_700_000_000_000 },
            reports: vec![Input::DiskUsage(Box::default())],
        }
    }

    /// Creates a node that leads.
    pub fn leading() -> Self {
        let mut node = Self::loading(Fsm::new(Limits::default()));
        for _ in 0..10 {
            node.turn(Vec::new());
        }
        assert!(node.router.has_read_lease(node.now), "the node has become the leader");
        node
    }

    /// Takes a turn. Its entries are durable in the next one.
    pub fn turn(&mut self, inputs: Vec<Input>) -> Effects {
        self.now.time = self.now.time + Duration::from_millis(1);
        self.now.wall_ms += 1;

        let now = self.now;
        let effects = self.router.turn(self.reports.drain(..).chain(inputs), || now);
        if let Some(write) = &effects.write {
            self.reports.push(Input::Durable {
                seq: write.seq,
                journal_bytes: 0,
                written_bytes: 0,
                room_bytes: u64::MAX,
            });
        }
        effects
    }

    /// Lends the node to a front end.
    pub fn lend<T>(&mut self, borrow: impl FnOnce(Node) -> T) -> T {
        let clock = &|| {
            self.clock_readings.update(|count| count + 1);
            self.now
        };
        let instant = &|| self.instant.unwrap_or_else(Instant::now);
        let usage = ProcessUsage::default;
        borrow(Node { router: &mut self.router, clock, instant, random: || 1, usage })
    }
}
