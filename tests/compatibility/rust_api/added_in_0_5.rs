//! The API that version 0.5 has added, with the types that it names.

use std::fmt::Debug;

use raftcache::client::{Client, Error};
use raftcache::format::{Feature, Format};
use raftcache::request::shards::Order;
use raftcache::request::{MemberInfo, Request};

use super::{any, resolves_to};

enums! {
    Request { Promote { name: String }, ReadReplicas }
    Order { SurveyWithReplicas(u128), OverviewWithReplicas }
    Feature {
        FormatEntries, MarkedIdentity, HashSecret, SnapshotSections, VersionInHandshake, NodeKey,
        Users, ForwardedLogins, KeyLists, JointBootstrap, Invitations, RebuildApproval, Replacement,
        RecordedRemovals, RollbackCheck, CloneCheck, ClusterSettings, FollowerReadHints,
        ClockOffset, WritesAwaitNewTerm, Relays, LargeBatches, ReplyLimitOnApply, SmallRepliesKept,
        ValueTypes, HiddenDatabase, Lua, PubSub, KeyspaceNotifications, Shards, Bundles,
        SessionShares, EndedLogins, CompressedSnapshots, RestoredStage, ProblemReports,
        DivergenceReports, AppliedReports, CommitNotices, BlockedCallsRepeated, ClientLists,
        ScriptSeeds, ScriptRenewal, ChunkedStrings, PartialReads, PackedDeletes, UnitedDifference,
        AggregateCount, BitopOperators, StreamDeletePolicies, ClaimKeepsDeleted, ReadGroupClaims,
        ImportGuard, BackupTime, History, ShardProbes, ShardFencing, ShardDismissals,
        LastShardUnsharded, MoveArrivals, TunnelControl, TunnelRetries, ReplyLimitAtLeader,
        PipelineTimeouts, ReadHintsWithSlots, MarkedBundles, SentinelReports, ReadReplicas,
    }
}

implements! {
    [Debug + Copy + Eq] { Feature }
}

constants! {
    Format = Format::V5, Format::OLDEST;
}

functions! {
    Format::has(Format, Feature) -> bool;
    Feature::first_format(Feature) -> Format;
}

const _: fn(&mut Client) = |client| {
    resolves_to::<Result<(), Error>>(client.promote(any::<String>()));
    resolves_to::<Result<Vec<MemberInfo>, Error>>(client.read_replicas());
};

/// The modules that became public, for our binaries and tests, keep their paths.
#[expect(unused_imports, reason = "the check is that these paths resolve")]
mod public_paths {
    use raftcache::{
        os as _, server::disk::acknowledged_file as _, server::disk::key_file as _,
        server::lifecycle::bootstrap::decision as _, server::lifecycle::bootstrap::name as _,
        server::lifecycle::bootstrap::questions as _, server::lifecycle::start as _,
        server::offline::history as _, server::offline::key_reset as _,
        server::offline::password_reset as _, server::offline::restore as _,
        server::offline::rewind as _, server::peers::auth::accept as _,
        server::peers::auth::access as _, server::peers::auth::enrol as _,
        server::peers::auth::handshake as _, server::peers::auth::key_rotation as _,
        server::peers::sockets as _, server::queues::disk_reports as _, server::queues::inbox as _,
        server::queues::own_requests as _,
    };
}
