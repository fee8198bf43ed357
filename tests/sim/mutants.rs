//! Checks that the simulator notices broken rules. Mutants are activated one at a time, and some
//! check has to fail within a given number of seeds. Without a mutant, the same seeds pass.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;

use raftcache::util::mutants::{ALL, Mutant, choose};
use serde_json::Value;

use super::plan::{MIXED_SEEDS, SHARD_SEEDS, UNLISTED_SEEDS, VOLUME_SEEDS};
use super::sweep::{on_all_cores, threads};
use super::{run, setting};

/// The mutants that the simulator notices, with the seed at which the search starts, and the number
/// of seeds to try. The start is a seed that noticed the mutant when this list was written.
/// After later changes, the search may take longer. Prefer a seed from `UNLISTED_SEEDS` on, because
/// most seeds of a sweep are of that kind.
const NOTICED: &[(Mutant, u64, u64)] = &[
    (Mutant::AckBeforeDurable, UNLISTED_SEEDS + 1, 200),
    (Mutant::LeaderCountsUnsynced, 520, 400),
    (Mutant::VoteBeforeDurable, UNLISTED_SEEDS + 3, 200),
    (Mutant::CampaignBeforeDurable, UNLISTED_SEEDS + 1, 200),
    (Mutant::LateCompletionVouches, UNLISTED_SEEDS + 1, 400),
    (Mutant::LostDiskUnnoticed, UNLISTED_SEEDS + 3, 400),
    (Mutant::VoteBeforeEvidence, 257, 800),
    (Mutant::VoteForShorterLog, UNLISTED_SEEDS + 2, 200),
    (Mutant::VoteForEverybody, UNLISTED_SEEDS + 3, 200),
    (Mutant::OwnVoteTwice, 105, 200),
    (Mutant::HalfIsMajority, UNLISTED_SEEDS + 1, 200),
    (Mutant::KeepConflictingTail, UNLISTED_SEEDS + 1, 200),
    (Mutant::TruncateOnStaleAppend, UNLISTED_SEEDS + 1, 200),
    (Mutant::PrevBelowSnapshotConflicts, UNLISTED_SEEDS + 1, 200),
    (Mutant::HeartbeatCommitUnbounded, UNLISTED_SEEDS + 1, 200),
    (Mutant::LostAppendNotResent, UNLISTED_SEEDS + 1, 200),
    (Mutant::LearnerCounted, UNLISTED_SEEDS + 1, 800),
    (Mutant::MembershipAtApply, UNLISTED_SEEDS + 1, 200),
    (Mutant::RemovedCounted, UNLISTED_SEEDS + 2, 200),
    (Mutant::LeaseFromNobody, UNLISTED_SEEDS + 1, 200),
    (Mutant::AskingLearnerCounts, UNLISTED_SEEDS + 6, 200),
    (Mutant::PermitBeforeReadIndex, UNLISTED_SEEDS + 1, 200),
    (Mutant::StaleClock, 282, 800),
    (Mutant::ReadBeforeApply, UNLISTED_SEEDS + 1, 200),
    (Mutant::ReadsBeforeFirstCommit, 40, 200),
    (Mutant::ReadsAskNobody, UNLISTED_SEEDS + 1, 200),
    (Mutant::SnapshotWithoutTtls, UNLISTED_SEEDS + 1, 200),
    (Mutant::SnapshotWithoutMembership, UNLISTED_SEEDS + 1, 200),
    (Mutant::SnapshotWithLaterMembership, UNLISTED_SEEDS + 36, 200),
    (Mutant::SnapshotWithoutSessions, UNLISTED_SEEDS + 1, 200),
    (Mutant::SnapshotWithoutLogTime, UNLISTED_SEEDS + 1, 200),
    (Mutant::SessionsNotRestored, UNLISTED_SEEDS + 1, 200),
    (Mutant::VisitAfterWrite, UNLISTED_SEEDS + 2, 400),
    (Mutant::LogCutBeforeSnapshot, UNLISTED_SEEDS + 2, 400),
    (Mutant::SnapshotNotSynced, UNLISTED_SEEDS + 2, 200),
    (Mutant::SnapshotNameNotSynced, 176, 400),
    (Mutant::TermAfterEntries, UNLISTED_SEEDS + 1, 200),
    (Mutant::SyncSkipped, UNLISTED_SEEDS + 2, 200),
    (Mutant::SyncErrorIgnored, 71, 400),
    (Mutant::SegmentNameNotSynced, UNLISTED_SEEDS + 2, 200),
    (Mutant::MarkBeforeSync, 26, 200),
    (Mutant::CrcUnchecked, 131, 200),
    (Mutant::ChainUnchecked, UNLISTED_SEEDS + 3, 800),
    (Mutant::DamageIsTheEnd, UNLISTED_SEEDS + 2, 200),
    (Mutant::ZerosAreTheEnd, UNLISTED_SEEDS + 3, 200),
    (Mutant::RetryAppliedTwice, UNLISTED_SEEDS + 3, 200),
    (Mutant::ExpiredSessionExecuted, 161, 800),
    (Mutant::ExpiryByLocalClock, UNLISTED_SEEDS + 1, 200),
    (Mutant::ReplyBeforeApply, UNLISTED_SEEDS + 1, 200),
    (Mutant::StateHashIgnored, UNLISTED_SEEDS + 1, 200),
    (Mutant::OutcomeByIndexAlone, UNLISTED_SEEDS + 6, 200),
    (Mutant::UnknownCalledRefused, UNLISTED_SEEDS + 6, 200),
    (Mutant::LateNeverAnswered, UNLISTED_SEEDS + 1, 200),
    (Mutant::ForwardedTwice, UNLISTED_SEEDS + 1, 200),
    (Mutant::MessagesReversed, UNLISTED_SEEDS + 2, 200),
    (Mutant::MessageDeliveredTwice, UNLISTED_SEEDS + 2, 200),
    (Mutant::SilentGap, UNLISTED_SEEDS + 2, 200),
    (Mutant::CollectsFromConfirmation, UNLISTED_SEEDS + 2, 200),
    (Mutant::ReplyBeforeInvalidation, UNLISTED_SEEDS + 2, 200),
    (Mutant::OwnInvalidationWaitsForRead, UNLISTED_SEEDS + 2, 200),
    (Mutant::DeadRunSubscribes, UNLISTED_SEEDS + 2, 200),
    (Mutant::ForwardRetriesUnknown, UNLISTED_SEEDS + 2, 200),
    (Mutant::WaiterOnlyPeeks, UNLISTED_SEEDS + 2, 200),
    (Mutant::TimeoutIgnoresAttempt, UNLISTED_SEEDS + 2, 400),
    (Mutant::NewRecordTooEarly, UNLISTED_SEEDS + 4, 200),
    (Mutant::NewSnapshotTooEarly, UNLISTED_SEEDS + 1, 200),
    (Mutant::EntryBeforeFormatMark, UNLISTED_SEEDS + 2, 200),
    (Mutant::SnapshotBeforeFormatMark, UNLISTED_SEEDS + 2, 200),
    (Mutant::PipelineGoesOnAfterFailure, UNLISTED_SEEDS + 1, 400),
    (Mutant::IdleWritePassesOthers, UNLISTED_SEEDS + 1, 200),
    (Mutant::ReadReplicaCampaigns, UNLISTED_SEEDS + 3, 200),
    (Mutant::ReadReplicaPromoted, UNLISTED_SEEDS + 3, 200),
    (Mutant::MovingSlotWritten, SHARD_SEEDS + UNLISTED_SEEDS + 1, 200),
    (Mutant::MovingSlotRead, SHARD_SEEDS + UNLISTED_SEEDS + 2, 200),
    (Mutant::MovedKeysStay, SHARD_SEEDS + UNLISTED_SEEDS + 2, 200),
    (Mutant::VersionsNotRaised, SHARD_SEEDS + UNLISTED_SEEDS + 1, 200),
    (Mutant::SessionsNotMoved, SHARD_SEEDS + 66, 200),
    (Mutant::DroppingFollowerForgotten, VOLUME_SEEDS + 81_000_364, 1000),
    (Mutant::DroppedEntrySentAgain, VOLUME_SEEDS + 81_000_364, 1000),
    (Mutant::ReadIndexPrecedesUnknownWrite, MIXED_SEEDS + 10, 200),
    (Mutant::WatchMissesLongEntry, MIXED_SEEDS + 1, 200),
    (Mutant::ScriptMissesPendingFlush, MIXED_SEEDS + 4, 200),
    (Mutant::IdleWriteLacksVersion, MIXED_SEEDS + 4, 200),
    (Mutant::ReadingExecIgnoresVersions, MIXED_SEEDS + 4, 200),
    (Mutant::ReadSeesLaterWrite, MIXED_SEEDS + 13, 200),
    (Mutant::BlockedReaderSleeps, MIXED_SEEDS + 4, 200),
];

