"""Tests the client with the golden bytes, with fake nodes that fail, and with a running node.

    python3 selftest.py                      # without a node
    python3 selftest.py --live HOST:PORT     # also with a running node, to which it writes

With CLOSED_NODE and CLOSED_NODE_CA, which tests/own_clients/other_languages.rs sets, it also tests logins and TLS.

Every line of binary_golden.txt must have an entry here, and every entry a line, so neither
can change without the other.
"""

import copy
import math
import os
import pickle
import re
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path
from unittest.mock import patch

sys.dont_write_bytecode = True
import raftcache as rc  # noqa: E402
from raftcache import Client, Item, Key, Member, OutcomeUnknown, Refused, SetResult, Unreachable

FOLDER = Path(__file__).resolve().parent
GOLDEN = Path(__file__).resolve().parents[3] / "src" / "protocol" / "binary_golden.txt"

a_and_b = rc.mset({"a": "1", "b": "2"})
everything = [
    rc.get("a"), rc.exists("a"), rc.ttl("a"), rc.count(), rc.set("a", "1"), rc.delete("a"),
    rc.expire("a", 1), rc.persist("a"), rc.incr("a"), rc.clear(None),
]  # fmt: skip
guarded = rc.batch([rc.set("a", "1"), rc.get("b")], [("a", 9), (Key("b", 1), 0)])

REQUESTS = {
    "classic-set | SET K_0=V_0, no ttl": rc.classic_set("K_0", "V_0"),
    "classic-set | SET Foo=Bar for 2 seconds": rc.classic_set("Foo", "Bar", 2),
    "classic-set | SET of an empty key to an empty value": rc.classic_set("", ""),
    "classic-get | GET K_0": rc.classic_get("K_0"),
    "classic-join | JOIN node2 at 127.0.0.1:1112": rc.classic_join("node2", "127.0.0.1:1112"),
    "ping | PING": rc.ping(),
    "get | GET K_0, linearizable": rc.get("K_0"),
    "get | GET K_0 of database 15, stale": rc.get(Key("K_0", 15), stale=True),
    "set | SET K_0=V_0": rc.set("K_0", "V_0"),
    "set | SET K_0 to nothing, keeping its deadline, if absent": rc.set("K_0", "", keep_ttl=True, nx=True),
    "set | SET K_0=V for 1500 ms, if present": rc.set("K_0", "V", ttl_ms=1500, xx=True),
    "set | SET K_0=V until 2^40 ms since 1970, if it holds U": rc.set("K_0", "V", at_ms=2**40, if_value="U"),
    "set | SET K_0=V, if its version is 258": rc.set("K_0", "V", if_version=258),
    "del | DEL K_0": rc.delete("K_0"),
    "exists | EXISTS K_0, linearizable": rc.exists("K_0"),
    "expire | EXPIRE K_0 in 1500 ms": rc.expire("K_0", 1500),
    "persist | PERSIST K_0": rc.persist("K_0"),
    "ttl | TTL K_0, linearizable": rc.ttl("K_0"),
    "incrby | INCRBY K_0 -2": rc.incr("K_0", -2),
    "mget | MGET a b, linearizable": rc.mget(["a", "b"]),
    "mset | MSET a=1 b=2": a_and_b,
    "count | COUNT of database 0, linearizable": rc.count(),
    "clear | CLEAR database 3": rc.clear(3),
    "clear | CLEAR all databases": rc.clear(None),
    "batch | BATCH if a has version 9 and b of database 1 is absent: SET a=1, GET b": guarded,
    "batch-all | BATCH: GET EXISTS TTL of a, COUNT, SET a=1, DEL EXPIRE (1 ms) PERSIST INCRBY (1) a,"
    " CLEAR all": rc.batch(everything),
    "session | SESSION": rc.open_session(),
    "stamped-set | STAMPED session 7 sequence 1: SET K_0=V_0": rc.stamped(7, 1, rc.set("K_0", "V_0")),
    "stamped-mset | STAMPED session 7 sequence 1: MSET a=1 b=2": rc.stamped(7, 1, a_and_b),
    "join | JOIN node2 at 127.0.0.1:1112": rc.join("node2", "127.0.0.1:1112"),
    "leave | LEAVE node2": rc.leave("node2"),
    "members | MEMBERS": rc.members(),
    "transfer | TRANSFER to node2": rc.transfer("node2"),
    "transfer | TRANSFER to anyone": rc.transfer(),
    "status | STATUS": rc.status(),
    "auth | AUTH as app with the password pw": rc._auth("app", "pw"),
}

