package raftcache

// Requests: an opcode, a length, and fields. Every function here creates a request for
// Client.Do and Client.Pipeline. The typed methods are in calls.go.

import (
	"encoding/binary"
	"fmt"
	"time"
)

type kind int

const (
	read kind = iota
	write
	stampedWrite
	once
)

// Request is an opcode with its fields, the form of the reply, and whether the request can
// be repeated. A request that exceeds a limit is refused before it is sent.
type Request struct {
	head, fields []byte
	form         form
	forms        []form // the forms of a list's elements
	kind         kind
	classic      bool
	refused      error
	writtenKey   *Key // the first key that a batch writes, or nil
	// A blocking command may wait this long on a node. Without a limit, the time is longest.
	wait time.Duration
}

// Encode returns the bytes to send.
func (q *Request) Encode() []byte {
	if q.classic {
		return append(append([]byte{}, q.head...), q.fields...)
	}
	out := binary.LittleEndian.AppendUint32(append([]byte{}, q.head...), uint32(len(q.fields)))
	return append(out, q.fields...)
}

// build creates a request from its fields. A field is a number, bytes with their length in
// front, or a key.
func build(head []byte, f form, k kind, fields ...any) *Request {
	q := &Request{head: head, form: f, kind: k}
	for _, field := range fields {
		switch field := field.(type) {
		case byte:
			q.fields = append(q.fields, field)
		case bool:
			q.fields = append(q.fields, map[bool]byte{true: 1}[field])
		case int:
			q.limit("batch", field, batchCommands)
			q.fields = binary.LittleEndian.AppendUint32(q.fields, uint32(field))
		case int64:
			q.fields = binary.LittleEndian.AppendUint64(q.fields, uint64(field))
		case uint64:
			q.fields = binary.LittleEndian.AppendUint64(q.fields, field)
		case Key:
			q.fields = append(q.fields, field.DB)
			q.data("key", []byte(field.Name), keyBytes)
		case classicKey:
			q.data("key", []byte(field), keyBytes)
		case string:
			q.data("name", []byte(field), nameBytes)
		case []byte:
			q.data("value", field, valueBytes)
		case Expiry:
			if field.isTooShort {
				q.refused = &Refused{Invalid, "an expiry below 1 ms; give it a unit, as in 60 * time.Second"}
			}
			q.fields = append(q.fields, field.encoded()...)
		case raw:
			q.fields = append(q.fields, field...)
		}
	}
	q.limit("request", len(q.fields), requestBytes)
	return q
}

// raw is a field that is already encoded.
type raw []byte

func (q *Request) data(what string, data []byte, limit int) {
	q.limit(what, len(data), limit)
	q.fields = append(binary.LittleEndian.AppendUint32(q.fields, uint32(len(data))), data...)
}

func (q *Request) limit(what string, size, limit int) {
	if size > limit && q.refused == nil {
		q.refused = &Refused{Invalid, fmt.Sprintf("a %s of %d; the limit is %d", what, size, limit)}
	}
}

// Key is a byte string in one of sixteen databases.
type Key struct {
	Name string
	DB   byte
}

// K returns a key of database 0.
func K(name string) Key { return Key{Name: name} }

// Consistency says how recent the data that a read returns has to be.
type Consistency bool

// A linearizable read returns every write that was acknowledged before it began. A stale
// read returns what the node has, without asking the leader.
const (
	Linearizable Consistency = false
	Stale        Consistency = true
)

func reading(opcode byte, f form, c Consistency, fields ...any) *Request {
	return build([]byte{opcode}, f, read, append([]any{bool(c)}, fields...)...)
}

func writing(opcode byte, f form, fields ...any) *Request {
	return build([]byte{opcode}, f, write, fields...)
}

func asking(opcode byte, f form, k kind, fields ...any) *Request {
	return build([]byte{0x1f, opcode}, f, k, fields...)
}

// Ping asks whether a node answers.
func Ping() *Request { return build([]byte{0x10}, nothing, read) }

// Get returns an *Item, or nil if the key is absent.
func Get(key Key, c Consistency) *Request { return reading(0x11, item, c, key) }

// Expiry says when a key expires. The zero value means never.
type Expiry struct {
	kind       byte
	ms         uint64
	isTooShort bool
}

// Keep keeps the deadline that the key has.
var Keep = Expiry{kind: 1}

