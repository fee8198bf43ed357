//! The API of `raftcache::request` in version 0.2, with the types that it names.

use std::borrow::Cow;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use raftcache::encoding::{Malformed, Reader, Wire};
use raftcache::format::{Format, Program};
use raftcache::request::decimal::Decimal;
use raftcache::request::declaration::{Extent, KeySpec};
use raftcache::request::expected::{self, Few};
use raftcache::request::glob::Pattern;
use raftcache::request::operation::{self, Code, Definition, Scope, Stored, ValueType};
use raftcache::request::security::{self, KeyAccess, LoginMode, PasswordHash, Rule, Target};
use raftcache::request::syntax::{self, CommandError, TimeUnit};
use raftcache::request::{
    self, Access, Answer, Availability, BackupChunk, BackupStep, Batch, Category, Command,
    Condition, Consistency, Declaration, ElectionTimeout, ErrorKind, EvictionOrder, EvictionPolicy,
    Expected, Expiry, Failure, Guard, Health, Item, Key, Many, MemberInfo, MemoryChange,
    MemoryLimit, MemoryValues, Only, Operation, Packer, Password, RebuildReason, Replica, Reply,
    Request, RoleName, Security, SecurityChange, SessionStamp, SettingsChange, Status, Test, Ttl,
    Upgrade, Value, Verb, Version, eviction, many,
};

use super::any;

reexports! {
    answer { Answer, Failure, Item, Ttl }
    command { Command, Condition, Expiry, Key, Only, Test }
    declaration { Access, Category, Declaration }
    eviction { EvictionOrder, EvictionPolicy, MemoryChange, MemoryLimit, MemoryValues }
    expected { Expected }
    many { Many, Packer, Verb }
    operation { Operation }
    security { Password, Security, SecurityChange }
    settings { ElectionTimeout, SettingsChange }
    value { Value }
}

type StoredBytes = Stored<Bytes>;
type Functions = operation::Functions<u64>;

