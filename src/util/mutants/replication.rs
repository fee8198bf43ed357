//! The mutants of consensus, snapshots and the write-ahead log.

/// Declares these mutants, followed by those in its argument. They all form one enum.
macro_rules! mutants_of_replication_and {
    ($($more:tt)*) => { mutants! {
        // Consensus: what must be durable first.
        /// A follower acknowledges entries before its disk holds them.
        AckBeforeDurable,
        /// A leader counts itself for a commit before its own disk holds the entry.
        LeaderCountsUnsynced,
        /// A voter sends its vote before its disk holds it.
        VoteBeforeDurable,
        /// A candidate requests votes before its disk holds its own term and vote.
        CampaignBeforeDurable,
        /// A disk write that completes late makes entries count as durable that were replaced
        /// meanwhile.
        LateCompletionVouches,
        /// A follower acknowledges an installed snapshot before the journal lists it.
        SnapshotAckBeforeBase,
        /// A node that has lost a part of its log still counts with the entries that it had
        /// acknowledged.
        RolledBackDiskCounts,
        /// A node takes part in consensus although its disk lacks entries that it has acknowledged
        /// before a restart.
        LostDiskUnnoticed,
        /// A node votes after its start before a majority has told what it had acknowledged.
        VoteBeforeEvidence,
        /// A disk counts as stale because a later leader has replaced its uncommitted entries.
        ReplacedTailIsLoss,
        /// A second process with the identity of a member is admitted although the first one answers.
        SecondRunAdmitted,

        // Bootstrapping.
        /// The nodes of a `--join` list bootstrap a cluster although a member of another one calls
        /// them.
        FoundingIgnoresCalls,
        /// A node with an unused cluster serves before another cluster has had the time to call.
        UnusedNodeServesAtOnce,
        /// A node with an unused cluster serves although a member of another one calls it.
        CalledNodeServes,
        /// An empty cluster serves keys although a shard expects another one at its address.
        ShardCallsIgnored,
        /// A restored node bootstraps a cluster although a member of another one answers.
        RestoreIgnoresCluster,
        /// A restored node forgets that it has seen another cluster with a leader.
        RestoreForgetsLeader,
        /// A restored node doesn't wait for a silent address.
        RestoreIgnoresSilence,
        /// A restored node bootstraps a cluster before the other nodes with its backup have chosen
        /// it.
        RestoreWithoutAgreement,
        /// `cached recover` takes a directory that is known to be an old copy.
        OldCopyRecovered,

        // Consensus: elections.
        /// A restarted voter votes at once, although it may have promised a leader not to.
        NoPromiseAtStart,
        /// A voter votes for another node, although it has promised its leader not to.
        VoteAgainstPromise,
        /// A voter takes back its promise when the connection to its leader closes.
        ClosedLinkEndsPromise,
        /// In a failover, a node tries again without regard to how long disks need for a vote.
        RetryIgnoresDisk,
        /// A voter grants a pre-vote, although it receives heartbeats from a leader.
        PreVoteAgainstPromise,
        /// A voter votes for a candidate whose log is less up to date.
        VoteForShorterLog,
        /// A voter compares the lengths of logs, but not the terms of their last entries.
        VoteByLengthAlone,
        /// A voter votes for several candidates in one term.
        VoteForEverybody,
        /// A candidate counts its own vote twice, in place of another voter's.
        OwnVoteTwice,
        /// Half of an even number of voters counts as a majority.
        HalfIsMajority,
        /// A node accepts messages from the leader of an earlier term.
        OldLeaderObeyed,

        // Consensus: the log.
        /// A leader commits an entry of an earlier term by counting copies (Figure 8 of the Raft
        /// paper).
        CommitOldTermByCounting,
        /// A follower keeps its own entry where the leader's log has another one.
        KeepConflictingTail,
        /// A late append without new entries cuts off the entries after it.
        TruncateOnStaleAppend,
        /// A follower takes an append that starts before its snapshot for a conflict.
        PrevBelowSnapshotConflicts,
        /// A heartbeat commits entries that may differ from the leader's.
        HeartbeatCommitUnbounded,
        /// An append commits entries after it that may differ from the leader's.
        AppendCommitUnbounded,
        /// A lost append is never sent again.
        LostAppendNotResent,
        /// A snapshot that covers less than the committed entries replaces the log.
        OlderSnapshotInstalled,
        /// A follower requests a snapshot again at once, although it didn't fit on its disk.
        SnapshotNeverRefused,
        /// A follower accepts entries however many it has yet to apply.
        FollowerBacklogUnbounded,
        /// A follower refuses entries because uncommitted ones fill its memory, so none is ever
        /// committed.
        UncommittedIsBacklog,
        /// A slow follower takes over a snapshot although it has applied later entries meanwhile.
        SkipToOlderSnapshot,
        /// A slow follower takes over a snapshot whose last entry its journal lacks.
        SkipBeyondJournal,
        /// A slow follower applies its whole backlog, however much quicker a snapshot would be.
        BacklogNeverSkipped,
        /// A follower drops its keys for a snapshot although its leader is hardly ahead of it.
        SharedBacklogSkipped,
        /// A former leader skips a backlog in which writes of its clients wait for their results.
        PendingWritesSkipped,

        // Consensus: membership.
        /// A learner counts for the leader's majority.
        LearnerCounted,
        /// A read replica counts for commits and for the lease.
        ReadReplicaCounted,
        /// A read replica starts elections.
        ReadReplicaCampaigns,
        /// The leader promotes a read replica like any other learner.
        ReadReplicaPromoted,
        /// The state hash of a read replica counts for the majority.
        ReadReplicaHashCounted,
        /// The clock of a read replica counts for the majority.
        ReadReplicaClockCounted,
        /// The machine of a read replica limits the memory of the cluster.
        ReadReplicaLimitsMemory,
        /// A pop waits for an older waiter at a read replica.
        PopWaitsForReadReplica,
        /// A leader changes the members before an entry of its own term is committed.
        ChangeBeforeOwnCommit,
        /// A leader changes the members while another change is not committed yet.
        TwoChangesAtOnce,
        /// A node uses a new configuration when it is applied, not when it is appended.
        MembershipAtApply,
        /// A member that is being removed counts in place of one that stays.
        RemovedCounted,
        /// A voter is removed if the remaining ones respond, whether or not their disks store anything.
        RemovalWithoutEmptyEntry,
        /// A node may set its data aside although the other voters are no majority.
        RebuildWithoutMajority,
        /// A damaged node repairs itself although another voter doesn't store.
        RepairBesideFault,
        /// A removed node repairs itself into the place of the member with its name.
        RepairByName,
        /// A name or address that fits several members selects the first one.
        AmbiguousMemberTaken,
        /// A node without `--id` joins beside the lost member at its address.
        LostMemberStays,
        /// A node that was removed before it had caught up is added again.
        RemovedNodeAdmitted,
        /// A removed node learns of its removal only from the log.
        RemovedNodeNotTold,
        /// A node takes the place of a member with its name as soon as that is silent.
        NameTakenAtOnce,
        /// A member that responds again is still replaced by the node with its name.
        ReturnedMemberReplaced,
        /// A member is replaced before the new one has caught up.
        ReplacedBeforeCatchUp,
        /// A node is ready before it is a committed voter.
        ReadyBeforeVoter,
        /// A voter that stores nothing counts towards the tolerated failures.
        HangingDiskCounts,
        /// A living member is removed before its replacement is promoted, and a dead one after that.
        ReplacedInWrongOrder,
        /// A leadership transfer that fails is never given up.
        TransferForEver,

        // Reads.
        /// The lease counts from when a heartbeat was answered, not from when it was sent.
        LeaseFromAnswer,
        /// The lease lasts longer than the promises that it relies on.
        LeaseOutlivesPromise,
        /// After the election timeout has grown, a leader takes earlier promises for longer ones.
        LeaseFromShorterPromises,
        /// A leader keeps its lease after it has asked another node to start an election.
        LeaseAfterTimeoutNow,
        /// A leader serves reads without a lease, even if no node has answered it for a while.
        LeaseFromNobody,
        /// A learner or a read replica that asks for a read index counts as a response.
        AskingLearnerCounts,
        /// A voter that asks for a read index is enough, however many voters there are.
        AskingVoterSuffices,
        /// A voter that asks for a read index counts although its disk was rolled back.
        AskingStaleDiskCounts,
        /// A request for a read index also confirms the reads of other nodes.
        RequestConfirmsOthers,
        /// A request for a read index renews the lease, as a promise does.
        RequestRenewsLease,
        /// A round for reads postpones the regular heartbeats.
        ReadRoundDelaysHeartbeats,
        /// The other voters aren't asked if the chosen one doesn't respond to a round for reads.
        ReadRoundNeverWidened,
        /// Reads get no round while entries are in flight, and so wait for disks.
        AppendsReplaceRounds,
        /// A read that waits outside of the router is executed before its read index is applied.
        PermitBeforeReadIndex,
        /// A read that has waited outside of the router sees a part of an entry.
        PermitWithinEntry,
        /// A follower serves a read at its cluster port that has to get MOVED.
        PermitIgnoresRedirection,
        /// A read index also covers the bytes that a connection has received after requesting it.
        ReadIndexCoversLaterBytes,
        /// A write or a SUBSCRIBE waits in the input behind reads.
        RequestHeldBehindReads,
        /// A node that has applied a read index acts as if it had a lease.
        ReadIndexTakenForLease,
        /// A follower campaigns as soon as its link to the leader closes.
        NoPatience,
        /// A follower grants pre-votes while it waits for its link to come back.
        PatientFollowerGrants,
        /// A refused connection ends the patience although the leader's own connections are open.
        RefusalDespiteOpenLinks,
        /// A follower without a lease of its own shortens its promise to the leader.
        OwnModeShortensPromise,
        /// A leader with a lease asks for no promises.
        LeaseWithoutPromises,
        /// A follower reports its volume to a leader whose format can't store that.
        VolumeReportedBeforeRaise,
        /// A node handles requests with the time of the previous turn, as if it had read the clock
        /// before they arrived.
        StaleClock,
        /// A read is served before the entries that it must see are applied.
        ReadBeforeApply,
        /// A read is confirmed by heartbeats that were sent before it arrived.
        ReadRoundReused,
        /// A new leader serves reads before it has committed an entry of its own term.
        ReadsBeforeFirstCommit,
        /// A node serves linearizable reads from its own state, without a read index.
        ReadsAskNobody,
        /// A write that would change nothing is answered without a read index.
        IdleWriteAsksNobody,
        /// A write that would change nothing is answered before an earlier request of its connection.
        IdleWriteOvertakes,
        /// A write that finds a key expired is answered without an entry, so the key can come back.
        ExpirySeenWithoutEntry,
        /// A script that has read an uncommitted write is answered without an entry.
        UncommittedSeenWithoutEntry,
        /// A former leader sends the reply of a script once the next leader has given it a read index.
        KeptReplyOutlivesTerm,
        /// A write without an entry overtakes an earlier one of its connection whose outcome is unknown.
        UnknownWriteOvertaken,
        /// A write without an entry overtakes one that its node has received on another connection.
        IdleWritePassesOthers,
        /// A write without an entry overtakes one that was returned unexecuted, and is sent to the
        /// next leader.
        ResentWriteOvertaken,
        /// A read misses a write that has ended as unknown at the same node, and takes effect later.
        ReadPassesUnknownWrite,
        /// The empty write that settles an unknown one overtakes it in the leader's queues.
        EmptyWriteTakesOwnWay,
        /// A change of subscriptions takes effect before an earlier write of its connection.
        SubscribePassesWrite,
        /// The requests that weren't decoded yet when an earlier one failed count as new ones.
        FenceCoversOnlyDecoded,
        /// Without a leader, each part of a pipeline of reads waits a whole timeout.
        HeldReadsWaitAgain,
        /// Requests count only their bytes, so many pipelines of tiny writes exceed the leader's limit.
        RequestCountUncounted,
        /// A write without permission for its key joins a bundle, whose other commands then fail
        /// too.
        DenialShared,
        /// A plain line such as `SET lock a NX` succeeds, and stores its options as a part of the value.
        OptionsStoredAsValue,
        /// A bundle adds an entry to a stream and removes it, so a blocked XREAD misses it.
        BundleHidesEntries,
        /// A bundle that doesn't fit into memory is refused whole, also its writes that would fit.
        BundleRefusedWhole,
        /// A former leader forwards a bundle that its successor may refuse, and can't split.
        UnsafeBundleForwarded,
        /// A bundle follows an unapplied map, so a moving slot refuses the writes on other slots.
        BundleIgnoresPendingMap,
        /// A script counts as stored although an unapplied entry has flushed it.
        PendingScriptFlushIgnored,
        /// A node with a `requirepass` admits a newcomer without a password, as its cluster does.
        NewcomerSkipsRequirepass,
        /// A node with a `requirepass` keeps the node key that it gave to any caller before.
        ExposedNodeKeyKept,
        /// A write gets OOM although an earlier request of its connection is about to free memory.
        OwnRemovalsIgnored,
        /// A node with a `requirepass` admits any client while its cluster requires no login.
        RequirepassIgnored,
        /// A running node admits its password again after the cluster has retired it.
        RetiredPasswordStaysLocal,
        /// A node refuses its edited password until the cluster has it.
        EditedPasswordRefused,
        /// A node takes its recorded password for an edit.
        OutdatedFileIsEdit,
        /// A node that keeps no record of passwords takes a retired one for an edit.
        OutdatedSecretIsEdit,
        /// An empty node without a list creates a cluster, although it expects other machines.
        EmptyFirstNodeBootstraps,
        /// A single node without a list takes nodes and shards of other machines.
        SelfStartingNodeGrows,
        /// A node without a list accepts the invitation of another machine.
        SelfStartingNodeMoves,
        /// A protected node serves the clients of other machines.
        ProtectedNodeServesClients,
        /// A protected node lets a node of another machine join.
        ProtectedNodeAdmitsNodes,
        /// A protected node refuses the other members of its cluster.
        ProtectedNodeRefusesMembers,
        /// A node forgets the passwords that its user has gained while they weren't its own.
        GainedPasswordsForgotten,
        /// A single node never requires its first password.
        FirstPasswordNotRequired,
        /// A single node keeps the password that its edited one replaces.
        ReplacedPasswordKept,
        /// One member's edit adds its password for all.
        EditNeedsNoTags,
        /// A start removes other passwords than the recorded one, or does so in a shard.
        EditRemovesAmongMembers,
        /// A start requires its password although other members serve clients without one.
        PasswordRequiredAmongMembers,
        /// The status doesn't say that a user has several passwords.
        SeveralPasswordsHidden,
        /// A backup begins before its node has applied everything that is committed.
        BackupWithoutReadIndex,
        /// An upload deletes all old sets, however few are left.
        NewestSetsPruned,
        /// Sets from the future count among the newest sets that an upload keeps.
        FutureSetsCount,
        /// A set is deleted in one step, with its old versions and in any order of its files.
        SetPurged,
        /// An upload creates the folder or the bucket that is named as its place.
        MissingPlaceCreated,
        /// A backup's copy in a folder isn't synced.
        CopyNotSynced,
        /// A read that is served between turns waits neither for writes of its connection nor for log
        /// time.
        ReadsWaitForNothing,

        // Snapshots.
        /// Only the size of the journal starts a snapshot, however long its entries take.
        WorkStartsNoSnapshot,
        /// A snapshot lacks the expiry times of keys.
        SnapshotWithoutTtls,
        /// A snapshot lacks the members of the cluster.
        SnapshotWithoutMembership,
        /// A snapshot contains the members of a later index than its own.
        SnapshotWithLaterMembership,
        /// A snapshot lacks the sessions.
        SnapshotWithoutSessions,
        /// A snapshot lacks the log time.
        SnapshotWithoutLogTime,
        /// The sessions in a snapshot are not restored.
        SessionsNotRestored,
        /// A write replaces a value before the snapshot that is being taken contains the old one.
        VisitAfterWrite,
        /// A call takes a tree out of the store although a snapshot still needs it.
        NeededTreeLent,
        /// The result of a job counts although a snapshot has replaced the state to which it belonged.
        StaleJobAccepted,
        /// Segments and older snapshots are deleted before the journal lists the new snapshot.
        LogCutBeforeSnapshot,
        /// The disk skips the sync of a snapshot file before it gets its name.
        SnapshotNotSynced,
        /// The disk skips the sync of the directory after a snapshot file got its name.
        SnapshotNameNotSynced,

        // The journal.
        /// A batch with entries repeats the term and vote of the previous batch.
        TermAfterEntries,
        /// The disk skips every sync of a file.
        SyncSkipped,
        /// The disk reports success for a sync that failed.
        SyncErrorIgnored,
        /// The disk skips the sync of the directory after a segment got its name.
        SegmentNameNotSynced,
        /// The watermark of a batch is written before the batch is synced.
        MarkBeforeSync,
        /// The header of a new segment lacks the vote.
        VoteLostWithSegment,
        /// Recovery uses the records of a batch that lacks its seal.
        TornTailAccepted,
        /// Recovery doesn't check the checksums of records.
        CrcUnchecked,
        /// Recovery doesn't check that a record follows the previous one.
        ChainUnchecked,
        /// Recovery takes damage in the middle of the log for its end.
        DamageIsTheEnd,
        /// Recovery takes zeros for the end of the log, even where a watermark says that batches were
        /// synced.
        ZerosAreTheEnd,
        /// A member whose journal is missing starts with an empty one, and votes.
        EmptyDiskVotes,

        $($more)*
    }};
}

pub(super) use mutants_of_replication_and;
