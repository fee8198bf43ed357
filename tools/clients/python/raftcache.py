"""A client for raftcache in one file. It needs only the standard library.

    with Client(["127.0.0.1:3001", "127.0.0.1:3002"], session=True) as cache:
        cache.set("greeting", "hello", ttl_ms=10_000)
        print(cache.get("greeting").value)
        one, two = cache.pipeline([get("one"), incr("two")])
        cache.run_call("HSET", "user:1", "name", "Ada")

It uses the binary protocol, which `src/docs/reference/binary-protocol.md` describes. The
functions of this module create requests (`get`, `set`, ...). A `Client` has a method of the
same name for each, and sends many requests at once with `pipeline`. A `Request` also knows how
to read its reply, because a reply doesn't say which request it belongs to.

Any node answers any request, so a client uses one connection. **It tries the next address only
if nothing can be executed twice**: the request was not sent, it is a read, or it is a write
that carries a session and a number, by which the cluster recognises it. `session=True` gives
these to every write. So there are three errors:

* `Unreachable`: no node answered, and nothing took effect;
* `Refused`: a node refused the request, with a kind and a message, and nothing took effect;
* `OutcomeUnknown`: the write may or may not have taken effect.

A key or value is bytes, or str for its UTF-8; `Key(name, db)` is a key of another database.
Times are in milliseconds. The `version` of an absent key is 0. A request of a pipeline keeps its
place, or fails.

Threads can share a client; their requests take turns. In a forked process, and in a copy, it opens
a connection and a session of its own. It has no connection pool and doesn't wait for a leader.
"""

from __future__ import annotations

import itertools
import math
import os
import selectors
import socket
import ssl
import struct
import threading
import time
from collections import namedtuple
from collections.abc import Iterator, Mapping, Set
from contextlib import closing, suppress
from typing import Any, Callable, Iterable, NamedTuple, Optional, Union

NO_DEADLINE = -1
"""The result of `ttl` for a key without a deadline."""

KEY_BYTES, VALUE_BYTES, NAME_BYTES = 16 << 20, 16 << 20, 1 << 10
PASSWORD_BYTES, CALL_WORDS, RESULT_LEVELS = 4 << 10, 250_000, 16
BATCH_COMMANDS, REQUEST_BYTES, REPLY_BYTES = 10_000, 32 << 20, 64 << 20

KINDS = {
    2: "invalid", 4: "no leader", 6: "out of memory", 7: "disk full", 8: "busy",
    10: "session expired", 11: "refused", 12: "not serving", 13: "guard failed",
    14: "not an integer", 15: "overflow", 16: "invalid expiry",
    17: "no auth", 18: "wrong password", 19: "no permission", 20: "greater effect",
}  # fmt: skip
ROLES = ("follower", "candidate", "leader", "learner", "joining")


class Error(Exception):
    """The base class of all errors of a request."""


class Unreachable(Error):
    """No node answered, and nothing took effect."""


class OutcomeUnknown(Error):
    """The write may or may not have taken effect."""


class Refused(Error):
    """A node refused the request, and nothing took effect. `kind` is one of `KINDS`."""

    def __init__(self, kind: str, message: str = ""):
        super().__init__(f"{kind}: {message}" if message else kind)
        self.kind, self.message = kind, message


class Malformed(Exception):
    """The node's reply isn't valid, so the connection can't be used any more."""


Key = namedtuple("Key", "name db", defaults=[0])
Item = namedtuple("Item", "value version")
SetResult = namedtuple("SetResult", "stored version")
Member = namedtuple("Member", "name node peer_address client_address voter leader")
Status = namedtuple(
    "Status",
    "name node cluster role leader term last durable commit applied log_bytes keys memory_bytes"
    " memory_limit_bytes state_hash log_time_ms clock_offset_ms members warnings",
)


# -- Replies ------------------------------------------------------------------


class _Reader:
    """Reads the fields of a payload one after the other. Fails if the payload is too short."""

    def __init__(self, payload: bytes):
        self._payload, self._at = payload, 0

    def take(self, length: int) -> bytes:
        taken = self._payload[self._at : self._at + length]
        if len(taken) < length:
            raise Malformed("the payload ends early")
        self._at += length
        return taken

    def number(self, layout: str) -> int:
        return struct.unpack("<" + layout, self.take(struct.calcsize("<" + layout)))[0]

    def u128(self) -> int:
        return int.from_bytes(self.take(16), "little")

    def data(self) -> bytes:
        return self.take(self.number("I"))

    def string(self) -> str:
        return self.data().decode("utf-8", "replace")

    def rest(self) -> bytes:
        return self.take(len(self._payload) - self._at)


# A form is a function that reads the payload of a successful reply (status 1).
Form = Callable[[_Reader], Any]


def _nothing(_: _Reader) -> None: ...  # fmt: skip
def _u64(reader: _Reader) -> int: return reader.number("Q")  # fmt: skip
def _i64(reader: _Reader) -> int: return reader.number("q")  # fmt: skip
def _ttl(reader: _Reader) -> int: return reader.number("q")  # fmt: skip
def _flag(reader: _Reader) -> bool: return reader.number("q") != 0  # fmt: skip
def _bytes(reader: _Reader) -> bytes: return reader.rest()  # fmt: skip
def _item(reader: _Reader) -> Item: return Item(version=reader.number("Q"), value=reader.rest())  # fmt: skip
def _stored(reader: _Reader) -> SetResult: return SetResult(True, reader.number("Q"))  # fmt: skip


def _any_result(reader: _Reader) -> None:
    reader.rest()


def _list(forms: list) -> Form:
    def read(reader: _Reader) -> list:
        if reader.number("I") != len(forms):
            raise Malformed("not as many replies as commands")
        return [_outcome(form, reader.number("B"), reader.data()) for form in forms]

    return read


def _result(reader: _Reader, level: int = 1) -> Any:
    kind = reader.number("B")
    if kind > 8 or level > RESULT_LEVELS:
        raise Malformed("an unknown kind of result, or too many levels")
    if kind < 6:
        return _SCALARS[kind](reader)
    length = reader.number("I") * (2 if kind == 8 else 1)
    elements = [_result(reader, level + 1) for _ in range(length)]
    return dict(zip(elements[::2], elements[1::2])) if kind == 8 else elements


_SCALARS: list[Form] = [_nothing, _i64, lambda it: float(it.data()), _Reader.data, _Reader.string,
                        lambda it: Refused("invalid", it.string())]  # fmt: skip


def _versioned(payload: bytes) -> _Reader:
    reader = _Reader(payload)
    if reader.number("B") != 1:
        raise Malformed("a newer version than this client knows")
    return reader


# Later versions may add fields to members and status. Unknown fields at the end are skipped.
def _members(reader: _Reader) -> list:
    reader = _versioned(reader.rest())
    return [_member(_Reader(reader.data())) for _ in range(reader.number("I"))]


def _member(record: _Reader) -> Member:
    fields = record.string(), record.u128(), record.string(), record.string()
    flags = record.number("B")
    return Member(*fields, voter=bool(flags & 1), leader=bool(flags & 2))