structs! {
    Item { value: Bytes, version: u64 }
    BackupChunk { size_bytes: u64, bytes: Bytes }
    Guard { key: Key, version: u64 }
    Batch { guards: Vec<Guard>, commands: Vec<Command> }
    Test { key: Key, condition: Condition }
    Declaration {
        name: &'static str, arity: i32, categories: &'static [Category], keys: &'static [KeySpec],
        summary: &'static str,
    }
    Access { 0: &'static [&'static str] }
    KeySpec {
        first: usize, extent: Extent, access: Access,
        without_options: Option<(&'static [&'static str], Access)>,
    }
    MemoryLimit { bytes: u64, eviction: EvictionPolicy }
    MemoryValues { bytes: Option<u64>, eviction: EvictionPolicy }
    MemoryChange { bytes: Option<u64>, eviction: Option<EvictionPolicy> }
    Expected { db: u8, names: Few<&[u8]> }
    Health {
        silent_members: Vec<String>, replicas: Vec<Replica>, tolerated_failures: Option<usize>,
    }
    Replica { client_address: String, durable: u64 }
    Key { db: u8, name: Bytes }
    SessionStamp { session: u64, sequence: u64 }
    MemberInfo {
        name: String, node: u128, peer_address: String, client_address: String, voter: bool,
        leader: bool, durable: Option<u64>,
    }
    Version { program: Program, format: Format }
    Upgrade { from: Format, to: Format }
    Status {
        name: String, node: u128, cluster: u128, role: RoleName, leader: Option<String>, term: u64,
        last: u64, durable: u64, commit: u64, applied: u64, log_bytes: u64, keys: u64,
        memory_bytes: u64, memory_limit_bytes: u64, state_hash: u64, log_time_ms: u64,
        clock_offset_ms: i64, members: Vec<MemberInfo>, warnings: Vec<String>,
    }
    KeyAccess { read: bool, write: bool }
    Password { 0: Bytes }
    PasswordHash { 0: [u8; 32] }
    SettingsChange { memory: MemoryChange, election_timeout: Option<ElectionTimeout> }
    CommandError { 0: Cow<'static, str> }
    TimeUnit { unit_ms: i64, absolute: bool }
    Definition {
        declaration: Declaration, usage: &'static str, id: (ValueType, u8), format: Format,
        scans_values: bool, code: &'static dyn Code,
    }
    Scope {
        now_ms: u64, keys: Vec<Option<Stored<&[u8]>>>, writes: Vec<(usize, Option<Stored<Bytes>>)>,
    }
    Format { 0: u8 }
    Program { version: String, reads: Format }
    Malformed { 0: &'static str }
    StoredBytes { value: Bytes, deadline_ms: Option<u64> }
    Functions {
        parse: fn(&[Bytes]) -> Result<u64, CommandError>, growth_bytes: Option<fn(&u64) -> u32>,
        apply: fn(u64, &mut Scope) -> Result<Value, CommandError>,
    }
}

enums! {
    Answer {
        Done, Stored { version: u64 }, NotStored { version: u64 }, Item(Option<Item>), Integer(i64),
        Ttl(Ttl), Names { cursor: u64, names: Vec<Bytes> }, Nested(Option<Vec<Answer>>),
        Failed(Failure), Value(Value),
    }
    Ttl { Absent, Never, Ms(u64) }
    Failure { NotAnInteger, Overflow, InvalidExpiry, NotAFloat, TooLong, TooMuch, NoSuchKey }
    BackupStep { Begin, Read(u64), Finish }
    Condition {
        Always, IfAbsent, IfPresent, IfValue(Bytes), IfVersion(u64), UnlessValue(Bytes),
        IfDigest(u64), UnlessDigest(u64),
    }
    Command {
        Get(Key), Exists(Key), Ttl(Key), Count { db: u8 }, CountExpiring { db: u8 },
        Set { key: Key, value: Bytes, expiry: Expiry, condition: Condition }, Delete(Key),
        Expire { key: Key, expiry: Expiry }, Increment { key: Key, by: i64 },
        Clear { db: Option<u8> }, Deadline(Key),
        Scan { db: u8, cursor: u64, count: u32, pattern: Option<Bytes> },
        Append { key: Key, value: Bytes }, SetRange { key: Key, offset: u32, value: Bytes },
        IncrementFloat { key: Key, by: Bytes }, ExpireOnly { key: Key, expiry: Expiry, only: Only },
        Rename { from: Key, to: Key, replace: bool }, Copy { from: Key, to: Key, replace: bool },
        When { tests: Vec<Test>, then: Vec<Command> },
        Chain { tests: Vec<Test>, then: Vec<Command> }, Operation(Operation), Many(Many),
    }
    Only { IfNone, IfAny, IfLater, IfEarlier, IfAnyAndEarlier }
    Category {
        Keyspace, Read, Write, String, Admin, Fast, Slow, Blocking, Dangerous, Connection,
        Transaction, Scripting, Set, SortedSet, List, Hash, Bitmap, HyperLogLog, Geo, Stream,
        PubSub,
    }
    Extent { Fixed(usize), Rest { step: usize }, Counted { step: usize } }
    ErrorKind {
        Invalid, NoLeader, Unknown, OutOfMemory, DiskFull, Busy, SessionExpired, Refused,
        NotServing, NoAuth, WrongPassword, NoPermission,
    }
    EvictionPolicy {
        NoEviction, AllKeysLru, AllKeysLfu, AllKeysRandom, VolatileLru, VolatileLfu, VolatileRandom,
        VolatileTtl,
    }
    EvictionOrder { Lru, Lfu, Random, Ttl }
    Availability { Serving, Interrupted, Loading, NoLeader, NotServing }
    Expiry { Never, Keep, AfterMs(u64), AtMs(u64), LaterMs(i64) }
    Verb { Get, Exists, Delete, Set }
    Consistency { Linearizable, Stale }
    Request {
        Ping, Run { batch: Batch, consistency: Consistency, session: Option<SessionStamp> },
        OpenSession, Join { name: String, peer_address: String }, Leave { name: String }, Members,
        Transfer { to: Option<String> }, Status,
        AwaitDurable { others: u32, own: bool, within: Duration }, Usage(Key), Version,
        Upgrade { check: bool }, Login { user: String, password: Password }, Security,
        Secure(SecurityChange), Replace { old: String, peer_address: String },
        Found { without: Vec<String> }, Backup(BackupStep),
        Rebuild { name: String, reason: RebuildReason }, Configure(SettingsChange),
    }
    RebuildReason { Unwanted(u128), Unusable, Damaged }
    Reply {
        Pong, Done, Answers(Vec<Answer>), GuardFailed, SessionOpened { session: u64 },
        Members(Vec<MemberInfo>), Status(Box<Status>), Error(ErrorKind, String),
        Version(Box<Version>), Upgrade(Upgrade), Security(Box<Security>), Backup(Box<BackupChunk>),
    }
    RoleName { Follower, Candidate, Leader, Learner, Joining }
    Target { All, Category(Category), Command(String) }
    Rule {
        Enable(bool), Reset, NoPassword, ResetPasswords, AddPassword(PasswordHash),
        RemovePassword(PasswordHash), Keys(KeyAccess, Bytes), ResetKeys, Channels(Bytes),
        ResetChannels, Commands(bool, Target),
    }
    SecurityChange {
        SetUser { name: String, rules: Vec<Rule> }, DeleteUsers(Vec<String>),
        OfferPassword(PasswordHash), RequirePassword, NewNodeKey, RequireTls(bool),
    }
    LoginMode { Open, Optional, Required }
    Value {
        Null, Integer(i64), Double(String), Bytes(Bytes), Status(String), Error(String),
        List(Vec<Value>), Set(Vec<Value>), Map(Vec<(Value, Value)>),
    }
    ValueType { String }
}

implements! {
    [Debug] { Expected, Packer, Scope }
    [Debug + Clone] { Reader }
    [Debug + Clone + Eq] {
        Answer, Item, BackupChunk, Guard, Batch, Condition, Command, Test, Health, Replica, Key,
        Many, Request, Reply, MemberInfo, Version, Status, Operation, Target, Rule, Password,
        SecurityChange, CommandError, Value, Program,
    }
    [Debug + Copy] { KeySpec }
    [Debug + Copy + Eq] {
        Ttl, Failure, BackupStep, Only, Decimal, Declaration, Category, Access, Extent, ErrorKind,
        EvictionPolicy, MemoryLimit, MemoryValues, MemoryChange, EvictionOrder, Availability,
        Expiry, Verb, SessionStamp, Consistency, RebuildReason, RoleName, Upgrade, KeyAccess,
        PasswordHash, LoginMode, Security, ElectionTimeout, SettingsChange, TimeUnit, ValueType,
        Format, Malformed,
    }
    [Debug + Eq] { Definition }
    [Default] {
        BackupChunk, Batch, EvictionPolicy, MemoryLimit, MemoryChange, Expected, Availability,
        Health, Consistency, RoleName, Status, LoginMode, Security, SettingsChange, Format,
    }
    [Display] { Decimal, MemoryValues, Rule, SecurityChange, Format }
    [Hash] { ErrorKind, Key }
    [Ord] { Key, Format }
    [Wire] {
        Answer, Failure, BackupStep, BackupChunk, Guard, Condition, Command, Only, Test, Category,
        ErrorKind, EvictionPolicy, MemoryValues, MemoryChange, Key, Expiry, Verb, Many,
        SessionStamp, RebuildReason, Operation, KeyAccess, Target, Rule, PasswordHash,
        SecurityChange, LoginMode, Security, ElectionTimeout, SettingsChange, Value,
    }
    [std::error::Error] { Failure, CommandError, Malformed }
    [Debug + Copy + Eq] { Stored<&[u8]> }
    [Code] { Functions }
    [From<Access>] { KeyAccess }
    [From<MemoryChange>] { SettingsChange }
    [From<&'static str> + From<String>] { CommandError }
}

constants! {
    Decimal = Decimal::ZERO;
    Access = Access::INSPECT, Access::READ, Access::MODIFY, Access::UPDATE, Access::EXTEND,
        Access::REPLACE, Access::CREATE, Access::TAKE, Access::DELETE, Access::DELETE_IF;
    KeyAccess = KeyAccess::INSPECT, KeyAccess::READ, KeyAccess::WRITE, KeyAccess::ALL;
    &str = Rule::UNKNOWN_NAME;
    [Rule; 4] = Rule::FULL_ACCESS;
    RangeInclusive<u32> = ElectionTimeout::RANGE_MS;
    usize = request::FORMAT_1_PARTS;
    usize = request::MAX_PARTS;
    usize = request::bytes::LIST_LIMIT;
    u64 = request::SMALLEST_MEMORY_BYTES, eviction::SMALLEST_MEMORY_BYTES;
    usize = expected::MOST;
    u8 = request::DATABASES, request::command::DATABASES;
    usize = many::MAX_KEYS;
    &str = request::TOO_LARGE_TO_SEND;
    Malformed = operation::UNKNOWN;
    Malformed = operation::INVALID;
    &str = security::DEFAULT_USER;
    usize = security::MAX_PASSWORD_BYTES;
    CommandError = syntax::SYNTAX;
    CommandError = syntax::NOT_AN_INTEGER;
    Format = Format::V1, Format::V2, Format::NEWEST;
}

functions! {
    Answer::size_bytes(&Answer) -> usize;
    Batch::of(Command) -> Batch;
    Batch::all(Vec<Command>) -> Batch;
    Batch::size_bytes(&Batch) -> usize;
    Batch::work(&Batch) -> usize;
    Batch::format(&Batch) -> Format;
    Batch::parts(&Batch) -> usize;
    Batch::many(&Batch) -> Option<&Many>;
    Batch::is_write(&Batch) -> bool;
    Command::set(Key, &'static str) -> Command;
    Command::next_of(&Many, &mut usize) -> Option<Command>;
    Command::nests_many(&Command) -> bool;
    Command::is_write(&Command) -> bool;
    Command::name(&Command) -> &'static str;
    Command::format(&Command) -> Format;
    Command::database(&Command) -> Option<u8>;
    Command::steps(&Command) -> &[Command];
    Command::parts(&Command) -> usize;
    Command::work(&Command) -> usize;
    Command::size_bytes(&Command) -> usize;
    Condition::hashes(&Condition) -> bool;
    Decimal::parse(&[u8]) -> Option<Decimal>;
    Decimal::checked_add(Decimal, Decimal) -> Option<Decimal>;
    Declaration::fits(&Declaration, usize) -> bool;
    Declaration::is_in(&Declaration, Category) -> bool;
    Category::name(Category) -> &'static str;
    Category::find(&[u8]) -> Option<Category>;
    Access::reads(Access) -> bool;
    Access::writes(Access) -> bool;
    Access::at(Access, usize) -> KeySpec;
    Access::several(Access, usize, usize) -> KeySpec;
    Access::rest(Access, usize, usize) -> KeySpec;
    Access::counted(Access, usize, usize) -> KeySpec;
    KeySpec::without(KeySpec, &'static [&'static str], Access) -> KeySpec;
    KeySpec::count(&KeySpec) -> Option<usize>;
    ErrorKind::name(ErrorKind) -> &'static str;
    ErrorKind::denial_word(ErrorKind) -> Option<&'static str>;
    ErrorKind::with_word(ErrorKind, &str) -> String;
    MemoryValues::changed(MemoryValues, MemoryChange) -> MemoryValues;
    EvictionPolicy::name(EvictionPolicy) -> &'static str;
    EvictionPolicy::find(&str) -> Option<EvictionPolicy>;
    EvictionPolicy::order(EvictionPolicy) -> Option<EvictionOrder>;
    EvictionPolicy::is_volatile(EvictionPolicy) -> bool;
    Expected::count(&Expected<'static>) -> usize;
    Pattern::matches(&mut Pattern<'static>, &[u8]) -> bool;
    Availability::error(Availability) -> Option<&'static str>;
    Key::new(&'static str) -> Key;
    Verb::words_per_key(Verb) -> usize;
    Packer::new(Verb, usize) -> Packer;
    Packer::words(&Packer) -> usize;
    Packer::size_bytes(&Packer) -> usize;
    Packer::push(&mut Packer, &[u8]);
    Packer::finish(Packer) -> Result<Many, Malformed>;
    Many::in_db(&Many, u8) -> Many;
    Many::with_stand_in(&Many, Bytes) -> Many;
    Many::verb(&Many) -> Verb;
    Many::db(&Many) -> u8;
    Many::list(&Many) -> &Bytes;
    Many::count(&Many) -> usize;
    Many::longest(&Many) -> [usize; 2];
    Many::common_prefix(&Many) -> &[u8];
    Many::content_bytes(&Many) -> usize;
    Request::size_bytes(&Request) -> usize;
    Request::name(&Request) -> &'static str;
    Request::format(&Request) -> Format;
    Request::run(Command) -> Request;
    Reply::too_large_to_answer(usize) -> Reply;
    Reply::size_bytes(&Reply) -> usize;
    RoleName::name(RoleName) -> &'static str;
    Operation::parse(u8, &[Bytes]) -> Result<Operation, CommandError>;
    Operation::from_parts((u8, u8), Vec<Key>, Bytes) -> Result<Operation, Malformed>;
    Operation::definition(&Operation) -> &'static Definition;
    Operation::keys(&Operation) -> &[Key];
    Operation::arguments(&Operation) -> &Bytes;
    Operation::is_write(&Operation) -> bool;
    Operation::growth_bytes(&Operation) -> Option<u64>;
    Operation::apply(&Operation, &mut Scope) -> Result<Value, CommandError>;
    KeyAccess::with(KeyAccess, KeyAccess) -> KeyAccess;
    Target::includes(&Target, &Declaration) -> bool;
    Rule::parse(&[u8]) -> Result<Option<Rule>, &'static str>;
    Rule::check(&Rule) -> Result<(), &'static str>;
    Rule::to_word(&Rule) -> Vec<u8>;
    Password::of_file(&[u8]) -> Password;
    Password::is_valid(&Password) -> bool;
    PasswordHash::of(&[u8]) -> PasswordHash;
    PasswordHash::from_hex(&[u8]) -> Option<PasswordHash>;
    PasswordHash::to_hex(PasswordHash) -> String;
    PasswordHash::fingerprint(PasswordHash) -> u64;
    SecurityChange::administrator(&str, PasswordHash) -> SecurityChange;
    SecurityChange::size_bytes(&SecurityChange) -> usize;
    LoginMode::name(LoginMode) -> &'static str;
    ElectionTimeout::from_millis(u32) -> Option<ElectionTimeout>;
    ElectionTimeout::millis(ElectionTimeout) -> u32;
    ElectionTimeout::duration(ElectionTimeout) -> Duration;
    SettingsChange::followed_by(SettingsChange, SettingsChange) -> SettingsChange;
    TimeUnit::of(&[u8]) -> Option<TimeUnit>;
    TimeUnit::expiry(TimeUnit, &[u8], &str) -> Result<Expiry, CommandError>;
    TimeUnit::positive(TimeUnit, &[u8], &str) -> Result<Expiry, CommandError>;
    Value::text(&Value) -> Option<&[u8]>;
    Value::size_bytes(&Value) -> usize;
    ValueType::name(ValueType) -> &'static str;
    Definition::encoded_id(&Definition) -> (u8, u8);
    Scope::deadline_ms(&Scope<'static>, usize) -> Option<u64>;
    Scope::new_deadline_ms(&Scope<'static>, usize, Expiry) -> Result<Option<u64>, Failure>;
    Scope::set(&mut Scope<'static>, usize, &'static str, Option<u64>);
    Scope::delete(&mut Scope<'static>, usize);
    request::max_answer_bytes(Format) -> usize;
    request::bytes::encode_request(&mut Vec<u8>, &Request);
    request::bytes::decode_request(&mut Reader) -> Result<Request, Malformed>;
    request::bytes::encode_stamp(&mut Vec<u8>, SessionStamp);
    request::bytes::decode_stamp(&mut Reader) -> Result<SessionStamp, Malformed>;
    request::bytes::encode_batch(&mut Vec<u8>, &Batch);
    request::bytes::decode_batch(&mut Reader) -> Result<Batch, Malformed>;
    operation::find(&[u8]) -> Option<&'static Definition>;
    syntax::wrong_arity(&str) -> CommandError;
    syntax::failed(&str, Failure) -> CommandError;
    request::bytes::encode_reply(&mut Vec<u8>, &Reply);
    request::bytes::decode_reply(&mut Reader) -> Result<Reply, Malformed>;
    Format::readers(Format) -> &'static str;
    Format::decode(&mut Reader) -> Result<Format, Malformed>;
    Program::current() -> Program;
    Program::first() -> Program;
    Program::explain_too_old(&Program, &str, Format) -> Option<String>;
    Program::encode(&Program, &mut Vec<u8>);
    Program::decode(&mut Reader) -> Result<Program, Malformed>;
    Reader::new(Bytes) -> Reader;
    Reader::remaining(&Reader) -> usize;
    Reader::u8(&mut Reader) -> Result<u8, Malformed>;
    Reader::u32(&mut Reader) -> Result<u32, Malformed>;
    Reader::u64(&mut Reader) -> Result<u64, Malformed>;
    Reader::i64(&mut Reader) -> Result<i64, Malformed>;
    Reader::u128(&mut Reader) -> Result<u128, Malformed>;
    Reader::i128(&mut Reader) -> Result<i128, Malformed>;
    Reader::bool(&mut Reader) -> Result<bool, Malformed>;
    Reader::take(&mut Reader, usize) -> Result<Bytes, Malformed>;
    Reader::bytes(&mut Reader) -> Result<Bytes, Malformed>;
    Reader::string(&mut Reader) -> Result<String, Malformed>;
    Reader::count(&mut Reader, usize) -> Result<usize, Malformed>;
    Reader::finish(Reader) -> Result<(), Malformed>;
}

// These lists grow with their enums, so their lengths are left open.
const _: &[(Category, &str)] = &Category::ALL;
const _: &[ErrorKind] = &ErrorKind::ALL;
const _: &[EvictionPolicy] = &EvictionPolicy::ALL;

// These methods can be called in a constant.
const _: [KeySpec; 4] = [
    Access::READ.at(1).without(&[], Access::READ),
    Access::READ.several(1, 2),
    Access::READ.rest(1, 1),
    Access::READ.counted(1, 1),
];

// `Security` is not exhaustive, so a program can read its fields but can't list them all.
const _: fn(Security) = |security| {
    let _: LoginMode = security.login;
    let _: [u64; 3] =
        [security.anonymous_clients, security.anonymous_requests, security.failed_logins];
    let _: (bool, Option<i64>) = (security.requires_tls, security.certificate_days_left);
};

// These functions are generic, return an iterator, or have named lifetimes.
const _: fn(&Command, &Many, &Operation, &[u8]) = |command, many, operation, word| {
    let _: [Key; 3] = [Key::new(any::<String>()), Key::new(word.to_vec()), Key::new(Bytes::new())];
    let _: Command = Command::set(any::<Key>(), any::<Vec<u8>>());
    let (mut keys, mut values, mut conditions) = (Vec::new(), Vec::new(), Vec::new());
    command.each_key(&mut |key| keys.push(key));
    command.each_value(&mut |value| values.push(value));
    command.each_condition(&mut |key, condition| conditions.push((key, condition)));
    let _: (&Key, &Bytes, (&Key, &Condition)) = (keys[0], values[0], conditions[0]);
    let _: Option<Command> = Command::all_of(many).next();
    let _: Option<(usize, Access)> = any::<&Declaration>().keys_of(1_usize, |_: usize| word).next();
    let _: Expected = Expected::new([(0_u8, word)].into_iter());
    let _: Pattern = Pattern::new(word);
    let _: Result<Many, Malformed> = Many::new(Verb::Get, 0_u8, [word].into_iter());
    let _: Option<(&[u8], &[u8])> = many.next_key(&mut 0_usize);
    let _: Option<&'static Definition> = operation::definitions().next();
    let _: Option<(&Key, Access)> = operation.accesses().next();
    let _: Option<&'static [u8]> = any::<Scope<'static>>().value(0_usize);
    let _: Option<&Value> = any::<&Value>().elements().next();
};

// A program can implement `Code` with these methods alone.
const _: &dyn Code = {
    struct Own;
    impl Code for Own {
        fn parse(&self, _: &[Bytes]) -> Result<Bytes, CommandError> {
            any()
        }
        fn grows(&self) -> bool {
            any()
        }
        fn check(&self, _: &Bytes) -> Result<u64, Malformed> {
            any()
        }
        fn apply(&self, _: &Bytes, _: &mut Scope) -> Result<Value, CommandError> {
            any()
        }
    }
    &Own
};
