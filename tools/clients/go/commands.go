package raftcache

// Which commands of Redis are reads, and which are writes.

import "strings"

// The commands that only read, whatever their arguments are.
var readingCommands = namesIn(`
	bitcount bitfield_ro bitpos dbsize digest dump echo eval_ro evalsha_ro exists expiretime
	fcall_ro geodist geohash geopos georadius_ro georadiusbymember_ro geosearch get getbit getrange
	hexists hexpiretime hget hgetall hkeys hlen hmget hpexpiretime hpttl hrandfield hscan hstrlen
	httl hvals info keys lcs lindex llen lolwut lpos lrange memory mget object pexpiretime pfcount
	ping pttl pubsub randomkey scan scard sdiff sinter sintercard sismember smembers smismember
	sort_ro srandmember sscan strlen substr sunion time touch ttl type xinfo xlen xpending xrange
	xread xrevrange zcard zcount zdiff zinter zintercard zlexcount zmscore zrandmember zrange
	zrangebylex zrangebyscore zrank zrevrange zrevrangebylex zrevrangebyscore zrevrank zscan zscore
	zunion
`)

// The commands whose replies a session stores, except for GETEX without options.
var writingCommands = namesIn(`
	append bitfield bitop copy decr decrby del delex delifeq expire expireat flushall flushdb
	geoadd georadius georadiusbymember geosearchstore getdel getex getset hdel hexpire hexpireat
	hgetdel hgetex hincrby hincrbyfloat hmset hpersist hpexpire hpexpireat hset hsetex hsetnx incr
	incrby incrbyfloat increx linsert lmove lmpop lpop lpush lpushx lrem lset ltrim move mset
	msetex msetnx persist pexpire pexpireat pfadd pfmerge psetex publish rename renamenx restore
	rpop rpoplpush rpush rpushx sadd sdiffstore set setbit setex setnx setrange sinterstore smove
	sort spop spublish srem sunionstore unlink xack xackdel xadd xautoclaim xcfgset xclaim xdel xdelex
	xgroup xidmprecord xnack xreadgroup xsetid xtrim zadd zdiffstore zincrby zinterstore zmpop zpopmax
	zpopmin zrangestore zrem zremrangebylex zremrangebyrank zremrangebyscore zunionstore
`)

// These commands wait for an element to take. In a batch they don't wait, and are ordinary writes.
var blockingPops = namesIn("blmove blmpop blpop brpop brpoplpush bzmpop bzpopmax bzpopmin")

func namesIn(text string) map[string]bool {
	names := map[string]bool{}
	for _, name := range strings.Fields(text) {
		names[name] = true
	}
	return names
}

// isKnownRead returns whether a call only reads.
func (q *Request) isKnownRead() bool {
	name, arguments := q.splitCall()
	if name == "getex" {
		arguments.bytes()
		hasOptions := len(arguments.rest) > 0
		return !hasOptions
	}
	return readingCommands[name]
}

// withTrueKind turns a command that may write into a read, if it is known to be one.
func (q *Request) withTrueKind() *Request {
	if q.kind != write || q.form != callResult || q.refused != nil || !q.isKnownRead() {
		return q
	}
	reading := *q
	reading.kind = read
	return &reading
}

// kindInBatch returns what a command does in a batch. A node checks no effect there, so only the name
// of a call counts.
func (q *Request) kindInBatch() kind {
	if !q.isCall() {
		return q.kind
	}
	if q.isKnownRead() {
		return read
	}
	name, _ := q.splitCall()
	if writingCommands[name] || blockingPops[name] {
		return write
	}
	return once
}

// kindOfBatch returns how a batch may be repeated. A node closes the connection after a stamped batch
// that only reads. So a batch takes a stamp only if it has a known write, and is repeated without one
// only if all its commands are known reads.
func kindOfBatch(commands []*Request) kind {
	result := read
	for _, command := range commands {
		switch command.kindInBatch() {
		case write:
			return write
		case once:
			result = once
		}
	}
	return result
}

// firstWrittenKey returns the first key that a batch writes, or nil. All keys of a batch are in one
// shard, but the client can find only the keys of known writes.
func firstWrittenKey(commands []*Request) *Key {
	for _, command := range commands {
		if command.kindInBatch() != write {
			continue
		}
		if key, ok := command.firstKey(); ok {
			return &key
		}
	}
	return nil
}

// keyOfShard returns a key in the shard that stores the reply to a write. A clear has none, because
// it reaches all shards. Neither has an unknown command, which may be a read.
func (q *Request) keyOfShard() (Key, bool) {
	if q.form != callResult {
		return q.firstKey()
	}

	name, words := q.splitCall()
	if name == "publish" || name == "spublish" {
		channel := words.string()
		if len(channel) > keyBytes {
			channel = channel[:keyBytes]
		}
		return Key{DB: dbOfFirstShard, Name: channel}, true
	}
	if !writingCommands[name] {
		return Key{}, false
	}
	return q.firstKey()
}

// commandCount returns the number of commands that a node makes of a write. Its stored reply has as
// many answers.
func (q *Request) commandCount() int {
	if q.form == list {
		return len(q.forms)
	}
	if q.form != callResult {
		return 1
	}

	name, arguments := q.splitCall()
	argumentCount := 0
	for ; len(arguments.rest) > 0 && arguments.err == nil; argumentCount++ {
		arguments.bytes()
	}

	keyCount := 1
	switch name {
	case "del", "unlink":
		keyCount = argumentCount
	case "mset":
		keyCount = argumentCount / 2
	}
	// A node packs a longer list into one command.
	if keyCount < 1 || keyCount > batchCommands {
		return 1
	}
	return keyCount
}