def _status(reader: _Reader) -> Status:
    reader = _versioned(reader.rest())
    name, node, cluster, role = reader.string(), reader.u128(), reader.u128(), reader.number("B")
    if role >= len(ROLES):
        raise Malformed("unknown role")
    leader = reader.string() or None
    numbers = [reader.number("Q") for _ in range(11)] + [reader.number("q")]
    members = _members(_Reader(reader.data()))
    warnings = [reader.string() for _ in range(reader.number("I"))]
    return Status(name, node, cluster, ROLES[role], leader, *numbers, members, warnings)


def _outcome(form: Form, status: int, payload: bytes) -> Any:
    """Returns the result of a reply. An `Error` is returned, not raised."""
    reader = _Reader(payload)
    if status == 0:
        raise Malformed("status 0")
    if status == 1 or (status == 9 and form is _any_result):
        result = form(reader)
    elif status == 3 and form in (_item, _ttl, _bytes):
        result = None
    elif status == 9 and form is _stored:
        result = SetResult(False, reader.number("Q"))
    else:
        text = payload.decode("utf-8", "replace")
        # The status of a later version doesn't say whether the request took effect.
        return Refused(KINDS[status], text) if status in KINDS else OutcomeUnknown(text)
    if reader.rest():
        raise Malformed("bytes behind the payload")
    return result


# -- Requests -----------------------------------------------------------------

READ, WRITE, STAMPED, ONCE = "read", "write", "stamped write", "not a write to the key space"
_EFFECTS = (READ, WRITE, ONCE)


class Request(NamedTuple):
    """An opcode with its fields, the form of the reply, and whether the request can be repeated."""

    head: bytes
    fields: bytes
    form: Form
    kind: str
    classic: bool = False
    # This is the first key that a batch writes. Other requests have None.
    written_key: Key | None = None
    # A blocking command may wait this long on a node. Without a limit, the time is infinite.
    wait_s: float = 0.0

    def __repr__(self) -> str:
        # The fields may hold a password, and error reporters print variables.
        return f"Request({self.head.hex()}, {len(self.fields)} bytes, {self.kind})"

    def encode(self) -> bytes:
        if self.classic:
            return self.head + self.fields
        return self.head + _data(self.fields, REQUEST_BYTES, "request")

    def decode(self, buffer: bytearray) -> Optional[tuple]:
        """Returns outcome and length of the first reply in `buffer`, or None if incomplete."""
        if not buffer:
            return None
        if self.classic and self.form is _nothing:
            return self._classic_outcome(buffer[0], b""), 1
        if len(buffer) < 5:
            return None
        (length,) = struct.unpack_from("<I", buffer, 1)
        if length > REPLY_BYTES:
            raise Malformed("the reply is over the limit")
        if len(buffer) < 5 + length:
            return None
        payload = bytes(buffer[5 : 5 + length])
        if self.classic:
            return self._classic_outcome(buffer[0], payload), 5 + length
        return _outcome(self.form, buffer[0], payload), 5 + length

    def _classic_outcome(self, status: int, payload: bytes) -> Any:
        if status == 2:
            return OutcomeUnknown("the classic reply gives no reason")
        return _outcome(self.form, status, payload)


def _to_bytes(data: Any, what: str) -> bytes:
    """`bytes()` alone would turn the number 5 into five zero bytes."""
    if isinstance(data, str):
        return data.encode()
    with suppress(TypeError):
        if hasattr(data, "__bytes__") or memoryview(data).ndim > 0:
            return bytes(data)
    raise TypeError(f"a {what} has to be str or bytes, not {type(data).__name__}")


def _several(things: Iterable[Any], what: str) -> list[Any]:
    """`list()` alone would split a single string into its letters."""
    if isinstance(things, (str, bytes, bytearray, Key)):
        raise TypeError(f"{what} have to be a list or a tuple, not {type(things).__name__}")
    return list(things)


def _pair(pair: Iterable[Any], what: str) -> list[Any]:
    """Unpacking alone would take the names of a dict, or a set in any order."""
    if isinstance(pair, (Mapping, Set)):
        raise TypeError(f"{what} have to be a tuple, not {type(pair).__name__}")
    return _several(pair, what)


def _number(number: int, what: str) -> int:
    """`struct` refuses other types by itself, but takes True for 1."""
    if isinstance(number, bool):
        raise TypeError(f"{what} has to be an int, not a bool")
    return number


def _data(data: Union[str, bytes], limit: int, what: str) -> bytes:
    data = _to_bytes(data, what)
    if len(data) > limit:
        raise Refused("invalid", f"a {what} of {len(data)} bytes; the limit is {limit}")
    return struct.pack("<I", len(data)) + data


def _key(key: Union[str, bytes, Key]) -> bytes:
    key = key if isinstance(key, Key) else Key(key)
    return struct.pack("<B", _number(key.db, "db")) + _data(key.name, KEY_BYTES, "key")


def _value(value: Union[str, bytes]) -> bytes:
    return _data(value, VALUE_BYTES, "value")


def _name(name: str) -> bytes:
    return _data(name, NAME_BYTES, "name")


def _count(things: list) -> bytes:
    if len(things) > BATCH_COMMANDS:
        raise Refused("invalid", f"{len(things)} commands; the limit is {BATCH_COMMANDS}")
    return struct.pack("<I", len(things))


def _expiry(ttl_ms: Optional[int], at_ms: Optional[int], keep_ttl: bool) -> bytes:
    if (ttl_ms is not None) + (at_ms is not None) + keep_ttl > 1:
        raise ValueError("at most one of ttl_ms, at_ms and keep_ttl")
    if ttl_ms is not None:
        return struct.pack("<BQ", 2, _number(ttl_ms, "ttl_ms"))
    if at_ms is not None:
        return struct.pack("<BQ", 3, _number(at_ms, "at_ms"))
    return b"\1" if keep_ttl else b"\0"


def _condition(nx: bool, xx: bool, if_value: Any, if_version: Optional[int]) -> bytes:
    if nx + xx + (if_value is not None) + (if_version is not None) > 1:
        raise ValueError("at most one of nx, xx, if_value and if_version")
    if if_value is not None:
        return b"\3" + _value(if_value)
    if if_version is not None:
        return struct.pack("<BQ", 4, _number(if_version, "if_version"))
    return b"\1" if nx else b"\2" if xx else b"\0"


def _read(opcode: int, fields: bytes, form: Form, stale: bool) -> Request:
    return Request(bytes([opcode]), bytes([stale]) + fields, form, READ)


def _write(opcode: int, fields: bytes, form: Form) -> Request:
    return Request(bytes([opcode]), fields, form, WRITE)


def _admin(opcode: int, fields: bytes, form: Form, kind: str) -> Request:
    return Request(bytes([0x1F, opcode]), fields, form, kind)


def ping() -> Request:
    return Request(b"\x10", b"", _nothing, READ)


