//! Workers push jobs, pop them and wait for them while faults happen. No job may be delivered twice,
//! and each lost one needs a pop whose outcome is unknown. The queue changes every few seconds, so
//! that such a pop excuses little.

use std::collections::{BTreeMap, BTreeSet};

use raftcache::replica::group::{Input, Ticket};
use raftcache::request::call::Unblock;
use raftcache::request::{Answer, Batch, ErrorKind, Reply, Value};
use rand::{RngExt, seq::IndexedRandom};

use super::collections::{call, input_for, script};
use super::plan::{MS, SECOND};
use super::world::{Event, World};

const WORKERS: usize = 6;

/// The time for which workers use one queue.
const QUEUE_US: u64 = 4 * SECOND;

/// The requests for a type of queue. ` ; ` separates the commands of a batch, and `lua` begins a
/// script.
struct Kind {
    /// Each adds `$job` to `$key`.
    pushes: &'static [&'static str],
    /// Each takes at most one job. The first doesn't block.
    pops: &'static [&'static str],
}

const KINDS: [Kind; 3] = [
    Kind {
        pushes: &[
            "LPUSH $key $job",
            "RPUSH $key $job",
            "lua return redis.call('RPUSH', '$key', '$job')",
        ],
        pops: &[
            "LPOP $key",
            "BRPOP ${tag}none $key $seconds",
            "BLMOVE $key ${tag}done LEFT LEFT $seconds",
            // A script that sees another state than its entry delivers one job and removes another.
            "lua local job = redis.call('LINDEX', '$key', 0) for i = 1, $ms * 20 do end \
             redis.call('LTRIM', '$key', 1, -1) return job",
        ],
    },
    Kind {
        pushes: &["ZADD $key $ms $job"],
        pops: &[
            "ZPOPMAX $key",
            "BZPOPMIN $key $seconds",
            "BZMPOP $seconds 1 $key MAX",
            "lua local job = redis.call('ZRANGE', '$key', 0, -1)[1] \
             if job then redis.call('ZREM', '$key', job) end return job",
        ],
    },
    Kind {
        pushes: &["XGROUP CREATE $key g 0 MKSTREAM ; XADD $key * f $job"],
        pops: &[
            "XREADGROUP GROUP g a COUNT 1 STREAMS $key >",
            "XREADGROUP GROUP g b COUNT 1 BLOCK $ms STREAMS $key >",
        ],
    },
];

/// What the workers know about one queue.
#[derive(Default)]
struct Ledger {
    acknowledged: BTreeSet<u64>,
    refused: BTreeSet<u64>,
    delivered: BTreeSet<u64>,
    /// The pops without a known outcome, including those in flight.
    unknown_pops: usize,
    /// Whether a pop has found it empty since this was reset.
    was_empty: bool,
}

/// A request without a reply. The number of a push is that of its job.
#[derive(Clone, Copy)]
struct Pending {
    number: u64,
    queue: u64,
    is_push: bool,
    has_waited: bool,
}

#[derive(Default, Clone, Copy)]
struct Worker {
    shard: usize,
    /// The machine that it is connected to, and the number of the process.
    at: Option<(usize, u64)>,
    connection: u64,
    pending: Option<Pending>,
}

#[derive(Default)]
pub struct Queues {
    /// The last one only empties the queues at the end.
    workers: [Worker; WORKERS + 1],
    ledgers: BTreeMap<u64, Ledger>,
}

fn kind_of(queue: u64) -> &'static Kind {
    &KINDS[queue as usize % KINDS.len()]
}

/// Finds the job in a reply or a message.
pub fn job_in(value: &Value) -> Option<u64> {
    match value.clone().unpacked().unwrap() {
        Value::Bytes(text) => str::from_utf8(text.strip_prefix(b"job")?).ok()?.parse().ok(),
        Value::Error(why) if !why.starts_with("NOGROUP") => panic!("a worker got {why}"),
        value => value.elements().find_map(job_in),
    }
}

impl World {
    pub fn start_workers(&mut self) {
        if self.plan.has_queues {
            for worker in 0..WORKERS {
                self.after(1, Event::Worker(worker));
            }
        }
    }

    /// Sends the next request, or sometimes gives up the pending one.
    pub fn worker_acts(&mut self, worker: usize) {
        if !self.has_faults {
            return;
        }
        let pause = self.within((MS, 400 * MS));
        self.after(pause, Event::Worker(worker));

        let Worker { shard, at, connection, pending } = self.queues.workers[worker];
        self.enter(shard);
        let Some((machine, _)) = at.filter(|&at| self.runs(shard, at)) else {
            let machine = self.enter_any_machine();
            return self.connect_worker(worker, machine);
        };

        let queue = self.now / QUEUE_US;
        match (pending, self.rng.random_range(0..100)) {
            (_, 0) => {
                self.input(machine, Input::ConnectionClosed { connection });
                self.queues.workers[worker] = Worker::default();
            }
            (Some(_), 1..6) => self.input(machine, Input::Unblock(connection, Unblock::Timeout)),
            (Some(_), 6..9) => self.input(machine, Input::Unblock(connection, Unblock::Close)),
            (Some(pending), _) => {
                self.queues.workers[worker].pending = Some(Pending { has_waited: true, ..pending })
            }
            (None, _) => {
                let Kind { pushes, pops } = kind_of(queue);
                // Every fourth queue gets more jobs than are taken, so that its tree splits.
                let producers = if queue.is_multiple_of(4) { 4 } else { 2 };
                let lines = if worker < producers { pushes } else { pops };
                let line = lines.choose(&mut self.rng).unwrap();
                self.worker_sends(worker, queue, line);
            }
        }
    }