n1 = Member("n1", 1, "h:4001", "h:3001", True, True)
n2 = Member("n2", 2**128 - 1, "h:4002", "h:3002", False, False)
no_reason = OutcomeUnknown("the classic reply gives no reason")
not_an_integer = Refused("not an integer", "value is not an integer or out of range")
all_answers = [Item(b"1", 7), True, rc.NO_DEADLINE, 2, SetResult(True, 8), True, False, False, not_an_integer, None]

REPLIES = {
    "classic-set | done": None,
    "classic-set | failed": no_reason,
    "classic-get | V_0": b"V_0",
    "classic-get | no such key": None,
    "classic-get | failed": no_reason,
    "classic-join | done": None,
    "classic-join | failed": no_reason,
    "ping | done": None,
    "get | version 7, V_0": Item(b"V_0", 7),
    "get | no such key": None,
    "set | version 7": SetResult(True, 7),
    "set | condition does not hold, version 6": SetResult(False, 6),
    "set | invalid expiry": Refused("invalid expiry", "invalid expire time"),
    "set | outcome unknown": OutcomeUnknown("why"),
    "del | removed": True,
    "exists | absent": False,
    "expire | deadline set": True,
    "persist | had no deadline": False,
    "ttl | 1500 ms left": 1500,
    "ttl | no deadline": rc.NO_DEADLINE,
    "ttl | no such key": None,
    "incrby | -2": -2,
    "incrby | not an integer": not_an_integer,
    "incrby | overflow": Refused("overflow", "increment or decrement would overflow"),
    "mget | version 7 1, no such key": [Item(b"1", 7), None],
    "mset | version 8, version 8": [SetResult(True, 8)] * 2,
    "count | 258 keys": 258,
    "clear | done": None,
    "batch | version 8; version 7 2": [SetResult(True, 8), Item(b"2", 7)],
    "batch | a guard does not hold": Refused("guard failed", "a guard does not hold"),
    "batch-all | version 7 1; 1; no deadline; 2; version 8; 1; 0; 0; not an integer; done": all_answers,
    "session | session 7": 7,
    "stamped-set | version 7": SetResult(True, 7),
    "stamped-mset | version 8, version 8": [SetResult(True, 8)] * 2,
    "join | done": None,
    "leave | refused": Refused("refused", "why"),
    "members | n1 (node 1, h:4001, h:3001, voter, leader), n2 (node 2^128-1, h:4002, h:3002)": [n1, n2],
    "transfer | done": None,
    "auth | done": None,
    "auth | wrong password": Refused("wrong password", "why"),
    "set | no auth": Refused("no auth", "why"),
    "set | no permission": Refused("no permission", "why"),
    "status | n1, node 1, cluster 2, leader, led by n1, term 3, last 14, durable 13, commit 12, applied 11,"
    " log 2^20, keys 10, memory 4096 of 2^30, hash 2^64-1, log time 1700000000000, offset -5,"
    ' the two members, "disk is slow"': rc.Status(
        "n1", 1, 2, "leader", "n1", 3, 14, 13, 12, 11, 2**20, 10, 4096, 2**30, 2**64 - 1,
        1_700_000_000_000, -5, [n1, n2], ["disk is slow"],
    ),  # fmt: skip
}
for kind in ("invalid", "no leader", "out of memory", "disk full", "busy", "session expired", "refused", "not serving"):
    REPLIES["set | " + kind] = Refused(kind, "why")


def same(one, other):
    """Whether two results are equal. Errors are compared by type and text, not by identity."""
    if isinstance(one, list) and isinstance(other, list):
        return len(one) == len(other) and all(map(same, one, other))
    if isinstance(one, rc.Error):
        return type(one) is type(other) and str(one) == str(other)
    return type(one) is type(other) and one == other


def expect(what, found, expected):
    assert same(found, expected), f"{what}: found {found!r}, expected {expected!r}"


