//! The API that version 0.3 has added, with the types that it names.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Debug, Display};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use raftcache::acl::{Denial, User};
use raftcache::client::{Client, Error, Subscription};
use raftcache::collection::Kind;
use raftcache::encoding::{Malformed, Wire};
use raftcache::format::Format;
use raftcache::protocol::Codec;
use raftcache::protocol::binary::{Awaited, BinaryCodec};
use raftcache::request::call::Unblock;
use raftcache::request::call::pubsub::{self, Changes, Topic, TopicKind};
use raftcache::request::declaration::{Extent, KeySpec};
use raftcache::request::event::{Event, Events, Push, SubscriberCounts};
use raftcache::request::notification::{self, Classes};
use raftcache::request::shards::{Change, Order};
use raftcache::request::syntax::{self, CommandError};
use raftcache::request::tracking::{Mode, Note, Tracked, Writer};
use raftcache::request::{
    self, Access, Answer, Availability, Call, Collection, Command, Consistency, Declaration,
    Encoding, Failure, Key, Problem, Reply, Request, Severity, Value,
};

use super::{any, resolves_to};

reexports! {
    answer { Collection, Encoding }
    call { Call }
}

structs! {
    Push { to: Arc<[u64]>, resp2: Bytes, resp3: Bytes, confirms: Option<u64> }
    SubscriberCounts {
        clients: u64, channels: u64, patterns: u64, shard_channels: u64, deliveries: u64,
    }
    Events { 0: Option<Vec<Event>> }
    Mode { redirect: Option<u64>, prefixes: BTreeSet<Bytes>, skips_own: bool }
    Tracked { clients: u64, keys: u64, items: u64, prefixes: u64 }
    Problem { severity: Severity, text: String, node: u128, peer: u128 }
}

