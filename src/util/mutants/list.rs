//! The list of all mutants, each with the rule that it breaks. It begins in `replication`.

use super::replication::mutants_of_replication_and;

/// Declares the mutants. Their names are those in the list, and their rules are the doc comments.
macro_rules! mutants {
    ($($(#[doc = $rule:literal])+ $mutant:ident,)+) => {
        /// A rule that is broken on purpose. The comments say what goes wrong.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Mutant {
            $($(#[doc = $rule])+ $mutant,)+
        }

        /// All mutants.
        pub const ALL: &[Mutant] = &[$(Mutant::$mutant),+];

        impl Mutant {
            /// The name, as used in `RAFTCACHE_MUTANT`.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$mutant => stringify!($mutant),)+
                }
            }

            /// A description of what goes wrong.
            pub fn rule(self) -> &'static str {
                match self {
                    $(Self::$mutant => concat!($($rule),+).trim_ascii(),)+
                }
            }
        }
    };
}

mutants_of_replication_and! {
    // The state machine, log time, and state hashes.
    /// A write that is sent again in its session is executed again.
    RetryAppliedTwice,
    /// A write in an unknown session is executed.
    ExpiredSessionExecuted,
    /// A user with too many sessions pushes out those of other users.
    SessionsOfOthersEvicted,
    /// A login is valid again when its user is turned on again.
    EndedLoginReturns,
    /// The leader looks for a remaining administrator without waiting for earlier changes of users.
    AdministratorsRemoveEachOther,
    /// A client without a login may run every command of an open sentinel port.
    GuestRunsAnyCommand,
    /// The front end answers a CLIENT PAUSE while writes of its clients are in flight.
    PauseSkipsEarlierWrites,
    /// A newcomer serves keys before it knows the cluster's users.
    KeysBeforeUsers,
    /// A leader drops the old node key before all members have stored the new one.
    NodeKeyRetiredUnconfirmed,
    /// A newcomer becomes a member before it has stored the node key.
    MemberWithoutNodeKey,
    /// A key past its expiry time is served until it is removed.
    ExpiredKeyServed,
    /// A chain continues after it has met a collection, so GETDEL deletes a list.
    ChainPassesCollection,
    /// A step of an import runs at any position, so one that is sent again is applied twice.
    ImportStepRepeated,
    /// A write of a client is taken while an import is to keep them out.
    ReadOnlyImportWritten,
    /// A user who may write keys may also begin and end an import.
    WriterSteersImport,
    /// An import reads whichever node of a Redis Cluster answers at an address.
    ImportTrustsAddress,
    /// An import that follows its source trusts an old connection's answer and finishes, although
    /// the address leads to another server by now.
    FollowTrustsOldLink,
    /// An import splits a refused step within a transaction of its source.
    SourceTransactionSplit,
    /// An import drops the XX of `HEXPIRE … XX LT`, so a field without an expiry time gets one.
    LastingFieldExpires,
    /// A rewind applies an entry that a later leader has replaced.
    ReplacedEntryRewound,
    /// A rewind applies the uncommitted entries before a gap, which the gap may have replaced.
    ReplacedTailRewound,
    /// A node prunes its history by age although its clock doesn't agree with the cluster's.
    HistoryPrunedByOwnClock,
    /// A snapshot in the history is as old as the time of its file says.
    HistoryDatedByOwnClock,
    /// Keys expire while an import follows its source, which may have renewed them.
    FollowedKeysExpire,
    /// A shard applies a write to a slot that it doesn't serve, because it trusts the sender's map.
    MovingSlotWritten,
    /// A shard answers a read of a slot that it doesn't serve.
    MovingSlotRead,
    /// The target of a move stores a piece of an earlier move.
    LatePieceAccepted,
    /// A map takes effect in the first shard, although another one came before it.
    MapReplacesAnyRevision,
    /// A script begins although a map in the log before it isn't applied.
    ScriptIgnoresPendingMap,
    /// A shard takes slots that a map gives it, although their keys never arrived.
    UnreceivedSlotsServed,
    /// A shard keeps serving although another one has proved that it was replaced or rolled back.
    ProofIgnored,
    /// A shard takes a map that knows of fewer moves than its own.
    OlderMapTaken,
    /// `relink` takes a cluster of another origin for a shard.
    ForeignShardRelinked,
    /// `relink` lets slots move on that have begun empty in a resize.
    EmptySlotsMoveOn,
    /// An empty first shard gets the users of a shard that has missed changes.
    StaleSurvivorInherited,
    /// `relink` ignores the calls of a shard that isn't named.
    YoungerShardIgnored,
    /// A resize is planned without a shard that doesn't answer.
    SilentShardLeftOut,
    /// A shard gets its first slots although it doesn't reach the others.
    CutOffShardGetsSlots,
    /// A write that arrives after its deduplication table was sealed is executed, although it is
    /// also sent again.
    SealedBookTakesWrites,
    /// The writes of a broken tunnel are sent again without asking which of them were executed.
    ReceiptsIgnored,
    /// A move begins although a backup holds the slots.
    HoldIgnored,
    /// The time between the copy and the decision of a move is added to expiry times.
    OutageAddedToDeadlines,
    /// A message overtakes one that a script of the same client has left in an outbox.
    OutboxOvertaken,
    /// The source of a move keeps the keys, so they return with their slot.
    MovedKeysStay,
    /// The target of a move gives out versions below those of the source.
    VersionsNotRaised,
    /// A move carries no sessions, so a repeated write runs again at the target.
    SessionsNotMoved,
    /// A refused request is sent again after a later one for its slot has taken effect.
    RefusedRequestOvertaken,
    /// A request leaves for another shard while the router has an earlier one from before the shards.
    UnroutedRequestOvertaken,
    /// Keys expire by the clock of each node, not by log time.
    ExpiryByLocalClock,
    /// A new leader stamps entries with its own clock, even if that is behind the log.
    LogTimeGoesBack,
    /// After a restart, a node guesses log time from its wall clock alone.
    ClockNoteIgnored,
    /// A new leader with two guesses of log time that differ doesn't wait for a third.
    NoThirdGuess,
    /// The offset between log time and the wall clocks is never corrected.
    OffsetNeverChanges,
    /// A clock that has gone back, or isn't synchronised, is trusted at once.
    DoubtedClocksCount,
    /// An absolute expiry time is accepted although the cluster's time is known to be wrong.
    DeadlineByWrongTime,
    /// A snapshot gets its name although its items differ from the state hash.
    DamagedItemsWritten,
    /// A node serves reads while it loads the keys of a snapshot.
    ReadsWhileLoading,
    /// A node keeps uncommitted entries that its full disk can't store, so a no-op waits too.
    OversizedEntryKept,
    /// Commands in flight use the space that a full disk keeps for votes.
    CommandsUseReserve,
    /// A vote waits behind a command for which the disk has no room.
    VoteWaitsForSpace,
    /// A write that has waited for space replaces the vote that was written ahead of it.
    WaitingWriteUndoesVote,
    /// A script doesn't see the writes that are in the log but not applied.
    ScriptMissesPendingWrites,
    /// The next script sees the writes of one that has ended without effect.
    DiscardedScriptIsSeen,
    /// A call that a node has taken for a read writes, because its function was replaced meanwhile.
    ReplacedFunctionWrites,
    /// Nodes never compare their state hashes, because the messages about them get lost.
    StateHashIgnored,

    // The hard memory limit, and the leader's backlog.
    /// The bound of a copy or a stored result ignores what pending writes add to its sources.
    BoundMissesPendingWrites,
    /// A write is admitted as if the pending writes added nothing.
    PendingGrowthIgnored,
    /// A stored result is admitted without a dry run although its bound doesn't fit.
    ResultNotTried,
    /// A transaction is proposed without a dry run although its bounds exceed a limit.
    TransactionNotBounded,
    /// A command that exceeds a limit while it is queued fails alone, and its transaction runs.
    QueuedLimitIgnored,
    /// A script continues after a command has exceeded a limit.
    ScriptPassesLimit,
    /// The retry of a transaction that has succeeded gets a dry run, and can be refused.
    RetryRefusedForLimit,
    /// The reserve counts from the present size of the data set, so it never ends.
    ReserveGrantedAnew,
    /// A victim is spared whenever it was written meanwhile.
    BusyKeyNeverEvicted,
    /// A busy key is evicted although a pending write has removed its expiry time.
    PersistedKeyEvicted,
    /// Live keys are evicted while expired ones still take memory.
    LiveKeysEvictedForDead,
    /// No ticks are proposed while writes are in flight.
    NoTicksBetweenWrites,
    /// The leader proposes writes however much work waits to be applied.
    BacklogUnbounded,
    /// A connection keeps its place in the queue for as long as it has requests there.
    PipelineKeepsItsPlace,

    // Requests and their outcomes.
    /// A write is answered when it is proposed, not when it is applied.
    ReplyBeforeApply,
    /// A write is answered when any entry is applied at its index, even that of another leader.
    OutcomeByIndexAlone,
    /// A client is told that its write was not applied, although the outcome is unknown.
    UnknownCalledRefused,
    /// A request is never answered after its deadline.
    LateNeverAnswered,
    /// A request is forwarded to the leader twice, and executed twice.
    ForwardedTwice,
    /// The messages of one turn reach their subscribers in reverse order.
    MessagesReversed,
    /// A subscriber gets a message twice.
    MessageDeliveredTwice,
    /// Subscribers stay connected although their node has skipped entries.
    SilentGap,
    /// A subscriber gets no message that was committed before its SUBSCRIBE.
    CollectsFromConfirmation,
    /// A follower passes on the reply to a tracking client's write before it has applied the write.
    ReplyBeforeInvalidation,
    /// The invalidation for a client's own write follows the reply if it has to wait for a read.
    OwnInvalidationWaitsForRead,
    /// EXEC succeeds although a watched key that was absent has been created and deleted.
    WatchMissesDeletedKey,
    /// A watched key counts as still absent although a snapshot has replaced entries since WATCH.
    WatchSurvivesSnapshot,
    /// The leader executes the attempts of blocked clients in the order in which they arrive.
    NearestWaiterWins,
    /// The subscriptions of a process that has exited are never deleted.
    DeadRunSubscribes,
    /// A node that doesn't lead forwards a forwarded request again.
    ForwardedOn,
    /// A forwarded request is executed in a later term than it was sent in.
    ForwardTermIgnored,
    /// A forwarded write of unknown outcome is sent to the next leader again.
    ForwardRetriesUnknown,
    /// A forwarded write is sent again although a snapshot may have hidden its entry.
    ResentAfterSnapshot,
    /// A blocking pop returns an element and leaves it in its key.
    WaiterOnlyPeeks,
    /// A blocking command times out while an attempt is in flight.
    TimeoutIgnoresAttempt,
    /// A committed write gets an unknown outcome at its deadline on the leader.
    CommittedWriteExpires,
    /// A forwarded write gets an unknown outcome although this node has its committed entry.
    CommittedForwardExpires,
    /// A committed forwarded write keeps waiting for an entry that this node will never apply.
    CommittedForwardWaitsForEver,
    /// A follower ignores that the leader calls its write committed.
    CommitNoticeIgnored,
    /// A busy leader lets a write wait until its deadline, so no time is left for BUSY or a commit.
    BusyOnlyAtDeadline,
    /// A request goes to a new leader while an earlier one of its connection has no outcome yet.
    ForwardOvertaken,
    /// A forwarded request is sent again after a later one of its connection has taken effect.
    ResentOutOfOrder,
    /// A former leader refuses the writes whose entries were replaced, and executes later ones.
    ReplacedWriteRefused,
    /// A former leader forwards a write while an earlier one of its connection may still be replaced.
    ReplacedWriteOvertaken,
    /// The writes that wait behind a request that has timed out are executed anyway.
    PipelineGoesOnAfterFailure,
    /// A pipeline's later requests time out while they wait behind its earlier ones.
    OwnRequestsUseUpTimeout,
    /// A forwarded request that arrives late is executed although an inquiry has led to its refusal.
    ExecutedAfterRefusal,
    /// The leader writes the entry that raises the cluster format before all members can read it.
    NewRecordTooEarly,
    /// A node writes snapshots in its own newest format instead of the cluster's.
    NewSnapshotTooEarly,
    /// A node stores the entry that raises the cluster format without marking its identity.
    EntryBeforeFormatMark,
    /// A node stores a snapshot of a higher format without marking its identity.
    SnapshotBeforeFormatMark,
    /// A node that can't read the cluster's format becomes a member.
    OldNodeAdmitted,
    /// The first leader of old data doesn't raise it to the floor.
    OldFormatNotRaised,
    /// A node takes writes before it has applied the raise to the floor.
    WriteBeforeRaise,
    /// A member of format 1 doesn't store its provisional node key at its start.
    ProvisionalKeyNotStored,
    /// No leader replaces the provisional node key, which is no secret.
    ProvisionalKeyStays,
    /// A cluster takes a password while the provisional node key lets callers past it.
    PasswordBesideProvisionalKey,
    /// A node that has just joined accepts the provisional node key, because its log is still empty.
    NewcomerGetsProvisionalKey,

    // Clients: their replies, their pushes, and the closing of their connections.
    /// All requests of a pipeline begin at once, however large their replies will be.
    WindowNeverFull,
    /// All writes of a pipeline begin at once, however large they are.
    RequestBytesUncounted,
    /// The large requests of all connections proceed at once.
    LargeRequestsUnreserved,
    /// The large reads of all connections proceed at once.
    LargeRepliesUnreserved,
    /// No waiter is exempt, so a request that needs much of an account starves.
    SmallerReadStarvesLarger,
    /// A read waits for other clients to take their replies, even without a majority.
    ReadWaitsOnWithoutMajority,
    /// The timeout of a waiting write begins anew, although its client has hung up.
    AbandonedWriteWaitsOn,
    /// A value or a message takes memory for each client that gets it.
    SharedPartCountsForEach,
    /// The input of all connections is read at once, whatever the budget holds.
    InputUnclaimed,
    /// A request takes effect before an earlier SUBSCRIBE of its connection.
    RequestPassesSubscribe,
    /// A paused connection continues although its client hasn't taken its replies.
    PauseIgnoresClient,
    /// The estimate of a reply ignores the earlier writes of its pipeline.
    OwnWritesUnforeseen,
    /// The estimate of a reply ignores the large entries that aren't applied yet.
    LargeWritesUnforeseen,
    /// Reads continue although their replies are far larger than their estimates.
    ExcessRepliesUncounted,
    /// One turn makes the replies of all reads before a write, whatever their size.
    TurnRepliesUnlimited,
    /// Requests that wait between shards continue although their client takes no replies.
    ShardsIgnoreClient,
    /// A request that a shard has paused is resumed without asking its client.
    TunnelResumesAtOnce,
    /// A large message is copied for each pattern that matches.
    MessageCopiedPerPattern,
    /// A tunnel gets copies of all messages for a subscriber, whatever their size.
    TunnelMessagesUnlimited,
    /// A turn makes any amount of invalidations.
    InvalidationsUnlimited,
    /// The invalidations that wait for replies have no limit for the whole node.
    HeldInvalidationsUnlimited,
    /// A change of the users checks only subscribers, and neither monitors nor trackers.
    PushesOutliveLogin,
    /// A follower shows a monitor commands before it has caught up with the changes of users.
    MonitorAheadOfLog,
    /// The target of a REDIRECT stays open when its tracker loses its permission.
    RedirectOutlivesTracker,
    /// The front end passes on the blocking command of a client that has hung up.
    BlockingAfterHangUp,
    /// A killed client keeps its blocking command until its connection is closed.
    KilledWorkerWaitsOn,
    /// The I/O threads write the replies of a turn while they still write its pushes.
    ReplyPassesPush,
    /// The requests that the I/O threads have read pass those of earlier connections.
    PoolDecodesOutOfOrder,
    /// A leader evicts keys for the memory that a snapshot or a burst takes for a moment.
    PassingMemoryEvicts,
    /// A leader lowers its limit again and again for memory that is never returned.
    LimitFallsWithoutGrowth,
    /// Writes that add data go on however little memory is free.
    WritesIgnoreFreeMemory,
    /// CONFIG SET also stores the settings that it has only read.
    ConfigSetStoresOldSettings,
    /// The router makes an attempt for a waiter whose connection ends.
    AttemptAfterHangUp,
    /// A cluster that is set up afresh gives out the session ids and versions of the last one.
    FreshClusterReusesIds,
    /// A relinked shard adopts a session whose writes it has forgotten.
    RelinkKeepsOldSessions,
    /// A first shard that was rolled back gives out the ids of lost sessions.
    RelinkReusesIds,
    /// The requests of a failed socket are dropped.
    ClosedSocketDropsWrites,
    /// The requests of a failed socket begin at any later time.
    ClosedSocketRunsForEver,
    /// The requests of a failed socket go on after one has failed.
    ClosedSocketLeavesHole,
    /// A fence is lifted within a transaction, or before another request that has left the input.
    FenceLiftedWithinRequest,
    /// A client gets its last reply before its fence is lifted, so that its retry is refused.
    LastReplyNotHeld,
    /// A client that never pauses is refused for ever.
    FenceNeedsPause,
    /// A request of a pipeline gets a code after which libraries repeat the whole pipeline.
    PipelineInvitesRetry,
    /// The leader executes a forwarded write although the one before it was lost or has failed.
    ForwardIgnoresEarlierWrite,
    /// A read goes on waiting when a later write of its connection has timed out, and then sees that.
    ReadOutlivesLaterWrite,
    /// A client that reads only after it has sent a large pipeline is no longer read.
    JammedPipelineHangs,
    /// EXEC runs after a WATCH that has failed.
    FailedWatchIgnored,
    /// Only reads wait for an unknown write of their key.
    WritePassesUnknownWrite,
    /// A request for another shard passes an unknown write of its key.
    ReadPassesUnsealedWrite,
    /// A script runs although its deduplication table is sealed.
    ScriptIgnoresSeal,
    /// The entry of a script doesn't store its reply under its write id.
    ScriptReplyNotStored,
    /// A read-only script can end with an unknown outcome.
    ReadOnlyScriptIsWrite,
    /// A write is answered without an entry while an older write of its key is queued.
    QueuedWriteOvertaken,
    /// A write is answered without an entry after an older write of its key has left its queue.
    DequeuedWriteOvertaken,
    /// After a failure, the writes of a client that has hung up still go to other shards.
    HangUpCutsOffOneShard,
    /// The forwarded requests of a connection that has ended keep waiting at the leader.
    ForwardsOutliveConnection,
    /// A write of a session runs although its deduplication table is sealed.
    SessionIgnoresSeal,
    /// A write of a session is appended behind a seal that isn't applied yet.
    SessionFollowsPendingSeal,
    /// A write for another shard doesn't wait for a deduplication table.
    WriteAwaitsNoTable,
    /// A leader sends entries again because they are late.
    TimeResendsEntries,
    /// A response that is older than a probe lets a whole window follow it.
    OldResponseEndsProbe,
    /// A read of the journal returns only one append.
    FetchTakesOneAppend,
    /// A leader whose entries don't arrive stays in office.
    LeaderKeepsLostEntries,
    /// Such a leader steps down although the others can't elect one.
    LeaderGivesWayToMinority,
    /// The bytes of a large entry don't count as progress.
    OnlyWholeEntriesAreProgress,
    /// A follower doesn't say that it drops entries.
    DroppedEntriesCountAsLost,
    /// A transfer waits a round trip for each chunk.
    OneChunkInFlight,
    /// A chunk is requested again because it is late.
    TimeRequestsChunks,
    /// A leader admits writes beyond its snapshot's copy-on-write budget.
    LeaderOutrunsSnapshot,
    /// A follower applies entries beyond its snapshot's copy-on-write budget.
    FollowerOutrunsSnapshot,
    /// The lag that a snapshot causes counts like any other.
    PacedFollowerCountsAsSlow,
    /// A snapshot stops writes for as long as its disk hangs.
    HungSnapshotStopsWrites,
    /// A begun handshake waits behind new ones.
    HandshakesQueueTwice,
    /// A handshake between nodes ignores the election timeout.
    HandshakeTimeoutFixed,
    /// A link between nodes without certificates stays plain.
    LinkNotSealed,
    /// A tunnel between nodes without certificates stays plain.
    TunnelNotSealed,
    /// The TLS of a seal accepts any key of the other end.
    SealAcceptsAnyKey,
    /// Plain bytes that have arrived before a seal pass for decrypted ones.
    BytesBeforeSealKept,
    /// A sealed connection counts as one with certificates.
    SealPassesForCertificates,
    /// The journal keeps no entries for a follower that has dropped them.
    DroppedEntriesCompacted,
    /// The handshake of a client that has given up stays in the queue.
    AbandonedHandshakeRuns,
    /// A backup waits for a last sync that hangs.
    HungLastSyncUnnoticed,
    /// One abandoned snapshot lets the next one fail writes.
    FirstLostSnapshotDoubles,
    /// Only the surveys of a member call its list, and they become rare.
    ListNotCalled,
    /// A restored node doesn't call its list.
    RestoredNodeCallsNone,
    /// A node agrees to a bootstrap while it listens or is called.
    VoterAgreesWhileCalled,
    /// A copy calls the nodes of its original.
    CopyCallsOriginal,
    /// The only member of a cluster serves although its list leads to another cluster.
    RivalsIgnored,
    /// The old `requirepass` stays valid after all members have restarted with a new one.
    MembersKeepOldPassword,
    /// The node key stays when a password is retired.
    RetiringKeepsKey,
    /// Retiring a password rotates the node key in format 7 too.
    OldRetiringRotatesKey,
    /// A listed address isn't called if a member has ever answered there.
    DisconnectedMemberSpared,
    /// A node creates the cluster that it has offered, although it was called since.
    CallDuringOfferIgnored,
    /// A node that moves sets aside a write that has arrived while it stopped.
    LateWriteSetAside,
    /// A node that has crashed during a bootstrap finishes it alone.
    HalfBootstrapResumed,
    /// The marker of a rebuild keeps a restored node from starting.
    RebuildOutlivesRestore,
    /// `--rebuild` displaces a member that responds at another address.
    RebuildDisplacesLivingMember,
    /// Read replicas take the places that the replacement of a voter needs.
    ReadReplicasFillCluster,
    /// Any user in a backup keeps the password of the restored node from applying.
    AnyUserDisablesPassword,
    /// A member serves as soon as it reports, however far behind it is.
    ReportAloneServes,
    /// A member that is down counts as loading during an election.
    ElectionRevivesMember,

    // The disk, the start and the memory.
    /// Only the entries of a batch count towards the next snapshot, and not its padding.
    PaddingUncounted,
    /// A node that is low on disk space takes no snapshot for that reason.
    ShortNodeWaits,
    /// A node that is low on disk space takes snapshots that free nothing.
    SnapshotWithoutGain,
    /// The next snapshot is estimated as if it weren't compressed.
    CompressionIgnored,
    /// A node gives up its older snapshot, although the newer one is damaged.
    FallbackGoesUnverified,
    /// A node gives up its older snapshot, although it has room.
    FallbackGoesWithRoom,
    /// A node that is low on disk space still keeps its log for its peers.
    ShortNodePins,
    /// The limit of a pin counts the whole log.
    PinCountsWholeLog,
    /// Writes take the disk space that a snapshot needs.
    WritesTakeReservedSpace,
    /// The next segment is prepared in the space that a snapshot needs.
    SegmentTakesReservedSpace,
    /// The bound of the next snapshot leaves out the log that has overwritten keys.
    NewLogCompressesLikeOld,
    /// A node keeps room for its next snapshot, but not for the one after it.
    SecondSnapshotIgnored,
    /// A follower stores commands that exceed its grant.
    FollowerIgnoresGrant,
    /// A write needs no grant for the data that it copies.
    CopiesNeedNoGrant,
    /// On a small volume, a snapshot begins only when the node is low on space.
    SnapshotBeginsLate,
    /// A node that is low on space lets a backup keep a deleted snapshot open.
    DeletedFilesStayOpen,
    /// The file of a download that has timed out isn't deleted.
    AbandonedDownloadStays,
    /// A full node refuses deletes too.
    FullNodeRefusesDeletes,
    /// A full follower gets no entries while the majority has room.
    FullFollowerStarves,
    /// A node keeps its free space for a snapshot that can't fit on its volume.
    FilledVolumeGrantsNothing,
    /// Writes wait for one snapshot after the other while a full disk reports free bytes.
    FullDiskBelieved,
    /// A snapshot that has found the disk full is repeated without a pause.
    FailedSnapshotRepeatedAtOnce,
    /// A node doesn't try to prepare a segment that can't fit, so it uses up its last one.
    LastSegmentUsedUp,
    /// A leader sends entries to a full follower that doesn't ask for them.
    FullFollowerFlooded,
    /// A node that is low on space deletes even the latest entries that its snapshot covers.
    RecentLogDeleted,
    /// A node that has just become low on space is full at once if it has no step.
    ShortNodeFullAtOnce,
    /// A node that spares its disk for a snapshot stays without room for votes after a start.
    ReserveNotRestored,
    /// A large write is refused before a measurement shows the space of a closed file.
    ClosedFileNotAwaited,
    /// A leader keeps offering its large snapshot to a small disk, although the data has shrunk.
    ShrunkDataNotOffered,
    /// A full follower that drops an entry gets no snapshot, although the data has shrunk.
    DroppingFollowerForgotten,
    /// A leader that still has a dropped entry goes on sending it, instead of the smaller snapshot.
    DroppedEntrySentAgain,
    /// A leader replaces the snapshot of a follower that is silent in the middle of its download.
    SilentDownloadReplaced,
    /// A follower goes on refusing a snapshot although space for it was freed.
    FreedSpaceEndsNoRefusal,
    /// A follower tries a snapshot again at once although it is only a little smaller.
    HardlySmallerEndsRefusal,
    /// A leader that is low on space takes a smaller snapshot for a follower.
    SmallerSnapshotIgnoresDisk,
    /// A leader proposes entries of its own although it has no grant.
    OwnEntryIgnoresGrant,
    /// A leader proposes entries of its own although its grant is smaller than they are.
    TinyGrantCounts,
    /// A write with an absolute expiry time overtakes an offset that the log couldn't take.
    UnproposedOffsetOvertaken,
    /// A full node that has deleted its oversized entry still lets other voters campaign first.
    FullVoterGoesLast,
    /// A start doesn't know the memberships in the part of the log that it leaves on the disk.
    StartMissesMembers,
    /// A start doesn't know the changes of users in that part.
    StartMissesUsers,
    /// A start leaves entries on the disk that may be uncommitted, and so applies them.
    StartCommitsAll,
    /// A learner is promoted while it loads its snapshot.
    LoadingLearnerPromoted,
    /// A heartbeat response from before a learner's snapshot counts for its promotion.
    EmptyLearnerServes,
    /// A client numbers its writes from 1, so two holders of one session id get each other's replies.
    SessionNumberedFromOne,
    /// A client sends a write in a new session although an earlier attempt may have run.
    RepeatedWriteChangesSession,
    /// A client takes a clear for any other write when its outcome is unknown.
    ClearKeepsSession,
    /// A client repeats a read behind a later write that may have run.
    ReadRepeatedBehindWrite,
    /// A restore adds its margin only to the backup, so a later one may begin lower.
    RestoreBelowEarlierRestore,
    /// A sentinel that is cut off also names the voters that are cut off with it.
    StandInsOnOwnSide,
    /// The leader checks absent watched keys only against the applied entries.
    WatchIgnoresUnapplied,
    /// The store keeps no record of a removed key.
    RemovalsForgotten,
    /// An EXEC that only reads isn't checked where it reads.
    ReadingExecUnchecked,
    /// Each EXEC that pops its absent watched key waits for the commit of the last one.
    WatchedPopsUnpredicted,
    /// KEYS doesn't correct what it has scanned.
    ListingIgnoresChanges,
    /// A client may cache the reply of a script that has read undeclared keys.
    UndeclaredKeysCached,
    /// The random writes of one millisecond make the same choice.
    WritesShareSeed,
    /// A subscription gets the message of a write that precedes it in its pipeline.
    OwnMessageBeforeSubscription,
    /// The bound of a snapshot leaves out subscriptions and scripts.
    HiddenDataUncounted,
    /// A full cluster takes subscriptions as it takes deletes.
    FullClusterSubscribes,
    /// The bound that relies on compression stays in use after a snapshot has exceeded it.
    ExceededBoundKept,
    /// Deletes take the room of the ticks that reads need.
    DeletesTakeReserve,
    /// A follower doesn't report that only its reserve is left.
    FollowerHidesReserve,
    /// Only the charge of the keys has a limit.
    WeightUnlimited,
    /// A volume that is too small for the data set lowers its limit.
    SmallVolumeEvicts,
    /// The bound of a write leaves out that it may unpack its key.
    UnpackingUncounted,
    /// A script's growth leaves out the charge.
    ScriptsAddOnlyWeight,
    /// The commit of a write confirms the reads behind it, even if it was sent before they arrived.
    EarlierWriteConfirmsRead,
    /// A script that is stopped fails the other scripts of its bundle.
    StoppedScriptVoidsBundle,
    /// Scripts share an entry although one of them writes to a stream.
    BundledScriptsWriteStreams,
    /// A full session of format 1 keeps its small replies.
    OldSmallRepliesKept,
    /// An entry of format 1 may have a reply of 128 MiB.
    OldBatchesLarge,
    /// An entry of format 1 is refused for the bound on its reply.
    OldReplyBounded,
    /// Each user has a share of the sessions in format 2.
    OldSessionsShared,
    /// An entry of format 2 that disables a user ends its logins.
    OldLoginsEnded,
    /// An entry of format 3 keeps a long string in chunks.
    OldStringsChunked,
    /// An import of format 3 counts the writes of other clients.
    OldImportGuarded,
    /// A difference of sets in format 3 unites the small sets first.
    OldDifferenceUnited,
    /// An entry of format 3 knows `AGGREGATE COUNT`.
    OldAggregateCounts,
    /// An entry of format 3 knows the later operators of BITOP.
    OldBitopKnowsAll,
    /// An entry of format 3 knows the delete policies of XADD and XTRIM.
    OldTrimTakesPolicy,
    /// An entry of format 3 knows `KEEPREF` of XCLAIM.
    OldClaimKeepsDeleted,
    /// An entry of format 3 knows `CLAIM` of XREADGROUP.
    OldReadGroupClaims,
    /// A link of format 3 prepares the shard for the map of `relink`.
    OldLinkRelinks,
    /// A shard of format 3 refuses a map that has forgotten moves.
    OldForgetfulMapRefused,
    /// A shard of format 3 installs no keys of an incomplete move.
    OldIncompleteMoveDropped,
    /// A shard of format 3 doesn't serve slots that it got without a move.
    OldUnmovedSlotsFenced,
    /// A shard of format 3 stores the time at which a piece has arrived.
    OldPiecesDated,
    /// The last shard of format 3 accepts a batch that needs several slots.
    OldLastShardUnsharded,
    /// An entry of format 4 is executed whatever the bound on its reply is.
    OldReplyUnbounded,
    /// A first write in format 5 sets the base of the serial numbers.
    OldSerialsBased,
    /// A relink of format 5 skips serial numbers.
    OldRelinkSkipsSerials,
    /// A write of format 6 takes a seed from its index.
    OldWritesSeeded,
    /// A DUMP of format 6 has the active times of consumers.
    OldDumpHasActiveTimes,
    /// XADD knows IDMP and IDMPAUTO in format 6 too.
    OldAddKnowsProducers,
    /// RESTORE leaves released entries without a consumer in format 6 too.
    OldRestoreKeepsReleases,
    /// A hash is small up to 512 fields in format 6 too.
    OldHashesLarger,
    /// The entries of a stream share their field names in format 6 too.
    OldEntriesShareNames,
    /// An idle stream frees its expired ids in format 7 too.
    OldIdsExpire,
    /// A snapshot takes a stream before and after the removal of its expired ids.
    SnapshotTakesStreamTwice,
    /// A new offset is proposed only at the beginning of a turn.
    ScriptsDelayOffset,
    /// A blocking pop in flight ends at the request timeout, although its client waits.
    PopEndsAtTimeout,
    /// A node that is cut off redirects the key of a write that it has forwarded.
    StandInOvertakesForward,
    /// The answers of an entry have the charge of a collection.
    EntriesShowCharge,

    // Replies that contradict the committed log.
    /// A read waits as bytes, and so gets its read index, while its node has an unknown write.
    ReadIndexPrecedesUnknownWrite,
    /// WATCH misses the changes of an entry that takes several turns.
    WatchMissesLongEntry,
    /// A script sees the keys that an unapplied FLUSHDB deletes.
    ScriptMissesPendingFlush,
    /// A SET whose condition fails without an entry reports the version 0.
    IdleWriteLacksVersion,
    /// An EXEC that only reads passes although a watched key has a new version.
    ReadingExecIgnoresVersions,
    /// A read isn't served before the next write of its pipeline is applied.
    ReadSeesLaterWrite,
    /// A new entry of a stream doesn't wake a blocked XREAD.
    BlockedReaderSleeps,
}
