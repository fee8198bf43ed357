"""The requests of the training, which imitate common applications.

A mix maps each action of a client to its weight. An action is one or more commands, separated by
semicolons. It must not fail when it is repeated, because the training retries after an election.

In an action, $KEY stands for one of many numbers, and $GROUP for one of a few. $FIELD and $SCORE are
further numbers, $WORD is a short string, $VALUE a longer one, and $PAGE one of many kilobytes.
"""

import binascii
import hashlib
import random
from collections.abc import Iterator

Mix = dict[str, int]
Command = list[bytes]

SCRIPTS: list[bytes] = []


def script(source: str) -> str:
    """Registers a script for loading, and returns the beginning of a call to it."""
    SCRIPTS.append(source.encode())
    return "EVALSHA " + hashlib.sha1(source.encode(), usedforsecurity=False).hexdigest()


QUOTA = script("""
    local used = redis.call('INCRBY', KEYS[1], ARGV[1])
    if redis.call('PTTL', KEYS[1]) < 0 then redis.call('PEXPIRE', KEYS[1], 5000) end
    return used""")
UNLOCK = script("""
    if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end
    return 0""")
ADD_JOB = script("""
    local id = redis.call('HINCRBY', KEYS[1], 'last', 1)
    local options = cmsgpack.unpack(cmsgpack.pack({attempts = 3, at = redis.call('TIME')[1]}))
    redis.call('HSET', KEYS[1] .. id, 'data', ARGV[1], 'options', cjson.encode(options))
    redis.call('LPUSH', KEYS[1] .. 'waiting', id)
    redis.call('XADD', KEYS[1] .. 'events', 'MAXLEN', '~', 200, '*', 'added', id)
    return string.format('job-%d', id)""")
FINISH_JOB = script("""
    local id = redis.call('RPOPLPUSH', KEYS[1] .. 'waiting', KEYS[1] .. 'active')
    if not id or redis.call('EXISTS', KEYS[1] .. id) == 0 then return nil end
    local job = redis.call('HMGET', KEYS[1] .. id, 'data', 'options')
    redis.call('LREM', KEYS[1] .. 'active', -1, id)
    redis.call('ZADD', KEYS[1] .. 'done', tonumber(ARGV[1]), id)
    redis.call('DEL', KEYS[1] .. id)
    return {id, job[1], cjson.decode(job[2]).attempts}""")
LOOK_UP = script("return {redis.call('HGETALL', KEYS[1]), redis.pcall('TTL', KEYS[1])}")

