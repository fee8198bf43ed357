package raftcache

// A typed method for each request.

import (
	"strings"
	"time"
)

func do[T any](c *Client, q *Request) (T, error) {
	value, err := c.Do(q)
	result, _ := value.(T) // nil for an absent key
	return result, err
}

func doNothing(c *Client, q *Request) error {
	_, err := c.Do(q)
	return err
}

// Ping asks whether a node answers.
func (c *Client) Ping() error { return doNothing(c, Ping()) }

// Get returns the value and its version, or nil if the key is absent.
func (c *Client) Get(key Key) (*Item, error) { return do[*Item](c, Get(key, Linearizable)) }

// Set stores a value. It returns whether it did, and the version.
func (c *Client) Set(key Key, value []byte, o SetOptions) (SetResult, error) {
	return do[SetResult](c, Set(key, value, o))
}

// Delete deletes a key. It returns whether the key existed.
func (c *Client) Delete(key Key) (bool, error) { return do[bool](c, Delete(key)) }

// Exists returns whether a key exists.
func (c *Client) Exists(key Key) (bool, error) { return do[bool](c, Exists(key, Linearizable)) }

// Expire gives a key a deadline. It returns whether the key existed.
func (c *Client) Expire(key Key, e Expiry) (bool, error) { return do[bool](c, Expire(key, e)) }

// Persist removes a key's deadline. It returns whether the key had one.
func (c *Client) Persist(key Key) (bool, error) { return do[bool](c, Persist(key)) }

// TTL returns the time left, or NoDeadline. It returns false if the key is absent.
func (c *Client) TTL(key Key) (time.Duration, bool, error) {
	value, err := c.Do(TTL(key, Linearizable))
	left, there := value.(time.Duration)
	return left, there, err
}

// Incr adds to a number and returns the new one.
func (c *Client) Incr(key Key, by int64) (int64, error) { return do[int64](c, Incr(key, by)) }

// MGet returns the items of several keys, all read at the same moment. Absent keys are nil.
func (c *Client) MGet(keys ...Key) ([]*Item, error) {
	outcomes, err := do[[]Outcome](c, MGet(Linearizable, keys...))
	items := make([]*Item, len(outcomes))
	for i, outcome := range outcomes {
		items[i], _ = outcome.Value.(*Item)
	}
	return items, err
}

// MSet stores several values at the same moment.
func (c *Client) MSet(pairs ...Pair) error { return doNothing(c, MSet(pairs...)) }

// Count returns the number of keys in a database.
func (c *Client) Count(db byte) (int64, error) { return do[int64](c, Count(db, Linearizable)) }

// Clear deletes all keys of a database, or of AllDatabases.
func (c *Client) Clear(db byte) error { return doNothing(c, Clear(db)) }

// Batch executes commands together and returns the outcome of each.
func (c *Client) Batch(guards []Guard, commands ...*Request) ([]Outcome, error) {
	return do[[]Outcome](c, Batch(Linearizable, guards, commands...))
}

// RunCall executes any command of Redis in a database. The result is nil, an int64, a float64,
// a []byte, a string such as "OK", a []any, or for a map a [][2]any. An error of the command
// is a *Refused.
//
// A script whose reply is lost is never sent again, and returns an *OutcomeUnknown. One that
// ends with an error keeps its earlier writes.
func (c *Client) RunCall(db byte, name string, words ...string) (any, error) {
	words, name = append([]string{name}, words...), strings.ToLower(name)
	// A command counts as a read until a node has said that it does more.
	known, _ := c.effects.Load(name)
	for effect, _ := known.(Effect); ; effect++ {
		value, err := c.Do(Command(db, Linearizable, effect, words...))
		if !isRefused(err, GreaterEffect) || effect == AnyEffect {
			return value, err
		}
		c.effects.Store(name, effect+1)
	}
}

// Join adds a node to the cluster.
func (c *Client) Join(name, peerAddress string) error { return doNothing(c, Join(name, peerAddress)) }

// Leave removes a member for good, by its name or one of its addresses.
func (c *Client) Leave(name string) error { return doNothing(c, Leave(name)) }

// Members returns the members of the cluster.
func (c *Client) Members() ([]Member, error) { return do[[]Member](c, Members()) }

// Transfer hands leadership to a member. "" means the one whose log is most complete.
func (c *Client) Transfer(to string) error { return doNothing(c, Transfer(to)) }

// Status returns the state of the node that answers.
func (c *Client) Status() (*Status, error) { return do[*Status](c, GetStatus()) }