def golden():
    by_name = {}
    for says, request in REQUESTS.items():
        by_name.setdefault(says.split(" | ")[0], request)
    found = {"request": [], "reply": []}
    for line in GOLDEN.read_text(encoding="utf-8").splitlines():
        if not line or line.startswith("#"):
            continue
        kind, name, digits, says = (column.strip() for column in line.split("|"))
        data, says = bytes.fromhex(digits), f"{name} | {says}"
        found[kind].append(says)
        if kind == "request":
            expect(line, REQUESTS[says].encode().hex(), data.hex())
            continue
        request = by_name[name]
        for length in range(len(data)):
            expect(f"{length} bytes of {line}", request.decode(bytearray(data[:length])), None)
        outcome, length = request.decode(bytearray(data + b"behind"))
        expect(line, outcome, REPLIES[says])
        expect("the length of " + line, length, len(data))
    expect("the requests", found["request"], list(REQUESTS))
    expect("the replies", sorted(found["reply"]), sorted(REPLIES))
    return f"{len(REQUESTS)} requests, {len(REPLIES)} replies"


class Fake:
    """A node that answers each request with the next reply. None closes the connection."""

    def __init__(self, *replies):
        self.seen, self._replies = [], list(replies)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = "127.0.0.1:%d" % self._listener.getsockname()[1]
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self):
        while True:
            connection, _ = self._listener.accept()
            with connection:
                while True:
                    request = connection.recv(65536)
                    if not request:
                        break
                    self.seen.append(request)
                    reply = self._replies.pop(0)
                    if reply is None:
                        break
                    connection.sendall(bytes.fromhex(reply))


RESERVED = []


def dead_address():
    """Returns an address on which no server listens. Its socket reserves the port."""
    RESERVED.append(socket.socket())
    RESERVED[-1].bind(("127.0.0.1", 0))
    return "127.0.0.1:%d" % RESERVED[-1].getsockname()[1]


def error_of(ask, *args, **kwargs):
    try:
        return f"no error but {ask(*args, **kwargs)!r}"
    except rc.Error as error:
        return error


STORED, SESSION = "01080000000700000000000000", "01080000000500000000000000"
NO_LEADER, UNKNOWN, EXPIRED = "0403000000776879", "0503000000776879", "0a03000000776879"
BUSY = "0803000000776879"


def failover():
    def client(*nodes, **options):
        addresses = [node if isinstance(node, str) else node.address for node in nodes]
        return Client(addresses, timeout_s=2, **options)

    # A slow resolver and a dead first address only delay a connection.
    addresses = [dead_address(), Fake(STORED).address]
    found = [socket.getaddrinfo(*it.split(":"), type=socket.SOCK_STREAM)[0] for it in addresses]
    with patch("socket.getaddrinfo", lambda *_: time.sleep(2.1) or found):
        expect("slow resolver", client("node.test:1").set("a", "1"), SetResult(True, 7))
    # A read whose reply is lost goes to the next address.
    expect("read", client(Fake(None), Fake("0300000000")).get("a"), None)
    # A lost write may have taken effect, so it is not sent again.
    lost, other = Fake(None), Fake(STORED)
    expect("lost write", type(error_of(client(lost, other).set, "a", "1")), OutcomeUnknown)
    expect("not sent again", other.seen, [])
    # With a session it is sent again, with the same numbers.
    lost, other = Fake(SESSION, None), Fake(STORED)
    expect("stamped", client(lost, other, session=True).set("a", "1"), SetResult(True, 7))
    expect("the same bytes", other.seen, lost.seen[1:])
    # A call is stamped once it turns out to write, and is never repeated if it does even more.
    greater, nil = "1400000000", "010100000000"
    lost, other = Fake(greater, SESSION, None), Fake(nil)
    expect("call", client(lost, other, session=True).run_call("SPOP", "s"), None)
    expect("the same call", other.seen, lost.seen[2:])
    cache = client(Fake(greater, SESSION, greater, None), Fake(nil), session=True)
    expect("lost call", type(error_of(cache.run_call, "ACL", "DELUSER", "a")), OutcomeUnknown)
    # If the session has expired, nothing was executed, and the write gets a new one.
    node = Fake(SESSION, EXPIRED, SESSION, STORED)
    expect("expired", client(node, session=True).set("a", "1"), SetResult(True, 7))
    # An earlier attempt may have been executed, so the outcome stays unknown.
    cache = client(Fake(SESSION, None), Fake(EXPIRED), session=True)
    expect("uncertain", type(error_of(cache.set, "a", "1")), OutcomeUnknown)
    # Without a session the write is not sent, so it had no effect.
    cache = client(Fake(UNKNOWN), session=True)
    expect("no session", type(error_of(cache.set, "a", "1")), Unreachable)
    # The first address is dead, so nothing was sent, and the next one is used.
    expect("dead address", client(dead_address(), Fake(STORED)).set("a", "1"), SetResult(True, 7))
    # The write was not applied. Without a session the client leaves the retry to its user.
    other = Fake(STORED)
    expect("no leader", error_of(client(Fake(NO_LEADER), other).set, "a", "1"), Refused("no leader", "why"))
    expect("not sent again", other.seen, [])
    expect("all gone", type(error_of(client(dead_address(), dead_address()).set, "a", "1")), Unreachable)
    # A refused login ends the call, and says nothing about an earlier attempt.
    done, wrong, other = "0100000000", "1203000000776879", Fake()
    cache = client(Fake(done, SESSION, None), Fake(wrong), other, session=True, password="pw")
    expect("denied later", (type(error_of(cache.set, "a", "1")), other.seen), (OutcomeUnknown, []))
    assert "the login failed" in str(error_of(client(Fake(None), password="pw").ping))
    # A request that exceeds a limit is refused before it is sent.
    expect("too long", error_of(rc.get, b"k" * (rc.KEY_BYTES + 1)).kind, "invalid")
    # A node that doesn't answer.
    silent = socket.create_server(("127.0.0.1", 0))
    cache = Client(["127.0.0.1:%d" % silent.getsockname()[1]], timeout_s=0.1)
    expect("silent", type(error_of(cache.set, "a", "1")), OutcomeUnknown)
    expect("silent to a read", type(error_of(cache.get, "a")), Unreachable)


