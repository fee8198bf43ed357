package raftcache

// The time for which a blocking command may wait on a node.

import (
	"strconv"
	"strings"
	"time"
)

// waitOf returns the time for which a command may block. A node refuses an invalid timeout at once.
func waitOf(words []string) time.Duration {
	if len(words) < 2 {
		return 0
	}

	switch name := strings.ToLower(words[0]); {
	case name == "xread" || name == "xreadgroup":
		return parseWait(blockOption(words), time.Millisecond)
	case name == "blmpop" || name == "bzmpop":
		return parseWait(words[1], time.Second)
	case blockingPops[name]:
		return parseWait(words[len(words)-1], time.Second)
	}
	return 0
}

// blockOption returns the value of the last BLOCK of XREAD or XREADGROUP, or "" if there is none.
func blockOption(words []string) (timeout string) {
	for i := 1; i+1 < len(words); i++ {
		switch strings.ToLower(words[i]) {
		case "streams":
			return timeout
		case "block":
			timeout = words[i+1]
		case "group":
			// The group or the consumer may have the name of an option.
			i += 2
		}
	}
	return timeout
}

// parseWait returns longest for a timeout of 0, and 0 for an invalid timeout.
func parseWait(timeout string, unit time.Duration) time.Duration {
	count, err := strconv.ParseFloat(timeout, 64)
	if err != nil {
		return 0
	}

	nanoseconds := count * float64(unit)
	if count == 0 || nanoseconds >= float64(longest) {
		return longest
	}
	if count > 0 {
		return time.Duration(nanoseconds)
	}
	return 0
}

// replyDeadline returns the end of a wait for the reply that begins now. The zero time means never.
func (q *Request) replyDeadline(timeout time.Duration) time.Time {
	if q.wait == longest {
		return time.Time{}
	}
	return time.Now().Add(timeout).Add(q.wait)
}