// After lets the key expire this long after the write takes effect, in whole milliseconds.
// A fraction of one is refused, because it usually lacks its unit, as in After(60).
func After(d time.Duration) Expiry {
	if d < 0 {
		d = 0
	}
	return Expiry{kind: 2, ms: uint64(d.Milliseconds()), isTooShort: 0 < d && d < time.Millisecond}
}

// At lets the key expire at a time of the cluster's clock.
func At(t time.Time) Expiry { return Expiry{kind: 3, ms: uint64(t.UnixMilli())} }

func (e Expiry) encoded() raw {
	if e.kind < 2 {
		return raw{e.kind}
	}
	return binary.LittleEndian.AppendUint64(raw{e.kind}, e.ms)
}

// Condition has to hold for a Set to take effect. The zero value always holds.
type Condition struct {
	kind    byte
	value   []byte
	version uint64
}

// IfAbsent and IfPresent hold if the key is absent or present.
var (
	IfAbsent  = Condition{kind: 1}
	IfPresent = Condition{kind: 2}
)

// IfValue holds if the key has exactly this value.
func IfValue(value []byte) Condition { return Condition{kind: 3, value: value} }

// IfVersion holds if the key has this version. Version 0 means that it is absent.
func IfVersion(version uint64) Condition { return Condition{kind: 4, version: version} }

// SetOptions are the options of Set. The zero value stores the value without a deadline or condition.
type SetOptions struct {
	Expiry    Expiry
	Condition Condition
}

// Set returns a SetResult. It removes an earlier deadline, unless the expiry is Keep.
func Set(key Key, value []byte, o SetOptions) *Request {
	fields := []any{key, value, o.Expiry, o.Condition.kind}
	switch o.Condition.kind {
	case 3:
		fields = append(fields, o.Condition.value)
	case 4:
		fields = append(fields, o.Condition.version)
	}
	return writing(0x12, stored, fields...)
}

// Delete returns a bool: whether the key existed.
func Delete(key Key) *Request { return writing(0x13, truth, key) }

// Exists returns a bool.
func Exists(key Key, c Consistency) *Request { return reading(0x14, truth, c, key) }

// Expire returns a bool: whether the key existed. A time in the past deletes it.
func Expire(key Key, e Expiry) *Request { return writing(0x15, truth, key, e) }

// Persist returns a bool: whether the key had a deadline.
func Persist(key Key) *Request { return writing(0x17, truth, key) }

// TTL returns a time.Duration: the time left, or NoDeadline. It is nil if the key is absent.
func TTL(key Key, c Consistency) *Request { return reading(0x18, timeLeft, c, key) }

// Incr returns an int64: the new number.
func Incr(key Key, by int64) *Request { return writing(0x19, number, key, by) }

// MGet returns []Outcome of *Item, all read at the same moment.
func MGet(c Consistency, keys ...Key) *Request {
	fields := []any{len(keys)}
	for _, key := range keys {
		fields = append(fields, key)
	}
	return reading(0x1a, list, c, fields...).listing(repeat(item, len(keys)))
}

// Pair is a key and its new value.
type Pair struct {
	Key   Key
	Value []byte
}

// MSet returns []Outcome of SetResult. All values are written at the same moment.
func MSet(pairs ...Pair) *Request {
	fields := []any{len(pairs)}
	for _, pair := range pairs {
		fields = append(fields, pair.Key, pair.Value)
	}
	q := writing(0x1b, list, fields...).listing(repeat(stored, len(pairs)))
	if len(pairs) == 0 {
		q.kind = read // It changes nothing, so nodes handle it as a read.
	}
	return q
}

// Count returns an int64: the number of keys in a database.
func Count(db byte, c Consistency) *Request { return reading(0x1c, number, c, db) }

// AllDatabases makes Clear delete the keys of all databases.
const AllDatabases byte = 0xff

// Clear deletes all keys of a database.
func Clear(db byte) *Request { return writing(0x1d, nothing, db) }

// Guard is a key and the version that it must have.
type Guard struct {
	Key     Key
	Version uint64
}