    fn connect_worker(&mut self, worker: usize, machine: usize) {
        let at = self.machines[machine].process.as_ref().map(|process| (machine, process.epoch));
        // The connections of other clients have lower numbers.
        let connection = (1 << 48) + self.next_number();
        self.queues.workers[worker] = Worker { shard: self.shard, at, connection, pending: None };
    }

    fn worker_sends(&mut self, worker: usize, queue: u64, line: &str) {
        let number = self.next_number();
        let is_push = line.contains("$job");
        let ms = *[0, 5, 50, 100, 200, 1000].choose(&mut self.rng).unwrap();
        let tag = self.plan.tag(&queue.to_string());
        let key = format!("{tag}queue{queue}");
        let line = line
            .replace("${tag}", &tag)
            .replace("$key", &key)
            .replace("$job", &format!("job{number:060}"))
            .replace("$seconds", &format!("{ms}e-3"))
            .replace("$ms", &format!("{ms}"));
        self.trace.log(self.now, || format!("worker {worker}: {line}"));

        let batch = match line.strip_prefix("lua ") {
            Some(text) if self.plan.has_shards() => Batch::of(script(text, &[&key])),
            Some(text) => Batch::of(script(text, &[])),
            None => Batch::all(line.split(" ; ").map(call).collect()),
        };

        self.queues.ledgers.entry(queue).or_default().unknown_pops += usize::from(!is_push);
        let worker = &mut self.queues.workers[worker];
        worker.pending = Some(Pending { number, queue, is_push, has_waited: false });
        let (machine, _) = worker.at.unwrap();
        let ticket = Ticket { connection: worker.connection, number };
        self.input(machine, input_for(ticket, batch));
    }

    pub fn worker_reply(&mut self, ticket: Ticket, reply: Reply) {
        let Queues { workers, ledgers } = &mut self.queues;
        let worker = workers.iter_mut().find(|worker| worker.connection == ticket.connection);
        let Some(worker) = worker else { return };
        let pending = worker.pending.take_if(|pending| pending.number == ticket.number);
        let Some(Pending { number, queue, is_push, has_waited }) = pending else { return };
        self.trace.log(self.now, || format!("queue{queue}: request {number} -> {reply:?}"));

        let ledger = ledgers.get_mut(&queue).unwrap();
        match &reply {
            Reply::Error(ErrorKind::Unknown, _) => return,
            Reply::Error(..) => _ = ledger.refused.insert(number),
            // A paused leader stops its script.
            Reply::Answers(answers) if format!("{answers:?}").contains("not applied") => {
                ledger.refused.insert(number);
            }
            Reply::Answers(answers) => {
                let Some(Answer::Value(value)) = answers.last() else {
                    panic!("a worker got {reply:?}")
                };
                match job_in(value) {
                    _ if is_push => _ = ledger.acknowledged.insert(number),
                    Some(job) => {
                        let is_new = ledger.delivered.insert(job);
                        assert!(is_new, "job {job} was delivered twice");
                        let kind =
                            if has_waited { "jobs that workers waited for" } else { "other jobs" };
                        self.trace.count(kind);
                    }
                    None => ledger.was_empty = true,
                }
            }
            other => panic!("a worker got {other:?}"),
        }

        ledger.unknown_pops -= usize::from(!is_push);
    }

    fn has_worker_beside_jobs(&self) -> bool {
        let mut pending = self.queues.workers.iter().filter_map(|worker| worker.pending);
        pending.any(|Pending { queue, .. }| {
            let Ledger { acknowledged, delivered, .. } = &self.queues.ledgers[&queue];
            !acknowledged.is_subset(delivered)
        })
    }

    /// Empties the queues of a healthy cluster, and checks what became of each job.
    pub fn check_queues(&mut self) {
        self.feed_mixed_waiters();
        if self.plan.has_queues || self.plan.has_mixed_clients {
            // The attempts from the time of the faults end by then, unless a lost one uses up its grace.
            self.pass(5 * SECOND);
            if self.has_worker_beside_jobs() {
                self.pass(10 * SECOND);
            }
            self.show_waiters_to_oracle();
        }

        for queue in Vec::from_iter(self.queues.ledgers.keys().copied()) {
            let workers = self.queues.workers;
            let is_blocked = |worker: &Worker| {
                worker.pending.is_some_and(|pending| pending.queue == queue)
                    && worker.at.is_some_and(|at| self.runs(worker.shard, at))
            };
            let blocked = workers.into_iter().filter(is_blocked).count();
            let delivered_before = self.queues.ledgers[&queue].delivered.len();
            self.drain_queue(queue);

            let Ledger { acknowledged, refused, delivered, unknown_pops, .. } =
                &self.queues.ledgers[&queue];
            let left = delivered.len() - delivered_before;
            let lost = acknowledged - delivered;
            assert!(left == 0 || blocked == 0, "a worker waits although queue{queue} has jobs");
            assert!(
                lost.len() + blocked <= *unknown_pops,
                "queue{queue} has lost the jobs {lost:?}"
            );
            assert!(delivered.is_disjoint(refused), "queue{queue} has delivered a refused job");
        }
    }

    /// Lets the last worker pop jobs at the leader until it finds the queue empty.
    fn drain_queue(&mut self, queue: u64) {
        self.queues.ledgers.get_mut(&queue).unwrap().was_empty = false;
        while !self.queues.ledgers[&queue].was_empty {
            self.wait_for("a leader", 30 * SECOND, |world| world.leader().is_some());
            self.connect_worker(WORKERS, self.leader().unwrap());
            self.worker_sends(WORKERS, queue, kind_of(queue).pops[0]);
            self.run_until(self.now + 5 * SECOND, |world| {
                world.queues.workers[WORKERS].pending.is_none()
            });
        }
    }
}
