package raftcache

import "testing"

// A release has to name a key that the user may write, in the shard that has the replies.
func TestTheFirstKeyOfAWriteIsFound(t *testing.T) {
	k := Key{"k", 3}
	call := func(words ...string) *Request { return Command(3, Linearizable, WritesKeys, words...) }
	for _, q := range []*Request{
		Incr(k, 1), MSet(Pair{k, nil}), Batch(Linearizable, nil, Delete(k)),
		Batch(Linearizable, []Guard{{k, 1}}, Clear(0)), call("LPOP", "k", "9"), call("LMPOP", "1", "k", "LEFT"),
		call("XREADGROUP", "GROUP", "g", "c", "STREAMS", "k", ">"),
	} {
		found, ok := q.firstKey()
		expect(t, string(q.fields), []any{found, ok}, []any{k, true})
	}
	for _, q := range []*Request{
		Clear(3), Batch(Linearizable, nil, Clear(0)), call("PUBLISH", "k", "v"), call("XREADGROUP"), call(),
	} {
		_, ok := q.firstKey()
		expect(t, string(q.fields), ok, false)
	}
}
