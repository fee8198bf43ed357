package raftcache

// A client's session: the numbers of its writes, and the release of its stored replies.

import (
	"math"
	"strings"
	"time"
)

const (
	// The cluster keeps the replies to this many numbers of a session, up to the highest one.
	window = 1024
	// A lower number gets an unknown outcome with this text.
	belowWindow = "the sequence is below the session's window"

	// A stored reply takes this much memory besides its content.
	replyOverheadBytes = 64
	// Replies that take no more than this together aren't worth the write that releases them.
	releaseAboveBytes = 1 << 10
	// A reply above this size is worth a release in the shard of its key.
	largeReplyBytes = 256
	maxReleaseKeys  = 16
	releaseTimeout  = 250 * time.Millisecond
	noSuchVersion   = math.MaxUint64

	// The keys of a cancellation take at most this much, so that it stays within the limit of a request.
	maxCancellationBytes = requestBytes / 2

	// With shards, the first one has the keys of this database. It also publishes all messages.
	dbOfFirstShard = 1
)

// clientSession is the session that a client has opened for itself.
type clientSession struct {
	id          uint64
	last        uint64 // the number of its last write
	storedBytes uint64
	// These are the keys of the first write, and of writes with large replies. The user may
	// write them, and their shards have the replies.
	keys map[Key]bool
}

// newSession begins the numbers at the clock's microseconds. A node whose directory was rolled
// back gives an id out again. The numbers of the two clients are then far apart, so neither
// gets the replies of the other.
func newSession(id uint64) *clientSession {
	s := &clientSession{id: id, keys: map[Key]bool{}}
	if micros := time.Now().UnixMicro(); micros > 0 {
		s.last = uint64(micros)
	}
	return s
}

func (s *clientSession) stamp(q *Request) *Request {
	s.last++
	return Stamped(s.id, s.last, q)
}

func (s *clientSession) countReply(q *Request, size uint64) {
	s.storedBytes += replyOverheadBytes + size
	needsKey := len(s.keys) == 0 || size > largeReplyBytes
	if !needsKey || len(s.keys) >= maxReleaseKeys {
		return
	}
	if key, ok := q.firstKey(); ok {
		s.keys[key] = true
	}
}

func (s *clientSession) needsRelease() bool {
	return s.storedBytes > releaseAboveBytes && len(s.keys) > 0
}

// release returns the writes that move the window past all stored replies. They share a number, so
// each shard executes only one.
//
// The session must not be used again: a later write with that number would get their reply.
func (s *clientSession) release() (writes []*Request) {
	for key := range s.keys {
		writes = append(writes, Stamped(s.id, s.last+window, withoutEffect(key, 1)))
	}
	return writes
}

// withoutEffect returns a write that has no effect, because its guard fails.
func withoutEffect(key Key, commandCount int) *Request {
	commands := make([]*Request, commandCount)
	for i := range commands {
		commands[i] = Delete(key)
	}
	return Batch(Linearizable, []Guard{{key, noSuchVersion}}, commands...)
}

const opMSet, opCount, opClear, opBatch, opCall = 0x1b, 0x1c, 0x1d, 0x1e, 0x20

// firstKey returns the first key that a write names. With shards, that decides where it is executed.
func (q *Request) firstKey() (Key, bool) {
	if q.form == callResult {
		return q.firstKeyOfCall()
	}

	fields, opcode := &reader{rest: q.fields}, q.head[0]
	switch opcode {
	case opMSet:
		fields.number(4)
	case opBatch:
		fields.number(1)
		if hasGuards := fields.number(4) > 0; !hasGuards {
			if q.writtenKey == nil {
				return Key{}, false
			}
			return *q.writtenKey, true
		}
	}
	if opcode == opCount || opcode == opClear {
		return Key{}, false
	}
	return Key{DB: byte(fields.number(1)), Name: fields.string()}, true
}

// isCall returns whether Command has created the request.
func (q *Request) isCall() bool { return len(q.head) == 2 && q.head[1] == opCall }

// wordCount returns the number of a call's words, including its name.
func (q *Request) wordCount() int {
	fields := &reader{rest: q.fields[3:]}
	return int(fields.number(4))
}

// splitCall returns the name of a call's command in lower case, and a reader of its arguments.
func (q *Request) splitCall() (string, *reader) {
	const wordsAt = 3 + 4
	words := &reader{rest: q.fields[wordsAt:]}
	return strings.ToLower(words.string()), words
}

// firstKeyOfCall knows the writes of this version. For them the key has to be right, because a
// cancellation in another shard would miss the stored reply. A wrong guess for another command only
// spoils a release.
func (q *Request) firstKeyOfCall() (Key, bool) {
	name, words := q.splitCall()
	switch name {
	case "flushall", "flushdb", "publish", "spublish":
		return Key{}, false
	case "bitop", "lmpop", "msetex", "xgroup", "zmpop":
		words.bytes()
	case "blmpop", "bzmpop":
		// The timeout and the number of keys come first.
		words.bytes()
		words.bytes()
	case "xreadgroup":
		skipOptionsOfXReadGroup(words)
	}
	key := Key{DB: q.fields[2], Name: words.string()}
	return key, words.err == nil && len(key.Name) <= keyBytes
}

func skipOptionsOfXReadGroup(words *reader) {
	for words.err == nil {
		switch strings.ToLower(words.string()) {
		case "streams":
			return
		case "group":
			// The group or the consumer may be named "streams" too.
			words.bytes()
			words.bytes()
		}
	}
}

// isClear returns whether a write clears databases, which each shard does by itself.
func (q *Request) isClear() bool {
	if q.form == callResult {
		name, _ := q.splitCall()
		return name == "flushall" || name == "flushdb"
	}
	_, hasKey := q.firstKey()
	return !hasKey
}