def live(address):
    me = "python:"
    a, b, n = me + "a", me + "b", me + "n"
    with Client(address.split(","), session=True) as cache:
        cache.ping()
        for key in (a, b, n):
            cache.delete(key)
        expect("get nothing", cache.get(a), None)
        stored = cache.set(a, b"\0\xff")
        expect("get", cache.get(a), Item(b"\0\xff", stored.version))
        assert cache.get(a, stale=True) is not None
        expect("ttl of what stays", cache.ttl(a), rc.NO_DEADLINE)
        assert cache.set(a, "1", ttl_ms=60_000).stored and 0 < cache.ttl(a) <= 60_000
        expect("persist", (cache.persist(a), cache.persist(a)), (True, False))
        expect("expire", (cache.expire(a, 60_000), cache.expire(b, 1)), (True, False))
        expect("nx, xx", (cache.set(a, "2", nx=True).stored, cache.set(b, "2", xx=True).stored), (False, False))
        # The key expires and stays absent.
        cache.set(b, "short", ttl_ms=50)
        time.sleep(0.2)
        expect("expired", (cache.exists(b), cache.ttl(b)), (False, None))
        expect("incr", (cache.incr(n), cache.incr(n, -3)), (1, -2))
        cache.set(b, "no number")
        expect("incr of text", error_of(cache.incr, b).kind, "not an integer")
        # Writes on the condition of a value or a version.
        expect("cas", (cache.set(a, "3", if_value="2").stored, cache.set(a, "3", if_value="1").stored), (False, True))
        item = cache.get(a)
        expect("cas by version", cache.set(a, "4", if_version=item.version).stored, True)
        expect("and again", cache.set(a, "5", if_version=item.version).stored, False)
        stored = cache.mset({a: "x", b: "y"})
        expect("mget", cache.mget([a, me + "none", b]), [Item(b"x", stored[0].version), None, Item(b"y", stored[1].version)])
        guards = [(a, stored[0].version)]
        expect("batch", cache.batch([rc.set(a, "z"), rc.incr(a), rc.get(b)], guards)[1].kind, "not an integer")
        expect("its guard", error_of(cache.batch, [rc.delete(a)], guards).kind, "guard failed")
        # Many requests at once, answered in order.
        cache.delete(n)
        expect("pipeline", cache.pipeline([rc.incr(n)] * 1000 + [rc.get(n)])[999:-1], [1000])
        big = b"v" * (4 << 20)
        outcomes = cache.pipeline([rc.set(a, big)] + [rc.get(a)] * 4 + [rc.delete(a)])
        expect("large values", [outcome.value == big for outcome in outcomes[1:-1]], [True] * 4)
        # A write with a session number that is sent twice takes effect once.
        session = cache.call(rc.open_session())
        add = rc.stamped(session, 1, rc.incr(n))
        expect("session", cache.pipeline([add, add, rc.stamped(session, 2, rc.incr(n))]), [1001, 1001, 1002])
        expect("no such session", error_of(cache.call, rc.stamped(2**63, 1, rc.incr(n))).kind, "session expired")
        # The classic requests, with the opcodes 1 and 2.
        expect("classic", cache.pipeline([rc.classic_set(a, "c", 60), rc.classic_get(a)]), [None, b"c"])
        # Any command.
        cache.delete(b)
        expect("sadd", (cache.run_call("SADD", b, 7), cache.run_call("SMEMBERS", b)), (1, [b"7"]))
        expect("type", cache.run_call("TYPE", b, db=1), "none")
        expect("double", cache.run_call("INCREX", n, "BYFLOAT", 0.5), [1002.5, 0.5])
        expect("map", cache.run_call("CONFIG", "GET", "databases"), {b"databases": b"16"})
        for error in error_of(cache.get, b), error_of(cache.mget, [a, b]), error_of(cache.run_call, "GET", b):
            assert error.message.startswith("WRONGTYPE"), error
        # The cluster.
        members, status = cache.members(), cache.status()
        assert status.name in [member.name for member in members] and any(member.voter for member in members)
        assert status.role in rc.ROLES and status.commit <= status.last and status.members == members, status
        for admin in (lambda: cache.leave("missing"), lambda: cache.transfer("missing"), lambda: cache.join("ghost", dead_address())):
            expect("refused", getattr(error_of(admin), "kind", "?"), "refused")
        assert cache.count() >= 2
        for key in (a, b, n):
            cache.delete(key)