// Batch executes commands together and returns []Outcome, one for each. It is refused as
// GuardFailed if a guard doesn't hold. The consistency applies to a batch of reads; that of
// its commands is ignored.
//
// A batch also takes a Command on hashes, lists and the other collections, whose Effect is
// ignored, and which never blocks there. A script has to be alone, and no session covers it.
func Batch(c Consistency, guards []Guard, commands ...*Request) *Request {
	fields := []any{len(guards)}
	for _, guard := range guards {
		fields = append(fields, guard.Key, guard.Version)
	}
	fields = append(fields, len(commands))
	var forms []form
	var refused error
	wordCount := 0
	for _, command := range commands {
		encoded := command.fields
		switch {
		case command.refused != nil:
			refused = command.refused
		case command.isCall():
			encoded = encoded[2:] // In a batch, a call has neither a consistency nor an effect.
			wordCount += command.wordCount()
		case len(command.head) != 1 || command.form == list || command.classic || command.head[0] == 0x10:
			refused = &Refused{Invalid, "only single commands go into a batch"}
		case command.kind == read:
			encoded = encoded[1:] // The command's own consistency is left out.
		}
		fields = append(fields, raw(command.head), raw(encoded))
		forms = append(forms, command.form)
	}
	if wordCount > callWords {
		refused = &Refused{Invalid, fmt.Sprintf("%d words in a batch; the limit is %d", wordCount, callWords)}
	}

	q := reading(0x1e, list, c, fields...).listing(forms)
	if refused != nil {
		q.refused = refused
		return q
	}
	q.kind = kindOfBatch(commands)
	q.writtenKey = firstWrittenKey(commands)
	return q
}

func (q *Request) listing(forms []form) *Request {
	q.forms = forms
	return q
}

func repeat(f form, count int) []form {
	forms := make([]form, count)
	for i := range forms {
		forms[i] = f
	}
	return forms
}

// Effect is the most that a command may do.
type Effect byte

// A session covers WritesKeys. A command with AnyEffect is never sent again.
const (
	OnlyReads Effect = iota
	WritesKeys
	AnyEffect
)

// Command is any command of Redis, for a pipeline; see Client.RunCall. It is refused as
// GreaterEffect if it does more than e allows.
func Command(db byte, c Consistency, e Effect, words ...string) *Request {
	if e > AnyEffect {
		return &Request{refused: &Refused{Invalid, fmt.Sprintf("there is no effect %d", e)}}
	}

	fields := []any{bool(c), byte(e), db, raw(binary.LittleEndian.AppendUint32(nil, uint32(len(words))))}
	for _, word := range words {
		fields = append(fields, []byte(word))
	}
	q := asking(0x20, callResult, []kind{read, write, once}[e], fields...)
	q.limit("command", len(words), callWords)
	q.wait = waitOf(words)
	return q
}

// OpenSession returns a uint64: the number of a new session. Unused sessions expire.
func OpenSession() *Request { return asking(0x01, session, read) }

// Stamped returns the same write with a session number, so that it is executed once even if
// it is sent again. The sequence numbers of a session are above 0.
func Stamped(session, sequence uint64, of *Request) *Request {
	q := asking(0x02, of.form, stampedWrite, session, sequence, raw(of.head), raw(of.fields)).listing(of.forms)
	q.wait = of.wait
	if of.refused != nil {
		q.refused = of.refused
	} else if of.kind != write {
		q.refused = &Refused{Invalid, "only a write is stamped"}
	}
	return q
}

// Join adds a node to the cluster.
func Join(name, peerAddress string) *Request { return asking(0x03, nothing, once, name, peerAddress) }

// Leave removes a member for good, by its name or one of its addresses.
func Leave(name string) *Request { return asking(0x04, nothing, once, name) }

// Members returns a []Member.
func Members() *Request { return asking(0x05, memberList, read) }

// Transfer hands leadership to a member. "" means the one whose log is most complete.
func Transfer(to string) *Request { return asking(0x06, nothing, once, to) }

// GetStatus returns the *Status of the node that answers.
func GetStatus() *Request { return asking(0x07, nodeStatus, read) }

func classic(opcode byte, f form, k kind, fields ...any) *Request {
	q := build([]byte{opcode}, f, k, fields...)
	q.classic = true
	return q
}

// ClassicSet is the SET with opcode 1. A ttl of 0 seconds means none. Its reply is one byte.
func ClassicSet(key string, value []byte, ttlS int32) *Request {
	ttl := raw(binary.LittleEndian.AppendUint32(nil, uint32(ttlS)))
	return classic(0x01, nothing, once, classicKey(key), value, ttl)
}

// ClassicGet is the GET with opcode 2. It returns a []byte, or nil if the key is absent.
func ClassicGet(key string) *Request { return classic(0x02, plainValue, read, classicKey(key)) }

// ClassicJoin is the JOIN with opcode 3.
func ClassicJoin(name, peerAddress string) *Request {
	return classic(0x03, nothing, once, name, peerAddress)
}

// classicKey encodes a key without a database, which is 0.
type classicKey string