CACHE = {"GET page:$KEY": 1, "SET page:$KEY $VALUE": 1}
READ_MOSTLY = {"GET page:$KEY": 9, "SET page:$KEY $VALUE": 1}
PAGES = {"GET file:$GROUP": 2, "SET file:$GROUP $PAGE": 1}
FULL_CACHE = {
    "SET page:$KEY:$FIELD $VALUE": 4,
    "SET page:$KEY $VALUE EX 900": 2,
    "HSET cart:$KEY item$FIELD $VALUE": 1,
    "GET page:$KEY": 3,
}
WRITES = {
    "SET page:$KEY $VALUE": 24,
    "SET session:$KEY $VALUE EX 900": 8,
    "PSETEX token:$KEY 300 $WORD": 2,
    "SET lock:$GROUP $WORD NX PX 2000": 4,
    "MSET {$KEY}a $WORD {$KEY}b $VALUE": 2,
    "INCR views:$KEY": 8,
    "DECRBY stock:$GROUP $FIELD": 1,
    "EXPIRE session:$KEY 600": 2,
    "DEL page:$KEY": 2,
    "UNLINK user:$KEY": 1,
    "HSET user:$KEY name $WORD seen $SCORE": 6,
    "HSET index:$GROUP $KEY $VALUE": 6,
    "HINCRBY totals:$GROUP day$FIELD 1": 2,
    "HDEL index:$GROUP $KEY": 1,
    "LPUSH queue:$GROUP $VALUE": 6,
    "RPOP queue:$GROUP": 3,
    "RPUSH recent:$KEY $WORD; LTRIM recent:$KEY -5 -1": 2,
    "LPOP recent:$KEY": 2,
    "SADD tags:$KEY tag$FIELD": 3,
    "SADD online:$GROUP $KEY": 3,
    "SREM online:$GROUP $KEY": 1,
    "SPOP tags:$KEY": 1,
    "ZADD board:$GROUP $SCORE player$KEY": 6,
    "ZADD window:$KEY $SCORE $WORD": 3,
    "ZINCRBY board:$GROUP 1.5 player$KEY": 1,
    "ZREM board:$GROUP player$KEY": 1,
    "ZREMRANGEBYSCORE window:$KEY -inf $SCORE": 1,
    "ZPOPMIN board:$GROUP": 1,
    "XADD events:$GROUP * user $KEY text $WORD": 5,
    "XADD audit:$GROUP MAXLEN ~ 200 * entry $VALUE": 2,
    "PFADD visitors:$GROUP $KEY": 1,
    "SETBIT active:$GROUP $KEY 1": 1,
}
READS = {
    "GET page:$KEY": 36,
    "GET session:$KEY": 8,
    "MGET {$KEY}a {$KEY}b {$KEY}c": 3,
    "EXISTS token:$KEY": 2,
    "TTL session:$KEY": 2,
    "HGET user:$KEY name": 6,
    "HGET index:$GROUP $KEY": 6,
    "HMGET user:$KEY name seen": 2,
    "HGETALL user:$KEY": 3,
    "LLEN queue:$GROUP": 1,
    "LRANGE queue:$GROUP 0 4": 2,
    "SISMEMBER online:$GROUP $KEY": 2,
    "SMEMBERS tags:$KEY": 2,
    "ZSCORE board:$GROUP player$KEY": 2,
    "ZRANK board:$GROUP player$KEY": 1,
    "ZRANGE board:$GROUP 0 4 REV WITHSCORES": 1,
    "ZRANGEBYSCORE board:$GROUP $SCORE +inf LIMIT 0 3": 1,
    "XREVRANGE events:$GROUP + - COUNT 2": 1,
    "PING": 1,
}
SCRIPTED = {
    f"{QUOTA} 1 quota:$KEY $FIELD": 8,
    f"SET mutex:$KEY $WORD NX EX 30; {UNLOCK} 1 mutex:$KEY $WORD": 2,
    f"{ADD_JOB} 1 {{jobs$GROUP}} $VALUE": 2,
    f"{FINISH_JOB} 1 {{jobs$GROUP}} $SCORE": 2,
    f"{LOOK_UP} 1 user:$KEY": 4,
    "EVAL return(redis.call('GET',KEYS[1])) 1 page:$KEY": 1,
}
TRANSACTIONS = {
    "MULTI; INCR rate:$KEY; EXPIRE rate:$KEY 60; EXEC": 3,
    "MULTI; SADD {$GROUP}queues $FIELD; LPUSH {$GROUP}tasks $VALUE; EXEC": 2,
    "WATCH page:$KEY; GET page:$KEY; MULTI; SET page:$KEY $VALUE; EXEC": 1,
}
MESSAGES = {"PUBLISH news $WORD": 2, "PUBLISH room:$GROUP $VALUE": 2, "PUBLISH inbox:$KEY $WORD": 3}
WORKERS = {
    "RPUSH mail $VALUE": 6,
    "BLPOP mail 0.01": 5,
    "XADD orders * item $WORD; XREADGROUP GROUP workers w$FIELD COUNT 2 STREAMS orders >": 3,
    "XACK orders workers $SCORE-0": 1,
    "SCAN 0 MATCH user:* COUNT 20": 1,
}
# These commands are rare, but each loops over a whole value. Without counts, the compiler would
# neither inline nor vectorize those loops.
REPORTS = {
    "SETBIT seen:$GROUP $SCORE 1; BITCOUNT seen:$GROUP; BITPOS seen:$GROUP 1": 2,
    "SETBIT last 1000000 1; BITPOS last 1; BITOP NOT others last; BITPOS others 0": 2,
    "BITOP AND both seen:0 seen:$GROUP; BITOP OR any seen:0 seen:$GROUP": 1,
    "BITOP XOR one seen:0 seen:$GROUP; BITOP DIFF only seen:0 seen:$GROUP": 1,
    "BITFIELD counters INCRBY u8 #$FIELD 1 GET u16 $FIELD": 1,
    "PFCOUNT visitors:$GROUP; PFCOUNT visitors:0 visitors:$GROUP": 1,
    "PFMERGE visitors visitors:$GROUP; PFCOUNT visitors": 1,
    "SINTERCARD 2 online:0 online:$GROUP; SUNIONSTORE online online:0 online:$GROUP": 1,
    "SINTERSTORE online online:0 online:$GROUP; SDIFFSTORE online online:0 online:$GROUP": 1,
    "ZUNIONSTORE board 2 board:0 board:$GROUP; ZINTERSTORE board 2 board:0 board:$GROUP": 1,
    "ZCOUNT board:$GROUP $SCORE +inf; ZSCAN board:$GROUP 0; HSCAN index:$GROUP 0": 1,
    "LPOS queue:$GROUP $WORD; LREM queue:$GROUP 0 $WORD; SORT online:$GROUP LIMIT 0 5": 1,
    "GEOADD shops 13.$SCORE 52.$KEY shop$KEY": 4,
    "GEOSEARCH shops FROMLONLAT 13.$SCORE 52.$KEY BYRADIUS 20 km ASC COUNT 5": 1,
    "APPEND notes:$GROUP $VALUE; GETRANGE notes:$GROUP -100 -1; LCS page:0 page:$GROUP LEN": 1,
}
APPLICATION = WRITES | READS | SCRIPTED | TRANSACTIONS

