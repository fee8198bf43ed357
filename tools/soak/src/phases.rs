//! The course of a run: calm phases alternate with phases of faults, and surges come in both.

use std::thread::sleep;
use std::time::Duration;

use fastrand::Rng;

use crate::faults::Fault;
use crate::report::Check;
use crate::run::{Run, both};
use crate::timeline::Period;
use crate::workloads::Workload;
use crate::{Result, operator};

/// The shortest calm phase and the shortest phase with faults, unless the run ends before.
const CALM: Duration = Duration::from_secs(45);
const FAULTS: Duration = Duration::from_secs(30);
/// The time before each surge in which only the steady workloads run.
const REST: Duration = Duration::from_secs(3);

const CALM_ROUNDS: &str = "calm rounds";
const SPOILED_ROUNDS: &str = "calm rounds with an election, which count as rounds with faults";

/// Deals items in random order, and each of them once before any comes again.
struct Deck<T> {
    all: Vec<T>,
    /// The last of these is dealt next.
    left: Vec<T>,
    rng: Rng,
}

impl<T: Copy> Deck<T> {
    fn new(all: &[T], rng: Rng) -> Self {
        Self { all: all.to_vec(), left: Vec::new(), rng }
    }

    fn shuffle(&mut self) {
        self.left = self.all.clone();
        self.rng.shuffle(&mut self.left);
    }

    fn deal(&mut self) -> Option<T> {
        if self.left.is_empty() {
            self.shuffle();
        }
        self.left.pop()
    }
}

struct Phases<'a> {
    run: &'a Run,
    end: Duration,
    /// The term of each shard since the last fault or election.
    terms: Vec<u64>,
    surges: Deck<Workload>,
    faults: Deck<Fault>,
    surge_rng: Rng,
    fault_rng: Rng,
}

/// Runs phases for the planned time. Even the shortest run has every surge, and one fault.
pub fn conduct(run: &Run, surges: &[Workload]) -> Result<()> {
    let plan = &run.plan;
    let length = plan.length();
    let mut phases = Phases {
        run,
        end: run.timeline.now() + length,
        terms: operator::terms(run)?,
        surges: Deck::new(surges, plan.rng("order of surges", 0)),
        faults: Deck::new(&Fault::ALL, plan.rng("order of faults", 0)),
        surge_rng: plan.rng("surges", 0),
        fault_rng: plan.rng("faults", 0),
    };
    // Every run measures a start right after long work, before other surges cause a snapshot.
    phases.surges.shuffle();
    phases.surges.left.sort_by_key(|surge| !surge.makes_a_backlog());
    phases.faults.left.push(Fault::KillFollower);
    phases.calm(CALM.min(length / 3), surges.len())?;
    loop {
        run.timeline.during(Period::Faults, || phases.with_faults())?;
        if run.timeline.now() >= phases.end {
            break;
        }
        phases.calm(CALM, 0)?;
        if run.timeline.now() >= phases.end {
            break;
        }
    }

    let calm = run.report.counted(CALM_ROUNDS);
    let spoiled = run.report.counted(SPOILED_ROUNDS);
    if spoiled > 2 && 2 * spoiled > calm {
        let text =
            format!("{spoiled} of {calm} calm rounds had an election, so little was checked");
        run.report.fail(Check::Progress, text);
    }
    Ok(())
}

impl Phases<'_> {
    fn calm(&mut self, length: Duration, least_surges: usize) -> Result<()> {
        let run = self.run;
        run.tell("a calm phase begins");
        let end = self.end.min(run.timeline.now() + length);
        let mut surges = 0;
        while run.timeline.now() < end || surges < least_surges {
            self.calm_round()?;
            surges += 1;
        }
        Ok(())
    }

    /// Runs a rest and a surge. An election excuses the errors of its round, but of no other.
    fn calm_round(&mut self) -> Result<()> {
        let run = self.run;
        let start = run.timeline.now();
        sleep(REST);
        // Both ways end with a write at every node. If a leader has just stepped down, that waits
        // for the election, which raises the term.
        match self.surges.deal() {
            Some(workload) => surge(run, workload, &mut self.surge_rng)?,
            None => operator::settle(run)?,
        }
        run.report.count(CALM_ROUNDS, 1);
        let terms = operator::terms(run)?;
        if terms != self.terms {
            run.tell(&format!("an unplanned election: terms {:?} became {terms:?}", self.terms));
            run.report.count(SPOILED_ROUNDS, 1);
            run.timeline.add(Period::Faults, run.timeline.since(start));
            run.timeline.during(Period::Faults, || self.recover())?;
        }
        run.report.resolve_suspicions(&run.timeline);
        Ok(())
    }

    /// Gives the clients time to notice the connections that they have lost, and notes the terms.
    fn recover(&mut self) -> Result<()> {
        sleep(REST);
        operator::settle(self.run)?;
        self.terms = operator::terms(self.run)?;
        Ok(())
    }

    fn with_faults(&mut self) -> Result<()> {
        let run = self.run;
        run.tell("a phase with faults begins");
        let end = self.end.min(run.timeline.now() + FAULTS);
        let mut is_first = true;
        while is_first || run.timeline.now() < end {
            let fault = self.faults.deal().expect("there are faults");
            let is_in_surge = !is_first && self.fault_rng.bool();
            let workload = match fault {
                Fault::SlowFollower => {
                    self.surges.all.iter().copied().find(|surge| surge.makes_a_backlog())
                }
                _ if is_in_surge => self.surges.deal(),
                _ => None,
            };
            let (surged, injected) = both(
                || workload.map_or(Ok(()), |workload| surge(run, workload, &mut self.surge_rng)),
                || {
                    sleep(REST.mul_f64(self.fault_rng.f64()));
                    fault.inject(run, &mut self.fault_rng)
                },
            );
            injected.and(surged)?;
            operator::settle(run)?;
            is_first = false;
        }
        self.recover()
    }
}

fn surge(run: &Run, workload: Workload, rng: &mut Rng) -> Result<()> {
    run.tell(&format!("a surge of {}", workload.name));
    run.timeline.during(Period::Overload, || {
        workload.perform(run, rng);
        match operator::settle(run) {
            // A node that is down at this moment is awaited after its fault.
            Err(_) if run.timeline.is_in(Period::Faults) => Ok(()),
            result => result,
        }
    })
}