/// The mutants that the simulator doesn't notice, or not reliably. For each one, other tests must
/// fail: the name of the test target, and a part of the names of its tests.
const NOTICED_ELSEWHERE: &[(Mutant, &str, &str)] = &[
    (Mutant::CommitOldTermByCounting, "raft", "stories"),
    (Mutant::ChangeBeforeOwnCommit, "raft", "stories"),
    (Mutant::AskingVoterSuffices, "raft", "stories"),
    (Mutant::RequestConfirmsOthers, "raft", "stories"),
    (Mutant::AskingStaleDiskCounts, "raft", "stories"),
    (Mutant::RequestRenewsLease, "raft", "stories"),
    (Mutant::ReadRoundReused, "raft", "stories"),
    (Mutant::ReadRoundDelaysHeartbeats, "raft", "stories"),
    (Mutant::ReadRoundNeverWidened, "raft", "stories"),
    (Mutant::AppendsReplaceRounds, "raft", "stories"),
    (Mutant::PermitWithinEntry, "replicas", "no_read_sees_a_part"),
    (Mutant::PermitIgnoresRedirection, "replicas", "at_its_cluster_port"),
    (Mutant::ReadIndexCoversLaterBytes, "replicas", "covers_no_bytes"),
    (Mutant::RequestHeldBehindReads, "replicas", "held_behind_waiting_reads"),
    (Mutant::ReadIndexTakenForLease, "replicas", "every_node_serves_a_read_between_turns"),
    (Mutant::NoPatience, "replicas", "reset_and_come_back"),
    (Mutant::PatientFollowerGrants, "replicas", "a_patient_follower"),
    (Mutant::RefusalDespiteOpenLinks, "replicas", "a_refusal_counts_only"),
    (Mutant::OwnModeShortensPromise, "replicas", "while_the_lease_holds"),
    (Mutant::LeaseWithoutPromises, "replicas", "while_the_lease_holds"),
    (Mutant::VolumeReportedBeforeRaise, "replicas", "reports_its_volume_only"),
    (Mutant::LeaseFromAnswer, "raft", "stories"),
    (Mutant::LeaseOutlivesPromise, "raft", "stories"),
    (Mutant::LeaseAfterTimeoutNow, "raft", "stories"),
    (Mutant::OlderSnapshotInstalled, "raft", "forged"),
    (Mutant::TornTailAccepted, "wal", "after_unclean_restarts"),
    (Mutant::EmptyDiskVotes, "wal", "a_missing_journal"),
    (Mutant::LogTimeGoesBack, "replicas", "a_restart_of_all_processes"),
    (Mutant::ReadReplicaCounted, "replicas", "with_only_read_replicas"),
    (Mutant::SnapshotAckBeforeBase, "raft", "stories"),
    (Mutant::RolledBackDiskCounts, "raft", "stories"),
    (Mutant::CommittedWriteExpires, "replicas", "waiting::"),
    (Mutant::CommittedForwardExpires, "replicas", "waiting::"),
    (Mutant::CommittedForwardWaitsForEver, "replicas", "waiting::"),
    (Mutant::CommitNoticeIgnored, "replicas", "waiting::"),
    (Mutant::BusyOnlyAtDeadline, "replicas", "waiting::"),
    (Mutant::ReplacedTailIsLoss, "replicas", "wrong_disks"),
    (Mutant::SecondRunAdmitted, "replicas", "wrong_disks"),
    (Mutant::FoundingIgnoresCalls, "lib", "tests::decisions"),
    (Mutant::UnusedNodeServesAtOnce, "lib", "tests::simulation"),
    (Mutant::CalledNodeServes, "end_to_end", "lost_first_node::"),
    (Mutant::ShardCallsIgnored, "end_to_end", "shards::lost_disks::"),
    (Mutant::RestoreIgnoresCluster, "lib", "tests::decisions"),
    (Mutant::RestoreForgetsLeader, "lib", "tests::decisions"),
    (Mutant::RestoreIgnoresSilence, "lib", "tests::decisions"),
    (Mutant::RestoreWithoutAgreement, "lib", "tests::decisions"),
    (Mutant::OldCopyRecovered, "end_to_end", "name_the_recovery"),
    (Mutant::NoPromiseAtStart, "raft", "stories"),
    (Mutant::PreVoteAgainstPromise, "raft", "stories"),
    (Mutant::VoteAgainstPromise, "raft", "stories"),
    (Mutant::TransferForEver, "raft", "stories"),
    (Mutant::VoteByLengthAlone, "raft", "stories"),
    (Mutant::OldLeaderObeyed, "raft", "forged"),
    (Mutant::AppendCommitUnbounded, "raft", "forged"),
    (Mutant::TwoChangesAtOnce, "raft", "stories"),
    (Mutant::VoteLostWithSegment, "wal", "damage::"),
    (Mutant::ReadsWaitForNothing, "replicas", "read_permits"),
    (Mutant::IdleWriteAsksNobody, "replicas", "without_entry"),
    (Mutant::IdleWriteOvertakes, "replicas", "without_entry"),
    (Mutant::ExpirySeenWithoutEntry, "replicas", "without_entry"),
    (Mutant::UncommittedSeenWithoutEntry, "replicas", "without_entry"),
    (Mutant::KeptReplyOutlivesTerm, "replicas", "without_entry"),
    (Mutant::FenceCoversOnlyDecoded, "replicas", "only_a_beginning_of_a_pipeline"),
    (Mutant::HeldReadsWaitAgain, "end_to_end", "the_undecoded_reads_of_a_shard"),
    (Mutant::RequestCountUncounted, "replicas", "bundles::many_pipelines_whose"),
    (Mutant::DenialShared, "replicas", "bundles"),
    (Mutant::OptionsStoredAsValue, "lib", "tests::plain_lines"),
    (Mutant::WatchMissesDeletedKey, "end_to_end", "serving::watch"),
    (Mutant::WatchSurvivesSnapshot, "replicas", "watches"),
    (Mutant::BundleHidesEntries, "replicas", "bundles"),
    (Mutant::BundleRefusedWhole, "replicas", "bundles"),
    (Mutant::UnsafeBundleForwarded, "replicas", "bundles"),
    (Mutant::BundleIgnoresPendingMap, "sim", "shards::bundles"),
    (Mutant::PendingScriptFlushIgnored, "replicas", "was_found_before"),
    (Mutant::NewcomerSkipsRequirepass, "compatibility", "admits_only_a_newcomer"),
    (Mutant::ExposedNodeKeyKept, "end_to_end", "does_not_bypass_a_requirepass"),
    (Mutant::OwnRemovalsIgnored, "replicas", "an_earlier_one_of_its_pipeline_frees"),
    (Mutant::RequirepassIgnored, "sim", "passwords::"),
    (Mutant::OutdatedSecretIsEdit, "end_to_end", "a_retired_password_stays_retired"),
    (Mutant::EmptyFirstNodeBootstraps, "end_to_end", "an_empty_node_without_a_list_starts_only"),
    (Mutant::SelfStartingNodeGrows, "end_to_end", "a_single_node_takes_a_shard_of_another"),
    (Mutant::SelfStartingNodeMoves, "end_to_end", "join_adds_a_node_of_another_machine"),
    (Mutant::ProtectedNodeServesClients, "end_to_end", "refuses_other_machines_at_all_ports"),
    (Mutant::ProtectedNodeAdmitsNodes, "lib", "a_protected_node_answers_another_machine"),
    (Mutant::ProtectedNodeRefusesMembers, "end_to_end", "an_open_cluster_keeps_its_quorum"),
    (Mutant::RetiredPasswordStaysLocal, "sim", "passwords::"),
    (Mutant::EditedPasswordRefused, "sim", "passwords::"),
    (Mutant::OutdatedFileIsEdit, "sim", "passwords::"),
    (Mutant::GainedPasswordsForgotten, "sim", "passwords::"),
    (Mutant::FirstPasswordNotRequired, "sim", "passwords::"),
    (Mutant::ReplacedPasswordKept, "sim", "passwords::"),
    (Mutant::EditNeedsNoTags, "sim", "passwords::"),
    (Mutant::EditRemovesAmongMembers, "sim", "passwords::"),
    (Mutant::PasswordRequiredAmongMembers, "sim", "passwords::"),
    (Mutant::SeveralPasswordsHidden, "sim", "passwords::"),
    (Mutant::NodeKeyRetiredUnconfirmed, "sim", "node_keys::"),
    (Mutant::MemberWithoutNodeKey, "sim", "node_keys::"),
    (Mutant::UnknownWriteOvertaken, "replicas", "without_entry"),
    (Mutant::ResentWriteOvertaken, "replicas", "connections::a_delete_follows_a_set"),
    (Mutant::ReadPassesUnknownWrite, "replicas", "connections::a_read_after"),
    (Mutant::EmptyWriteTakesOwnWay, "replicas", "connections::the_empty_write"),
    (Mutant::ReplacedWriteRefused, "replicas", "connections::a_change_of"),
    (Mutant::ReplacedWriteOvertaken, "replicas", "connections::a_change_of"),
    (Mutant::OwnRequestsUseUpTimeout, "replicas", "connections::the_time_behind_own"),
    (Mutant::RequestBytesUncounted, "replicas", "connections::a_pipeline_of_large"),
    (Mutant::SubscribePassesWrite, "replicas", "pubsub::a_subscription_takes"),
    (Mutant::RequestPassesSubscribe, "replicas", "pubsub::a_read_waits_until"),
    (Mutant::BackupWithoutReadIndex, "replicas", "backups"),
    (Mutant::NewestSetsPruned, "end_to_end", "disks::uploads"),
    (Mutant::FutureSetsCount, "end_to_end", "disks::uploads"),
    (Mutant::SetPurged, "end_to_end", "disks::uploads"),
    (Mutant::MissingPlaceCreated, "end_to_end", "disks::uploads"),
    (Mutant::CopyNotSynced, "end_to_end", "disks::uploads"),
    (Mutant::ClockNoteIgnored, "replicas", "clocks"),
    (Mutant::NoThirdGuess, "replicas", "clocks"),
    (Mutant::OffsetNeverChanges, "replicas", "clocks"),
    (Mutant::DoubtedClocksCount, "replicas", "clocks"),
    (Mutant::DeadlineByWrongTime, "replicas", "deadlines_are_refused"),
    (Mutant::DamagedItemsWritten, "replicas", "damaged_item"),
    (Mutant::ReadsWhileLoading, "replicas", "while_it_loads"),
    (Mutant::NeededTreeLent, "lib", "a_busy_queue"),
    (Mutant::StaleJobAccepted, "replicas", "a_job_from_before"),
    (Mutant::ChainPassesCollection, "lib", "leave_a_collection_alone"),
    (Mutant::ImportStepRepeated, "lib", "tests::import"),
    (Mutant::FollowedKeysExpire, "lib", "tests::import"),
    (Mutant::ReadOnlyImportWritten, "lib", "tests::import"),
    (Mutant::WriterSteersImport, "lib", "no_category_for_data"),
    (Mutant::ImportTrustsAddress, "compatibility", "import::addresses::a_redis_cluster"),
    (Mutant::FollowTrustsOldLink, "compatibility", "import::addresses::following"),
    (Mutant::SourceTransactionSplit, "compatibility", "import::backlogs::a_transaction"),
    (Mutant::LastingFieldExpires, "compatibility", "import::versions::valkeys"),
    (Mutant::ReplacedEntryRewound, "wal", "rewind"),
    (Mutant::ReplacedTailRewound, "wal", "rewind"),
    (Mutant::HistoryPrunedByOwnClock, "end_to_end", "history_by_age"),
    (Mutant::HistoryDatedByOwnClock, "end_to_end", "history_by_age"),
    (Mutant::BoundMissesPendingWrites, "lib", "tests::forecast"),
    (Mutant::PendingGrowthIgnored, "replicas", "hard_limit::"),
    (Mutant::ResultNotTried, "replicas", "hard_limit::"),
    (Mutant::TransactionNotBounded, "replicas", "transactions"),
    (Mutant::QueuedLimitIgnored, "lib", "resp::tests"),
    (Mutant::ScriptPassesLimit, "replicas", "transactions"),
    (Mutant::RetryRefusedForLimit, "replicas", "transactions"),
    (Mutant::ReserveGrantedAnew, "replicas", "hard_limit::"),
    (Mutant::BusyKeyNeverEvicted, "replicas", "hard_limit::"),
    (Mutant::PersistedKeyEvicted, "replicas", "hard_limit::"),
    (Mutant::LiveKeysEvictedForDead, "replicas", "hard_limit::"),
    (Mutant::NoTicksBetweenWrites, "replicas", "hard_limit::"),
    (Mutant::BacklogUnbounded, "replicas", "backlog::"),
    (Mutant::PipelineKeepsItsPlace, "replicas", "backlog::"),
    (Mutant::PendingWritesSkipped, "replicas", "a_former_leader_skips"),
    (Mutant::MonitorAheadOfLog, "end_to_end", "a_monitor_at_a_follower"),
    (Mutant::OversizedEntryKept, "replicas", "one_large_write"),
    (Mutant::CommandsUseReserve, "lib", "storage::journal::"),
    (Mutant::VoteWaitsForSpace, "lib", "storage::journal::"),
    (Mutant::WaitingWriteUndoesVote, "lib", "storage::journal::"),
    (Mutant::ScriptMissesPendingWrites, "replicas", "scripts"),
    (Mutant::DiscardedScriptIsSeen, "replicas", "scripts"),
    (Mutant::ReplacedFunctionWrites, "end_to_end", "replaced_meanwhile"),
    (Mutant::RebuildWithoutMajority, "replicas", "rebuilds"),
    (Mutant::RepairBesideFault, "replicas", "rebuilds"),
    (Mutant::RepairByName, "end_to_end", "a_replaced_machine"),
    (Mutant::AmbiguousMemberTaken, "replicas", "replacements"),
    (Mutant::LostMemberStays, "replicas", "replacements"),
    (Mutant::ExpiredKeyServed, "replicas", "together"),
    (Mutant::RemovalWithoutEmptyEntry, "replicas", "removals"),
    (Mutant::RemovedNodeAdmitted, "replicas", "removals"),
    (Mutant::RemovedNodeNotTold, "replicas", "removals"),
    (Mutant::NameTakenAtOnce, "replicas", "replacements"),
    (Mutant::ReturnedMemberReplaced, "replicas", "replacements"),
    (Mutant::ReplacedBeforeCatchUp, "replicas", "replacements"),
    (Mutant::ReadyBeforeVoter, "replicas", "health"),
    (Mutant::HangingDiskCounts, "replicas", "health"),
    (Mutant::ReplacedInWrongOrder, "replicas", "replacements"),
    (Mutant::SnapshotNeverRefused, "replicas", "too_small"),
    (Mutant::FollowerBacklogUnbounded, "raft", "backlog::"),
    (Mutant::UncommittedIsBacklog, "raft", "backlog::"),
    (Mutant::SkipToOlderSnapshot, "raft", "backlog::"),
    (Mutant::SkipBeyondJournal, "raft", "backlog::"),
    (Mutant::BacklogNeverSkipped, "replicas", "lag::"),
    (Mutant::SharedBacklogSkipped, "replicas", "lag::"),
    (Mutant::WorkStartsNoSnapshot, "replicas", "lag::"),
    (Mutant::OldNodeAdmitted, "replicas", "upgrade::"),
    (Mutant::OldFormatNotRaised, "replicas", "floor::"),
    (Mutant::WriteBeforeRaise, "replicas", "floor::"),
    (Mutant::ProvisionalKeyNotStored, "lib", "provisional_key"),
    (Mutant::ProvisionalKeyStays, "lib", "provisional_key"),
    (Mutant::PasswordBesideProvisionalKey, "end_to_end", "provisional_key"),
    (Mutant::NewcomerGetsProvisionalKey, "lib", "provisional_key"),
    (Mutant::SessionsOfOthersEvicted, "replicas", "users"),
    (Mutant::EndedLoginReturns, "replicas", "users"),
    (Mutant::KeysBeforeUsers, "replicas", "users"),
    (Mutant::ForwardedOn, "replicas", "failures"),
    (Mutant::ForwardTermIgnored, "replicas", "failures"),
    (Mutant::ClosedLinkEndsPromise, "replicas", "while_the_lease_holds"),
    (Mutant::RetryIgnoresDisk, "replicas", "slow_disks_cost"),
    (Mutant::LeaseFromShorterPromises, "replicas", "the_present_lease"),
    (Mutant::ResentAfterSnapshot, "replicas", "forwarded_writes"),
    (Mutant::ForwardOvertaken, "replicas", "forwarded_writes"),
    (Mutant::ResentOutOfOrder, "replicas", "forwarded_writes"),
    (Mutant::ExecutedAfterRefusal, "replicas", "relays"),
    (Mutant::LatePieceAccepted, "sim", "shards::tests"),
    (Mutant::MapReplacesAnyRevision, "sim", "shards::tests"),
    (Mutant::ScriptIgnoresPendingMap, "sim", "shards::tests"),
    (Mutant::RefusedRequestOvertaken, "sim", "shards::tests"),
    (Mutant::UnroutedRequestOvertaken, "sim", "shards::tests"),
    (Mutant::UnreceivedSlotsServed, "sim", "shards::tests"),
    (Mutant::ProofIgnored, "sim", "shards::tests"),
    (Mutant::OlderMapTaken, "sim", "shards::tests"),
    (Mutant::HoldIgnored, "sim", "shards::tests"),
    (Mutant::OutageAddedToDeadlines, "sim", "shards::tests"),
    (Mutant::ReceiptsIgnored, "sim", "shards::tests"),
    (Mutant::SealedBookTakesWrites, "lib", "sessions::dedup_tables::"),
    (Mutant::ForeignShardRelinked, "lib", "relink::"),
    (Mutant::EmptySlotsMoveOn, "end_to_end", "resize_disasters::"),
    (Mutant::StaleSurvivorInherited, "end_to_end", "inherits_from_the_survivor"),
    (Mutant::YoungerShardIgnored, "end_to_end", "younger_than_the_backup"),
    (Mutant::SilentShardLeftOut, "end_to_end", "no_resize_begins_while"),
    (Mutant::CutOffShardGetsSlots, "end_to_end", "without_the_tool_a_shard"),
    (Mutant::OutboxOvertaken, "end_to_end", "messages_of_one_client"),
    (Mutant::WindowNeverFull, "replicas", "windows::large_reads"),
    (Mutant::InputUnclaimed, "replicas", "bursts::writers::each_client"),
    (Mutant::LargeRequestsUnreserved, "replicas", "bursts::a_write_waits"),
    (Mutant::LargeRepliesUnreserved, "replicas", "bursts::each_client"),
    (Mutant::SmallerReadStarvesLarger, "replicas", "bursts::a_write_waits"),
    (Mutant::ReadWaitsOnWithoutMajority, "replicas", "bursts::without_a_majority"),
    (Mutant::AbandonedWriteWaitsOn, "replicas", "bursts::a_waiting_write"),
    (Mutant::SharedPartCountsForEach, "replicas", "bursts::each_client"),
    (Mutant::PauseIgnoresClient, "replicas", "windows::large_reads"),
    (Mutant::OwnWritesUnforeseen, "replicas", "windows::reads_wait_if"),
    (Mutant::LargeWritesUnforeseen, "replicas", "windows::a_follower_expects"),
    (Mutant::ExcessRepliesUncounted, "replicas", "windows::reads_are_paused"),
    (Mutant::TurnRepliesUnlimited, "replicas", "windows::one_turn"),
    (Mutant::ShardsIgnoreClient, "lib", "shards::connection::"),
    (Mutant::TunnelResumesAtOnce, "lib", "shards::connection::"),
    (Mutant::MessageCopiedPerPattern, "lib", "pubsub::delivery"),
    (Mutant::TunnelMessagesUnlimited, "lib", "shards::receiver::"),
    (Mutant::InvalidationsUnlimited, "lib", "trackers::"),
    (Mutant::HeldInvalidationsUnlimited, "lib", "trackers::"),
    (Mutant::PushesOutliveLogin, "lib", "tests::logins::"),
    (Mutant::RedirectOutlivesTracker, "lib", "tests::logins::"),
    (Mutant::BlockingAfterHangUp, "lib", "tests::waiting::"),
    (Mutant::KilledWorkerWaitsOn, "lib", "after_client_kill"),
    (Mutant::ReplyPassesPush, "lib", "a_push_is_written_before"),
    (Mutant::PoolDecodesOutOfOrder, "lib", "get_the_same_bytes"),
    (Mutant::PassingMemoryEvicts, "lib", "memory_that_passes_evicts_nothing"),
    (Mutant::LimitFallsWithoutGrowth, "lib", "memory_that_is_never_returned"),
    (Mutant::WritesIgnoreFreeMemory, "replicas", "pressure::"),
    (Mutant::ConfigSetStoresOldSettings, "lib", "never_undoes_another"),
    (Mutant::AttemptAfterHangUp, "replicas", "blocking::"),
    (Mutant::NearestWaiterWins, "replicas", "blocking::"),
    (Mutant::PopWaitsForReadReplica, "replicas", "blocking::"),
    (Mutant::ReadReplicaHashCounted, "replicas", "read_replicas::"),
    (Mutant::ReadReplicaClockCounted, "replicas", "read_replicas::"),
    (Mutant::ReadReplicaLimitsMemory, "replicas", "read_replicas::"),
    (Mutant::ReadReplicasFillCluster, "replicas", "read_replicas::"),
    (Mutant::RebuildDisplacesLivingMember, "replicas", "replacements"),
    (Mutant::AnyUserDisablesPassword, "end_to_end", "restored_users::"),
    (Mutant::FreshClusterReusesIds, "lib", "set_up_afresh"),
    (Mutant::RelinkKeepsOldSessions, "sim", "a_relinked_shard"),
    (Mutant::RelinkReusesIds, "sim", "ids_of_lost_sessions"),
    (Mutant::ClosedSocketDropsWrites, "sim", "closing::"),
    (Mutant::ClosedSocketRunsForEver, "lib", "failed_socket"),
    (Mutant::ClosedSocketLeavesHole, "lib", "failed_socket"),
    (Mutant::FenceLiftedWithinRequest, "lib", "not_lifted_within_a_request"),
    (Mutant::LastReplyNotHeld, "replicas", "sends_again_at_once_is_served"),
    (Mutant::FenceNeedsPause, "replicas", "a_client_that_never_pauses"),
    (Mutant::PipelineInvitesRetry, "replicas", "only_a_beginning_of_a_pipeline"),
    (Mutant::ForwardIgnoresEarlierWrite, "replicas", "outages::"),
    (Mutant::ReadOutlivesLaterWrite, "replicas", "does_not_see_a_later_write"),
    (Mutant::JammedPipelineHangs, "lib", "large_in_both_directions"),
    (Mutant::FailedWatchIgnored, "lib", "a_failed_watch"),
    (Mutant::WritePassesUnknownWrite, "replicas", "unknown_writes::"),
    (Mutant::ReadPassesUnsealedWrite, "sim", "has_missed_after_unknown"),
    (Mutant::ScriptIgnoresSeal, "sim", "arrives_after_its_table"),
    (Mutant::ScriptReplyNotStored, "sim", "writes_whose_tunnel_breaks"),
    (Mutant::ReadOnlyScriptIsWrite, "replicas", "unknown_writes::"),
    (Mutant::QueuedWriteOvertaken, "replicas", "waits_behind_a_script"),
    (Mutant::DequeuedWriteOvertaken, "replicas", "leaves_the_queue"),
    (Mutant::HangUpCutsOffOneShard, "lib", "only_if_the_client_has_hung_up"),
    (Mutant::ForwardsOutliveConnection, "replicas", "ends_with_its_connection"),
    (Mutant::SessionIgnoresSeal, "sim", "a_session_that_a_read_has_missed"),
    (Mutant::SessionFollowsPendingSeal, "sim", "a_seal_that_is_not_applied"),
    (Mutant::WriteAwaitsNoTable, "lib", "the_first_writes_wait"),
    (Mutant::TimeResendsEntries, "sim", "a_burst_on_slow_links"),
    (Mutant::OldResponseEndsProbe, "lib", "a_dropped_window"),
    (Mutant::FetchTakesOneAppend, "sim", "from_the_journal_for_each_sync"),
    (Mutant::LeaderKeepsLostEntries, "sim", "entries_are_lost_gives_way"),
    (Mutant::LeaderGivesWayToMinority, "sim", "stays_if_no_other"),
    (Mutant::OnlyWholeEntriesAreProgress, "sim", "a_value_of_16_mib"),
    (Mutant::DroppedEntriesCountAsLost, "sim", "drop_whole_windows"),
    (Mutant::OneChunkInFlight, "sim", "a_snapshot_fills_a_link"),
    (Mutant::TimeRequestsChunks, "replicas", "slow_links"),
    (Mutant::LeaderOutrunsSnapshot, "replicas", "copy_on_write::a_leader"),
    (Mutant::FollowerOutrunsSnapshot, "replicas", "snapshot_of_a_follower"),
    (Mutant::PacedFollowerCountsAsSlow, "replicas", "snapshot_of_a_follower"),
    (Mutant::HungSnapshotStopsWrites, "replicas", "whose_disk_hangs_is_abandoned"),
    (Mutant::HandshakesQueueTwice, "lib", "begun_work"),
    (Mutant::HandshakeTimeoutFixed, "end_to_end", "may_take_an_election_timeout"),
    (Mutant::AdministratorsRemoveEachOther, "replicas", "who_remove_each_other_at_once"),
    (Mutant::GuestRunsAnyCommand, "end_to_end", "a_guest_runs_only"),
    (Mutant::PauseSkipsEarlierWrites, "lib", "answered_once_the_earlier_writes_have_ended"),
    (Mutant::LinkNotSealed, "protocols", "a_relay_reads_no_frame"),
    (Mutant::TunnelNotSealed, "end_to_end", "a_tunnel_between_shards_is_unreadable"),
    (Mutant::SealAcceptsAnyKey, "lib", "accepts_only_the_key_of_the_other"),
    (Mutant::BytesBeforeSealKept, "protocols", "if_a_relay_changes_the_handshake"),
    (Mutant::SealPassesForCertificates, "protocols", "a_seal_is_no_certificate"),
    (Mutant::DroppedEntriesCompacted, "sim", "drop_whole_windows"),
    (Mutant::AbandonedHandshakeRuns, "lib", "in_the_queue_of_handshakes"),
    (Mutant::HungLastSyncUnnoticed, "replicas", "if_the_last_sync"),
    (Mutant::FirstLostSnapshotDoubles, "replicas", "two_refills"),
    (Mutant::ListNotCalled, "lib", "tests::simulation"),
    (Mutant::RestoredNodeCallsNone, "lib", "tests::simulation"),
    (Mutant::VoterAgreesWhileCalled, "lib", "a_voter_agrees_only"),
    (Mutant::CopyCallsOriginal, "lib", "tests::simulation"),
    (Mutant::RivalsIgnored, "lib", "tests::simulation"),
    (Mutant::MembersKeepOldPassword, "lib", "remove_the_recorded_password"),
    (Mutant::RetiringKeepsKey, "lib", "can_no_longer_add_nodes"),
    (Mutant::OldRetiringRotatesKey, "replicas", "replay::retiring_rotates_key"),
    (Mutant::DisconnectedMemberSpared, "lib", "tests::simulation"),
    (Mutant::CallDuringOfferIgnored, "lib", "a_call_during_an_offer"),
    (Mutant::LateWriteSetAside, "lib", "tests::simulation"),
    (Mutant::HalfBootstrapResumed, "lib", "tests::simulation"),
    (Mutant::RebuildOutlivesRestore, "lib", "tests::simulation"),
    (Mutant::ReportAloneServes, "replicas", "reports_an_old_index"),
    (Mutant::ElectionRevivesMember, "replicas", "an_election_changes_the_state"),
    (Mutant::PaddingUncounted, "sim", "lone_writes_keep"),
    (Mutant::ShortNodeWaits, "wal", "a_large_value_waits"),
    (Mutant::SnapshotWithoutGain, "wal", "a_foreign_file"),
    (Mutant::CompressionIgnored, "wal", "compressed_data_fits"),
    (Mutant::FallbackGoesUnverified, "wal", "keeps_the_older_one"),
    (Mutant::FallbackGoesWithRoom, "wal", "gives_up_nothing"),
    (Mutant::ShortNodePins, "replicas", "a_leader_low_on_space"),
    (Mutant::PinCountsWholeLog, "wal", "a_pin_is_limited"),
    (Mutant::WritesTakeReservedSpace, "wal", "writes_wait_for_a_slow"),
    (Mutant::SegmentTakesReservedSpace, "wal", "just_fits"),
    (Mutant::NewLogCompressesLikeOld, "lib", "new_log_counts_as_if"),
    (Mutant::SecondSnapshotIgnored, "lib", "needs_room_for_two_snapshots"),
    (Mutant::FollowerIgnoresGrant, "replicas", "exceeds_its_grant"),
    (Mutant::CopiesNeedNoGrant, "wal", "copies_are_refused"),
    (Mutant::SnapshotBeginsLate, "wal", "begins_early_enough"),
    (Mutant::DeletedFilesStayOpen, "wal", "a_backup_gives_up"),
    (Mutant::AbandonedDownloadStays, "replicas", "whose_sender_is_silent"),
    (Mutant::FullNodeRefusesDeletes, "wal", "lone_deletes_empty_it"),
    (Mutant::FullFollowerStarves, "replicas", "a_full_follower_still_gets"),
    (Mutant::FilledVolumeGrantsNothing, "wal", "no_snapshot_can_fit"),
    (Mutant::FullDiskBelieved, "sim", "that_report_free_bytes"),
    (Mutant::FailedSnapshotRepeatedAtOnce, "sim", "that_report_free_bytes"),
    (Mutant::LastSegmentUsedUp, "sim", "keeps_room_for_catching_up"),
    (Mutant::FullFollowerFlooded, "sim", "keeps_room_for_catching_up"),
    (Mutant::RecentLogDeleted, "sim", "two_disks_that_fill_slowly"),
    (Mutant::ShortNodeFullAtOnce, "sim", "gone_within_a_second"),
    (Mutant::ReserveNotRestored, "wal", "restores_the_room_for_votes"),
    (Mutant::ClosedFileNotAwaited, "lib", "while_a_deleted_snapshot_is_closed"),
    (Mutant::ShrunkDataNotOffered, "replicas", "gets_a_smaller_snapshot"),
    (Mutant::SilentDownloadReplaced, "replicas", "is_not_replaced_by_a_smaller"),
    (Mutant::FreedSpaceEndsNoRefusal, "replicas", "as_soon_as_space_is_freed"),
    (Mutant::HardlySmallerEndsRefusal, "replicas", "hardly_smaller"),
    (Mutant::SmallerSnapshotIgnoresDisk, "replicas", "takes_no_smaller_snapshot"),
    (Mutant::OwnEntryIgnoresGrant, "replicas", "a_leader_without_a_grant"),
    (Mutant::TinyGrantCounts, "replicas", "a_leader_without_a_grant"),
    (Mutant::UnproposedOffsetOvertaken, "replicas", "does_not_overtake_an_offset"),
    (Mutant::FullVoterGoesLast, "replicas", "deleted_its_oversized_entry"),
    (Mutant::StartMissesMembers, "wal", "start::"),
    (Mutant::StartMissesUsers, "wal", "start::"),
    (Mutant::StartCommitsAll, "wal", "start::"),
    (Mutant::LoadingLearnerPromoted, "raft", "promotion::"),
    (Mutant::EmptyLearnerServes, "raft", "promotion::"),
    (Mutant::SessionNumberedFromOne, "own_clients", "the_numbers_of_a_session"),
    (Mutant::RepeatedWriteChangesSession, "own_clients", "stays_in_its_session"),
    (Mutant::WatchIgnoresUnapplied, "sim", "watches::"),
    (Mutant::RemovalsForgotten, "replicas", "watches::"),
    (Mutant::ReadingExecUnchecked, "replicas", "watches::an_exec_that_only_reads"),
    (Mutant::WatchedPopsUnpredicted, "replicas", "watches::many_watched_pops"),
    (Mutant::ListingIgnoresChanges, "replicas", "listings::"),
    (Mutant::UndeclaredKeysCached, "end_to_end", "tracking::each_mode"),
    (Mutant::WritesShareSeed, "end_to_end", "random_choices::each_spop"),
    (Mutant::OwnMessageBeforeSubscription, "replicas", "pubsub::a_subscription_behind"),
    (Mutant::HiddenDataUncounted, "sim", "subscriptions_and_scripts_leave_room"),
    (Mutant::FullClusterSubscribes, "sim", "subscriptions_and_scripts_leave_room"),
    (Mutant::ExceededBoundKept, "sim", "a_flush_is_taken_after_computed"),
    (Mutant::DeletesTakeReserve, "sim", "deletes_leave_room"),
    (Mutant::FollowerHidesReserve, "raft", "has_only_its_reserve_left"),
    (Mutant::WeightUnlimited, "replicas", "weights::the_smallest_volume"),
    (Mutant::SmallVolumeEvicts, "replicas", "weights::a_volume_that_becomes"),
    (Mutant::UnpackingUncounted, "replicas", "weights::writes_that_unpack"),
    (Mutant::ScriptsAddOnlyWeight, "replicas", "weights::a_script_that_replaces"),
    (Mutant::EarlierWriteConfirmsRead, "raft", "stories"),
    (Mutant::StoppedScriptVoidsBundle, "replicas", "bundles::a_script_that_is_stopped"),
    (Mutant::BundledScriptsWriteStreams, "replicas", "bundles::a_blocked_reader"),
    (Mutant::ClearKeepsSession, "own_clients", "a_clear_with_an_unknown"),
    (Mutant::ReadRepeatedBehindWrite, "own_clients", "random_pipelines"),
    (Mutant::RestoreBelowEarlierRestore, "lib", "a_later_restore_begins_higher"),
    (Mutant::StandInsOnOwnSide, "replicas", "a_minority_names"),
    (Mutant::OldSmallRepliesKept, "replicas", "replay::small_replies_kept"),
    (Mutant::OldBatchesLarge, "replicas", "replay::large_batches"),
    (Mutant::OldReplyBounded, "replicas", "replay::reply_limit_on_apply"),
    (Mutant::OldSessionsShared, "replicas", "replay::session_shares"),
    (Mutant::OldLoginsEnded, "replicas", "replay::ended_logins"),
    (Mutant::OldStringsChunked, "replicas", "replay::chunked_strings"),
    (Mutant::OldImportGuarded, "replicas", "replay::import_guard"),
    (Mutant::OldDifferenceUnited, "replicas", "replay::united_difference"),
    (Mutant::OldAggregateCounts, "replicas", "replay::aggregate_count"),
    (Mutant::OldBitopKnowsAll, "replicas", "replay::bitop_operators"),
    (Mutant::OldTrimTakesPolicy, "replicas", "replay::stream_delete_policies"),
    (Mutant::OldClaimKeepsDeleted, "replicas", "replay::claim_keeps_deleted"),
    (Mutant::OldReadGroupClaims, "replicas", "replay::read_group_claims"),
    (Mutant::OldLinkRelinks, "replicas", "replay::fencing_of_links"),
    (Mutant::OldForgetfulMapRefused, "replicas", "replay::fencing_of_forgotten_moves"),
    (Mutant::OldIncompleteMoveDropped, "replicas", "replay::fencing_of_incomplete_moves"),
    (Mutant::OldUnmovedSlotsFenced, "replicas", "replay::fencing_of_unmoved_slots"),
    (Mutant::OldPiecesDated, "replicas", "replay::move_arrivals"),
    (Mutant::OldLastShardUnsharded, "replicas", "replay::last_shard_unsharded"),
    (Mutant::OldReplyUnbounded, "replicas", "replay::reply_limit_at_leader"),
    (Mutant::OldSerialsBased, "replicas", "replay::serial_base_in_format_5"),
    (Mutant::OldRelinkSkipsSerials, "replicas", "replay::lost_serials"),
    (Mutant::OldWritesSeeded, "replicas", "replay::seeded_writes"),
    (Mutant::OldDumpHasActiveTimes, "replicas", "replay::active_times_in_dump"),
    (Mutant::OldIdsExpire, "replicas", "replay::expiring_ids"),
    (Mutant::SnapshotTakesStreamTwice, "lib", "each_stream_once"),
    (Mutant::ScriptsDelayOffset, "replicas", "corrected_between_scripts"),
    (Mutant::PopEndsAtTimeout, "replicas", "a_pop_in_flight"),
    (Mutant::StandInOvertakesForward, "replicas", "that_it_has_forwarded"),
    (Mutant::OldAddKnowsProducers, "replicas", "replay::idempotent_producers"),
    (Mutant::OldRestoreKeepsReleases, "replicas", "replay::released_entries_restored"),
    (Mutant::OldHashesLarger, "replicas", "replay::larger_small_hashes"),
    (Mutant::OldEntriesShareNames, "replicas", "replay::shared_field_names"),
    (Mutant::EntriesShowCharge, "replicas", "replay::weights_in_sessions"),
];

