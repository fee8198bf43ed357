//! The API that version 0.4 has added, with the types that it names.

use std::fmt::Debug;
use std::path::Path;

use bytes::Bytes;
use raftcache::client::{TlsError, Trust};
use raftcache::encoding::Wire;
use raftcache::format::Format;
use raftcache::protocol::Codec;
use raftcache::protocol::binary::BinaryCodec;
use raftcache::protocol::node_context::NodeContext;
use raftcache::request::client_list::{ClientList, NamedClient};
use raftcache::request::event::{Event, Writer};
use raftcache::request::shards::{Change, Order, Slots, Testimony};
use raftcache::request::{Availability, Command, Key, Request, notification, tracking};
use raftcache::server::config::ClientFlags;

use super::any;

enums! {
    Availability { Lagging }
    Change { Doubt(Testimony), Pause(bool), Hold(u64, bool), Receipts(u64, Vec<u64>) }
    Command { Peek { key: Key, from: i64, to: i64 } }
    Event { Entry { index: u64, wall_ms: u64 } }
    Order {
        Survey(u128), Overview, Details, Relayed, Hold(u64, bool), CountKeys(u32), Keys(u32, u64),
        Clients(u128),
    }
    Writer { Request { connection: u64, number: u64 } }
}

implements! {
    [Debug + Clone + Eq] { ClientList, NamedClient }
    [Default] { ClientList }
    [Wire] { ClientList, NamedClient, Format }
}

constants! {
    Format = Format::V4;
    &str = notification::ALL_SHARDS;
}

functions! {
    ClientFlags::logs_json(&ClientFlags) -> bool;
    Codec::leave_slots(&mut BinaryCodec, &Slots, &mut dyn NodeContext) -> Option<Request>;
}

// This type has got a second path.
const _: fn(tracking::Writer) -> Writer = |writer| writer;

// These structs are not exhaustive, so a program can read their fields but can't list them all.
const _: fn(ClientList, NamedClient) = |list, client| {
    let _: (u32, Vec<NamedClient>) = (list.valid_ms, list.clients);
    let _: (u64, bool, String) = (client.id, client.is_subscriber, client.line);
};

// The generic function accepts both borrowed and owned paths.
const _: fn(&Path) = |path| {
    let _: Result<Trust, TlsError> = any::<Trust>().with_certificate(path, path);
    let _: Result<Trust, TlsError> = any::<Trust>().with_certificate(any::<String>(), "key.pem");
};

/// The items that the documentation hides, or that only our binaries use, keep their paths.
#[expect(unused_imports, reason = "the check is that these paths resolve")]
mod hidden_paths {
    use raftcache::request::call::ImportMode;
    use raftcache::request::shards::relink::{Candidate, Kinship, find_strangers, renewed};
    use raftcache::request::shards::{
        Details, Doubt, HOLD_MS, Health, Hold, MAX_SLOT_BYTES, Marks, Overview, Settings, SlotSize,
        Survey, UNREACHABLE,
    };
    use raftcache::server::config::variables::{warnings_of_client, warnings_of_node};
}

#[test]
fn reading_a_part_of_a_string_needs_format_4_and_keeps_its_encoding() {
    let peek = Command::Peek { key: Key::new("k"), from: 1, to: -1 };
    assert_eq!((peek.format(), peek.is_write()), (Format::V4, false));
    let released = b"\x19\0\x01\0\0\0k\x01\0\0\0\0\0\0\0\xff\xff\xff\xff\xff\xff\xff\xff";
    assert_eq!(peek.encoded(), released);
    assert_eq!(Command::decode_all(Bytes::from_static(released)), Ok(peek));
}
