// This program lets scenarios.rs use the Go client. That file describes the arguments and the lines.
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

func increment(cache *raftcache.Client, key string) string {
	value, err := cache.Do(raftcache.Command(0, raftcache.Linearizable, raftcache.WritesKeys, "INCR", key))
	switch err.(type) {
	case nil:
		return fmt.Sprint(value)
	case *raftcache.OutcomeUnknown:
		return "unknown"
	default:
		return "failed"
	}
}

func main() {
	timeout, err := time.ParseDuration(os.Args[2] + "ms")
	if err != nil {
		panic(err)
	}
	cache := raftcache.New(raftcache.Options{Session: os.Args[1] == "session", Timeout: timeout}, os.Args[3:]...)

	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		keys := strings.Fields(lines.Text())
		outcomes := make([]string, len(keys))
		var running sync.WaitGroup
		for i := range keys {
			running.Add(1)
			go func(i int) {
				defer running.Done()
				outcomes[i] = increment(cache, keys[i])
			}(i)
		}
		running.Wait()
		fmt.Println(strings.Join(outcomes, " "))
	}
}
