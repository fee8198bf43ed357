//! Each public path of a release. `tools/public_items.py` has written this file.

#![expect(unused_imports, reason = "the check is that these paths resolve")]

use raftcache::acl::{
    Calls as _, Claim as _, Denial as _, DisabledCommands as _, Login as _, NATIVE_COMMANDS as _,
    User as _, Users as _,
};
use raftcache::address::{
    CLIENT_PORT as _, Scheme as _, Url as _, UrlError as _, is_known_as as _, port_of as _,
    with_host as _, with_host_of as _, with_own_host as _, with_port as _,
};
use raftcache::client::{
    Client as _, Error as _, SetOutcome as _, Subscription as _, TlsError as _, Trust as _,
    dialled as _, without_scheme as _,
};
use raftcache::collection::{
    CHUNK_BYTES as _, DEADLINES as _, FLAT_BYTES as _, Garbage as _, Iter as _, Kind as _,
    MEMBERS as _, Name as _, Row as _, Rows as _, Totals as _, chunk_name as _, joined as _,
    joined_len as _, joined_part as _, overwrite as _, put_varint as _, take_varint as _,
};
use raftcache::command_line::{parse as _, split_list as _, variable as _};
use raftcache::encoding::{
    Arena as _, Malformed as _, Reader as _, Wire as _, WireEnum as _, digest as _,
    encode_around as _, parse_i64 as _, put_bytes as _,
};
use raftcache::format::{
    DEBUG_BUILD_WARNING as _, Feature as _, Format as _, IS_DEBUG_BUILD as _, LONG_VERSION as _,
    Program as _, Secret as _, VERSION as _,
};
use raftcache::frontend::{
    ACCEPT_RETRY_DELAY as _, ClientLimits as _, DiskSpace as _, Durations as _,
    FIRST_PEER_TOKEN as _, Frontend as _, Host as _, Job as _, LISTENERS as _, NumberedSocket as _,
    Output as _, Readiness as _, Shared as _, Socket as _, Sockets as _, TcpSockets as _,
    Wake as _, Worker as _,
};
use raftcache::fsm::answer_size::answers_fit as _;
use raftcache::fsm::call::{Job as _, ROW_COST_BYTES as _};
use raftcache::fsm::command::{
    Action as _, MAX_TIME_MS as _, Proposal as _, growth_bytes as _, to_log_ms as _,
    to_wall_ms as _,
};
use raftcache::fsm::costs::estimate::WorkEstimate as _;
use raftcache::fsm::costs::growth::{Growth as _, growth_bytes as _};
use raftcache::fsm::costs::preview::{
    Changes as _, Delay as _, Preview as _, SpeculativeState as _,
};
use raftcache::fsm::costs::{estimate as _, growth as _, preview as _};
use raftcache::fsm::data::database::{Database as _, Totals as _};
use raftcache::fsm::data::expiry::{CHUNK_ENTRIES as _, ExpiryEntry as _, ExpiryIndex as _};
use raftcache::fsm::data::form::{Form as _, last_pair as _};
use raftcache::fsm::data::hash::{VERSION as _, bytes as _, words as _};
use raftcache::fsm::data::hash_table::{
    Cursor as _, ItemPosition as _, LEAF_KEYS as _, Slots as _,
};
use raftcache::fsm::data::hasher::Hasher as _;
use raftcache::fsm::data::heap::{
    BLOCK_BYTES as _, COMPACTION_STEPS_PER_WRITE as _, CompactionStep as _, Heap as _,
    Location as _,
};
use raftcache::fsm::data::item::{
    DEADLINE_BYTES as _, HASHED_BYTES as _, Item as _, LARGE_BYTES as _, NAME_BITS as _,
    NEVER as _, NewItem as _, OVERHEAD_BYTES as _, mark_removed as _, name_hash as _,
    set_deadline as _,
};
use raftcache::fsm::data::key_hash::{KeyHash as _, SLOTS as _, leaf_number as _, slot_of as _};
use raftcache::fsm::data::slots::{Cursor as _, ItemPosition as _, LEAF_KEYS as _, Slots as _};
use raftcache::fsm::data::store::Store as _;
use raftcache::fsm::data::walk::{Piece as _, SnapshotProgress as _, Walk as _};
use raftcache::fsm::data::{
    database as _, expiry as _, form as _, hash as _, hash_table as _, hasher as _, heap as _,
    item as _, key_hash as _, slots as _, store as _, walk as _,
};
use raftcache::fsm::entries::command::{
    Action as _, MAX_TIME_MS as _, Proposal as _, to_log_ms as _, to_wall_ms as _,
};
use raftcache::fsm::entries::limits::{
    BATCH_SCANNED_KEYS as _, ENTRY_WORK_BYTES as _, GROWN_VALUE_BYTES as _, Limits as _,
    PATTERN_BYTES as _, SCANNED_KEYS as _, SessionLimits as _,
};
use raftcache::fsm::entries::memory::MemorySettings as _;
use raftcache::fsm::entries::origin::Origin as _;
use raftcache::fsm::entries::{command as _, limits as _, memory as _, origin as _};
use raftcache::fsm::estimate::WorkEstimate as _;
use raftcache::fsm::execute::{COMMAND_COST_BYTES as _, Execution as _, Progress as _, View as _};
use raftcache::fsm::execution::answer_size::answers_fit as _;
use raftcache::fsm::execution::call::ROW_COST_BYTES as _;
use raftcache::fsm::execution::execute::{COMMAND_COST_BYTES as _, Execution as _, Progress as _};
use raftcache::fsm::execution::job::Job as _;
use raftcache::fsm::execution::view::View as _;
use raftcache::fsm::execution::{
    answer_size as _, call as _, edit as _, execute as _, job as _, operation as _, view as _,
};
use raftcache::fsm::expiry::{CHUNK_ENTRIES as _, ExpiryEntry as _, ExpiryIndex as _};
use raftcache::fsm::form::{Form as _, last_pair as _};
use raftcache::fsm::hash::{VERSION as _, bytes as _, words as _};
use raftcache::fsm::hasher::Hasher as _;
use raftcache::fsm::heap::{
    BLOCK_BYTES as _, COMPACTION_STEPS_PER_WRITE as _, CompactionStep as _, Heap as _,
    Location as _,
};
use raftcache::fsm::item::{
    DEADLINE_BYTES as _, HASHED_BYTES as _, Item as _, LARGE_BYTES as _, NAME_BITS as _,
    NEVER as _, NewItem as _, OVERHEAD_BYTES as _, mark_removed as _, name_hash as _,
    set_deadline as _,
};
use raftcache::fsm::key_hash::{KeyHash as _, SLOTS as _, leaf_number as _, slot_of as _};
use raftcache::fsm::limits::{
    BATCH_SCANNED_KEYS as _, ENTRY_WORK_BYTES as _, GROWN_VALUE_BYTES as _, Limits as _,
    PATTERN_BYTES as _, SCANNED_KEYS as _, SessionLimits as _,
};
use raftcache::fsm::memory::MemorySettings as _;
use raftcache::fsm::origin::Origin as _;
use raftcache::fsm::preview::{Changes as _, Delay as _, Preview as _, SpeculativeState as _};
use raftcache::fsm::reply::{decode as _, encode as _};
use raftcache::fsm::sessions::reply::{decode as _, encode as _};
use raftcache::fsm::sessions::{
    SESSION_BYTES as _, SessionDecision as _, Sessions as _, reply as _,
};
use raftcache::fsm::slots::{Cursor as _, ItemPosition as _, LEAF_KEYS as _, Slots as _};
use raftcache::fsm::snapshot::{
    Check as _, Export as _, ExportError as _, Restore as _, RestoreError as _, SnapshotHead as _,
};
use raftcache::fsm::speculative::preview as _;
use raftcache::fsm::speculative::preview::{
    Changes as _, Delay as _, Preview as _, SpeculativeState as _,
};
use raftcache::fsm::store::{Database as _, Store as _, Totals as _};
use raftcache::fsm::walk::{Piece as _, SnapshotProgress as _, Walk as _};
use raftcache::fsm::{
    Action as _, Common as _, Fsm as _, Growth as _, Job as _, Limits as _,
    MAX_EXPIRED_PER_ENTRY as _, MAX_TIME_MS as _, MemorySettings as _, Origin as _, Piece as _,
    Proposal as _, Restore as _, RestoreError as _, SessionLimits as _, SnapshotHead as _,
    SnapshotProgress as _, answer_size as _, apply as _, call as _, command as _, costs as _,
    data as _, edit as _, entries as _, estimate as _, execute as _, execution as _, expiry as _,
    form as _, hash as _, hasher as _, heap as _, item as _, key_hash as _, limits as _,
    memory as _, operation as _, origin as _, preview as _, reply as _, sessions as _, slots as _,
    snapshot as _, speculative as _, store as _, to_log_ms as _, to_wall_ms as _, walk as _,
};
use raftcache::group::agreement::{SAMPLE_EVERY as _, membership_hash as _};
use raftcache::group::capacity::eviction::{
    Evictions as _, MAX_READ_KEYS as _, MAX_VICTIMS_PER_ENTRY as _,
};
use raftcache::group::capacity::key_usage::Usage as _;
use raftcache::group::capacity::{eviction as _, key_usage as _};
use raftcache::group::clock::{
    AGREEMENT_MS as _, ClockReading as _, LogClock as _, Now as _, WallReading as _,
};
use raftcache::group::eviction::{Evictions as _, MAX_READ_KEYS as _, MAX_VICTIMS_PER_ENTRY as _};
use raftcache::group::integrity::state_check as _;
use raftcache::group::integrity::state_check::{SAMPLE_EVERY as _, membership_hash as _};
use raftcache::group::time::log_clock as _;
use raftcache::group::time::log_clock::{
    AGREEMENT_MS as _, ClockReading as _, LogClock as _, Now as _, WallReading as _,
};
use raftcache::group::usage::Usage as _;
use raftcache::group::{
    ARRIVAL_BYTES as _, Acknowledged as _, AcknowledgedIndexes as _, Author as _, CanWait as _,
    ClockNote as _, Config as _, Counts as _, DiskUsage as _, Effects as _, Evidence as _,
    Forward as _, Group as _, Input as _, Inquiry as _, Interpreter as _, KeyChange as _,
    KeyReport as _, KeyRing as _, KeyWork as _, LeaderReply as _, MasterChoice as _,
    MemoryReport as _, NodeKey as _, Now as _, Origin as _, Peer as _, PeerMessage as _,
    Probe as _, READ_REPLY_BYTES_PER_TURN as _, ReadPermit as _, Recipient as _, Report as _,
    Run as _, RunEvent as _, RunVerdict as _, SentinelReport as _, SharedPush as _,
    SnapshotInfo as _, SnapshotJob as _, SnapshotMessage as _, SnapshotReport as _, Stamp as _,
    StateMessage as _, Ticket as _, TransferWindow as _, Tunnel as _, TunnelEnd as _, Verdict as _,
    Visit as _, Work as _, agreement as _, capacity as _, clock as _, eviction as _,
    integrity as _, time as _, usage as _,
};
use raftcache::lifecycle::decision as _;
use raftcache::lifecycle::decision::{
    Answer as _, Decision as _, Failure as _, Holdings as _, Own as _, Review as _, agrees as _,
    decide as _, first_present as _, review as _,
};
use raftcache::mutants::{ALL as _, Mutant as _, any as _, on as _, read_choice as _};
use raftcache::os::{
    DiskSpace as _, HANGUP as _, HOME_VARIABLE as _, Interrupts as _, Lock as _,
    REFUSAL_DELAY as _, Readers as _, SHORT_READ_EMPTIES_SOCKET as _, User as _, ask_to_stop as _,
    boot_id as _, create_new as _, create_private_dir as _, interrupts as _,
    is_clock_synchronised as _, is_open_here_only as _, is_standard_output as _,
    limit_unacknowledged as _, lower_priority as _, make_stoppable as _, mapped_bytes as _,
    processor_times as _, raise_descriptor_limit as _, release_pages as _,
    release_spare_capacity as _, remove_file as _, rename as _, resident_bytes as _,
    return_free_memory as _, stop_signal as _, string_from_bytes as _, supervise as _,
    survive_signals as _, sync_backup as _, sync_backup_directory as _, sync_directory as _,
    thread_time as _, try_lock as _, user_and_group as _, write_all_at as _,
};
use raftcache::protocol::binary::{
    Awaited as _, BinaryCodec as _, CasheCodec as _, Form as _, decode_reply as _,
    encode_classic as _, encode_request as _, info as _,
};
use raftcache::protocol::calls::{
    Effect as _, advice_for_command as _, declaration_of as _, needs_resp as _,
};
use raftcache::protocol::denial_log::{DenialLog as _, LoggedDenial as _};
use raftcache::protocol::http::{
    HttpCodec as _, HttpSettings as _, refusal as _, result_json as _,
};
use raftcache::protocol::node_context::{
    Buffers as _, Check as _, ClientCounts as _, ClientDescription as _, ClientInfo as _,
    ClientSettings as _, CommandEvent as _, CommandStatistics as _, Judgement as _,
    LoginScope as _, NoNode as _, NodeContext as _, NodeInfo as _, PERCENTILES as _, Pause as _,
    ProcessUsage as _, Verdict as _,
};
use raftcache::protocol::peer::{
    Binding as _, Channel as _, Endpoints as _, FRAME_HEAD_BYTES as _, FrameDecoder as _,
    Hello as _, Intent as _, JOIN_QUESTION as _, JoinState as _, LARGE_FRAME_BYTES as _,
    LargeFrame as _, LinkClass as _, NOT_FOR_CLIENTS as _, PeerError as _, Proof as _,
    Refusal as _, Side as _, Stage as _, Standing as _, Step as _, VERSION as _, Welcome as _,
    decode_frame as _, decode_tunnel as _, encode_frame as _, encode_tunnel as _,
    trusts_unproved as _,
};
use raftcache::protocol::plain_lines::{Finding as _, LineScanner as _, PlainLines as _};
use raftcache::protocol::resp::{
    REDIS_VERSION as _, RespCodec as _, find_declaration as _, interpreter as _,
};
use raftcache::protocol::slow_log::{
    LatencyEvent as _, LatencySettings as _, SlowLog as _, SlowRequest as _,
};
use raftcache::protocol::text::TextCodec as _;
use raftcache::protocol::{
    CloseReason as _, Codec as _, Decoded as _, Limits as _, Protocol as _, ProtocolError as _,
    Recognition as _, binary as _, calls as _, denial_log as _, http as _, node_context as _,
    peer as _, plain_lines as _, recognise as _, resp as _, slow_log as _, text as _,
};
use raftcache::raft::candidate::{Candidate as _, PreCandidate as _};
use raftcache::raft::config::{Config as _, ReadMode as _};
use raftcache::raft::configurations::Configurations as _;
use raftcache::raft::core::Core as _;
use raftcache::raft::durability::{DiskWrite as _, Durability as _, Recovered as _, WriteSeq as _};
use raftcache::raft::entry::{
    ClusterId as _, Entry as _, EntryId as _, HardState as _, Index as _, NodeId as _,
    Payload as _, SnapshotMeta as _, Term as _, decode_id as _, encode_id as _,
};
use raftcache::raft::failover::Failover as _;
use raftcache::raft::follower::Follower as _;
use raftcache::raft::invariants::Invariants as _;
use raftcache::raft::leader::Leader as _;
use raftcache::raft::lease::{Promise as _, lease_holds as _};
use raftcache::raft::log::Log as _;
use raftcache::raft::membership::{
    Change as _, InvalidChange as _, Member as _, Membership as _, Replacement as _,
};
use raftcache::raft::membership_change::ChangeError as _;
use raftcache::raft::message::{
    Append as _, AppendResponse as _, Envelope as _, Heartbeat as _, HeartbeatResponse as _,
    Message as _, PreVote as _, PreVoteResponse as _, ReadId as _, ReadIndex as _,
    ReadIndexResponse as _, RequestVote as _, VoteResponse as _,
};
use raftcache::raft::progress::{Progress as _, State as _, Window as _};
use raftcache::raft::quorum::{VoteOutcome as _, reached_by_majority as _, tally as _};
use raftcache::raft::raft::{Raft as _, Role as _};
use raftcache::raft::reads::{ReadRequest as _, Reads as _, Rounds as _};
use raftcache::raft::ready::{Fault as _, Fetch as _, ProposeError as _, Ready as _};
use raftcache::raft::time::Time as _;
use raftcache::raft::{
    Change as _, ChangeError as _, ClusterId as _, Config as _, DiskWrite as _, EntriesOnDisk as _,
    Entry as _, EntryId as _, Envelope as _, Fault as _, Fetch as _, HardState as _, Index as _,
    InvalidChange as _, Member as _, Membership as _, Message as _, NodeId as _, Payload as _,
    ProposeError as _, Raft as _, ReadId as _, ReadMode as _, Ready as _, Recovered as _,
    Replacement as _, Role as _, SnapshotMeta as _, Term as _, Time as _, WriteSeq as _,
    candidate as _, config as _, configurations as _, core as _, durability as _, election as _,
    entry as _, failover as _, follower as _, invariants as _, leader as _,
    leadership_transfer as _, lease as _, log as _, membership as _, membership_change as _,
    message as _, progress as _, quorum as _, raft as _, reads as _, ready as _, replication as _,
    snapshots as _, status as _, time as _,
};
use raftcache::request::answer::{
    Answer as _, Collection as _, Encoding as _, Failure as _, Item as _, Ttl as _,
};
use raftcache::request::bytes::{
    LIST_LIMIT as _, decode_batch as _, decode_reply as _, decode_request as _, decode_stamp as _,
    encode_batch as _, encode_reply as _, encode_request as _, encode_stamp as _,
};
use raftcache::request::call::export::{Counts as _, Dialect as _, Writer as _};
use raftcache::request::call::pubsub::{
    Changes as _, Topic as _, TopicKind as _, request_for as _,
};
use raftcache::request::call::rdb::{
    Converter as _, Digester as _, Key as _, MAX_TIME_MS as _, Partial as _, Product as _,
    Record as _, TimedField as _, downgraded as _, libraries_in as _,
};
use raftcache::request::call::{
    Call as _, ImportMode as _, Unblock as _, export as _, pubsub as _, rdb as _,
};
use raftcache::request::client_list::{ClientList as _, NamedClient as _};
use raftcache::request::command::{
    Command as _, Condition as _, DATABASES as _, Expiry as _, Key as _, Only as _, Test as _,
};
use raftcache::request::decimal::Decimal as _;
use raftcache::request::declaration::{
    Access as _, Category as _, Declaration as _, Extent as _, KeySpec as _,
};
use raftcache::request::event::{
    Event as _, Events as _, Push as _, SubscriberCounts as _, Writer as _,
};
use raftcache::request::eviction::{
    EvictionOrder as _, EvictionPolicy as _, MemoryChange as _, MemoryLimit as _,
    MemoryValues as _, SMALLEST_MEMORY_BYTES as _,
};
use raftcache::request::expected::{Expected as _, Few as _, MOST as _};
use raftcache::request::glob::Pattern as _;
use raftcache::request::guards::{Guard as _, Guards as _};
use raftcache::request::many::{MAX_KEYS as _, Many as _, Packer as _, Verb as _};
use raftcache::request::notification::{ALL_SHARDS as _, Classes as _, SETTING as _};
use raftcache::request::operation::{
    Code as _, Definition as _, Functions as _, INVALID as _, Operation as _, Scope as _,
    Stored as _, UNKNOWN as _, ValueType as _, definitions as _, find as _,
};
use raftcache::request::released::{
    CLOSED as _, INTERRUPTED as _, LACKS_PASSWORDS as _, NO_COMMON_KEY as _, NO_LEADER as _,
    NOT_A_MEMBER as _, OUTCOME_UNKNOWN as _, Reason as _, TLS_FAILED as _, Terms as _, reason as _,
};
use raftcache::request::security::{
    DEFAULT_USER as _, KeyAccess as _, LoginMode as _, MAX_PASSWORD_BYTES as _, Password as _,
    PasswordHash as _, Rule as _, Security as _, SecurityChange as _, Target as _,
};
use raftcache::request::settings::{ElectionTimeout as _, SettingsChange as _};
use raftcache::request::shards::relink::{
    Candidate as _, Kinship as _, find_strangers as _, newest_map as _, renewed as _,
    way_around as _,
};
use raftcache::request::shards::{
    CROSSSLOT as _, Change as _, Details as _, Doubt as _, ELSEWHERE as _, FIRST_NAME as _,
    Fence as _, HOLD_MS as _, Health as _, Hold as _, MAX_SHARDS as _, MAX_SLOT_BYTES as _,
    Map as _, Marks as _, Move as _, Node as _, Order as _, Overview as _, Report as _, SLOTS as _,
    Settings as _, Shard as _, ShardId as _, ShardState as _, SlotSize as _, Slots as _,
    Stage as _, Standing as _, Survey as _, Testimony as _, UNREACHABLE as _, WitnessView as _,
    answer as _, elsewhere as _, relink as _, result_of as _, slot_of as _,
};
use raftcache::request::syntax::{
    CommandError as _, NOT_AN_INTEGER as _, SYNTAX as _, TimeUnit as _, WRONG_TYPE as _,
    failed as _, wrong_arity as _,
};
use raftcache::request::tracking::{Mode as _, Note as _, Tracked as _, Writer as _};
use raftcache::request::value::Value as _;
use raftcache::request::warnings::{
    CATALOGUE as _, Kind as _, Level as _, Row as _, Warning as _, of_node as _,
};
use raftcache::request::{
    Access as _, Answer as _, Availability as _, BackupChunk as _, BackupStep as _, Batch as _,
    Call as _, Category as _, Collection as _, Command as _, Condition as _, Consistency as _,
    DATABASES as _, Declaration as _, ElectionTimeout as _, Encoding as _, ErrorKind as _,
    EvictionOrder as _, EvictionPolicy as _, Expected as _, Expiry as _, FORMAT_1_PARTS as _,
    Failure as _, Guard as _, Health as _, Item as _, Key as _, MAX_PARTS as _, Many as _,
    MemberInfo as _, MemoryChange as _, MemoryLimit as _, MemoryValues as _, Only as _,
    Operation as _, Packer as _, Password as _, Problem as _, RebuildReason as _, Replica as _,
    Reply as _, Request as _, RoleName as _, SMALLEST_MEMORY_BYTES as _, Security as _,
    SecurityChange as _, SessionStamp as _, SettingsChange as _, Severity as _, Status as _,
    TOO_LARGE_TO_SEND as _, Test as _, Ttl as _, Upgrade as _, Value as _, Verb as _, Version as _,
    answer as _, bytes as _, call as _, client_list as _, command as _, decimal as _,
    declaration as _, event as _, eviction as _, expected as _, glob as _, guards as _, many as _,
    max_answer_bytes as _, notification as _, operation as _, released as _, security as _,
    settings as _, shards as _, spare_voters as _, syntax as _, tracking as _, value as _,
    warnings as _,
};
use raftcache::router::{Invariants as _, Router as _};
use raftcache::server::access::Access as _;
use raftcache::server::admission::{
    admit as _, apply as _, check_caller as _, log_in as _, wait_for_turn as _,
};
use raftcache::server::allocator::Allocator as _;
use raftcache::server::clients::{ClientFlags as _, ClientPorts as _};
use raftcache::server::clock_file::{load as _, run as _};
use raftcache::server::commands::history::ListHistory as _;
use raftcache::server::commands::key_reset::{NAME as _, NewNodeKey as _};
use raftcache::server::commands::password_reset::{
    NAME as _, ResetPassword as _, propose_note as _,
};
use raftcache::server::commands::restore::{Recover as _, Restore as _};
use raftcache::server::commands::rewind::Rewind as _;
use raftcache::server::commands::{
    Command as _, CommandLine as _, history as _, key_reset as _, password_reset as _,
    restore as _, rewind as _,
};
use raftcache::server::config::credentials::{
    CredentialFlags as _, Credentials as _, PASSWORD_VARIABLE as _,
};
use raftcache::server::config::redis::{check_isolated as _, rows_for_manual as _};
use raftcache::server::config::variables::{warnings_of_client as _, warnings_of_node as _};
use raftcache::server::config::{
    BootstrapFlag as _, ClientFlags as _, EXIT_WITH_STDIN as _, Flags as _, PeerLimits as _,
    ReadModeFlag as _, ServerConfig as _, Settings as _, credentials as _, redis as _,
    variables as _,
};
use raftcache::server::consent::{answer as _, ask as _, has_left as _};
use raftcache::server::conversation::{
    Conversation as _, Stream as _, aside as _, denied as _, out_of_turn as _, within as _,
};
use raftcache::server::courier::run as _;
use raftcache::server::credentials::{
    CredentialFlags as _, Credentials as _, PASSWORD_VARIABLE as _,
};
use raftcache::server::dial::{
    DialError as _, Opened as _, TlsProblem as _, configure_socket as _, dial as _,
    explain_failure as _, open as _,
};
use raftcache::server::discard::discard as _;
use raftcache::server::disk::acknowledged_file::{
    AcknowledgedFile as _, EvidenceFile as _, load as _,
};
use raftcache::server::disk::clock_file::{load as _, run as _};
use raftcache::server::disk::discard::discard as _;
use raftcache::server::disk::evidence_file::{AcknowledgedFile as _, EvidenceFile as _, load as _};
use raftcache::server::disk::journal::{Journal as _, Unjoined as _, wal_config as _};
use raftcache::server::disk::key_file::{KeyFile as _, NAME as _};
use raftcache::server::disk::permissions::restrict as _;
use raftcache::server::disk::set_aside::{
    INVITED as _, LEAVING as _, REBUILT as _, announce as _, count_within as _,
    keys_set_aside as _, may_remain as _, move_aside as _, names_in as _, put_aside as _,
    unexpected_file as _,
};
use raftcache::server::disk::{
    acknowledged_file as _, clock_file as _, discard as _, evidence_file as _, journal as _,
    key_file as _, permissions as _, set_aside as _,
};
use raftcache::server::event_loop::disk_reports::{Report as _, Reports as _};
use raftcache::server::event_loop::inbox::Inbox as _;
use raftcache::server::event_loop::own_requests::OwnRequests as _;
use raftcache::server::event_loop::turn_timer::TurnTimer as _;
use raftcache::server::event_loop::{
    disk_reports as _, inbox as _, own_requests as _, turn_timer as _,
};
use raftcache::server::evidence_file::{AcknowledgedFile as _, EvidenceFile as _, load as _};
use raftcache::server::founding::decision::{
    Answer as _, Decision as _, Failure as _, Holdings as _, Own as _, Review as _, agrees as _,
    decide as _, first_present as _, review as _,
};
use raftcache::server::founding::name::choose as _;
use raftcache::server::founding::questions::{answer as _, consider as _, offer as _, survey as _};
use raftcache::server::founding::{
    Founder as _, Shared as _, decision as _, holdings as _, name as _, questions as _,
};
use raftcache::server::front_ends::ports as _;
use raftcache::server::front_ends::ports::ClientPorts as _;
use raftcache::server::inbox::Inbox as _;
use raftcache::server::incoming::{CloseRequest as _, accept as _};
use raftcache::server::invitation::{Shared as _, answer as _, note_claim as _, probe as _};
use raftcache::server::join::{
    Joiner as _, MembershipStatus as _, PROBE_TIMEOUT as _, find_peer_address as _,
    first_release_status as _, speaks_resp as _,
};
use raftcache::server::journal::{Journal as _, Unjoined as _, wal_config as _};
use raftcache::server::key_file::{KeyFile as _, NAME as _};
use raftcache::server::key_reset::{NAME as _, NewNodeKey as _};
use raftcache::server::lifecycle::bootstrap::decision::{
    Answer as _, Decision as _, Failure as _, Holdings as _, Own as _, Review as _, agrees as _,
    decide as _, first_present as _, review as _,
};
use raftcache::server::lifecycle::bootstrap::name::choose as _;
use raftcache::server::lifecycle::bootstrap::questions::{
    answer as _, consider as _, offer as _, survey as _,
};
use raftcache::server::lifecycle::bootstrap::{
    Founder as _, Shared as _, decision as _, holdings as _, name as _, questions as _,
};
use raftcache::server::lifecycle::founding::decision::{
    Answer as _, Decision as _, Failure as _, Holdings as _, Own as _, Review as _, agrees as _,
    decide as _, first_present as _, review as _,
};
use raftcache::server::lifecycle::founding::name::choose as _;
use raftcache::server::lifecycle::founding::questions::{
    answer as _, consider as _, offer as _, survey as _,
};
use raftcache::server::lifecycle::founding::{
    Founder as _, Shared as _, decision as _, holdings as _, name as _, questions as _,
};
use raftcache::server::lifecycle::from_backup::{await_old_members as _, found_cluster as _};
use raftcache::server::lifecycle::invitation::{
    Shared as _, answer as _, note_claim as _, probe as _,
};
use raftcache::server::lifecycle::join::{
    Joiner as _, MembershipStatus as _, PROBE_TIMEOUT as _, find_peer_address as _,
    first_release_status as _, speaks_resp as _,
};
use raftcache::server::lifecycle::old_members::{Survivor as _, ask as _, find as _, list as _};
use raftcache::server::lifecycle::rebuild::{
    ask_while_running as _, mark as _, open as _, open_or_rebuild as _,
};
use raftcache::server::lifecycle::rebuild_approval::{answer as _, ask as _, has_left as _};
use raftcache::server::lifecycle::start::{
    Started as _, first_ring as _, found as _, is_only_member as _, is_pristine as _,
    is_unused as _, open as _, stored_identity as _,
};
use raftcache::server::lifecycle::{
    bootstrap as _, founding as _, from_backup as _, invitation as _, join as _, old_members as _,
    rebuild as _, rebuild_approval as _, start as _,
};
use raftcache::server::links::Link as _;
use raftcache::server::listen::{
    accept as _, bind as _, exposure as _, fill_in_port as _, keep_alive as _,
    limit_connections as _, listen as _, open as _,
};
use raftcache::server::logging::{dropped_lines as _, finish as _, start as _, use_json as _};
use raftcache::server::memory::{machine_limit as _, system_bytes as _};
use raftcache::server::modes::restrict as _;
use raftcache::server::offline::history::ListHistory as _;
use raftcache::server::offline::key_reset::{NAME as _, NewNodeKey as _};
use raftcache::server::offline::password_reset::{
    NAME as _, ResetPassword as _, propose_note as _,
};
use raftcache::server::offline::restore::{Recover as _, Restore as _};
use raftcache::server::offline::rewind::Rewind as _;
use raftcache::server::offline::{
    Command as _, CommandLine as _, history as _, key_reset as _, password_reset as _,
    restore as _, rewind as _,
};
use raftcache::server::old_data::{
    INVITED as _, LEAVING as _, REBUILT as _, announce as _, count_within as _,
    keys_set_aside as _, may_remain as _, move_aside as _, names_in as _, put_aside as _,
    unexpected_file as _,
};
use raftcache::server::old_members::{Survivor as _, ask as _, find as _, list as _};
use raftcache::server::os::{
    DiskSpace as _, HANGUP as _, HOME_VARIABLE as _, Interrupts as _, Lock as _,
    REFUSAL_DELAY as _, Readers as _, SHORT_READ_EMPTIES_SOCKET as _, User as _, ask_to_stop as _,
    boot_id as _, create_new as _, create_private_dir as _, file_calls as _, interrupts as _,
    is_clock_synchronised as _, is_open_here_only as _, is_standard_output as _,
    limit_unacknowledged as _, lower_priority as _, machine_memory_bytes as _, make_stoppable as _,
    mapped_bytes as _, now as _, processor_times as _, raise_descriptor_limit as _,
    random_key as _, random_u128 as _, release_pages as _, release_spare_capacity as _,
    remove_file as _, rename as _, resident_bytes as _, return_free_memory as _,
    return_freed_blocks as _, sort_freed_memory as _, stop_signal as _, string_from_bytes as _,
    supervise as _, survive_signals as _, sync_backup as _, sync_backup_directory as _,
    sync_directory as _, thread_time as _, try_lock as _, user_and_group as _, write_all_at as _,
};
use raftcache::server::own_requests::OwnRequests as _;
use raftcache::server::password_reset::{NAME as _, ResetPassword as _, propose_note as _};
use raftcache::server::peer_auth::accept::{
    NO_COMMON_KEY as _, NOT_A_MEMBER as _, Opening as _, check as _, greet as _, open as _,
};
use raftcache::server::peer_auth::access::Access as _;
use raftcache::server::peer_auth::enrol::{
    admit as _, apply as _, check_caller as _, log_in as _, wait_for_turn as _,
};
use raftcache::server::peer_auth::handshake::{
    Conversation as _, Stream as _, aside as _, denied as _, out_of_turn as _, within as _,
};
use raftcache::server::peer_auth::key_file::{KeyFile as _, NAME as _};
use raftcache::server::peer_auth::key_rotation::run as _;
use raftcache::server::peer_auth::{
    accept as _, access as _, enrol as _, handshake as _, key_file as _, key_rotation as _,
};
use raftcache::server::peers::auth::accept::{
    NO_COMMON_KEY as _, NOT_A_MEMBER as _, Opening as _, check as _, greet as _, open as _,
};
use raftcache::server::peers::auth::access::Access as _;
use raftcache::server::peers::auth::enrol::{
    admit as _, apply as _, check_caller as _, log_in as _, wait_for_turn as _,
};
use raftcache::server::peers::auth::handshake::{
    Conversation as _, Stream as _, aside as _, denied as _, out_of_turn as _, within as _,
};
use raftcache::server::peers::auth::key_rotation::run as _;
use raftcache::server::peers::auth::{
    accept as _, access as _, enrol as _, handshake as _, key_rotation as _,
};
use raftcache::server::peers::dial::{
    DialError as _, Opened as _, TlsProblem as _, configure_socket as _, dial as _,
    explain_failure as _, open as _,
};
use raftcache::server::peers::incoming::{CloseRequest as _, accept as _};
use raftcache::server::peers::outgoing::Link as _;
use raftcache::server::peers::sockets::Sockets as _;
use raftcache::server::peers::{
    Peers as _, auth as _, dial as _, incoming as _, outgoing as _, sockets as _,
};
use raftcache::server::queues::disk_reports::{Report as _, Reports as _};
use raftcache::server::queues::inbox::Inbox as _;
use raftcache::server::queues::own_requests::OwnRequests as _;
use raftcache::server::queues::{disk_reports as _, inbox as _, own_requests as _};
use raftcache::server::rebuild::{
    ask_while_running as _, mark as _, open as _, open_or_rebuild as _,
};
use raftcache::server::reception::{
    NO_COMMON_KEY as _, NOT_A_MEMBER as _, Opening as _, check as _, greet as _, open as _,
};
use raftcache::server::reports::{Report as _, Reports as _};
use raftcache::server::restore::{Recover as _, Restore as _};
use raftcache::server::seed::{await_old_members as _, found_cluster as _};
use raftcache::server::start::{
    Started as _, first_ring as _, found as _, is_only_member as _, is_pristine as _,
    is_unused as _, open as _, stored_identity as _,
};
use raftcache::server::system::allocator::Allocator as _;
use raftcache::server::system::listen::{
    accept as _, bind as _, exposure as _, fill_in_port as _, keep_alive as _,
    limit_connections as _, listen as _, open as _,
};
use raftcache::server::system::logging::{
    dropped_lines as _, finish as _, start as _, use_json as _,
};
use raftcache::server::system::memory::{machine_limit as _, system_bytes as _};
use raftcache::server::system::os::{
    DiskSpace as _, HANGUP as _, HOME_VARIABLE as _, Interrupts as _, Lock as _,
    REFUSAL_DELAY as _, Readers as _, SHORT_READ_EMPTIES_SOCKET as _, User as _, ask_to_stop as _,
    boot_id as _, create_new as _, create_private_dir as _, file_calls as _, interrupts as _,
    is_clock_synchronised as _, is_open_here_only as _, is_standard_output as _,
    limit_unacknowledged as _, lower_priority as _, machine_memory_bytes as _, make_stoppable as _,
    mapped_bytes as _, now as _, processor_times as _, raise_descriptor_limit as _,
    random_key as _, random_u128 as _, release_pages as _, release_spare_capacity as _,
    remove_file as _, rename as _, resident_bytes as _, return_free_memory as _,
    return_freed_blocks as _, sort_freed_memory as _, stop_signal as _, string_from_bytes as _,
    supervise as _, survive_signals as _, sync_backup as _, sync_backup_directory as _,
    sync_directory as _, thread_time as _, try_lock as _, user_and_group as _, write_all_at as _,
};
use raftcache::server::system::panics::{
    abort_process as _, explain_in_log as _, spawn_planted as _,
};
use raftcache::server::system::platform::{
    file_calls as _, machine_memory_bytes as _, now as _, random_key as _, random_u128 as _,
    return_freed_blocks as _, sort_freed_memory as _,
};
use raftcache::server::system::{
    allocator as _, listen as _, logging as _, memory as _, os as _, panics as _, platform as _,
};
use raftcache::server::turn_timer::TurnTimer as _;
use raftcache::server::{
    Flags as _, ServerConfig as _, Settings as _, StartError as _, access as _, admission as _,
    allocator as _, clients as _, clock_file as _, commands as _, config as _, consent as _,
    conversation as _, courier as _, credentials as _, dial as _, discard as _, disk as _,
    event_loop as _, evidence_file as _, founding as _, front_ends as _, inbox as _, incoming as _,
    invitation as _, join as _, journal as _, key_file as _, key_reset as _, lifecycle as _,
    links as _, listen as _, logging as _, memory as _, modes as _, offline as _, old_data as _,
    old_members as _, os as _, own_requests as _, password_reset as _, peer_auth as _, peers as _,
    queues as _, rebuild as _, reception as _, reports as _, restore as _, run as _, run_with as _,
    seed as _, start as _, system as _, turn_timer as _,
};
use raftcache::storage::backup::{
    Backup as _, Founder as _, InitialMember as _, SEED as _, UNFINISHED_SEED as _,
    check_kind as _, explain as _, first_index as _, found as _, head_of as _, open as _,
    plant as _, plant_journal as _,
};
use raftcache::storage::gathering::Gathering as _;
use raftcache::storage::history::{
    FOLDER as _, History as _, Moment as _, Replay as _, RewindError as _, is_part_of_history as _,
};
use raftcache::storage::journal::{JournalJob as _, JournalWorker as _};
use raftcache::storage::open::{
    FIRST_USER_INDEX as _, Founding as _, Opened as _, adopt as _, open as _, open_with_voters as _,
};
use raftcache::storage::snapshots::{SnapshotConfig as _, SnapshotWorker as _, restore as _};
use raftcache::storage::{
    Founding as _, Gathering as _, JournalFeed as _, JournalJob as _, JournalWorker as _,
    Opened as _, SnapshotConfig as _, SnapshotWorker as _, adopt as _, backup as _, gathering as _,
    history as _, journal as _, open as _, open_with_voters as _, restore as _, snapshots as _,
};
use raftcache::tls::{
    Authority as _, FIRST_BYTE as _, Holder as _, Issued as _, NODE_MARK as _,
    SavedCertificate as _, Session as _, Tls as _, TlsError as _, TlsFlags as _, TlsMode as _,
    Trust as _, WARNING_DAYS as _, explain as _,
};
use raftcache::units::{Error as _, bytes as _, duration as _};
use raftcache::wal::disk::{
    Disk as _, DiskFile as _, StdDisk as _, StdFile as _, SystemCalls as _,
};
use raftcache::wal::identity::Identity as _;
use raftcache::wal::snapshot_file::{
    BLOCK_LIMIT_BYTES as _, SnapshotReader as _, SnapshotReceiver as _, SnapshotWriter as _,
    id as _, name as _, read as _,
};
use raftcache::wal::stream::Stream as _;
use raftcache::wal::{
    Config as _, Disk as _, DiskFile as _, Identity as _, KeptSnapshots as _, REBUILD as _,
    Result as _, SECTOR_BYTES as _, SnapshotReader as _, SnapshotReceiver as _,
    SnapshotWriter as _, StdDisk as _, SystemCalls as _, Wal as _, WalError as _, disk as _,
    identity as _, snapshot_file as _, stream as _,
};
use raftcache::{
    acl as _, address as _, client as _, collection as _, command_line as _, encoding as _,
    format as _, frontend as _, fsm as _, group as _, isolated_interpreter as _, lifecycle as _,
    mutants as _, os as _, protocol as _, raft as _, request as _, router as _, server as _,
    storage as _, tls as _, units as _, wal as _,
};
