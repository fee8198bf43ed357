package raftcache

// Replies: a status byte, a length, and a payload.

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"math/big"
	"strconv"
	"time"
)

// errMalformed means that a reply isn't valid, so the connection can't be used any more.
var errMalformed = errors.New("malformed reply")

// reader reads the fields of a payload one after the other. If the payload is too short,
// the missing fields are zero and the reader has failed.
type reader struct {
	rest []byte
	err  error
}

func (r *reader) take(length uint64) []byte {
	if length > uint64(len(r.rest)) {
		r.rest, r.err = nil, errMalformed
	}
	if r.err != nil {
		return nil
	}
	taken := r.rest[:length]
	r.rest = r.rest[length:]
	return taken
}

func (r *reader) number(size uint64) (number uint64) {
	for i, b := range r.take(size) {
		number |= uint64(b) << (8 * i)
	}
	return number
}

func (r *reader) all() []byte    { return r.take(uint64(len(r.rest))) }
func (r *reader) u64() uint64    { return r.number(8) }
func (r *reader) bytes() []byte  { return r.take(r.number(4)) }
func (r *reader) string() string { return string(r.bytes()) }

func (r *reader) u128() *big.Int {
	low, high := new(big.Int).SetUint64(r.u64()), new(big.Int).SetUint64(r.u64())
	return low.Or(low, high.Lsh(high, 64))
}

// versioned checks the first byte of members and status. Later versions may add fields at
// the end, which are skipped.
func (r *reader) versioned() *reader {
	inner := &reader{rest: r.all(), err: r.err}
	if inner.number(1) != 1 {
		inner.rest, inner.err = nil, errMalformed
	}
	return inner
}

// longest is the longest time that a Duration can hold.
const longest = time.Duration(1<<63 - 1)

// A form reads the payload of a successful reply (status 1).
type form int

const (
	nothing form = iota
	number
	timeLeft
	truth
	stored
	session
	item
	plainValue
	memberList
	nodeStatus
	list
	callResult
	anyResult
)

func (q *Request) read(f form, r *reader) any {
	switch f {
	case number:
		return int64(r.u64())
	case timeLeft:
		if ms := int64(r.u64()); ms >= 0 {
			if ms > int64(longest/time.Millisecond) {
				return longest
			}
			return time.Duration(ms) * time.Millisecond
		}
		return NoDeadline
	case truth:
		return r.u64() != 0
	case stored:
		return SetResult{true, r.u64()}
	case session:
		return r.u64()
	case item:
		return &Item{Version: r.u64(), Value: r.all()}
	case plainValue:
		return r.all()
	case memberList:
		return r.members()
	case nodeStatus:
		return r.status()
	case callResult:
		return r.result(1)
	case list:
		return q.outcomes(r)
	case anyResult:
		r.all()
	}
	return nil
}

func (r *reader) result(level int) any {
	if level > resultLevels {
		r.err = errMalformed
	}
	switch r.number(1) {
	case 0:
		return nil
	case 1:
		return int64(r.u64())
	case 2:
		if number, err := strconv.ParseFloat(r.string(), 64); err == nil {
			return number
		}
	case 3:
		data := r.bytes()
		return data[:len(data):len(data)] // An append must not overwrite the next element.
	case 4:
		return r.string()
	case 5:
		return &Refused{Invalid, r.string()}
	case 6, 7:
		elements := []any{}
		for left := r.number(4); left > 0 && r.err == nil; left-- {
			elements = append(elements, r.result(level+1))
		}
		return elements
	case 8:
		pairs := [][2]any{}
		for left := r.number(4); left > 0 && r.err == nil; left-- {
			pairs = append(pairs, [2]any{r.result(level + 1), r.result(level + 1)})
		}
		return pairs
	}
	r.err = errMalformed
	return nil
}

