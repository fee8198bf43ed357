package raftcache

import (
	"encoding/hex"
	"strings"
	"testing"
)

const busyReply = "0803000000776879"

// call returns a command of database 0 that may write.
func call(words ...string) *Request { return Command(0, Linearizable, WritesKeys, words...) }

// liveClient returns a client for the running node. Without a node, it skips the test.
func liveClient(t *testing.T, options Options) *Client {
	if *liveAddress == "" {
		t.Skip("no -live HOST:PORT")
	}
	cache := New(options, strings.Split(*liveAddress, ",")...)
	t.Cleanup(cache.Close)
	return cache
}

func TestABatchIsStampedAndRepeatedAccordingToItsCommands(t *testing.T) {
	length := call("LLEN", "k")
	push := call("LPUSH", "k", "v")
	unknown := Command(0, Linearizable, OnlyReads, "OF.A.LATER.VERSION", "k")
	for _, test := range []struct {
		commands              []*Request
		isStamped, isRepeated bool
	}{
		{[]*Request{length, push}, true, true},
		{[]*Request{Command(0, Linearizable, OnlyReads, "LPUSH", "k", "v")}, true, true},
		{[]*Request{Command(0, Linearizable, AnyEffect, "BLPOP", "k", "0")}, true, true},
		{[]*Request{unknown, push}, true, true},
		{[]*Request{length, Get(K("k"), Linearizable)}, false, true},
		{[]*Request{length, unknown}, false, false},
		{[]*Request{call("EVAL", "return 1", "0")}, false, false},
	} {
		replies := []string{hangUp}
		if test.isStamped {
			replies = []string{sessionReply, hangUp}
		}
		lost := newFake(t, replies...)
		other := newFake(t, busyReply)
		batch := Batch(Linearizable, nil, test.commands...)
		New(Options{Session: true}, lost.address, other.address).Pipeline(batch)

		what := string(batch.fields)
		expect(t, "the requests for "+what, len(lost.seen), len(replies))
		var sent string
		for range replies {
			sent = <-lost.seen
		}
		expect(t, "the stamp of "+what, sent != hex.EncodeToString(batch.Encode()), test.isStamped)
		expect(t, "the repetition of "+what, len(other.seen) > 0, test.isRepeated)
		if test.isRepeated {
			expect(t, "the same bytes", <-other.seen, sent)
		}
	}
}

func TestTheCancellationOfABatchHasItsWrittenKeyAndItsNumberOfCommands(t *testing.T) {
	union := Command(3, Linearizable, WritesKeys, "ZUNION", "1", "z")
	pop := Command(3, Linearizable, WritesKeys, "BLMPOP", "0", "1", "k", "LEFT")
	other := newFake(t, hangUp)
	cache := New(Options{Session: true}, newFake(t, sessionReply, hangUp, hangUp).address, other.address)
	cache.Pipeline(Batch(Linearizable, nil, union, pop), Incr(K("n"), 1))

	cancellation := hex.EncodeToString(withoutEffect(Key{"k", 3}, 2).fields)
	expect(t, "the requests", len(other.seen), 1)
	expect(t, "the cancellation", strings.Contains(<-other.seen, cancellation), true)
}

func TestABatchRefusesTooManyWordsAndStampedCalls(t *testing.T) {
	half := call(make([]string, callWords/2+1)...)
	failsWith(t, Batch(Linearizable, nil, half, half).refused, "words in a batch")
	failsWith(t, Batch(Linearizable, nil, Stamped(7, 1, call("LPOP", "k"))).refused, "only single commands")
}

func TestANodeTakesBatchesOfCalls(t *testing.T) {
	const job, jobs = "go:job", "go:jobs"
	cache := liveClient(t, Options{Session: true})
	must(cache.RunCall(0, "DEL", job, jobs))

	enqueue := Batch(Linearizable, nil, call("HSET", job, "to", "ada"), call("LPUSH", jobs, "1"))
	stamped := Stamped(must(cache.Do(OpenSession())).(uint64), 1, enqueue)
	first := some([]Outcome{some(int64(1)), some(int64(1))})
	second := some([]Outcome{some(int64(0)), some(int64(2))})
	expect(t, "a repeated batch", cache.Pipeline(stamped, stamped, enqueue), []Outcome{first, first, second})

	outcomes := must(cache.Batch(nil, call("HGET", job, "to"), Exists(K(jobs), Linearizable)))
	expect(t, "reads", outcomes, []Outcome{some([]byte("ada")), some(true)})
	outcomes = must(cache.Batch(nil, call("EVAL", "return 7", "0")))
	expect(t, "a script", outcomes, []Outcome{some(int64(7))})

	outcomes = must(cache.Batch(nil, call("LPOP", job), call("BLPOP", jobs, "0")))
	failsWith(t, outcomes[0].Err, "WRONGTYPE")
	expect(t, "behind a failed command", outcomes[1], some([]any{[]byte(jobs), []byte("1")}))
	_, err := cache.Batch(nil, call("NO.SUCH"))
	expect(t, "an unknown command", isRefused(err, Invalid), true)
}
