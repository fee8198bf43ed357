//! The API that version 0.6 has added, with the types that it names.

use std::fmt::{Debug, Display};
use std::ops::DerefMut;

use raftcache::format::{DEBUG_BUILD_WARNING, Feature, Format, IS_DEBUG_BUILD};
use raftcache::request::released::{self, Reason, Terms};
use raftcache::request::shards::{Order, ShardId};
use raftcache::request::warnings::{self, Kind, Level, Row, Warning};
use raftcache::request::{Availability, Status};
use raftcache::server::{self, Flags, ServerConfig, Settings, StartError};

enums! {
    Availability { KeysWithheld }
    Order { SurveyWithStates(ShardId) }
    Feature {
        SerialBase, ScriptWriteIds, SealableSessions, Withdrawals, DeliveryReports, MemberStates,
        KeysAsInScripts, ForwardedNoTouch, ScriptsAsReads,
    }
    Level { Notice, Warning, Critical }
    Kind {
        NotServing, DiskFull, NotVoting, SnapshotTooLarge, ClockOffset, HistoryShort, NoLeader,
        LeaderLinkLost, ReadReplicaSilent, MemberSilent, MajorityDisksFull, MajorityDisksStale,
        ReplacementBlocked, ReplacementPending, MemoryNearlyFull, MemoryFlagsDiffer,
        MachineTooSmall, MachineLimitsMemory, NotJoined, AwaitingCluster, AwaitingRestore,
        LoadingRestore, JoinRefused, JoinLacksMajority, JoinNamesOtherCluster, CalledByOtherCluster,
        BlockedByOtherCluster, ReadReplicaFlagMissing, ReadReplicaFlagIgnored, AuthenticationOff,
        PasswordUnknown, KeysWithheld, OldNodeKeyValid, CertificateExpired,
        CertificateFilesUnusable, ImportUnfinished, EventsNeverSent, EventsNeedUpgrade,
        TextSetWithOptions, SaveIgnored, ShardNotAdded, ShardRestored, ShardDismissed,
        ShardOutdated, ShardRolledBack, OtherShardRolledBack, OtherShardDown, ShardSettingsDiffer,
        MovesPaused, MoveFailed, MemberTooOld, MemberDiskFull, MemberDiskStalled, MemberDiskStale,
        MemberDiverged, MemberNotServing, ReadReplicaNotServing, MemberLagging, MemberCloned,
        RefusedAsClone, LinkSlow, LinkDown, AddressUnresolved, LinkUnencrypted, SuspiciousFlag,
        Other,
    }
    Reason {
        NoLeader, OutcomeUnknown, Elsewhere, CrossSlot, ShardUnreachable, Interrupted, TableEnded,
        NotAMember, NoCommonKey, TlsFailed, Closed, LacksPasswords,
    }
}

implements! {
    [Debug] { Row }
    [Debug + Copy + Eq] { Level, Reason }
    [Debug + Copy + Ord] { Kind }
    [Debug + Copy + Eq + Display] { Terms<'static> }
    [Debug + Clone + Ord + Display + Into<String>] { Warning }
    [Debug + Clone + DerefMut<Target = ServerConfig>] { Settings }
}

constants! {
    Format = Format::V6;
    bool = IS_DEBUG_BUILD;
    &[Row] = warnings::CATALOGUE;
    &str = DEBUG_BUILD_WARNING, released::NO_LEADER, released::OUTCOME_UNKNOWN,
        released::INTERRUPTED, released::NOT_A_MEMBER, released::NO_COMMON_KEY,
        released::TLS_FAILED, released::CLOSED, released::LACKS_PASSWORDS;
}

functions! {
    Level::name(Level) -> &'static str;
    Warning::read(&str) -> Warning;
    Warning::row(&Warning) -> &'static Row;
    Warning::text(&Warning) -> &str;
    Warning::to_json(&Warning) -> serde_json::Value;
    warnings::of_node(&Status, bool) -> Vec<Warning>;
    Reason::matches(Reason, &str) -> bool;
    Terms::read(&'static str) -> Terms<'static>;
    Settings::try_from(Flags) -> Result<Settings, String>;
    server::run_with(Settings) -> Result<(), StartError>;
}

// These two structs may gain fields, so a program reads them and never builds them.
const _: fn(&Row) = |row| {
    let _: (Kind, Level) = (row.kind, row.level);
    let _: [&'static str; 4] = [row.code, row.opening, row.rest, row.remedy];
};

const _: fn(Terms) = |terms| {
    let _: [&str; 2] = [terms.format, terms.policy];
    let _: [bool; 2] = [terms.has_password, terms.requires_tls];
};

/// The items that became public, for our binaries and tests, keep their paths.
#[expect(unused_imports, reason = "the check is that these paths resolve")]
mod public_paths {
    use raftcache::{
        fsm::speculative::preview as _, isolated_interpreter as _, lifecycle::decision as _,
        server::config::redis::check_isolated as _, server::config::redis::rows_for_manual as _,
    };
}