func (q *Request) outcomes(r *reader) []Outcome {
	if r.number(4) != uint64(len(q.forms)) {
		r.err = errMalformed
		return nil
	}
	outcomes := make([]Outcome, len(q.forms))
	for i, f := range q.forms {
		status, payload := byte(r.number(1)), r.bytes()
		var err error
		if outcomes[i], err = q.outcome(f, status, payload); err != nil {
			r.err = err
		}
	}
	return outcomes
}

func (r *reader) members() []Member {
	inner := r.versioned()
	members := []Member{}
	for left := inner.number(4); left > 0 && inner.err == nil; left-- {
		record := &reader{rest: inner.bytes(), err: inner.err}
		member := Member{Name: record.string(), Node: record.u128(), PeerAddress: record.string(), ClientAddress: record.string()}
		flags := record.number(1)
		member.Voter, member.Leader = flags&1 != 0, flags&2 != 0
		members, inner.err = append(members, member), record.err
	}
	r.err = inner.err
	return members
}

func (r *reader) status() *Status {
	inner := r.versioned()
	s := &Status{Name: inner.string(), Node: inner.u128(), Cluster: inner.u128()}
	role := inner.number(1)
	if role >= uint64(len(roles)) {
		r.err = errMalformed
		return nil
	}
	s.Role, s.Leader = roles[role], inner.string()
	for _, field := range []*uint64{
		&s.Term, &s.Last, &s.Durable, &s.Commit, &s.Applied, &s.LogBytes, &s.Keys, &s.MemoryBytes, &s.MemoryLimit,
		&s.StateHash, &s.LogTimeMs,
	} {
		*field = inner.u64()
	}
	s.ClockOffsetMs = int64(inner.u64())
	members := &reader{rest: inner.bytes(), err: inner.err}
	s.Members = members.members()
	for left := inner.number(4); left > 0 && inner.err == nil; left-- {
		s.Warnings = append(s.Warnings, inner.string())
	}
	if r.err = inner.err; r.err == nil {
		r.err = members.err
	}
	return s
}

// outcome returns the result of a reply. It fails if the bytes aren't valid.
func (q *Request) outcome(f form, status byte, payload []byte) (Outcome, error) {
	r := &reader{rest: payload}
	var result any
	switch _, refused := kinds[Kind(status)]; {
	case status == 0:
		return Outcome{}, errMalformed
	case status == 1 || (status == 9 && f == anyResult):
		result = q.read(f, r)
	case status == 3 && (f == item || f == timeLeft || f == plainValue):
	case status == 9 && f == stored:
		result = SetResult{false, r.u64()}
	case q.classic && status == 2:
		return Outcome{Err: &OutcomeUnknown{"the classic reply gives no reason"}}, nil
	case refused:
		return Outcome{Err: &Refused{Kind(status), string(payload)}}, nil
	default:
		// The status of a later version doesn't say whether the request took effect.
		return Outcome{Err: &OutcomeUnknown{string(payload)}}, nil
	}
	if len(r.rest) > 0 {
		r.err = errMalformed
	}
	if err, ok := result.(*Refused); ok {
		return Outcome{Err: err}, r.err
	}
	return Outcome{Value: result}, r.err
}

// Decode reads exactly one reply.
func (q *Request) Decode(from io.Reader) (Outcome, error) {
	var head [5]byte
	if q.classic && q.form == nothing {
		if _, err := io.ReadFull(from, head[:1]); err != nil {
			return Outcome{}, err
		}
		return q.outcome(nothing, head[0], nil)
	}
	if _, err := io.ReadFull(from, head[:]); err != nil {
		return Outcome{}, err
	}
	length := binary.LittleEndian.Uint32(head[1:])
	if length > replyBytes {
		return Outcome{}, errMalformed
	}
	// The buffer grows with the bytes that arrive, not with the length that a reply declares.
	var payload bytes.Buffer
	if _, err := io.CopyN(&payload, from, int64(length)); err != nil {
		return Outcome{}, err
	}
	return q.outcome(q.form, head[0], payload.Bytes())
}