def logins(address, ca):
    for tls_ca in (None, ca):
        def client(user, password):
            return Client([address], session=True, user=user, password=password, tls_ca=tls_ca)

        expect("no login", error_of(client(None, None).get, "app:a").kind, "no auth")
        expect("wrong", error_of(client("app", "wrong").set, "app:a", "1").kind, "wrong password")
        client(None, "secret").ping()
        app, big = client("app", "app-secret"), b"v" * (4 << 20)
        outcomes = app.pipeline([rc.set("app:a", big), rc.get("app:a")] * 2)
        assert outcomes[3].value == big
        app.close()
        app.set("app:a", "1")
        expect("another key", error_of(app.get, "other").kind, "no permission")
        reader = client("reader", "reader-secret")
        expect("reader's call", reader.run_call("STRLEN", "app:a"), 1)
        denied, found = reader.pipeline([rc.set("app:a", "2"), rc.get("app:a")])
        expect("reader", (denied.kind, found.value), ("no permission", b"1"))
    assert "CERTIFICATE_VERIFY_FAILED" in str(error_of(Client([address], tls=True).ping))
    assert "mismatch" in str(error_of(Client([os.environ["MISNAMED_NODE"]], tls_ca=ca).ping))


def certificates(address: str, folder: str) -> None:
    def client(name: str) -> Client:
        return Client([address], password="secret", tls_ca=f"{folder}/ca.crt",
                      tls_cert=f"{folder}/{name}.crt", tls_key=f"{folder}/{name}.key")  # fmt: skip

    client("clients/app").set("a", "1")
    expect("with a certificate", client("clients/app").get("a").value, b"1")
    original = client("clients/app")
    for make in copy.copy, copy.deepcopy, lambda it: pickle.loads(pickle.dumps(it)):
        expect("a copy with TLS", make(original).get("a").value, b"1")
    assert "refuses the client certificate" in str(error_of(client("stranger").ping))
    without = Client([address], tls_ca=f"{folder}/ca.crt")
    assert "demands a client certificate" in str(error_of(without.set, "a", "2"))