def get(key, *, stale: bool = False) -> Request:
    """Returns an `Item`, or None if the key is absent."""
    return _read(0x11, _key(key), _item, stale)


def set(key, value, *, ttl_ms=None, at_ms=None, keep_ttl=False,
        nx=False, xx=False, if_value=None, if_version=None) -> Request:  # fmt: skip
    """Returns a `SetResult`. Without `keep_ttl`, an earlier deadline is removed."""
    expiry = _expiry(ttl_ms, at_ms, keep_ttl)
    condition = _condition(nx, xx, if_value, if_version)
    return _write(0x12, _key(key) + _value(value) + expiry + condition, _stored)


def delete(key) -> Request:
    """Returns whether the key existed."""
    return _write(0x13, _key(key), _flag)


def exists(key, *, stale: bool = False) -> Request:
    return _read(0x14, _key(key), _flag, stale)


def expire(key, ttl_ms=None, *, at_ms=None) -> Request:
    """Returns whether the key existed. `at_ms` is a Unix time; one in the past deletes the key."""
    if ttl_ms is None and at_ms is None:
        raise ValueError("one of ttl_ms and at_ms")
    return _write(0x15, _key(key) + _expiry(ttl_ms, at_ms, False), _flag)


def persist(key) -> Request:
    """Returns whether the key had a deadline."""
    return _write(0x17, _key(key), _flag)


def ttl(key, *, stale: bool = False) -> Request:
    """Returns the milliseconds left, `NO_DEADLINE`, or None if the key is absent."""
    return _read(0x18, _key(key), _ttl, stale)


def incr(key, by: int = 1) -> Request:
    """Returns the new number."""
    return _write(0x19, _key(key) + struct.pack("<q", by), _i64)


def mget(keys: Iterable, *, stale: bool = False) -> Request:
    """Returns an `Item` or None for each key, all read at the same moment."""
    keys = [_key(key) for key in _several(keys, "keys")]
    return _read(0x1A, _count(keys) + b"".join(keys), _list([_item] * len(keys)), stale)


def mset(pairs: Union[dict, Iterable]) -> Request:
    """Returns a `SetResult` for each pair. All are written at the same moment."""
    pairs = pairs.items() if isinstance(pairs, Mapping) else pairs
    pairs = [_pair(pair, "a key and its value") for pair in pairs]
    fields = b"".join(_key(key) + _value(value) for key, value in pairs)
    # Without pairs it changes nothing, so nodes handle it as a read.
    kind = WRITE if pairs else READ
    return Request(b"\x1b", _count(pairs) + fields, _list([_stored] * len(pairs)), kind)


def count(db: int = 0, *, stale: bool = False) -> Request:
    """Returns the number of keys in the database."""
    return _read(0x1C, bytes([_number(db, "db")]), _i64, stale)


def clear(db: Optional[int]) -> Request:
    """Deletes all keys of a database, or of all databases if `db` is None."""
    if db == 0xFF:
        raise ValueError("there is no database 255; None means all databases")
    return _write(0x1D, bytes([0xFF if db is None else _number(db, "db")]), _nothing)


def batch(commands: Iterable, guards: Iterable = (), *, stale: bool = False) -> Request:
    """Executes commands together, and returns a list of their results. A command that had no
    effect has a `Refused` there. `guards` are pairs of a key and the version that it must have;
    if one has another, the whole batch is refused as "guard failed".

    A batch also takes a `command` on hashes, lists and the other collections, whose `effect` is
    ignored, and which never blocks there. A script has to be alone, and no session covers it."""
    commands, guards = list(commands), [_pair(guard, "a key and its version") for guard in guards]
    fields = _count(guards) + b"".join(_key(key) + struct.pack("<Q", v) for key, v in guards)
    fields += _count(commands)
    fields += b"".join(map(_encode_in_batch, commands))

    word_count = sum(_word_count(command) for command in commands if command.head == _CALL)
    if word_count > CALL_WORDS:
        raise Refused("invalid", f"{word_count} words in a batch; the limit is {CALL_WORDS}")

    kind = _kind_of_batch(commands)
    form = _list([command.form for command in commands])
    written_key = _first_written_key(commands)
    return Request(b"\x1e", bytes([stale]) + fields, form, kind, written_key=written_key)


def _encode_in_batch(command: Request) -> bytes:
    """Leaves out the consistency, which is stated once for the batch, and the effect of a call."""
    if command.head == _CALL:
        return command.head + command.fields[2:]
    if len(command.head) != 1 or not 0x11 <= command.head[0] <= 0x1D or command.head[0] in (0x1A, 0x1B):
        raise ValueError("only single commands go into a batch")
    return command.head + command.fields[command.kind == READ :]


def command(*words: Union[str, bytes, float], db: int = 0, stale: bool = False,
            effect: int = 1) -> Request:  # fmt: skip
    """Any command of Redis, for a pipeline; see `Client.run_call`. It is refused if it does more
    than `effect` allows: 0 reads, 1 also writes keys, and 2 does anything but is never repeated."""
    if len(words) > CALL_WORDS:
        raise Refused("invalid", f"{len(words)} words; the limit is {CALL_WORDS}")
    values = (_value(str(word) if isinstance(word, (int, float)) else word) for word in words)
    fields = struct.pack("<BBBI", stale, effect, _number(db, "db"), len(words)) + b"".join(values)
    call = _admin(0x20, fields, _result, _EFFECTS[effect])
    return call._replace(wait_s=_wait_s_of(call))


def open_session() -> Request:
    """Returns the number of a new session. Unused sessions expire."""
    return _admin(0x01, b"", _u64, READ)


def stamped(session: int, sequence: int, write: Request) -> Request:
    """Returns the same write with a session number, so that it is executed once even if it is sent
    again. The sequence numbers of a session are above 0."""
    if write.kind != WRITE:
        raise ValueError("only a write is stamped")
    fields = struct.pack("<QQ", session, sequence) + write.head + write.fields
    return _admin(0x02, fields, write.form, STAMPED)._replace(wait_s=write.wait_s)


def join(name: str, peer_address: str) -> Request:
    return _admin(0x03, _name(name) + _name(peer_address), _nothing, ONCE)


def leave(name_or_address: str) -> Request:
    return _admin(0x04, _name(name_or_address), _nothing, ONCE)


def members() -> Request:
    """Returns a list of `Member`."""
    return _admin(0x05, b"", _members, READ)


def transfer(to: str = "") -> Request:
    """Hands leadership to a member, by default to the one whose log is most complete."""
    return _admin(0x06, _name(to), _nothing, ONCE)


def status() -> Request:
    """Returns the `Status` of the node that answers."""
    return _admin(0x07, b"", _status, READ)


def _auth(user: str, password: Union[str, bytes]) -> Request:
    return _admin(0x0A, _name(user) + _data(password, PASSWORD_BYTES, "password"), _nothing, READ)


def classic_set(key: Union[str, bytes], value, ttl_s: int = 0) -> Request:
    fields = _data(key, KEY_BYTES, "key") + _value(value) + struct.pack("<i", ttl_s)
    return Request(b"\x01", fields, _nothing, ONCE, classic=True)