# The first of two shards keeps the lower half of the 16,384 slots.
LOW_TAGS = [tag for tag in range(2000) if binascii.crc_hqx(b"%d" % tag, 0) % 16384 < 8192]
IN_FIRST_SHARD = {
    action.replace("page:$KEY", f"{{{tag}}}:$FIELD"): 1 for action in CACHE for tag in LOW_TAGS
}


def actions(mix: Mix, rng: random.Random, run_length: int) -> Iterator[list[Command]]:
    """Yields actions for ever. `run_length` in a row are of one kind, as in a bulk load."""
    templates = []
    for action in mix:
        for name in ["KEY", "GROUP", "FIELD", "SCORE"]:
            action = action.replace("$" + name, f"%({name})d")
        for name in ["WORD", "VALUE", "PAGE"]:
            action = action.replace("$" + name, f"%({name})b")
        templates.append(action.encode())
    text = rng.randbytes(100_000).hex().encode()
    has_pages = any("$PAGE" in action for action in mix)

    while True:
        for template in rng.choices(templates, list(mix.values()), k=100):
            for _ in range(run_length):
                start = rng.getrandbits(16)
                # The powers make some keys popular, and most values short.
                values = {
                    b"KEY": int(40_000 * rng.random() ** 2),
                    b"GROUP": rng.getrandbits(4),
                    b"FIELD": rng.getrandbits(5),
                    b"SCORE": rng.getrandbits(20),
                    b"WORD": text[start : start + 6 + start % 30],
                    b"VALUE": text[start : start + 10 + int(700 * rng.random() ** 3)],
                    b"PAGE": text[start : 3 * start + 2000] if has_pages else b"",
                }
                yield [command.split() for command in (template % values).split(b";")]
