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
use raftcache::encoding::{
    Arena as _, Malformed as _, Reader as _, Wire as _, WireEnum as _, digest as _,
    encode_around as _, parse_i64 as _, put_bytes as _,
};
use raftcache::format::{
    DEBUG_BUILD_WARNING as _, Feature as _, Format as _, IS_DEBUG_BUILD as _, LONG_VERSION as _,
    Program as _, Secret as _, VERSION as _,
};
use raftcache::mutants::{ALL as _, Mutant as _, any as _, on as _, read_choice as _};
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
use raftcache::protocol::plain_lines::{Finding as _, LineScanner as _, PlainLines as _};
use raftcache::protocol::resp::{REDIS_VERSION as _, RespCodec as _, find_declaration as _};
use raftcache::protocol::slow_log::{
    LatencyEvent as _, LatencySettings as _, SlowLog as _, SlowRequest as _,
};
use raftcache::protocol::text::TextCodec as _;
use raftcache::protocol::{
    CloseReason as _, Codec as _, Decoded as _, Limits as _, Protocol as _, ProtocolError as _,
    Recognition as _, binary as _, calls as _, denial_log as _, http as _, node_context as _,
    plain_lines as _, recognise as _, resp as _, slow_log as _, text as _,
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
use raftcache::tls::{
    Authority as _, FIRST_BYTE as _, Holder as _, Issued as _, NODE_MARK as _,
    SavedCertificate as _, Session as _, Tls as _, TlsError as _, TlsFlags as _, TlsMode as _,
    Trust as _, WARNING_DAYS as _, explain as _,
};
use raftcache::units::{Error as _, bytes as _, duration as _};
use raftcache::{
    acl as _, address as _, client as _, collection as _, encoding as _, format as _, mutants as _,
    protocol as _, request as _, tls as _, units as _,
};