def classic_get(key: Union[str, bytes]) -> Request:
    return Request(b"\x02", _data(key, KEY_BYTES, "key"), _bytes, READ, classic=True)


def classic_join(name: str, peer_address: str) -> Request:
    return Request(b"\x03", _name(name) + _name(peer_address), _nothing, ONCE, classic=True)


# -- Sessions -----------------------------------------------------------------

# The cluster keeps the replies to this many numbers of a session, up to the highest one. A lower
# number gets an unknown outcome with this text.
_WINDOW = 1024
_BELOW_WINDOW = "the sequence is below the session's window"

# A stored reply takes this much memory besides its content.
_REPLY_OVERHEAD_BYTES = 64
# Replies that take no more than this together aren't worth the write that releases them.
_RELEASE_ABOVE_BYTES = 1 << 10
# A reply above this size is worth a release in the shard of its key.
_LARGE_REPLY_BYTES = 256
_MAX_RELEASE_KEYS = 16
_RELEASE_TIMEOUT_S = 0.25
_NO_SUCH_VERSION = 2**64 - 1
_STAMP_BYTES = 16
# The keys of a cancellation take at most this much, so that it stays within the limit of a request.
_MAX_CANCELLATION_BYTES = REQUEST_BYTES // 2
# With shards, the first one has the keys of this database. It also publishes all messages.
_DB_OF_FIRST_SHARD = 1

_COUNT, _CLEAR, _MSET, _BATCH, _CALL = b"\x1c", b"\x1d", b"\x1b", b"\x1e", b"\x1f\x20"


def _first_key(write: Request) -> Optional[Key]:
    """The first key that a write names. With shards, that decides where it is executed."""
    if write.head == _CALL:
        return _first_key_of_call(write)

    fields, opcode = _Reader(write.fields), write.head
    if opcode == _MSET:
        fields.number("I")
    if opcode == _BATCH:
        fields.take(1)
        has_guards = fields.number("I") > 0
        if not has_guards:
            return write.written_key
    if opcode in (_COUNT, _CLEAR):
        return None
    return Key(db=fields.number("B"), name=fields.data())


def _words_of(call: Request) -> Iterator[bytes]:
    fields = _Reader(call.fields)
    fields.take(3)
    return (fields.data() for _ in range(fields.number("I")))


def _word_count(call: Request) -> int:
    return _Reader(call.fields[3:7]).number("I")


def _first_key_of_call(call: Request) -> Optional[Key]:
    """Knows the writes of this version. For them the key has to be right, because a cancellation in
    another shard would miss the stored reply. A wrong guess for another command only spoils a release."""
    words = _words_of(call)
    name = next(words, b"").lower()
    if name in (b"flushall", b"flushdb", b"publish", b"spublish"):
        return None

    if name in (b"bitop", b"lmpop", b"msetex", b"xgroup", b"zmpop"):
        next(words, None)
    if name in (b"blmpop", b"bzmpop"):
        # The timeout and the number of keys come first.
        next(words, None)
        next(words, None)
    if name == b"xreadgroup":
        _skip_options_of_xreadgroup(words)
    key = next(words, None)
    return None if key is None or len(key) > KEY_BYTES else Key(key, call.fields[2])


def _skip_options_of_xreadgroup(words: Iterator[bytes]) -> None:
    for option in map(bytes.lower, words):
        if option == b"streams":
            return
        # The group or the consumer may be named "streams" too.
        if option == b"group":
            next(words, None)
            next(words, None)


def _is_clear(write: Request) -> bool:
    """Whether a write clears databases, which each shard does by itself."""
    if write.head == _CALL:
        return next(_words_of(write), b"").lower() in (b"flushall", b"flushdb")
    return _first_key(write) is None


def _without_effect(key: Key, command_count: int = 1) -> Request:
    """Returns a write that has no effect, because its guard fails."""
    return batch([delete(key)] * command_count, [(key, _NO_SUCH_VERSION)])


