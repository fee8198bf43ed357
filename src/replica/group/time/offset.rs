//! Keeps the cluster's offset right: the wall clock minus log time.
//!
//! Log time never jumps, so after a start with wrong clocks it can be days away from the true time.
//! That does no harm to a TTL, but clients also give absolute expiry times. The offset translates
//! those. Each voter tells the leader the offset by its own wall clock, and the leader proposes a
//! new offset if a majority agrees that the old one is wrong. If it is far off, the leader refuses
//! absolute expiry times until the new one is applied.
//!
//! The offset turns an absolute expiry time into log time once, when its entry is applied.
//! EXPIRETIME and TIME add it. Stored expiry times are never moved.
//!
//! | rule | reason |
//! |---|---|
//! | The offset changes when a majority's clocks agree within 10 s that it is wrong by more than 10 s. | One wrong clock changes nothing. |
//! | While they agree on that, the leader refuses absolute expiry times. | SET with EXAT could say OK and store nothing. |
//! | A clock isn't trusted while it shows a time before the binary was built. | Machines without a battery start in 1970. |
//! | A clock that shows less than its node had written down before this start, or that the kernel doesn't call synchronised, is trusted once a majority's clocks have agreed for ten minutes. | It is probably about to be set. But some machines are never synchronised. |
//! | The offset also changes when a majority's clocks agree within 0.5 s that it is wrong by 2 to 10 s. Untrusted clocks count at once, and no write is refused. | A lock with an absolute expiry time could end at once, and be granted twice. Smaller errors are left to the slow correction of log time. |
//! | For that rule, untrusted clocks don't raise the offset while a trusted one objects. | Absolute expiry times would pass early. A lower offset only lets keys live longer. |
//! | For that rule, a follower's reading counts only if the follower has responded to a heartbeat of the last second. | A follower that gets log time late takes the delay for an error of the offset. |
//! | If the log can't take a new offset now, as on a full disk, the leader refuses absolute expiry times until it has. | A write could otherwise enter the log first, and get the old offset. |
//! | A leader whose clock differs by more than 1 s from a majority that agrees within 1 s, or by more than 10 s from any majority, corrects log time towards the majority's clocks. | It would otherwise pull log time away from them, and they would change the offset again and again. |
//!
//! An error of 2 to 10 s is corrected after about a heartbeat. If round trips take more than a
//! second, only the slow correction of log time remains for it.

use std::time::Duration;

use super::log_clock::{AGREEMENT_MS, Now, WallReading};
use crate::fsm::{Action, Fsm};
use crate::raft::{EntryId, Raft, Time};
use crate::replica::group::core::Core;
use crate::replica::group::member_reports::{CLOCK_STEP_MS, ReportedClock, Topic};
use crate::replica::group::messages::MemberReport;
use crate::request::{Batch, Command, SessionStamp};

/// The offset is *far off* if its error is larger than this.
const FAR_OFF_MS: u64 = 10_000;

/// A smaller error of the offset is left to the slow correction of log time.
const TOLERATED_MS: u64 = 2000;

/// Clocks agree *closely* if they differ by no more than this.
const CLOSE_AGREEMENT_MS: u64 = 500;

/// Untrusted clocks become trusted once a majority of all clocks has agreed for this long.
const PROBATION: Duration = Duration::from_secs(600);

/// What this node has concluded from the wall clocks of the members.
#[derive(Debug, Default)]
pub struct WallClocks {
    /// Whether the kernel says that this machine's clock isn't synchronised.
    pub is_unsynchronised: bool,
    /// The offset that a majority of all clocks agrees on, and since when.
    agreement: Option<(i64, Time)>,
    /// The entry by which this node has last proposed an offset.
    proposed: EntryId,
    /// The offset that this node couldn't propose at its last reading, although it led.
    unproposed_ms: Option<i64>,
    /// This node's last reading of the offset.
    last_offset_ms: i64,
}