def arguments():
    """A slip must not become another request."""
    for code in [
        "rc.set('k', 5)", "rc.set('k', 0)", "rc.set('k', True)", "rc.set('k', [1, 2])", "rc.get(7)",
        "rc.set('k', 'v', if_value=0)", "rc.set('k', 'v', ttl_ms=True)", "rc.expire('k', False)",
        "rc.delete([])", "rc.mget('ab')", "rc.mset(['ab', 'cd'])", "rc.batch([], [Key('k', 3)])",
        "rc.clear(False)", "rc.clear(255)", "rc.command('DEL', [1])", "Client('host:1')",
        "Client([], password=1234)", "rc.mset([{'key': 'a', 'value': 'b'}])", "Client([], tls_key='k')",
    ]:  # fmt: skip
        try:
            eval(code)
        except (TypeError, ValueError):
            continue
        raise AssertionError(f"{code} was accepted")

    for value in (b"v", bytearray(b"v"), memoryview(b"v")):
        expect("bytes", rc.set("k", value).encode(), rc.set("k", "v").encode())
    expect("an iterator", rc.mset(zip("k", "v")).encode(), rc.mset({"k": "v"}).encode())


def first_keys() -> None:
    """A release has to name a key that the user may write, in the shard that has the replies."""
    key = Key(b"k", 3)
    for write, expected in [
        (rc.incr(key), key), (rc.mset({key: "v"}), key), (rc.batch([rc.delete(key)]), key),
        (rc.batch([rc.clear(0)], [(key, 1)]), key), (rc.batch([rc.clear(0)]), None), (rc.clear(3), None),
        (rc.batch([rc.command("XINFO", "STREAM", "s"), rc.command("LPOP", "k", db=3)]), key),
        (rc.command("LPOP", "k", 9, db=3), key), (rc.command("LMPOP", 1, "k", "LEFT", db=3), key),
        (rc.command("XREADGROUP", "GROUP", "g", "c", "STREAMS", "k", ">", db=3), key),
        (rc.command("PUBLISH", "k", "v"), None), (rc.command("XREADGROUP"), None), (rc.command(), None),
    ]:  # fmt: skip
        expect(f"the key of {write.fields!r}", rc._first_key(write), expected)


