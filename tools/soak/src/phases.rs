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
/// The time before each surge or fault in which only the steady workloads run.
const REST: Duration = Duration::from_secs(3);

const CALM_PHASES: &str = "calm phases";
const SPOILED_PHASES: &str = "calm phases with an election, which count as phases with faults";

/// Deals items in random order, and each of them once before any comes again.
struct Deck<T> {
    all: Vec<T>,
    left: Vec<T>,
    rng: Rng,
}

impl<T: Copy> Deck<T> {
    fn new(all: &[T], rng: Rng) -> Self {
        Self { all: all.to_vec(), left: Vec::new(), rng }
    }

    fn deal(&mut self) -> Option<T> {
        if self.left.is_empty() {
            self.left = self.all.clone();
            self.rng.shuffle(&mut self.left);
        }
        self.left.pop()
    }
}

struct Phases<'a> {
    run: &'a Run,
    end: Duration,
    surges: Deck<Workload>,
    faults: Deck<Fault>,
    surge_rng: Rng,
    fault_rng: Rng,
}

/// Runs phases for the planned time. Even the shortest run has every surge, and one fault.
pub fn conduct(run: &Run, surges: &[Workload]) -> Result<()> {
    let plan = &run.plan;
    let length = Duration::from_secs_f64(60.0 * plan.minutes);
    let mut phases = Phases {
        run,
        end: run.timeline.now() + length,
        surges: Deck::new(surges, plan.rng("order of surges", 0)),
        faults: Deck::new(&Fault::ALL, plan.rng("order of faults", 0)),
        surge_rng: plan.rng("surges", 0),
        fault_rng: plan.rng("faults", 0),
    };
    // The first fault is a kill, so that every run measures a start after all surges.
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

    let calm = run.report.counted(CALM_PHASES);
    if calm >= 3 && run.report.counted(SPOILED_PHASES) == calm {
        let text = format!("all {calm} calm phases had an election, so none of them was checked");
        run.report.fail(Check::Progress, text);
    }
    Ok(())
}

impl Phases<'_> {
    fn calm(&mut self, length: Duration, least_surges: usize) -> Result<()> {
        let run = self.run;
        run.tell("a calm phase begins");
        let start = run.timeline.now();
        let end = self.end.min(start + length);
        let terms = operator::terms(run)?;
        let mut surges = 0;
        while run.timeline.now() < end || surges < least_surges {
            sleep(REST);
            if let Some(workload) = self.surges.deal() {
                surge(run, workload, &mut self.surge_rng)?;
            }
            surges += 1;
        }

        // If a leader has just stepped down, this waits for the election, which raises the term.
        operator::settle(run)?;
        let later_terms = operator::terms(run)?;
        run.report.count(CALM_PHASES, 1);
        if later_terms != terms {
            run.tell(&format!("an unplanned election: terms {terms:?} became {later_terms:?}"));
            run.report.count(SPOILED_PHASES, 1);
            run.timeline.add(Period::Faults, run.timeline.since(start));
        }
        run.report.judge_suspicions(&run.timeline);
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
            let workload = if is_in_surge { self.surges.deal() } else { None };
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
        // The clients get time to notice the connections that they have lost.
        sleep(REST);
        Ok(())
    }
}

fn surge(run: &Run, workload: Workload, rng: &mut Rng) -> Result<()> {
    run.tell(&format!("a surge of {}", workload.name));
    run.timeline.during(Period::Overload, || {
        workload.perform(run, rng);
        // A node that is down at this moment is awaited after its fault.
        let has_faults =
            run.timeline.touches(Period::Faults, run.timeline.since(run.timeline.now()));
        match operator::settle(run) {
            Err(_) if has_faults => Ok(()),
            result => result,
        }
    })
}