impl WallClocks {
    /// Sends this node's reading to all voters, and tells the log clock how far it can trust this
    /// node's wall clock. As the leader, also corrects the offset.
    pub fn share_and_correct_offset(&mut self, core: &mut Core, now: Now) {
        if !core.is_current() {
            return;
        }
        let Some(own) = self.own_reading(core, now) else { return };
        let was_set = own.offset_ms.abs_diff(self.last_offset_ms) > CLOCK_STEP_MS;
        if !was_set && !core.reports.is_due(Topic::WallClock, now.time) {
            return;
        }
        self.last_offset_ms = own.offset_ms;
        core.reports.postpone(Topic::WallClock, now.time);

        // Machines without a battery start in 1970.
        let is_clock_plausible = now.wall_ms >= core.config.built_ms;
        let mut clocks = Vec::from_iter(clocks_of_other_voters(core));
        // Each voter follows the agreement, so that the probation survives a change of the leader.
        if is_clock_plausible {
            core.report(now.time, MemberReport::WallClock(own));
            if core.raft.membership().is_voter(core.raft.id()) {
                clocks.push(ReportedClock { reading: own, is_precise: true });
            }
        }

        let trusted = self.trusted_offsets(&core.raft, now.time, &clocks);
        let precise = precise_offsets(&core.fsm, &core.raft, &clocks);
        let nearly_agreed = agreed(&core.raft, precise.iter().copied(), 2 * CLOSE_AGREEMENT_MS);
        let agreed = agreed(&core.raft, trusted.iter().copied(), AGREEMENT_MS);
        core.clock.ignores_wall = agreed.is_none() && (own.is_doubted || !is_clock_plausible);
        // A leader whose own clock is off would otherwise pull log time away from the other clocks.
        // It yields well before these would correct the offset, so that no jitter makes them do so.
        core.clock.wall_error_ms = own_error_ms(own, nearly_agreed, TOLERATED_MS / 2)
            .or_else(|| own_error_ms(own, agreed, AGREEMENT_MS))
            .unwrap_or(0);

        self.unproposed_ms = agreed_far_off(&core.fsm, &core.raft, trusted.into_iter())
            .or_else(|| agreed_slightly_off(&core.fsm, &core.raft, precise.into_iter()))
            .filter(|_| self.proposed <= core.applied);
        self.propose_offset(core, now);
    }

    /// Proposes the offset that waits for the log, if this node leads. It keeps waiting while a script
    /// holds back writes, or while the disk has no room.
    pub fn propose_offset(&mut self, core: &mut Core, now: Now) {
        self.unproposed_ms.take_if(|_| !core.leads);
        if let Some(offset_ms) = self.unproposed_ms
            && let Some(entry) = core.propose(now, Action::SetWallOffset(offset_ms))
        {
            self.proposed = entry;
            self.unproposed_ms = None;
        }
    }

    /// Refuses a write with an absolute expiry time while a majority's clocks agree that the offset
    /// is far off. Untrusted clocks count here: they may be right, and a refusal loses no data. It also
    /// refuses one that would overtake a new offset.
    pub fn check_absolute_expiry(
        &self,
        core: &Core,
        now: Now,
        batch: &Batch,
        session: Option<SessionStamp>,
    ) -> Result<(), String> {
        if !batch.commands.iter().any(Command::has_absolute_expiry)
            || session.is_some_and(|stamp| core.fsm.is_retry(stamp))
        {
            return Ok(());
        }

        // This node's clock may have been set since its last turn.
        let own = self.own_reading(core, now).filter(|_| now.wall_ms >= core.config.built_ms);
        let readings = clocks_of_other_voters(core).map(|clock| clock.reading).chain(own);
        let offsets = readings.map(|reading| reading.offset_ms);
        let far_off_ms = agreed_far_off(&core.fsm, &core.raft, offsets);
        let Some(offset_ms) = far_off_ms.or(self.unproposed_ms) else { return Ok(()) };
        Err(format!(
            "the cluster's time is {} s off its nodes' clocks, not applied: use a TTL instead of \
             an absolute expiry time, or retry when the cluster's time is corrected, within ten \
             minutes",
            offset_ms.abs_diff(core.fsm.wall_offset_ms()) / 1000
        ))
    }

    /// `None` until this node has an estimate of log time.
    fn own_reading(&self, core: &Core, now: Now) -> Option<WallReading> {
        core.clock.estimate_ms(now)?;
        let offset_ms = now.wall_ms.checked_signed_diff(core.log_time_ms(now))?;
        let went_back = core.config.clock_note.is_some_and(|note| now.wall_ms < note.wall_ms);
        Some(WallReading { offset_ms, is_doubted: went_back || self.is_unsynchronised })
    }