def batch_retries() -> None:
    """A batch with calls is repeated, stamped and cancelled according to what its commands do."""
    length, push = rc.command("LLEN", "k"), rc.command("LPUSH", "k", "v")
    unknown = rc.command("OF.A.LATER.VERSION", "k", effect=0)
    for commands, is_stamped, is_repeated in [
        ([length, push], True, True),
        ([rc.command("LPUSH", "k", "v", effect=0)], True, True),
        ([rc.command("BLPOP", "k", 0, effect=2)], True, True),
        ([unknown, push], True, True),
        ([length, rc.get("k")], False, True),
        ([length, unknown], False, False),
        ([rc.command("EVAL", "return 1", 0)], False, False),
    ]:
        lost = Fake(SESSION, None) if is_stamped else Fake(None)
        other = Fake(BUSY)
        batch = rc.batch(commands)
        Client([lost.address, other.address], session=True).pipeline([batch])
        expect(f"the stamp of {batch.fields!r}", lost.seen[-1] != batch.encode(), is_stamped)
        expect(f"the repetition of {batch.fields!r}", other.seen, lost.seen[-1:] if is_repeated else [])

    # The cancellation has to reach the shard of the batch, and needs a command for each of its commands.
    key = Key("k", 3)
    batch = rc.batch([rc.command("ZUNION", 1, "z", db=3), rc.command("BLMPOP", 0, 1, "k", "LEFT", db=3)])
    lost, other = Fake(SESSION, None, None), Fake(None)
    Client([lost.address, other.address], session=True).pipeline([batch, rc.incr("n")])
    assert rc.batch([rc.delete(key)] * 2, [(key, 2**64 - 1)]).fields in other.seen[0]

    half = rc.command("SADD", *["k"] * (rc.CALL_WORDS // 2))
    expect("too many words", error_of(rc.batch, [half, half]).kind, "invalid")


def batches(address: str) -> None:
    """A node takes the batches of a client with a session, whatever their commands do."""
    job, jobs = "python:job", "python:jobs"
    with Client(address.split(","), session=True) as cache:
        cache.run_call("DEL", job, jobs)
        enqueue = rc.batch([rc.command("HSET", job, "to", "ada"), rc.command("LPUSH", jobs, 1)])
        stamped = rc.stamped(cache.call(rc.open_session()), 1, enqueue)
        expect("a repeated batch", cache.pipeline([stamped, stamped, enqueue]), [[1, 1], [1, 1], [0, 2]])
        expect("reads", cache.batch([rc.command("HGET", job, "to"), rc.exists(jobs)]), [b"ada", True])

        expect("a script", cache.batch([rc.command("EVAL", "return 7", 0)]), [7])
        failed, popped = cache.batch([rc.command("LPOP", job), rc.command("BLPOP", jobs, 0)])
        expect("a failed command", (failed.message[:9], popped), ("WRONGTYPE", [jobs.encode(), b"1"]))
        expect("an unknown command", error_of(cache.batch, [rc.command("NO.SUCH")]).kind, "invalid")


def wait_times() -> None:
    """Each blocking command has its timeout in its own place and unit."""
    for line, wait_s in [
        ("BLPOP a b 2", 2),
        ("brpop a 0.25", 0.25),
        ("BLMOVE a b LEFT LEFT 2", 2),
        ("BRPOPLPUSH a b 2", 2),
        ("BZPOPMIN a 2", 2),
        ("BZPOPMAX a 2", 2),
        ("BLMPOP 2 1 a LEFT COUNT 9", 2),
        ("BZMPOP 2 1 a MIN", 2),
        ("XREAD COUNT 9 block 250 STREAMS a $", 0.25),
        ("XREADGROUP GROUP streams block BLOCK 250 STREAMS a >", 0.25),
        ("XREADGROUP GROUP block 9 STREAMS a >", 0),
        ("XREAD STREAMS block 9", 0),
        ("BLPOP a 0", math.inf),
        ("XREAD BLOCK 0 STREAMS a $", math.inf),
        ("BLPOP a -1", 0),
        ("BLPOP a nan", 0),
        ("BLPOP a soon", 0),
        ("BLMPOP", 0),
        ("XREAD BLOCK", 0),
        ("LPOP a 9", 0),
    ]:
        expect(line, rc.command(*line.split()).wait_s, float(wait_s))

    # A node that doesn't answer is still noticed once the wait is over.
    with socket.create_server(("127.0.0.1", 0)) as silent:
        cache = Client([f"127.0.0.1:{silent.getsockname()[1]}"], timeout_s=0.125)
        assert "no reply in 0.25 s" in str(error_of(cache.run_call, "BLPOP", "a", 0.125))


def blocking(address: str) -> None:
    """Each of these commands waits for longer than the client's timeout. None of them writes before
    its wait ends, so a slow disk can't make the test fail."""
    stream = "python:stream"
    with Client(address.split(","), timeout_s=0.5) as cache, Client(address.split(",")) as other:
        other.delete(stream)
        read = rc.command("XREAD", "BLOCK", 700, "STREAMS", stream, 0)
        expect("a pipeline", cache.pipeline([rc.exists(stream), read, rc.exists(stream)]), [False, None, False])

        # A client that gave up and repeated the read would have another id.
        client_id = cache.run_call("CLIENT", "ID")
        producer = threading.Timer(0.7, other.run_call, ["XADD", stream, "1-1", "to", "ada"])
        producer.start()
        expect("no limit", list(cache.run_call("XREAD", "BLOCK", 0, "STREAMS", stream, 0)), [stream.encode()])
        expect("the connection", cache.run_call("CLIENT", "ID"), client_id)
        producer.join()


def example(name: str, address: str) -> str:
    """Returns the README's block of code with this name, for the node at this address."""
    readme = (FOLDER / "README.md").read_text(encoding="utf-8")
    code = readme.split(f"```python {name}\n")[1].split("```")[0]
    return re.sub(r"127\.0\.0\.1:300\d", address.split(",")[0], code)


def output_of(code: str) -> str:
    return subprocess.check_output([sys.executable, "-B", "-c", code], cwd=FOLDER, text=True, timeout=60)


def readme_lock(address: str) -> None:
    """The README's lock has rising tokens and a single holder, who releases only its own lock."""
    code = example("lock", address)
    with Client(address.split(",")) as cache:
        cache.delete("report:lock")
        first, second = (int(output_of(code).split()[-1]) for _ in range(2))
        assert 0 < first < second, (first, second)
        expect("released", cache.exists("report:lock"), False)

        # Another client gets the lock during the work, as it would after an expiry.
        output_of(re.sub(r"print\(.*", 'cache.set("report:lock", "other")', code))
        expect("while it is held", output_of(code), "")
        expect("the later holder", cache.call(rc.get("report:lock")).value, b"other")
        cache.delete("report:lock")


def readme_queue(address: str) -> None:
    """The README's worker handles the jobs that a crash has left on its list, and then new jobs."""
    queue, taken, sent = "{mail}:queue", "{mail}:taken:worker-1", "{mail}:sent"
    with Client(address.split(",")) as cache:
        cache.run_call("DEL", queue, taken, sent)
        cache.run_call("LPUSH", taken, "{mail}:job:deleted")
        output_of(example("producer", address))
        abandoned = cache.run_call("LMOVE", queue, taken, "RIGHT", "LEFT")

        command = [sys.executable, "-B", "-u", "-c", example("worker", address)]
        with subprocess.Popen(command, cwd=FOLDER, stdout=subprocess.PIPE, text=True) as worker:
            try:
                output_of(example("producer", address))
                deadline = time.monotonic() + 60
                while cache.run_call("GET", sent) != b"2":
                    assert worker.poll() is None and time.monotonic() < deadline, "the jobs weren't handled"
                    time.sleep(0.02)
            finally:
                worker.kill()
            expect("the mails", worker.communicate()[0], "sending mail to ada@example.com\n" * 2)
        expect("what is left", cache.run_call("EXISTS", queue, taken, abandoned), 0)


def forked_close(address: str) -> None:
    """A child that closes its copy of a client leaves the session and the files of its parent alone."""
    with Client([address], session=True) as cache:
        cache.pipeline([rc.command("GETSET", "forked", "v" * 10_000)] * 3)
        session = cache._session
        assert session.needs_release() and not hasattr(cache._connection._selector, "fileno")

        child = os.fork()
        if child == 0:
            cache.close()
            os._exit(0)
        expect("the child", os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), 0)

        # One of these would have the number of the child's release.
        outcomes = cache.pipeline([rc.delete("forked")] + [rc.incr("forked")] * 1024)
        expect("the parent's writes", (outcomes[-1], cache._session), (1024, session))


def copies(address):
    """Each copy of a client has to execute its own writes."""
    cache = Client([address], session=True)
    cache.set("copies", "0")
    for number, make in enumerate([copy.copy, copy.deepcopy, lambda it: pickle.loads(pickle.dumps(it))]):
        expect("a copy", make(cache).incr("copies"), number + 1)
    if not hasattr(os, "fork"):
        return

    for number in (4, 5, 6):
        child = os.fork()
        if child == 0:
            os._exit(cache.incr("copies"))
        expect("a worker", os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), number)
    expect("the parent", cache.incr("copies"), 7)
    forked_close(address)


if __name__ == "__main__":
    print("golden bytes:", golden())
    arguments()
    first_keys()
    failover()
    batch_retries()
    wait_times()
    print("failing over: ok")
    if sys.argv[1:2] == ["--live"]:
        live(sys.argv[2])
        copies(sys.argv[2])
        batches(sys.argv[2])
        blocking(sys.argv[2])
        readme_lock(sys.argv[2])
        readme_queue(sys.argv[2])
        print("live: ok at", sys.argv[2])
    if "LOSING_PROXY" in os.environ:
        losing = Client([os.environ["LOSING_PROXY"], sys.argv[2]], session=True)
        expect("lost script", type(error_of(losing.run_call, "EVAL", os.environ["COUNTING_SCRIPT"], 0)), OutcomeUnknown)
    if "CLOSED_NODE" in os.environ:
        logins(os.environ["CLOSED_NODE"], os.environ["CLOSED_NODE_CA"])
        print("logins: ok")
    if "DEMANDING_NODE" in os.environ:
        certificates(os.environ["DEMANDING_NODE"], os.environ["CERTIFICATES"])
        print("certificates: ok")
