package raftcache

import (
	"strings"
	"testing"
	"time"
)

func TestEachBlockingCommandHasItsTimeoutInItsOwnPlaceAndUnit(t *testing.T) {
	for _, test := range []struct {
		line string
		wait time.Duration
	}{
		{"BLPOP a b 2", 2 * time.Second},
		{"brpop a 0.25", 250 * time.Millisecond},
		{"BLMOVE a b LEFT LEFT 2", 2 * time.Second},
		{"BRPOPLPUSH a b 2", 2 * time.Second},
		{"BZPOPMIN a 2", 2 * time.Second},
		{"BZPOPMAX a 2", 2 * time.Second},
		{"BLMPOP 2 1 a LEFT COUNT 9", 2 * time.Second},
		{"BZMPOP 2 1 a MIN", 2 * time.Second},
		{"XREAD COUNT 9 block 250 STREAMS a $", 250 * time.Millisecond},
		{"XREADGROUP GROUP streams block BLOCK 250 STREAMS a >", 250 * time.Millisecond},
		{"XREADGROUP GROUP block 9 STREAMS a >", 0},
		{"XREAD STREAMS block 9", 0},
		{"BLPOP a 0", longest},
		{"XREAD BLOCK 0 STREAMS a $", longest},
		{"BLPOP a -1", 0},
		{"BLPOP a nan", 0},
		{"BLPOP a soon", 0},
		{"BLMPOP", 0},
		{"XREAD BLOCK", 0},
		{"LPOP a 9", 0},
		{"BLPOP a 1e12", longest},
	} {
		q := call(strings.Fields(test.line)...)
		expect(t, test.line, q.wait, test.wait)
		expect(t, "stamped "+test.line, Stamped(7, 1, q).wait, test.wait)
	}
}

func TestASilentNodeIsNoticedOnceTheWaitIsOver(t *testing.T) {
	cache := New(Options{Timeout: 100 * time.Millisecond}, newFake(t).address)
	startedAt := time.Now()
	_, err := cache.RunCall(0, "BLPOP", "a", "0.1")
	failsWith(t, err, "timeout")
	expect(t, "the wait", time.Since(startedAt) >= 200*time.Millisecond, true)
}

// None of these commands writes before its wait ends, so a slow disk can't make the test fail.
func TestABlockingCommandWaitsForLongerThanTheTimeout(t *testing.T) {
	const stream = "go:stream"
	cache := liveClient(t, Options{Timeout: 500 * time.Millisecond})
	other := liveClient(t, Options{})
	must(other.Delete(K(stream)))
	exists := Exists(K(stream), Linearizable)
	read := call("XREAD", "BLOCK", "700", "STREAMS", stream, "0")
	expect(t, "a pipeline", cache.Pipeline(exists, read, exists), []Outcome{some(false), {}, some(false)})

	// A client that gave up and repeated the read would have another id.
	clientID := must(cache.RunCall(0, "CLIENT", "ID"))
	time.AfterFunc(700*time.Millisecond, func() { must(other.RunCall(0, "XADD", stream, "1-1", "to", "ada")) })
	streams := must(cache.RunCall(0, "XREAD", "BLOCK", "0", "STREAMS", stream, "0")).([][2]any)
	expect(t, "no limit", streams[0][0], []byte(stream))
	expect(t, "the connection", must(cache.RunCall(0, "CLIENT", "ID")), clientID)
}