    /// The offsets by those clocks that may change the cluster's time.
    fn trusted_offsets(&mut self, raft: &Raft, now: Time, clocks: &[ReportedClock]) -> Vec<i64> {
        let readings = || clocks.iter().map(|clock| clock.reading);
        let of_all = agreed(raft, readings().map(|reading| reading.offset_ms), AGREEMENT_MS);
        let since = |offset_ms: i64| match self.agreement {
            Some((before_ms, since)) if before_ms.abs_diff(offset_ms) <= AGREEMENT_MS => since,
            _ => now,
        };
        self.agreement = of_all.map(|offset_ms| (offset_ms, since(offset_ms)));

        let has_proved = self.agreement.is_some_and(|(_, since)| now.since(since) >= PROBATION);
        let trusted = readings().filter(|reading| has_proved || !reading.is_doubted);
        trusted.map(|reading| reading.offset_ms).collect()
    }
}

fn clocks_of_other_voters(core: &Core) -> impl Iterator<Item = ReportedClock> {
    let voters = core.raft.membership().voters();
    voters.filter_map(|voter| Some(core.reports.of(voter)?.clock?.value))
}

/// The offsets that may correct a small error. There are none while a majority finds the offset far
/// off, because untrusted clocks must then pass their probation.
fn precise_offsets(fsm: &Fsm, raft: &Raft, clocks: &[ReportedClock]) -> Vec<i64> {
    let all = clocks.iter().map(|clock| clock.reading.offset_ms);
    if agreed_far_off(fsm, raft, all).is_some() {
        return Vec::new();
    }

    // A higher offset ends locks early, so it takes trusted clocks to overrule a trusted one.
    let highest_tolerated_ms = fsm.wall_offset_ms().saturating_add_unsigned(TOLERATED_MS);
    let is_higher = |reading: WallReading| reading.offset_ms > highest_tolerated_ms;
    let has_objection =
        clocks.iter().any(|clock| !clock.reading.is_doubted && !is_higher(clock.reading));

    let mut offsets = Vec::new();
    for &ReportedClock { reading, is_precise } in clocks {
        let is_overruled = has_objection && reading.is_doubted && is_higher(reading);
        if is_precise && !is_overruled {
            offsets.push(reading.offset_ms);
        }
    }
    offsets
}

/// The offset that a majority agrees on, if each of its clocks finds the cluster's too far off.
fn agreed_far_off(fsm: &Fsm, raft: &Raft, offsets: impl Iterator<Item = i64>) -> Option<i64> {
    let far_off = offsets.filter(|offset| offset.abs_diff(fsm.wall_offset_ms()) > FAR_OFF_MS);
    agreed(raft, far_off, AGREEMENT_MS)
}

/// The offset that a majority agrees on closely, if none of its clocks tolerates the cluster's.
fn agreed_slightly_off(fsm: &Fsm, raft: &Raft, offsets: impl Iterator<Item = i64>) -> Option<i64> {
    let off = offsets.filter(|offset| offset.abs_diff(fsm.wall_offset_ms()) > TOLERATED_MS);
    agreed(raft, off, CLOSE_AGREEMENT_MS)
}

/// How far this node's clock is ahead of a majority's, if it differs by more than `tolerated_ms`.
fn own_error_ms(own: WallReading, agreed_ms: Option<i64>, tolerated_ms: u64) -> Option<i64> {
    let error_ms = own.offset_ms.saturating_sub(agreed_ms?);
    (error_ms.unsigned_abs() > tolerated_ms).then_some(error_ms)
}

/// The median of a majority of the voters' offsets that lie within `spread_ms`, if there is one.
fn agreed(raft: &Raft, offsets: impl Iterator<Item = i64>, spread_ms: u64) -> Option<i64> {
    let majority = raft.membership().voters().count() / 2 + 1;
    let mut offsets: Vec<i64> = offsets.collect();
    offsets.sort_unstable();
    let is_close = |window: &&[i64]| window[0].abs_diff(window[majority - 1]) <= spread_ms;
    offsets.windows(majority).find(is_close).map(|close| close[majority / 2])
}