/// Builds a test target with the hooks, and returns the path of its binary.
fn build(target: &str) -> PathBuf {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(env!("CARGO_MANIFEST_DIR"));

    // Cargo sets these for a test. If they were passed on, it would build `ring` again, whose build
    // script watches them, and all crates that use it.
    for (name, _) in std::env::vars() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"].iter().any(|start| name.starts_with(start))
        {
            cargo.env_remove(name);
        }
    }

    cargo.args(["test", "--locked", "--profile", "sim", "--features", "mutants", "--no-run"]);
    cargo.arg("--message-format=json-render-diagnostics");
    cargo.args(if target == "lib" { vec!["--lib"] } else { vec!["--test", target] });
    let output = cargo.stderr(Stdio::inherit()).output().unwrap();
    assert!(output.status.success(), "{target} doesn't build");

    let stdout = String::from_utf8(output.stdout).unwrap();
    let mut messages = stdout.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let test = messages.find(|message| message["profile"]["test"] == true).unwrap();
    test["executable"].as_str().unwrap().into()
}

/// Whether these tests of a binary fail with this mutant, or without any.
fn fails_elsewhere(mutant: Option<Mutant>, binary: &Path, names: &str) -> bool {
    let mut tests = Command::new(binary);
    tests.arg(names).env("RAFTCACHE_MUTANT", mutant.map_or("", Mutant::name));

    // These choose the search for the other mutants, and would change the tests' own seeds.
    tests.env_remove("FIRST").env_remove("SEEDS");
    let output = tests.output().unwrap();

    let stdout = String::from_utf8_lossy(&output.stdout);
    let is_run = stdout.contains("test result: ") && !stdout.contains(" 0 passed; 0 failed");
    assert!(is_run, "no test ran for {names}: {}", String::from_utf8_lossy(&output.stderr));
    !output.status.success()
}

