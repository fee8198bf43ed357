//! The catalogue: one row for each kind of warning. `make docs` copies it into the manual.
//!
//! A row has the kind, its code with the values that the text needs, and its level. The text follows
//! in two parts, and then the remedy. The code is also the function that makes the warning. The manual
//! shows a text only up to its colon, so the remedy has to be complete by itself.
//!
//! The first part of a text is its *opening*, by which all versions recognise the kind. So a released
//! code never changes, and an opening only if `released` still recognises the earlier one.
//! The second part and the remedy may change. Each value in an opening
//! is one word. The first opening that fits counts, so a general one stands after the specific ones.
//! A kind with an empty opening has its own rule in [`released`](crate::request::released).

use std::fmt::Display;

use super::{Level, Row, Warning, one_word};

macro_rules! catalogue {
    ($(
        $(#[$attribute:meta])*
        $kind:ident = $code:ident($($value:ident),*), $level:ident:
        $opening:literal $rest:literal => $remedy:literal;
    )+) => {
        /// A kind of warning.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Kind {
            $(#[doc = concat!($opening, $rest)] $kind,)+
        }

        /// All rows, in the order of the variants of [`Kind`].
        pub static CATALOGUE: &[Row] = &[$(Row {
            kind: Kind::$kind,
            code: stringify!($code),
            level: Level::$level,
            opening: $opening,
            rest: $rest,
            remedy: $remedy,
        },)+];

        $($(#[$attribute])* pub(crate) fn $code($($value: impl Display),*) -> Warning {
            let rest = format!($rest);
            // An opening uses only some of the values.
            $(let $value = one_word(&$value); let _ = &$value;)*
            Warning { kind: Kind::$kind, text: format!($opening) + &rest }
        })+
    };
}

catalogue! {
    // This node
    NotServing = not_serving(fault), Critical:
        "not serving" ": {fault}"
        => "Read this node's log. If its data differs from a majority's, it copies the leader's by \
         itself. If no majority agrees, start the members that are down, or restart one after \
         the other. Restart a node that has no peers.";
    DiskFull = disk_full(), Critical:
        "the disk is full" ", so this node stores only what it must: free space"
        => "Free space on the file system of the data directory, or enlarge it.";
    DiskTooSmall = disk_too_small(missing_bytes), Warning:
        "the disk is too small"
        " for the next snapshot, without which the log fills it: free another {missing_bytes} \
         bytes, enlarge the volume, or delete keys"
        => "Free at least the bytes that are named, or enlarge the volume. Deleting keys helps \
            too. The node has already given up all that it can do without.";
    NotVoting = not_voting(), Critical:
        "this node doesn't vote"
        " until a majority has confirmed that its disk has lost nothing: start the members that \
         are down"
        => "Start the members that are down, and check their peer ports.";
    SnapshotTooLarge = snapshot_too_large(bytes, seconds), Warning:
        "the leader's snapshot of"
        " {bytes} bytes doesn't fit on the disk, so this node can't catch up: free space; it \
         waits {seconds} s before it tries again"
        => "Make room for another copy of the data, or delete keys. The node tries again as soon \
         as its disk shows enough free space. Under a quota, it does so within 5 minutes, or at a \
         restart.";
    ClockOffset = clock_offset(offset_ms), Warning:
        "this node's wall clock"
        " and the log time, by which keys expire, differ by {offset_ms} ms: check the clocks of \
         all nodes"
        => "Set the clocks by NTP. Expiry isn't affected.";
    HistoryShort = history_short(advice), Warning:
        "the history is shorter" " than --history asks for: {advice}"
        => "Raise --history-bytes, or free space if the disk is nearly full.";

    DataInMemory = data_in_memory(dir), Notice:
        "the data directory is in memory"
        ", so its files take memory and survive no reboot: move {dir} from tmpfs to a disk"
        => "Put the data directory on a disk. Its files can take several times the data set.";
    OldCopiesTakeSpace = old_copies_take_space(bytes, dir), Warning:
        "old copies of the data take disk space"
        " that this node lacks: delete old-* in or beside {dir} to free {bytes} bytes"
        => "Delete the old copies, which are named old-*, or move them to another volume.";
    RepairsNearlyUsedUp = repairs_nearly_used_up(dir), Notice:
        "this node can repair itself only once more"
        ", because it keeps an old copy of its data: delete old-* in {dir} once you don't need it"
        => "If the node has repaired itself, check its disk. Then delete the old copy, which is \
            named old-*.";
    RepairsUsedUp = repairs_used_up(count, dir), Warning:
        "this node can't repair itself any more"
        ", because it keeps {count} old copies of its data: check the disk, and delete old-* in {dir}"
        => "Check the disk, and delete the old copies, which are named old-*. Until then, damage \
            keeps the node from starting.";

    // The leader
    NoLeader = no_leader(detail), Warning:
        "no leader" ": a majority of the voters must be up and reach each other{detail}"
        => "Start the members that are down, and check their peer ports. If a majority is lost \
         permanently, run `cached recover`.";
    LeaderLinkLost = leader_link_lost(leader, relay), Warning:
        "this node has lost its link"
        " to the leader {leader}, so it sends requests by way of {relay}: check the network \
         between the two"
        => "Check the network and the peer ports between this node and the leader.";
    ReadReplicaSilent = read_replica_silent(names), Warning:
        "the leader doesn't hear the read replica" " {names}, which affects no write"
        => "Read the log of each such replica, and start it again or remove it. If it runs, check \
         its peer port.";
    MemberSilent = member_silent(names, voters), Warning:
        "the leader doesn't hear" " {names}, so {voters} may fail"
        => "Read the log of each such member, and start it again. If it runs, check its peer port.";
    MajorityDisksFull = majority_disks_full(), Warning:
        "too many members have a full disk" ": writes are refused until space is freed"
        => "Free disk space on a majority of the voters, or delete keys. Until then, writes that \
            add data are refused.";
    MajorityDisksStale = majority_disks_stale(option, name), Warning:
        "so many disks have lost entries"
        " or conflict that no majority is left, and no node can be rebuilt: stop all nodes, \
         keep their data directories, and run `cached recover`{option} on {name}, which has the \
         latest entry"
        => "Stop all nodes, copy their data directories, and run `cached recover` on the node that \
            is named.";
    ReplacementBlocked = replacement_blocked(address, old, reason), Warning:
        "the node at {address} can't replace" " {old} yet: {reason}"
        => "Remove the obstacle that is named. The replacement then continues.";
    ReplacementPending = replacement_pending(address, old), Warning:
        "the node at {address} replaces" " {old} once it has caught up"
        => "Wait until the new node has copied the data.";

    // Memory
    MemoryNearlyFull = memory_nearly_full(percent), Warning:
        "memory is {percent} % full"
        ", and writes are refused at the limit once no key can be evicted: delete keys, raise \
         --max-memory-bytes, or let any key be evicted"
        => "Raise --max-memory-bytes, delete keys, or set a maxmemory-policy such as allkeys-lru.";
    WeightNearlyFull = weight_nearly_full(limit_bytes), Warning:
        "the data set is nearly too heavy for the volumes"
        ", and writes are refused at a weight of {limit_bytes} bytes once no key can be evicted: \
         enlarge the smallest volume, delete keys, or let any key be evicted"
        => "Enlarge the volume that the leader's notice names, delete keys, or set a maxmemory-policy such \
            as allkeys-lru. More memory doesn't help.";
    SessionsTakeMemory = sessions_take_memory(percent), Warning:
        "sessions take {percent} % of the memory limit"
        ", and no eviction frees that: let clients close properly and live longer, or raise the limit"
        => "Sessions keep their replies until their client closes, or for an hour after their last \
            write. Close clients properly, and reuse them. Otherwise raise the limit. The warning \
            begins at 25 %.";
    LowMemory = low_memory(margin_bytes, effect), Warning:
        "this node is low on memory"
        ": it needs {margin_bytes} free bytes{effect}; give it more memory, or lower maxmemory"
        => "Give the machine or the container more memory, or lower the limit. Until then, a leader \
            evicts keys or answers `OOM` before its data set has reached `maxmemory`.";
    MemoryFlagsDiffer = memory_flags_differ(name, flags, adopted), Warning:
        "the memory flags of"
        " {name} ({flags}) have no effect until all members have them: the flags that the \
         cluster last adopted are {adopted}"
        => "Start all members with the same memory flags.";
    SettingOverridden = setting_overridden(setting, given, in_force), Notice:
        "this node's {setting} has no effect"
        ", because an earlier CONFIG SET prevails: it is {in_force}; run `CONFIG SET {setting} {given}`, \
         or correct the node's settings"
        => "The cluster stores a `CONFIG SET`, and a restart doesn't undo it. Set the value that \
            you want.";
    MachineTooSmall = machine_too_small(name, limit_bytes, held_bytes), Warning:
        "the machine of {name} is too small"
        ": its limit is {limit_bytes} bytes, and the cluster holds {held_bytes}; give it more \
         memory, raise its --max-memory-bytes, or delete keys"
        => "Give that member more memory, raise its --max-memory-bytes, or shrink the data set.";
    MachineLimitsMemory = machine_limits_memory(name, limit_bytes, maxmemory), Warning:
        "the machine of {name} limits"
        " the data set to {limit_bytes} bytes, although maxmemory is {maxmemory}: give it more \
         memory, or raise its --max-memory-bytes"
        => "Give that member more memory, raise its --max-memory-bytes, or lower maxmemory.";
    VolumeTooSmall = volume_too_small(name, limit_bytes, weight_bytes), Warning:
        "the volume of {name} is too small"
        ": a third of its space is {limit_bytes} bytes, and the data set weighs {weight_bytes}; enlarge \
         it, remove other files from it, or delete keys"
        => "Enlarge that member's volume, remove other files from it, or shrink the data set.";
    VolumeLimitsData = volume_limits_data(name, limit_bytes), Notice:
        "the volume of {name} limits"
        " the weight of the data set to {limit_bytes} bytes, although the memory has room: enlarge it"
        => "The cluster evicts keys or refuses writes before it reaches maxmemory. To hold more, enlarge \
            the volumes.";

    // Joining and bootstrapping
    NotJoined = not_joined(), Warning:
        "this node has not joined" " a cluster yet: its log shows the attempts"
        => "Read this node's log, and check --join and --peer-advertise.";
    AwaitingCluster = awaiting_cluster(reason), Warning:
        "waiting for a cluster" ": {reason}"
        => "Start the nodes that --join names, and check that they reach each other.";
    AwaitingRestore = awaiting_restore(reason), Warning:
        "waiting to bootstrap the restored cluster" ": {reason}"
        => "Remove the obstacle that is named. The bootstrap then continues.";
    LoadingRestore = loading_restore(), Warning:
        "loading the restored data" ""
        => "Wait until the node has loaded the backup.";
    JoinRefused = join_refused(reason), Warning:
        "this node stays alone" " in its own cluster: {reason}"
        => "Check --join, and this node's password and certificate.";
    JoinLacksMajority = join_lacks_majority(addresses), Warning:
        "--join names no majority"
        " of the voters, so its nodes could bootstrap a second cluster after losing their \
         disks: add {addresses}, or set --bootstrap never"
        => "Name a majority of the voters in --join, or set --bootstrap never.";
    JoinNamesOtherCluster = join_names_other_cluster(address, cluster), Warning:
        "{address} belongs to another cluster"
        ", {cluster}, but this node stays in its own: correct --join, or, if this node's data \
         isn't needed, start it with an empty data directory to move it there"
        => "Correct --join. If this node's data isn't needed, start it with an empty data directory.";
    CalledByOtherCluster = called_by_other_cluster(caller, advice), Warning:
        "" "{caller} calls this node, which belongs to another cluster: {advice}"
        => "This may be split brain. Find out which of the two clusters has the data that you \
         need, before you stop either.";
    BlockedByOtherCluster = blocked_by_other_cluster(conflict, advice), Critical:
        "" "not serving: {conflict}, which belongs to another cluster: {advice}"
        => "Another cluster contacts this node, or answers at its --join list. If this node has \
         lost its disk or had a trial run, move its data directory aside and start it with --join, \
         or restore its shard. If it has the right data, stop the other cluster, and restart this \
         node.";
    ReadReplicaFlagMissing = read_replica_flag_missing(), Warning:
        "this node is a read replica"
        " although it lacks --read-replica, which applies only at the first join: add the flag, \
         or make it a voter with `cachecli promote`"
        => "Add --read-replica, or make the node a voter with `cachecli promote`.";
    ReadReplicaFlagIgnored = read_replica_flag_ignored(), Warning:
        "this node is not a read replica"
        " although it has --read-replica, which applies only at the first join: remove the flag, \
         and restart the node"
        => "Restart the node without --read-replica.";

    // Security
    PasswordUnknown = password_unknown(user, place), Warning:
        "this node was started with a password"
        " that the cluster's user {user} doesn't have, and only the cluster's passwords are \
         valid: correct requirepass, CACHED_PASSWORD or --password-file if necessary, and restart. \
         If this warning stays, add that password with `cachecli passwd --new-password-file FILE`{place}"
        => "Correct requirepass, CACHED_PASSWORD or --password-file if necessary, and restart the \
            node. If the warning stays, add that password with `cachecli passwd --new-password-file FILE`.";
    PasswordOnlyHere = password_only_here(advice), Warning:
        "this node admits a password of its own" ", which its cluster lacks or doesn't require: {advice}"
        => "Give every member the password that your clients should use, and restart those that you \
            change. If the warning stays, add that password with `cachecli passwd \
            --new-password-file FILE`. In a cluster without authentication, follow that with `cachecli \
            passwd --require`.";
    ProtectedMode = protected_mode(addresses), Notice:
        "this node refuses other machines"
        " at {addresses}, because it has no password: give it one, or set CACHED_PROTECTED_MODE=no \
         if only trusted machines can connect"
        => "Nothing, if all clients are on this machine. Otherwise set a password, or \
            CACHED_PROTECTED_MODE=no if only trusted machines can connect.";
    ProtectedMember = protected_member(), Warning:
        "this node is in protected mode"
        ", so it refuses the clients of other machines and isn't ready: run `cachecli passwd` and \
         `cachecli passwd --require --force` on its machine, or start all nodes with \
         CACHED_PROTECTED_MODE=no"
        => "Run `cachecli passwd` and `cachecli passwd --require --force` on a member's machine, or \
            start all nodes with CACHED_PROTECTED_MODE=no.";
    PortOpen = port_open(addresses), Notice:
        "other machines reach the keys without a login"
        ", at {addresses}: enable authentication with `cachecli passwd`, or listen only on loopback"
        => "Enable authentication with `cachecli passwd`, unless only trusted machines can \
            connect. At the peer port, anyone can get all data by joining.";
    OldPasswordValid = old_password_valid(user, count, place), Warning:
        "several passwords are valid"
        " for the user {user}, who has {count}: log in with the one that your clients use, and run \
         `cachecli passwd --retire`{place}"
        => "Log in as that user with the password that your clients use, and run `cachecli passwd \
            --retire`.";
    OldNodeKeyValid = old_node_key_valid(condition), Warning:
        "the old node key stays valid" " until {condition}"
        => "Start each member or shard that lacks the new key, free its disk, or remove it.";
    CertificateExpired = certificate_expired(name), Warning:
        "the TLS certificate of {name} has expired" ": renew it"
        => "Replace that member's certificate files. It loads them without a restart.";
    CertificateExpiring = certificate_expiring(time), Notice:
        "this node's TLS certificate expires" ", or its CA does, in {time}: renew it"
        => "Replace the certificate files. The notice begins 30 days ahead.";
    CertificateNearlyExpired = certificate_nearly_expired(time), Warning:
        "this node's TLS certificate has nearly expired"
        ", or its CA has: renew it within {time}, or clients can't connect"
        => "Replace the certificate files now. The warning begins in the last tenth of the lifetime, \
            and at most 7 days ahead.";
    ClientCaExpired = client_ca_expired(names), Warning:
        "a CA for clients has expired"
        ", but this node still serves its clients ({names}): renew it, or remove it from the file of \
         --tls-client-ca"
        => "Give these clients certificates of a valid CA, and remove the expired one from the \
            file of --tls-client-ca.";
    ClientCaIrregular = client_ca_irregular(names, flaw), Warning:
        "a CA for clients is irregular"
        ", so Redis would refuse the clients that this node serves ({names}): {flaw}"
        => "Issue that CA's certificate again, with basicConstraints=CA:TRUE, and with clientAuth in \
            any extendedKeyUsage. Then replace it in the file of --tls-client-ca.";
    CertificateFilesUnusable = certificate_files_unusable(name, reason), Warning:
        "{name} can't use its TLS certificate files"
        ", so repair them before its next start: {reason}"
        => "Complete the renewal before that member restarts. Until then it uses its old \
         certificate.";

    // Clients
    ImportUnfinished = import_unfinished(effect), Warning:
        "an import is unfinished"
        ", so {effect}: if `cachecli import` doesn't run, start it again, or accept the data as \
         it is with `cachecli import --finish`"
        => "Let the import complete, or end it with `cachecli import --finish`.";
    ImportAbandoned = import_abandoned(), Warning:
        "an import has lost its tool"
        ", and never finishes by itself: run `cachecli import` again, or accept the data as it is \
         with `cachecli import --finish`"
        => "No step has arrived for 30 seconds. Run `cachecli import` again, or accept the data \
            with `cachecli import --finish`. Until then, locks and other keys may not expire.";
    RedisDataChanged = redis_data_changed(files), Warning:
        "the data of Redis has changed"
        " since this node's first start or its last import, and a node doesn't load it by itself: \
         import it with `cachecli import --replace`, or move {files} away"
        => "If Redis has the newer data, flush the cluster, and run `cachecli import --replace` on \
            its snapshot. Otherwise move its files out of `dir`.";
    ScriptRefused = script_refused(name, reason), Warning:
        "the script {name} is refused" " again and again: {reason}"
        => "The script with this digest, or the function with this name, has exceeded a limit three \
            times within a minute, and had no effect. If it moves a backlog, its queue stands \
            still. Let each call do less work, as with Laravel's `migration_batch_size`.";
    EventsNeverSent = events_never_sent(letters), Warning:
        "notify-keyspace-events has the letters"
        " {letters}, whose events are never sent: subscribe to the events of whole keys instead"
        => "Remove these letters with CONFIG SET, and subscribe to the events of whole keys.";

    // Shards
    ShardNotAdded = shard_not_added(), Warning:
        "this shard isn't added" ": run `cachecli shards add`, or stop its nodes"
        => "Run `cachecli shards add`. Stop the shard's nodes if it was removed.";
    ShardFlagMisplaced = shard_flag_misplaced(), Critical:
        "this node serves no keys because of --shard"
        ", as its cluster has keys and never had shards: remove the flag, and restart the node"
        => "Restart the node without --shard. If it was meant for a new shard, remove it with \
         `cachecli leave`, and give it an empty data directory and a --join list of that shard.";
    ShardFlagDiffers = shard_flag_differs(name), Warning:
        "this node belongs to shard"
        " {name}, whatever its flags say: start it with --shard {name}"
        => "Correct --shard. With an empty data directory, the node wouldn't join its shard.";
    UnlinkedShardCalls = unlinked_shard_calls(cluster, address), Warning:
        "the unlinked shard {cluster} calls"
        " this node from {address}, and may serve the same slots: name it in `cachecli shards \
         relink`, or stop it"
        => "After a restore, name all shards in `cachecli shards relink`, also those that are \
            younger than the backup. Stop a shard that was replaced or dropped. The warning ends \
         10 s after that shard has last contacted this node.";
    ShardRestored = shard_restored(), Warning:
        "this shard was restored" ": run `cachecli shards relink`"
        => "Start all shards, and run `cachecli shards relink`.";
    ShardDismissed = shard_dismissed(), Warning:
        "the other shards have replaced or dropped this one"
        ": stop its nodes, or run `cachecli shards relink` with it in place of its successor"
        => "Stop this shard. If it has the data that you need, run `cachecli shards relink` with \
            it in place of its successor.";
    ShardRolledBack = shard_rolled_back(witness, effect), Warning:
        "shard {witness} has proved" " that this shard was rolled back to an old copy, {effect}"
        => "Run `cachecli shards relink`.";
    OtherShardRolledBack = other_shard_rolled_back(name, effect), Warning:
        "shard {name} was rolled back" " to an old copy, {effect}"
        => "Run `cachecli shards relink`.";
    OtherShardTooOld = other_shard_too_old(name, format), Critical:
        "shard {name} has an old format"
        ", {format}, so requests for its keys may fail here: let a node of this version lead it, \
         with `cachecli transfer`"
        => "Start one voter of that shard with the new version, and make it the leader with \
            `cachecli transfer`. It raises the format by itself.";
    OtherShardDown = other_shard_down(name, count), Warning:
        "shard {name} doesn't answer"
        " this node, so its {count} slots are unavailable here: check its nodes, and the \
         network and the certificates between the shards"
        => "Run `cachecli shards`. Start the nodes of that shard, or check the network and the \
            certificates between the shards.";
    ShardSettingsDiffer = shard_settings_differ(name, settings), Warning:
        "shard {name} differs from" " this one in {settings}: use CONFIG SET in each shard"
        => "Give these settings the same values, with CONFIG SET in each shard.";
    MovesPaused = moves_paused(), Warning:
        "the moves are paused"
        ": run `cachecli shards resume`, but after a `relink --force`, first import the emptied slots"
        => "Run `cachecli shards resume`. After a `relink --force`, first import the emptied \
            slots, because a later import would miss those that have moved on.";
    MoveFailed = move_failed(source, target, reason), Warning:
        "slots can't move" " from {source} to {target}: {reason}"
        => "Remove the obstacle that is named. The move is retried.";

    // Members and their links
    FormatTooOld = format_too_old(format, floor, advice), Critical:
        "this node takes no writes" " until its cluster is raised from {format} to {floor}: {advice}"
        => "Let a node of the new version lead, with `cachecli transfer`. It raises the format by \
            itself. If the node has no leader, follow the changelog's steps for older data.";
    MemberTooOld = member_too_old(name, version, format, readers), Warning:
        "{name} runs {version}, which can't read" " {format}: start it with {readers}"
        => "Install a newer version on that member.";
    MemberDiskFull = member_disk_full(name), Warning:
        "{name} has a full disk" ": free space"
        => "Free space on the file system of that member's data directory.";
    MemberDiskStalled = member_disk_stalled(name), Warning:
        "{name} stores nothing" ", or lags far behind: check its disk"
        => "Check that member's disk, which doesn't store the entries that arrive.";
    MemberDiskStale = member_disk_stale(name, advice), Warning:
        "{name} doesn't count, because its disk"
        " has lost entries that it had acknowledged{advice}"
        => "That member's disk was rolled back. Rebuild it while the other members have a leader.";
    MemberDiverged = member_diverged(name, advice), Warning:
        "{name} doesn't count, because it has"
        " acknowledged writes that the other nodes have lost: {advice}"
        => "Keep a copy of that member's data directory, because it alone has these writes.";
    MemberNotServing = member_not_serving(name), Warning:
        "{name} can't trust its data" ": see its status"
        => "Follow the warnings of that member.";
    ReadReplicaNotServing = read_replica_not_serving(name), Warning:
        "{name} doesn't serve" ": see its status"
        => "Follow the warnings of that replica. It may be too small for the data set.";
    MemberLagging = member_lagging(name, suspect), Warning:
        "{name} lags behind the leader" ", so it isn't ready: check its {suspect}"
        => "Look for other load on that member's machine, and check the bandwidth of its link.";
    MemberCloned = member_cloned(name), Warning:
        "a second process has the identity" " of {name}, and is refused: stop it"
        => "A machine or its volume was cloned. Stop the clone.";
    RefusedAsClone = refused_as_clone(name), Warning:
        "{name} refuses this process"
        ", because another one with the same identity runs: stop one of them; a new node needs \
         an empty data directory and a name of its own"
        => "A machine or its volume was cloned. Stop the clone. A new node needs an empty data \
            directory and a name of its own.";
    LinkSlow = link_slow(name), Warning:
        "{name} receives the leader's entries" " too slowly, or not at all: check the network"
        => "The link is full, or loses large packets. Check its bandwidth, the MTU and the \
         firewalls.";
    LinkDown = link_down(name, peer, reason), Warning:
        "{name} can't connect to" " {peer}: {reason}"
        => "Check that both members run, that the peer port is open, and that their certificates \
         are valid.";
    AddressUnresolved = address_unresolved(name, address, peer, reason), Warning:
        "{name} can't resolve" " {address}, the address of {peer}: {reason}"
        => "Correct the name in DNS, or that member's --peer-advertise.";
    LinkUnencrypted = link_unencrypted(name, peer, reason), Warning:
        "{name} reaches" " {peer} without certificates: {reason}"
        => "Check the certificates and the TLS flags of both members.";

    // The rest
    SuspiciousFlag = suspicious_flag(flag, mistake), Warning:
        "--{flag}" " {mistake}"
        => "Correct the flag or its environment variable, and restart the node.";
    Other = other(text), Warning:
        "" "{text}"
        => "A node of another version has reported this. See the manual of that version.";
}
