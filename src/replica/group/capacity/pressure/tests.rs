//! Tests of the lowered limit, with a model of a cache.

use super::*;

const MIB: u64 = 1 << 20;

const NOTHING: Passing = buffers(0);

const SNAPSHOT: Passing = Passing { has_snapshot: true, ..NOTHING };

const GARBAGE: Passing = Passing { has_garbage: true, ..NOTHING };

const fn buffers(bytes: u64) -> Passing {
    Passing { bytes, has_snapshot: false, has_garbage: false }
}

/// The leader of a cache with a limit of 200 MiB, in 256 MiB. Its margin is 32 MiB.
struct Leader {
    pressure: Pressure,
    now: Time,
    used_mib: u64,
}

impl Leader {
    fn full() -> Self {
        Self { pressure: Pressure::new(256 * MIB), now: Time::ZERO, used_mib: 200 }
    }

    fn report(&mut self, free_mib: u64, passing: Passing, is_after_return: bool) -> bool {
        let memory = ProcessMemory { free_bytes: free_mib * MIB, buffer_bytes: 0, is_after_return };
        let data = DataSet { used_bytes: self.used_mib * MIB, limit_bytes: 200 * MIB };
        self.pressure.follow(self.now, memory, passing, Some(data))
    }

    /// Lets a second with writes pass. Returning memory has no effect, and evictions take no time.
    fn run(&mut self, free_mib: u64, passing: Passing) {
        self.now = self.now + RETURN_INTERVAL;
        self.pressure.has_writes = true;
        if self.report(free_mib, passing, false) {
            self.report(free_mib, passing, true);
        }
        self.used_mib = self.pressure.limit_bytes.min(200 * MIB) / MIB;
    }
}

#[test]
fn the_limit_falls_by_the_shortfall_that_remains_after_memory_is_returned() {
    for (free_mib, limit_bytes) in [(40, u64::MAX), (25, 193 * MIB)] {
        let mut leader = Leader::full();
        leader.pressure.has_writes = true;
        assert!(leader.report(20, NOTHING, false));
        assert!(!leader.report(18, NOTHING, false), "one attempt runs at a time");
        assert_eq!(leader.pressure.limit_bytes, u64::MAX);

        leader.report(free_mib, NOTHING, true);
        assert_eq!(leader.pressure.limit_bytes, limit_bytes);
    }
}

#[test]
fn memory_that_passes_evicts_nothing() {
    for (free_mib, passing) in
        [(1, SNAPSHOT), (1, GARBAGE), (9, buffers(u64::MAX)), (14, buffers(6 * MIB))]
    {
        let mut leader = Leader::full();
        (0..10).for_each(|_| leader.run(free_mib, passing));
        assert_eq!(leader.used_mib, 200, "{passing:?}");
        assert!(!leader.pressure.stays_low());
    }
}

#[test]
fn a_snapshot_that_ends_during_the_attempt_is_followed_by_another_attempt() {
    let mut leader = Leader::full();
    leader.pressure.has_writes = true;
    assert!(leader.report(10, SNAPSHOT, false));
    assert!(leader.report(10, NOTHING, true));
    assert_eq!(leader.pressure.limit_bytes, u64::MAX);
    assert!(leader.pressure.expects_relief());

    assert!(!leader.report(10, NOTHING, true));
    assert_eq!(leader.pressure.limit_bytes, 178 * MIB);
    assert!(!leader.pressure.expects_relief());
}

#[test]
fn garbage_that_is_gone_at_the_end_of_the_attempt_does_not_cancel_it() {
    let mut leader = Leader::full();
    leader.pressure.has_writes = true;
    assert!(leader.report(10, GARBAGE, false));
    leader.report(10, NOTHING, true);
    assert_eq!(leader.pressure.limit_bytes, 178 * MIB);
}

#[test]
fn without_a_recent_write_the_limit_stays() {
    let mut leader = Leader::full();
    leader.run(40, NOTHING);
    assert!(leader.report(2, NOTHING, false));
    leader.report(2, NOTHING, true);
    assert_eq!(leader.pressure.limit_bytes, u64::MAX);
    assert!(leader.pressure.stays_low());
}

#[test]
fn buffers_that_stay_cannot_take_the_whole_margin() {
    let mut leader = Leader::full();
    leader.run(5, buffers(50 * MIB));
    assert_eq!(leader.used_mib, 197);
}

#[test]
fn memory_that_is_never_returned_does_not_empty_the_cache() {
    let mut leader = Leader::full();
    for second in 0..100 {
        leader.run(20, if second % 2 == 0 { NOTHING } else { buffers(3 * MIB) });
    }
    assert_eq!(leader.used_mib, 188);

    leader.run(14, NOTHING);
    assert_eq!(leader.used_mib, 170, "the process has grown");
}

#[test]
fn the_limit_stays_above_a_quarter_of_the_machine() {
    let mut leader = Leader::full();
    for second in 0..100 {
        leader.run(if second % 2 == 0 { 30 } else { 5 }, NOTHING);
    }
    assert_eq!(leader.used_mib, 64);
}

#[test]
fn the_limit_settles_whatever_a_byte_of_data_takes() {
    for percent in [120, 160, 200, 300] {
        let mut leader = Leader { used_mib: 220 * 100 / percent, ..Leader::full() };
        let mut sizes = Vec::new();
        for _ in 0..30 {
            leader.run(240_u64.saturating_sub(leader.used_mib * percent / 100), NOTHING);
            sizes.push(leader.used_mib);
        }

        let free_mib = 240 - leader.used_mib * percent / 100;
        assert!((24..=36).contains(&free_mib), "{percent} %: {sizes:?}");
        assert!(sizes[10..].iter().all(|&mib| mib == leader.used_mib), "{percent} %: {sizes:?}");
    }
}

#[test]
fn the_lowered_limit_ends_once_the_whole_limit_may_fit() {
    let mut leader = Leader::full();
    leader.run(10, NOTHING);
    assert_eq!(leader.used_mib, 178);

    leader.used_mib = 0;
    leader.report(240, NOTHING, false);
    assert_eq!(leader.pressure.limit_bytes, u64::MAX);
}