class _Session:
    """An open session: the numbers of its writes, and the release of its stored replies."""

    def __init__(self, session_id: int):
        self._id = session_id
        # A node whose directory was rolled back gives an id out again. The numbers of the two
        # clients are then far apart, so neither gets the replies of the other.
        self._sequences = itertools.count(max(1, time.time_ns() // 1000))
        self._stored_bytes = 0
        # These are the keys of the first write, and of writes with large replies. The user may write
        # them, and their shards have the replies.
        self._keys: list[Key] = []

    def stamp(self, write: Request) -> Request:
        # A signal handler may write too, so a number is taken in a single step.
        return stamped(self._id, next(self._sequences), write)

    def count_reply(self, write: Request, reply_bytes: int) -> None:
        self._stored_bytes += _REPLY_OVERHEAD_BYTES + reply_bytes
        needs_key = not self._keys or reply_bytes > _LARGE_REPLY_BYTES
        if needs_key and len(self._keys) < _MAX_RELEASE_KEYS:
            key = _first_key(write)
            if key is not None and key not in self._keys:
                self._keys.append(key)

    def needs_release(self) -> bool:
        return self._stored_bytes > _RELEASE_ABOVE_BYTES and bool(self._keys)

    def release(self) -> list[Request]:
        """Returns the writes that move the window past all stored replies. They share a number, so
        each shard executes only one.

        The session must not be used again: a later write with that number would get their reply."""
        last = next(self._sequences) - 1
        return [stamped(self._id, last + _WINDOW, _without_effect(key)) for key in self._keys]


# -- Reads and writes ---------------------------------------------------------

# The commands that only read, whatever their arguments are.
_READING_COMMANDS = frozenset(b"""
    bitcount bitfield_ro bitpos dbsize digest dump echo eval_ro evalsha_ro exists expiretime
    fcall_ro geodist geohash geopos georadius_ro georadiusbymember_ro geosearch get getbit getrange
    hexists hexpiretime hget hgetall hkeys hlen hmget hpexpiretime hpttl hrandfield hscan hstrlen
    httl hvals info keys lcs lindex llen lolwut lpos lrange memory mget object pexpiretime pfcount
    ping pttl pubsub randomkey scan scard sdiff sinter sintercard sismember smembers smismember
    sort_ro srandmember sscan strlen substr sunion time touch ttl type xinfo xlen xpending xrange
    xread xrevrange zcard zcount zdiff zinter zintercard zlexcount zmscore zrandmember zrange
    zrangebylex zrangebyscore zrank zrevrange zrevrangebylex zrevrangebyscore zrevrank zscan zscore
    zunion
""".split())  # fmt: skip

# The commands whose replies a session stores, except for GETEX without options.
_WRITING_COMMANDS = frozenset(b"""
    append bitfield bitop copy decr decrby del delex delifeq expire expireat flushall flushdb geoadd
    georadius georadiusbymember geosearchstore getdel getex getset hdel hexpire hexpireat hgetdel
    hgetex hincrby hincrbyfloat hmset hpersist hpexpire hpexpireat hset hsetex hsetnx incr incrby
    incrbyfloat increx linsert lmove lmpop lpop lpush lpushx lrem lset ltrim move mset msetex msetnx
    persist pexpire pexpireat pfadd pfmerge psetex publish rename renamenx restore rpop rpoplpush
    rpush rpushx sadd sdiffstore set setbit setex setnx setrange sinterstore smove sort spop
    spublish srem sunionstore unlink xack xackdel xadd xautoclaim xcfgset xclaim xdel xdelex
    xgroup xidmprecord xnack xreadgroup xsetid xtrim zadd zdiffstore zincrby zinterstore zmpop
    zpopmax zpopmin zrangestore zrem zremrangebylex zremrangebyrank zremrangebyscore zunionstore
""".split())  # fmt: skip

# These commands wait for an element to take. In a batch they don't wait, and are ordinary writes.
_BLOCKING_POPS = frozenset(b"blmove blmpop blpop brpop brpoplpush bzmpop bzpopmax bzpopmin".split())


def _is_known_read(call: Request) -> bool:
    words = _words_of(call)
    name = next(words, b"").lower()
    if name == b"getex":
        has_options = len(list(words)) > 1
        return not has_options
    return name in _READING_COMMANDS


def _with_true_kind(request: Request) -> Request:
    """Turns a command that may write into a read, if it is known to be one."""
    if request.head == _CALL and request.kind == WRITE and _is_known_read(request):
        return request._replace(kind=READ)
    return request


def _kind_in_batch(command: Request) -> str:
    """A node checks no effect in a batch, so only the name of a call says what it does."""
    if command.head != _CALL:
        return command.kind
    if _is_known_read(command):
        return READ
    name = next(_words_of(command), b"").lower()
    return WRITE if name in _WRITING_COMMANDS or name in _BLOCKING_POPS else ONCE


def _kind_of_batch(commands: list[Request]) -> str:
    """A node closes the connection after a stamped batch that only reads. So a batch takes a stamp
    only if it has a known write, and is repeated without one only if all its commands are known reads."""
    kinds = {_kind_in_batch(command) for command in commands}
    if WRITE in kinds:
        return WRITE
    return ONCE if ONCE in kinds else READ


def _first_written_key(commands: list[Request]) -> Key | None:
    """All keys of a batch are in one shard, but the client can find only the keys of known writes."""
    keys = (_first_key(command) for command in commands if _kind_in_batch(command) == WRITE)
    return next((key for key in keys if key is not None), None)


def _key_of_shard(write: Request) -> Optional[Key]:
    """A key in the shard that stores the reply to a write. A clear has none, because it reaches all
    shards. Neither has an unknown command, which may be a read."""
    if write.head != _CALL:
        return _first_key(write)

    words = _words_of(write)
    name = next(words, b"").lower()
    if name in (b"publish", b"spublish"):
        return Key(next(words, b"")[:KEY_BYTES], _DB_OF_FIRST_SHARD)
    return _first_key(write) if name in _WRITING_COMMANDS else None


def _command_count(write: Request) -> int:
    """The number of commands that a node makes of a write. Its stored reply has as many answers."""
    fields = _Reader(write.fields)
    if write.head == _MSET:
        return fields.number("I")
    if write.head == _BATCH:
        fields.take(1)
        for _ in range(fields.number("I")):
            fields.take(1)
            fields.data()
            fields.number("Q")
        return fields.number("I")
    if write.head != _CALL:
        return 1

    name, *arguments = _words_of(write)
    key_count = 1
    if name.lower() in (b"del", b"unlink"):
        key_count = len(arguments)
    if name.lower() == b"mset":
        key_count = len(arguments) // 2
    # A node packs a longer list into one command.
    return key_count if 1 <= key_count <= BATCH_COMMANDS else 1


# -- Blocking commands --------------------------------------------------------


def _wait_s_of(call: Request) -> float:
    """Returns the time for which a call may block. A node refuses an invalid timeout at once."""
    words = _words_of(call)
    name = next(words, b"").lower()
    if name in (b"xread", b"xreadgroup"):
        timeout, units_per_second = _block_option(words), 1000
    elif name in (b"blmpop", b"bzmpop"):
        timeout, units_per_second = next(words, b""), 1
    elif name in _BLOCKING_POPS:
        timeout, units_per_second = [b"", *words][-1], 1
    else:
        return 0.0

    try:
        seconds = float(timeout) / units_per_second
    except ValueError:
        return 0.0
    if seconds == 0:
        return math.inf
    return seconds if seconds > 0 else 0.0


def _block_option(options: Iterator[bytes]) -> bytes:
    """Returns the value of the last BLOCK of XREAD or XREADGROUP. It is empty if there is none."""
    timeout = b""
    for option in map(bytes.lower, options):
        if option == b"streams":
            break
        if option == b"block":
            timeout = next(options, b"")
        # The group or the consumer may have the name of an option.
        if option == b"group":
            next(options, None)
            next(options, None)
    return timeout


# -- The client ---------------------------------------------------------------

# A forked process doesn't inherit a kqueue, and would close another file under its number. These
# two selectors have no file of their own.
_Selector = getattr(selectors, "PollSelector", selectors.SelectSelector)

# A selector overflows after 24 days, so a longer wait consists of several.
_MAX_SELECT_S = 24 * 3600.0


class _Tls:
    """A context for TLS, which unlike an `SSLContext` can be copied and pickled. A copy shares the
    context. A pickle has only the names of the files, and so never the private key."""

    def __init__(self, ca: Optional[str], cert: Optional[str], key: Optional[str]):
        self.context = ssl.create_default_context(cafile=ca)
        if cert is not None:
            self.context.load_cert_chain(cert, key)
        self._files = tuple(file and os.path.abspath(file) for file in (ca, cert, key))

    def __deepcopy__(self, _: dict[int, Any]) -> _Tls:
        return self

    def __reduce__(self) -> tuple[Any, ...]:
        return _Tls, self._files


class _Connection:
    """A connection that writes and reads whenever the socket allows it. If it wrote a long
    pipeline without reading, the node would stop reading, and both would wait for ever."""

    def __init__(self, address: str, timeout_s: float, tls: Optional[_Tls]):
        address = address[len("http://") :] if address.startswith("http://") else address
        host, _, port = address.rstrip("/").rpartition(":")
        where = host.strip("[]") or "127.0.0.1", int(port)
        # Only the resolver limits the time of the lookup, and each address gets the whole timeout.
        self._socket = socket.create_connection(where, timeout_s)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls:
            self._socket = tls.context.wrap_socket(self._socket, server_hostname=where[0])
        self._socket.setblocking(False)
        self._selector = _Selector()
        self._selector.register(self._socket, selectors.EVENT_READ)
        self._timeout_s, self._input, self._output = timeout_s, bytearray(), bytearray()
        self.last_reply_bytes = 0

    def close(self) -> None:
        self._selector.close()
        self._socket.close()

    def log_in(self, login: Request) -> None:
        """Waits for the reply, because requests behind a failed login would run as `default`."""
        self.send(login)
        try:
            error = self.receive(login)
        except (OSError, Malformed) as lost:
            error = lost
        if error is not None:
            self.close()
            if _is_refused(error, "wrong password"):
                raise error
            raise ConnectionError(f"the login failed: {error}")

    def is_clean(self) -> bool:
        """Whether no reply is pending and the node hasn't closed the connection."""
        return not self._input and not self._selector.select(0)

    def send(self, request: Request) -> None:
        self._output += request.encode()

    def send_briefly(self, requests: list[Request], timeout_s: float) -> None:
        """Sends requests whose outcomes don't matter, and waits for them for at most this long."""
        deadline = time.monotonic() + timeout_s
        for request in requests:
            self.send(request)
        with suppress(OSError, Malformed):
            for request in requests:
                self._receive_until(request, deadline)

    def receive(self, request: Request) -> Any:
        """Returns the outcome of `request`, which has to be the oldest one without a reply."""
        return self._receive_until(request, time.monotonic() + self._timeout_s + request.wait_s)

    def _receive_until(self, request: Request, deadline: float) -> Any:
        while True:
            decoded = request.decode(self._input)
            if decoded:
                outcome, length = decoded
                del self._input[:length]
                self.last_reply_bytes = length
                return outcome
            if not self._exchange(deadline) and time.monotonic() >= deadline:
                raise TimeoutError(f"no reply in {self._timeout_s + request.wait_s} s")

    def _exchange(self, deadline: float) -> bool:
        """Writes and reads once. Returns whether the socket was ready for either."""
        writes = selectors.EVENT_WRITE if self._output else 0
        self._selector.modify(self._socket, selectors.EVENT_READ | writes)
        left_s = max(0.0, deadline - time.monotonic())
        ready = self._selector.select(min(left_s, _MAX_SELECT_S))
        self._selector.modify(self._socket, selectors.EVENT_READ)
        if not ready:
            return False
        if ready[0][1] & selectors.EVENT_WRITE:
            with suppress(ssl.SSLWantReadError, ssl.SSLWantWriteError):
                del self._output[: self._socket.send(self._output[: 1 << 18])]
        if ready[0][1] & selectors.EVENT_READ:
            try:
                received = self._socket.recv(1 << 18)
            except (ssl.SSLWantReadError, ssl.SSLWantWriteError):
                return True  # The TLS record is incomplete, or holds no data.
            if not received:
                raise ConnectionError("the node closed the connection")
            self._input += received
        return True


# The refusals that executing a request can give. A script that ends with an error is "invalid", and
# keeps its earlier writes.
_KINDS_OF_RESULTS = ("invalid", "guard failed", "not an integer", "overflow", "invalid expiry")


class _Attempt:
    """A request, and what came of it at the addresses tried so far."""

    def __init__(self, request: Request):
        self.asked = self.request = _with_true_kind(request)
        self.uncertain = False  # an attempt may have taken effect, so only a result is certain
        self.settled = False  # no more attempts
        self.outcome: Any = Unreachable("no address")
        self.session: Optional[_Session] = None  # the client's own session, if it has its stamp
        self.sent_count = 0  # how often it was sent with its present stamp
        self.may_have_run = False  # it was executed, or may have been
        self.has_run = False  # a reply shows that it was executed
        self.is_being_cancelled = False  # its cancellation has no result yet
        self.is_stored = False  # its cancellation has found its stored reply
        self.is_below_window = False

    def repeatable(self) -> bool:
        return self.request.kind in (READ, STAMPED)

    def lost(self, why: str) -> None:
        """Records that the connection failed after the request was sent."""
        self.sent_count += 1
        self.may_have_run = True
        self.uncertain |= self.request.kind != READ
        self.settled = not self.repeatable()
        self.failed(Unreachable(why))

    def answered(self, outcome: Any, reply_bytes: int) -> None:
        self.sent_count += 1
        if not isinstance(outcome, Error):
            self.outcome, self.settled, self.may_have_run = outcome, True, True
            self.has_run = True
            if self.session:
                self.session.count_reply(self.asked, reply_bytes)
            return
        unknown = isinstance(outcome, OutcomeUnknown)
        self.uncertain |= unknown
        self.has_run |= not unknown and outcome.kind in _KINDS_OF_RESULTS
        self.may_have_run |= unknown or self.has_run
        self.is_below_window = unknown and str(outcome) == _BELOW_WINDOW
        another_may_do = (unknown and not self.is_below_window) or _cannot_serve(outcome)
        self.settled = not (self.repeatable() and another_may_do)
        self.failed(outcome)

    def unreached(self, why: str) -> None:
        """Records that a node could not be reached. An earlier refusal says more and is kept."""
        if not isinstance(self.outcome, Refused):
            self.failed(Unreachable(why))

    def failed(self, error: Error) -> None:
        """Records an error. This attempt had no effect, but an earlier one may have had."""
        cause = str(error).partition(", not applied")[0]
        self.outcome = OutcomeUnknown(cause) if self.uncertain else error

    def give_up(self, error: Error) -> None:
        """Records an error after which no more attempts are made."""
        self.failed(error)
        self.settled = True

    def lacks_outcome(self) -> bool:
        return self.request.kind != READ and self.may_have_run and not self.has_run

    def is_open_write(self) -> bool:
        """Whether it is a write that lacks its outcome, or is still to be sent."""
        return self.lacks_outcome() or (self.request.kind != READ and not self.settled)

    def cancellation(self) -> Optional[Request]:
        """Returns a write without effect that has the same stamp, and reaches the same shard. Only
        one of the two is ever executed, and the other gets its reply.

        A write has none if its stamp is the caller's, or if its shard isn't known."""
        key = _key_of_shard(self.asked) if self.session else None
        if key is None:
            return None

        # A follower passes a stored reply on only if it has one answer for each command.
        command_count = _command_count(self.asked)
        if command_count * len(key.name) > _MAX_CANCELLATION_BYTES:
            command_count = 1

        write = _without_effect(key, command_count)._replace(form=_any_result)
        session, sequence = struct.unpack("<QQ", self.request.fields[:_STAMP_BYTES])
        return stamped(session, sequence, write)

    def take_cancellation(self, cancellation: _Attempt) -> None:
        """Records what its cancellation has shown."""
        if self.session and _is_refused(cancellation.outcome, "guard failed"):
            session = self.session
            self.remove_stamp()
            self.stamp(session)
            self.failed(Unreachable("the write had not been executed when its reply was lost"))
        elif cancellation.has_run:
            self.is_being_cancelled = False
            self.is_stored = True
        else:
            self.sent_count += 1
            self.is_below_window = cancellation.is_below_window
            self.settled = cancellation.settled
            self.failed(cancellation.outcome)

    def ends_session(self) -> bool:
        """Whether the outcome of a write shows that its session must not be used again. A shard in
        which the session has ended refuses its part of each clear, which makes that unknown."""
        if isinstance(self.outcome, OutcomeUnknown):
            return self.is_below_window or _is_clear(self.asked)
        return _is_refused(self.outcome, "session expired")

    def may_change_session(self, later: _Later) -> bool:
        """Whether the client's own session has kept a write from being executed.

        If its only attempt is below the window, another client holds the same id. But later writes
        move the window too, and a clear may have been executed by some shards."""
        if self.session is None or later.write_may_have_run:
            return False
        if self.is_below_window:
            return self.sent_count == 1 and not later.any_may_have_run and not _is_clear(self.asked)
        return _is_refused(self.outcome, "session expired")

    def stamp(self, session: _Session) -> None:
        self.session = session
        self.request = session.stamp(self.asked)

    def remove_stamp(self) -> None:
        """Prepares a write that was not executed for another stamp."""
        self.request, self.session = self.asked, None
        self.sent_count = 0
        self.uncertain = self.may_have_run = self.is_below_window = self.settled = False
        self.is_being_cancelled = False


class _Later:
    """What has become of the requests behind one. Each that isn't a known read counts as a write."""

    def __init__(self) -> None:
        self.any_may_have_run = False
        self.write_may_have_run = False
        self.write_has_run = False

    def add(self, attempt: _Attempt) -> None:
        self.any_may_have_run |= attempt.may_have_run
        if attempt.request.kind != READ:
            self.write_may_have_run |= attempt.may_have_run
            self.write_has_run |= attempt.has_run

    def forbids_retry(self, attempt: _Attempt) -> bool:
        """Whether another attempt could take effect after a later write."""
        if attempt.is_stored or not self.write_may_have_run:
            return False
        # A cancellation will show which of the writes have run.
        can_be_cancelled = attempt.lacks_outcome() and attempt.cancellation() is not None
        return self.write_has_run or not can_be_cancelled


def _begin_cancellations(attempts: list[_Attempt]) -> list[tuple[_Attempt, _Attempt]]:
    """Returns the writes that have to be cancelled before anything is sent again, each with its
    cancellation. A write without an outcome may have been refused, or may still be in flight. Unless
    it is the only open write, it could then take effect after a later one."""
    open_writes = [attempt for attempt in attempts if attempt.is_open_write()]
    pairs = []
    for write in _unsettled(open_writes):
        if write.is_stored or not write.lacks_outcome():
            continue
        is_needed = write.is_being_cancelled or len(open_writes) > 1
        request = write.cancellation() if is_needed else None
        if request is not None:
            write.is_being_cancelled = True
            pairs.append((write, _Attempt(request)))
    return pairs


def _reopen_reads_behind_writes(attempts: list[_Attempt]) -> None:
    """Drops the results of the reads behind a write that is about to be sent again. They may lack
    its effect, so these reads are repeated too, or fail."""
    is_behind_write = False
    for attempt in attempts:
        if attempt.request.kind != READ:
            is_behind_write |= not attempt.settled
        elif is_behind_write and attempt.settled:
            attempt.settled = False
            attempt.failed(Unreachable("a write before this read had to be sent again"))


def _give_up_before_writes(attempts: list[_Attempt]) -> None:
    """Leaves the requests with their errors that would lose their place if they were repeated."""
    later = _Later()
    for attempt in reversed(attempts):
        if not attempt.settled and later.forbids_retry(attempt):
            attempt.settled = True
        later.add(attempt)


def _fail_for_lack_of_session(attempts: list[_Attempt], error: Error) -> None:
    """Fails the writes, so that none overtakes one that needs the session. Reads are still sent."""
    # A user who can't write gets no session at all, but may send requests that need none.
    failing = (WRITE,) if _is_refused(error, "no permission") else (WRITE, STAMPED, ONCE)
    for attempt in _unsettled(attempts):
        if attempt.request.kind in failing:
            attempt.give_up(error)


def _remove_useless_stamps(attempts: list[_Attempt]) -> bool:
    """Prepares the writes that may change their session. Returns whether there are any."""
    has_any = False
    later = _Later()
    for attempt in reversed(attempts):
        if attempt.may_change_session(later):
            attempt.remove_stamp()
            has_any = True
        later.add(attempt)
    return has_any


_forks = 0


def _count_fork() -> None:
    global _forks
    _forks += 1


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_count_fork)


def _process() -> tuple[int, int]:
    """Identifies this process. Neither part suffices: the system may give an id out again, and a
    server that forks in C may call no hooks."""
    return os.getpid(), _forks


class Client:
    """A client for the nodes at these addresses, each `host:port`.

    It connects when the first request needs a connection. `timeout_s` limits the time for a
    connection and for each reply. The default of 5 s is longer than a node's own time limit.
    A blocking command gets its own wait on top of that, and holds up the client's other requests.

    With a `password`, each connection logs in as `user`, or else as "default". `tls=True` uses TLS
    and trusts the authorities of the system; `tls_ca` trusts only those in this PEM file. A node's
    certificate has to name the host in its address. `tls_cert` uses TLS too, and shows the client
    certificate in this PEM file. Its key is in the file `tls_key`, or else in the same one.
    """

    def __init__(self, addresses: Iterable[str], *, timeout_s: float = 5.0, session: bool = False,
                 user: Optional[str] = None, password: Union[str, bytes, None] = None,
                 tls: bool = False, tls_ca: Optional[str] = None,
                 tls_cert: Optional[str] = None, tls_key: Optional[str] = None):  # fmt: skip
        self._login = _auth(user or "default", password or "") if user or password else None
        if tls_key is not None and tls_cert is None:
            raise ValueError("tls_key needs tls_cert")
        uses_tls = tls or tls_ca is not None or tls_cert is not None
        self._tls = _Tls(tls_ca, tls_cert, tls_key) if uses_tls else None
        self._addresses = _several(addresses, "addresses")
        self._at, self._connection = 0, None
        self._timeout_s, self._stamps_writes = timeout_s, session
        self._session: Optional[_Session] = None
        self._effects: dict[Union[str, bytes], int] = {}
        self._owner = _process()
        self._locks: dict[tuple[int, int], Any] = {}

    def __getstate__(self) -> dict[str, Any]:
        """Leaves out of a copy or a pickle what only one client may use."""
        return {**self.__dict__, "_connection": None, "_session": None, "_locks": {}}

    def _lock(self) -> Any:
        """The lock of this process. That of a parent may be held by a thread that wasn't forked."""
        return self._locks.setdefault(_process(), threading.RLock())

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: Any) -> None:
        self.close()

    def close(self) -> None:
        """Closes the connection. If the cluster stores large replies for the client's session, this
        first releases them, and waits briefly for that. The client can be used again."""
        with self._lock():
            self._leave_parent()
            connection, self._connection = self._connection, None
            if not connection:
                return

            with closing(connection):
                session = self._session
                if session and session.needs_release() and connection.is_clean():
                    self._session = None
                    connection.send_briefly(session.release(), _RELEASE_TIMEOUT_S)

    def _disconnect(self) -> None:
        if self._connection:
            self._connection.close()
        self._connection = None

    def _leave_parent(self) -> None:
        """In a forked process, drops the connection and the session of the parent.

        If two processes shared a session, the cluster would take the writes of one for repetitions
        of the other's, and acknowledge them without executing them."""
        if self._owner != _process():
            self._disconnect()
            self._session = None
            self._owner = _process()

    def call(self, request: Request) -> Any:
        """Executes one request. Returns its result, or raises its error."""
        (outcome,) = self.pipeline([request])
        if isinstance(outcome, Error):
            raise outcome
        return outcome

    def run_call(self, name: Union[str, bytes], *words: Union[str, bytes, float],
                 db: int = 0, stale: bool = False) -> Any:  # fmt: skip
        """Executes any command of Redis. The result is None, an int, a float, bytes, a str such as
        "OK", a list or a dict. An error of the command is raised as `Refused`.

        A script whose reply is lost is never sent again, and raises `OutcomeUnknown`. One that
        ends with an error keeps its earlier writes."""
        # A command counts as a read until a node has said that it does more.
        while True:
            effect = self._effects.get(name.lower(), 0)
            try:
                return self.call(command(name, *words, db=db, stale=stale, effect=effect))
            except Refused as error:
                if error.kind != "greater effect" or _EFFECTS[effect] == ONCE:
                    raise
                self._effects[name.lower()] = effect + 1

    def pipeline(self, requests: Iterable[Request]) -> list:
        """Sends all requests before it waits for the first reply. Returns the outcome of each;
        errors are returned, not raised."""
        attempts = [_Attempt(request) for request in requests]
        with self._lock():
            self._leave_parent()
            self._settle(attempts)
        return [attempt.outcome for attempt in attempts]

    def _settle(self, attempts: list[_Attempt]) -> None:
        # The session may have ended. Then the writes are sent again with a new one.
        for is_last_round in (False, True):
            try:
                self._stamp(attempts)
            except Error as error:
                _fail_for_lack_of_session(attempts, error)
                if not _unsettled(attempts):
                    return
            self._run(attempts)

            session = self._session
            if session and any(one.session is session and one.ends_session() for one in attempts):
                self._session = None
            if is_last_round or not _remove_useless_stamps(attempts):
                return

    def _stamp(self, attempts: list) -> None:
        for attempt in _unsettled(attempts):
            if self._stamps_writes and attempt.request.kind == WRITE:
                session = self._session
                if session is None:
                    session = self._session = _Session(self._open_session())
                attempt.stamp(session)

    def _open_session(self) -> int:
        attempt = _Attempt(open_session())
        self._run([attempt])
        if isinstance(attempt.outcome, OutcomeUnknown):
            # The write that needs the session was not sent.
            raise Unreachable(str(attempt.outcome))
        if isinstance(attempt.outcome, Error):
            raise attempt.outcome
        return attempt.outcome

    def _run(self, attempts: list) -> None:
        """Tries each address once, until every request is settled. The address of an existing
        connection is tried once more at the end, because its node may have restarted."""
        for _ in range(len(self._addresses) + (self._connection is not None)):
            serves = False
            try:
                # If this call is interrupted, the connection is dropped with its unread replies.
                connection = self._take_connection()
            except Refused as error:
                # All nodes have the same users, so the next one would refuse the login too.
                for attempt in _unsettled(attempts):
                    attempt.give_up(error)
                serves = True
            except (OSError, ValueError) as error:
                for attempt in _unsettled(attempts):
                    attempt.unreached(f"{self._addresses[self._at]}: {error}")
            else:
                serves = self._exchange(connection, attempts)
            finally:
                # The next request avoids a node that has failed, even if no request may be sent
                # again, or if the caller has interrupted the wait.
                if not serves or _unsettled(attempts):
                    self._disconnect()
                    self._at = (self._at + 1) % len(self._addresses)
            if not _unsettled(attempts):
                return

    def _take_connection(self) -> _Connection:
        connection, self._connection = self._connection, None
        if connection and connection.is_clean():
            return connection
        if connection:
            connection.close()
        connection = _Connection(self._addresses[self._at], self._timeout_s, self._tls)
        if self._login:
            connection.log_in(self._login)
        return connection

    def _exchange(self, connection: _Connection, attempts: list) -> bool:
        """Returns whether the node has answered, and can serve."""
        if not self._cancel_writes(connection, attempts):
            connection.close()
            return False

        _reopen_reads_behind_writes(attempts)
        _give_up_before_writes(attempts)
        sent = _unsettled(attempts)
        is_connected = self._send(connection, sent)
        _give_up_before_writes(attempts)
        if is_connected:
            self._connection = connection
        # A login ends with its user. The next call logs in again, on a new connection.
        if any(_is_refused(attempt.outcome, "no auth") for attempt in sent):
            self._disconnect()
        return is_connected and not any(_cannot_serve(attempt.outcome) for attempt in sent)

    def _cancel_writes(self, connection: _Connection, attempts: list[_Attempt]) -> bool:
        """Finds out which of the writes without an outcome have run. Returns false if the next node
        has to be asked."""
        pairs = _begin_cancellations(attempts)
        if not pairs:
            return True

        cancellations = [cancellation for _, cancellation in pairs]
        is_connected = self._send(connection, cancellations)
        serves = is_connected and any(cancellation.settled for cancellation in cancellations)
        for write, cancellation in pairs:
            # One dropped reply, or one shard that is down, must not hold up the other writes.
            cancellation.settled |= serves
            write.take_cancellation(cancellation)
        return serves

    def _send(self, connection: _Connection, attempts: list[_Attempt]) -> bool:
        """Sends requests, and records their outcomes. Returns whether the connection still works."""
        for attempt in attempts:
            connection.send(attempt.request)

        why = None
        for attempt in attempts:
            if why is None:
                try:
                    outcome = connection.receive(attempt.request)
                    attempt.answered(outcome, connection.last_reply_bytes)
                    continue
                except (OSError, Malformed) as error:
                    why = f"{self._addresses[self._at]}: {error}"
                    connection.close()
            attempt.lost(why)
        return why is None


def _cannot_serve(outcome: Any) -> bool:
    return _is_refused(outcome, "no leader") or _is_refused(outcome, "not serving")


def _is_refused(outcome: Any, kind: str) -> bool:
    return isinstance(outcome, Refused) and outcome.kind == kind


def _unsettled(attempts: list) -> list:
    return [attempt for attempt in attempts if not attempt.settled]


def _method(make: Callable[..., Request]) -> Callable[..., Any]:
    def method(self: Client, *args: Any, **kwargs: Any) -> Any:
        return self.call(make(*args, **kwargs))

    method.__name__, method.__doc__ = make.__name__, make.__doc__
    return method


for _make in (ping, get, set, delete, exists, expire, persist, ttl, incr, mget, mset, count, clear,
              batch, join, leave, members, transfer, status):  # fmt: skip
    setattr(Client, _make.__name__, _method(_make))
