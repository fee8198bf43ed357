// This program lets drivers.rs use the Go client. That file describes the arguments and the lines.
package main

import (
	"bufio"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"raftcache"
)

func requestFor(command string) *raftcache.Request {
	if command == "clear" {
		return raftcache.Clear(0)
	}

	words := strings.Split(command, ",")
	switch words[0] {
	case "pairs":
		var pairs []raftcache.Pair
		for _, key := range words[1:] {
			pairs = append(pairs, raftcache.Pair{Key: raftcache.K(key), Value: []byte("1")})
		}
		return raftcache.MSet(pairs...)
	case "batch":
		var writes []*raftcache.Request
		for _, key := range words[1:] {
			writes = append(writes, raftcache.Set(raftcache.K(key), []byte("1"), raftcache.SetOptions{}))
		}
		guards := []raftcache.Guard{{Key: raftcache.K("absent")}}
		return raftcache.Batch(raftcache.Linearizable, guards, writes...)
	default:
		return raftcache.Command(0, raftcache.Linearizable, raftcache.WritesKeys, words...)
	}
}

func describe(outcome raftcache.Outcome) string {
	if _, isUnknown := outcome.Err.(*raftcache.OutcomeUnknown); isUnknown {
		return "unknown"
	}
	if outcome.Err != nil {
		return "failed"
	}
	switch value := outcome.Value.(type) {
	case nil:
		return "nil"
	case []byte:
		return string(value)
	case []raftcache.Outcome:
		return fmt.Sprint(len(value))
	default:
		return fmt.Sprint(value)
	}
}

func increment(cache *raftcache.Client, keys []string) []raftcache.Outcome {
	outcomes := make([]raftcache.Outcome, len(keys))
	var running sync.WaitGroup
	for i := range keys {
		running.Add(1)
		go func(i int) {
			defer running.Done()
			outcomes[i] = cache.Pipeline(requestFor("INCR," + keys[i]))[0]
		}(i)
	}
	running.Wait()
	return outcomes
}

func execute(cache *raftcache.Client, verb string, rest []string) []raftcache.Outcome {
	switch verb {
	case "increment":
		return increment(cache, rest)
	case "pipeline":
		var requests []*raftcache.Request
		for _, command := range rest {
			requests = append(requests, requestFor(command))
		}
		return cache.Pipeline(requests...)
	default:
		cache.Close()
		return []raftcache.Outcome{{}}
	}
}

func main() {
	timeout, err := time.ParseDuration(os.Args[2] + "ms")
	if err != nil {
		panic(err)
	}
	cache := raftcache.New(raftcache.Options{Session: os.Args[1] == "session", Timeout: timeout}, os.Args[3:]...)

	lines := bufio.NewScanner(os.Stdin)
	lines.Buffer(nil, 1<<20)
	for lines.Scan() {
		words := strings.Fields(lines.Text())
		var described []string
		for _, outcome := range execute(cache, words[0], words[1:]) {
			described = append(described, describe(outcome))
		}
		fmt.Println(strings.Join(described, " "))
	}
}
