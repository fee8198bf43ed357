//! Tests of the grants and steps that the budget derives from single measurements.

use super::*;

const MIB: u64 = 1 << 20;

/// A leader with a snapshot of 100 MiB and no log after it, at which a write of 20 MiB waits.
fn with_large_write(now: Time, holds_older_file: bool) -> Situation {
    let data_bytes = 100 * MIB;
    let sizes = DiskSizes {
        data_bytes,
        earlier_data_bytes: data_bytes,
        file_bytes: data_bytes,
        ..DiskSizes::default()
    };
    Situation {
        now,
        sizes,
        newest: None,
        written_bytes: 0,
        waiting_bytes: 20 * MIB,
        dropped_bytes: 0,
        is_write_locked: false,
        is_applying: false,
        is_trusted: true,
        journal_has_room: true,
        transfers: Transfers { holds_older_file, ..Transfers::default() },
    }
}

/// The space of a closed file shows only in a later measurement. The write must not be refused until then.
#[test]
fn a_large_write_waits_while_a_deleted_snapshot_is_closed() {
    let mut budget = DiskBudget::default();
    let free_bytes = Some(110 * MIB);
    budget.on_usage(DiskUsage { free_bytes, segment_bytes: MIB, ..DiskUsage::default() });

    let closed_at = Time::ZERO + Duration::from_secs(10);
    let decision = budget.decide(&with_large_write(closed_at, true));
    assert_eq!(decision.new_step, Some(FreeingStep::CloseOlderFiles));

    let mut may_fit_after = |time| {
        let decision = budget.decide(&with_large_write(closed_at + time, false));
        decision.grant.unwrap().reachable_bytes >= 20 * MIB
    };
    assert!(may_fit_after(MEASURE_INTERVAL));
    assert!(!may_fit_after(SETTLING_TIME), "the disk has freed nothing, so the write is refused");
}