enums! {
    Answer { Collection(Collection) }
    Availability { Unlisted }
    Awaited { Problems }
    Command {
        Call(Call),
        ScanKind { db: u8, cursor: u64, count: u32, pattern: Option<Bytes>, kind: Kind },
    }
    Extent { After(&'static str), Streams, AllButLast }
    Failure { WrongType }
    Reply { Problems(Vec<Problem>) }
    Request { Problems, Shards(Box<Order>) }
    Value { NullList, Packed(Bytes) }

    Encoding { Listpack, ListpackEx, Intset, Hashtable, Quicklist, Skiplist, Stream }
    Event {
        Changed(Key), Writer(Option<Writer>), Flushed(Option<u8>),
        Message { channel: Bytes, payload: Bytes, is_shard: bool },
        Subscriptions { run: u64, sequence: u64 }, RunEnded(u64), Gap, Stalled,
    }
    Kind { String, Hash, List, Set, SortedSet, Stream }
    Note { Mode(Option<Mode>), Read(u64, Option<Vec<Bytes>>), Replied(u64), Ended, Limit(usize) }
    Order { Change(Change), Report, Layout, Common, Owner(u64), Pick(u32), Copy(u64, u64) }
    Severity { Broken, Absent, Warning }
    TopicKind { Channel, Pattern, Shard }
    Unblock { Timeout, Error, Close }
    Writer { Connection(u64), Forward(u64) }
}

implements! {
    [Debug] { Subscription, Events, Note }
    [Debug + Clone + Eq] { Call, Event, Push, Mode, Problem, Order }
    [Debug + Copy + Eq] {
        Collection, Encoding, Kind, TopicKind, Unblock, SubscriberCounts, Classes, Writer, Tracked,
        Severity,
    }
    [Default] { Push, SubscriberCounts, Events, Classes, Mode, Tracked }
    [Display] { Classes }
    [Ord] { TopicKind, Problem, Severity }
    [Wire] { Call, Encoding, Kind, Unblock, Push, Problem, Severity, Order, Request, Reply, u128 }
    [From<Order> + From<Change>] { Request }
    [From<Denial>] { Reply, CommandError }
}

constants! {
    Format = Format::V3;
    &str = notification::SETTING;
    CommandError = syntax::WRONG_TYPE;
}

functions! {
    Call::declaration(&Call) -> &'static Declaration;
    Call::db(&Call) -> u8;
    Call::keys(&Call) -> &[(Key, Access)];
    Call::is_write(&Call) -> bool;
    Call::is_script(&Call) -> bool;
    Classes::parse(&[u8]) -> Option<Classes>;
    Classes::are_wanted(Classes, &Events) -> bool;
    Classes::notify(Classes, &mut Events, char, &'static str, &Key);
    Classes::notify_replaced(Classes, &mut Events, [Option<Kind>; 2], &Key);
    Codec::announced_bytes(&BinaryCodec) -> usize;
    Codec::encode_around(&mut BinaryCodec, usize, &mut BytesMut) -> Option<usize>;
    Codec::pushes_resp3(&BinaryCodec) -> Option<bool>;
    Codec::may_listen(&BinaryCodec, Option<&User>) -> bool;
    Events::count(&Events) -> usize;
    Kind::name(Kind) -> &'static str;
    Order::size_bytes(&Order) -> usize;
    Order::is_for_operators(&Order) -> bool;
    Problem::new([u128; 2], Severity, &str) -> Problem;
    Problem::concerns(&Problem, u128) -> bool;
    Value::unpacked(Value) -> Result<Value, Malformed>;
    Wire::decode_all(Bytes) -> Result<Call, Malformed>;
    pubsub::request_for(&Changes) -> Request;
    request::spare_voters(&[u128], &[Problem]) -> Option<usize>;
}

// This list grows with its enum, so its length is left open.
const _: &[Kind] = &Kind::ALL;

// These names are aliases.
const _: fn(Topic) -> (TopicKind, Bytes) = |topic| topic;
const _: fn(Changes) -> BTreeMap<Topic, bool> = |changes| changes;

// These methods can be called in a constant.
const _: [KeySpec; 3] =
    [Access::READ.all_but_last(1), Access::READ.after("store", 1), Access::READ.streams(1)];

// `Collection` is not exhaustive, so a program can read its fields but can't list them all.
const _: fn(Collection) = |collection| {
    let _: (Kind, Encoding) = (collection.kind, collection.encoding);
    let _: [u64; 2] = [collection.version, collection.memory_bytes];
};

// The generic functions accept both borrowed and owned arguments.
const _: fn(&mut Client, &mut Subscription, &[&str], &[Bytes]) =
    |client, messages, texts, bytes| {
        let _: [Result<Call, CommandError>; 2] =
            [Call::parse(0_u8, texts), Call::parse(0_u8, bytes)];
        resolves_to::<Result<Value, Error>>(client.run_call(0_u8, texts));
        resolves_to::<Result<Value, Error>>(client.run_call(0_u8, bytes));
        resolves_to::<Result<Value, Error>>(client.run_call_with(0_u8, texts, Consistency::Stale));
        resolves_to::<Result<Value, Error>>(client.run_call_with(0_u8, bytes, Consistency::Stale));
        resolves_to::<Result<Subscription, Error>>(any::<Client>().subscribe(texts));
        resolves_to::<Result<Subscription, Error>>(any::<Client>().subscribe(bytes));
        resolves_to::<Result<(Bytes, Bytes), Error>>(messages.receive());
        any::<&mut Events>().emit(any::<Event>);
    };

/// The items that the documentation hides keep their paths, even if their code moves.
#[expect(unused_imports, reason = "the check is that these paths resolve")]
mod hidden_paths {
    use raftcache::request::call::export::{Counts, Dialect, Writer};
    use raftcache::request::call::rdb::{Converter, Key, Record, libraries_in};
    use raftcache::request::shards::{
        CROSSSLOT, ELSEWHERE, FIRST_NAME, MAX_SHARDS, Map, Move, Node, Report, SLOTS, Shard,
        ShardId, Slots, Stage, Standing, answer, elsewhere, result_of, slot_of,
    };
}

#[test]
fn a_call_tells_its_keys_and_passes_through_its_encoding_unchanged() {
    let call = Call::parse(3, &["LMOVE", "from", "to", "LEFT", "RIGHT"]).unwrap();
    assert_eq!((call.declaration().name, call.db()), ("lmove", 3));
    assert!(call.is_write() && !call.is_script());
    assert!(call.keys().iter().map(|(key, _)| &key.name).eq(&["from", "to"]));
    assert_eq!(Call::decode_all(call.encoded().into()), Ok(call));
}

/// Strings have commands of their own, and names with `_` are only for the leader's entries.
#[test]
fn strings_and_internal_commands_are_no_calls() {
    assert!(Call::parse(0, &["SET", "key", "value"]).is_err());
    assert!(Call::parse(0, &["_getlibrary", "digest", "name"]).is_err());
}