/// Returns the items for which a check is true. It runs on all cores.
fn filter_in_parallel<T: Copy + Send + Sync>(
    items: &[T],
    check: impl Fn(T) -> bool + Sync,
) -> Vec<T> {
    let found = Mutex::new(Vec::new());
    on_all_cores(items.iter().copied(), |item| {
        if check(item) {
            found.lock().unwrap().push(item);
        }
    });
    found.into_inner().unwrap()
}

/// The first of these seeds that fails with this mutant, or without any.
fn first_failed(mutant: Option<Mutant>, seeds: &[u64]) -> Option<u64> {
    choose(mutant);
    let failed = |seed| run(seed, false).failed.then_some(seed);
    let noticed = seeds.chunks(threads()).find_map(|seeds| {
        std::thread::scope(|scope| {
            let runs: Vec<_> =
                seeds.iter().map(|&seed| scope.spawn(move || failed(seed))).collect();
            runs.into_iter().filter_map(|run| run.join().ok().flatten()).min()
        })
    });
    choose(None);
    noticed
}

#[test]
fn every_mutant_is_listed() {
    let here = NOTICED.iter().map(|&(mutant, ..)| mutant);
    let elsewhere = NOTICED_ELSEWHERE.iter().map(|&(mutant, ..)| mutant);
    let listed: Vec<Mutant> = here.chain(elsewhere).collect();
    assert_eq!(listed.len(), ALL.len());
    assert!(ALL.iter().all(|mutant| listed.contains(mutant)));
    assert!(NOTICED.len() >= 40, "{}", NOTICED.len());
}

