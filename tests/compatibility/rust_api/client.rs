//! The API of `raftcache::client` in version 0.2.

use std::fmt::Debug;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raftcache::client::{Client, Error, SetOutcome, TlsError, Trust, dialled, without_scheme};
use raftcache::request::{
    Answer, Batch, Condition, Consistency, ErrorKind, Expiry, Failure, Item, Key, MemberInfo,
    Operation, Reply, Request, Security, SecurityChange, Status, Ttl, Upgrade, Value, Version,
};
use raftcache::tls::Session;

use super::{any, resolves_to};

/// Calls each async method of the client with arguments of these types.
macro_rules! calls {
    ($($method:ident($($argument:ty),*) -> $result:ty;)+) => {
        const _: fn(&mut Client) = |client| {
            $(resolves_to::<$result>(client.$method($(any::<$argument>()),*));)+
        };
    };
}

enums! {
    Error { Unreachable(String), Unknown(String), Refused(ErrorKind, String), Failed(Failure) }
    SetOutcome { Stored { version: u64 }, NotStored { version: u64 } }
}

implements! {
    [Debug] { Client }
    [Debug + Clone] { Trust }
    [Debug + Clone + Eq] { Error, TlsError }
    [Debug + Copy + Eq] { SetOutcome }
    [std::error::Error] { Error, TlsError }
}

functions! {
    Error::from(Failure) -> Error;
    Trust::from(Arc<rustls::ClientConfig>) -> Trust;
    Client::with_timeout(Client, Duration) -> Client;
    Client::with_session(Client) -> Client;
    Client::with_tls(Client, Trust) -> Client;
    Client::address(&Client) -> &str;
    Client::disconnect(&mut Client);
    Client::is_connected(&Client) -> bool;
    without_scheme(&str) -> &str;
    dialled(&str) -> String;
    Trust::system() -> Result<Trust, TlsError>;
    Trust::begin(&Trust, &str) -> io::Result<Session>;
}

calls! {
    reach() -> Result<(), Error>;
    call(Request) -> Result<Reply, Error>;
    call_many(Vec<Request>) -> Vec<Result<Reply, Error>>;
    send(&Request) -> Result<(), Error>;
    receive() -> Result<Reply, Error>;
    run_batch(Batch, Consistency) -> Result<Option<Vec<Answer>>, Error>;
    ping() -> Result<(), Error>;
    get(Key) -> Result<Option<Item>, Error>;
    get_with(Key, Consistency) -> Result<Option<Item>, Error>;
    get_many(Vec<Key>, Consistency) -> Result<Vec<Option<Item>>, Error>;
    set(Key, Bytes) -> Result<u64, Error>;
    set_with(Key, Bytes, Expiry, Condition) -> Result<SetOutcome, Error>;
    set_many(Vec<(Key, Bytes)>) -> Result<(), Error>;
    delete(Key) -> Result<bool, Error>;
    exists(Key) -> Result<bool, Error>;
    ttl(Key) -> Result<Ttl, Error>;
    expire(Key, Expiry) -> Result<bool, Error>;
    persist(Key) -> Result<bool, Error>;
    increment(Key, i64) -> Result<i64, Error>;
    run_operation(Operation) -> Result<Value, Error>;
    count(u8) -> Result<i64, Error>;
    clear(Option<u8>) -> Result<(), Error>;
    join(String, String) -> Result<(), Error>;
    leave(String) -> Result<(), Error>;
    replace(String, String) -> Result<(), Error>;
    found(Vec<String>) -> Result<(), Error>;
    transfer(Option<String>) -> Result<(), Error>;
    members() -> Result<Vec<MemberInfo>, Error>;
    status() -> Result<Status, Error>;
    version() -> Result<Version, Error>;
    security() -> Result<Security, Error>;
    secure(SecurityChange) -> Result<i64, Error>;
    upgrade() -> Result<Upgrade, Error>;
    check_upgrade() -> Result<Upgrade, Error>;
}

// The generic functions accept both borrowed and owned arguments.
const _: fn(&str, &Path) = |text, path| {
    let _: Client = Client::new([text]).with_login(text, text);
    let _: Client = Client::new(any::<Vec<String>>()).with_login(any::<String>(), any::<Vec<u8>>());
    resolves_to::<Result<Client, Error>>(Client::connect([text]));
    resolves_to::<Result<Client, Error>>(Client::connect(any::<Vec<String>>()));
    let _: Result<Trust, TlsError> = Trust::authority(path);
    let _: Result<Trust, TlsError> = Trust::authority(any::<String>());
};