fn only() -> Option<Mutant> {
    std::env::var("MUTANT").ok().map(|name| name.parse().unwrap())
}

/// The mutants to try in the simulator, each with its first seed and its number of seeds.
///
/// `MUTANT=Name` chooses one. `FIRST=1000001 SEEDS=500` searches other seeds than the listed ones,
/// and then the mutant may also be one of `NOTICED_ELSEWHERE`.
fn searches() -> Vec<(Mutant, u64, u64)> {
    let mut searches = NOTICED.to_vec();
    if let Some(mutant) = only() {
        searches.retain(|&(listed, ..)| listed == mutant);
        if searches.is_empty() && setting("SEEDS").is_some() {
            searches.push((mutant, UNLISTED_SEEDS + 1, 0));
        }
    }

    for (_, first, count) in &mut searches {
        let kind = if *first >= SHARD_SEEDS { SHARD_SEEDS } else { 0 };
        *first = setting("FIRST").map_or(*first, |chosen| kind + chosen);
        *count = setting("SEEDS").unwrap_or(*count);
    }
    searches
}

#[test]
fn every_mutant_is_noticed() {
    let all = searches();

    // The errors of failing seeds are expected here, so they are not printed.
    std::panic::set_hook(Box::new(|_| {}));
    let (mut survivors, mut noticed_at) = (Vec::new(), BTreeSet::new());
    for (mutant, first, count) in all {
        let seeds: Vec<_> = (first..first + count).collect();
        match first_failed(Some(mutant), &seeds) {
            Some(seed) => {
                println!("{seed:>16} {:<28} {}", mutant.name(), mutant.rule());
                noticed_at.insert(seed);
            }
            None => {
                println!("{:>16} {:<28} {}", "none", mutant.name(), mutant.rule());
                survivors.push(mutant.name());
            }
        }
    }
    let noticed_at: Vec<_> = noticed_at.into_iter().collect();
    let failed = first_failed(None, &noticed_at);

    let _ = std::panic::take_hook();
    assert!(survivors.is_empty(), "mutants that were not noticed: {survivors:?}");
    assert_eq!(failed, None, "this seed also fails without a mutant");
}

#[test]
fn every_mutant_noticed_elsewhere_makes_other_tests_fail() {
    let mut all = NOTICED_ELSEWHERE.to_vec();
    all.retain(|&(mutant, ..)| only().is_none_or(|chosen| chosen == mutant));
    let targets = BTreeSet::from_iter(all.iter().map(|&(_, target, _)| target));
    let binaries = BTreeMap::from_iter(targets.into_iter().map(|target| (target, build(target))));

    let places = BTreeSet::from_iter(all.iter().map(|&(_, target, names)| (target, names)));
    let broken = filter_in_parallel(&Vec::from_iter(places), |(target, names)| {
        fails_elsewhere(None, &binaries[target], names)
    });
    assert!(broken.is_empty(), "these tests fail without a mutant: {broken:?}");

    let survivors = filter_in_parallel(&all, |(mutant, target, names)| {
        println!("{target:>16} {:<28} {}", mutant.name(), mutant.rule());
        !fails_elsewhere(Some(mutant), &binaries[target], names)
    });
    assert!(survivors.is_empty(), "mutants that were not noticed: {survivors:?}");
}
