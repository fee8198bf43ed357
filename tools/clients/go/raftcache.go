// Package raftcache is a client for raftcache. It needs only the standard library.
//
//	cache := raftcache.New(raftcache.Options{Session: true}, "127.0.0.1:3001", "127.0.0.1:3002")
//	defer cache.Close()
//	in10s := raftcache.SetOptions{Expiry: raftcache.After(10 * time.Second)}
//	_, err := cache.Set(raftcache.K("greeting"), []byte("hello"), in10s)
//	item, err := cache.Get(raftcache.K("greeting")) // nil if the key is absent
//	outcomes := cache.Pipeline(raftcache.Incr(one, 1), raftcache.Incr(two, 1))
//	added, err := cache.RunCall(0, "HSET", "user:1", "name", "Ada")
//
// It uses the binary protocol, which src/docs/reference/binary-protocol.md describes. The
// functions of this package create requests. A Client has a typed method for each, and sends
// many requests at once with Pipeline. A Request also knows how to read its reply, because a
// reply doesn't say which request it belongs to.
//
// Any node answers any request, so a client uses one connection. It tries the next address
// only if nothing can be executed twice: the request was not sent, it is a read, or it is a
// write that carries a session and a number, by which the cluster recognises it.
// Options.Session gives these to every write. So there are three errors:
//
//   - *Unreachable: no node answered, and nothing took effect;
//   - *Refused: a node refused the request, with a kind and a message, and nothing took effect;
//   - *OutcomeUnknown: the write may or may not have taken effect.
//
// The version of an absent key is 0. A request of a pipeline keeps its place, or fails.
//
// Several goroutines can share a client; their requests take turns. It has no connection
// pool and no contexts, and it doesn't wait for a leader.
package raftcache

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"math/big"
	"net"
	"strings"
	"sync"
	"time"
)

// Unreachable means that no node answered, and nothing took effect.
type Unreachable struct{ Why string }

// OutcomeUnknown means that the write may or may not have taken effect.
type OutcomeUnknown struct{ Why string }

// Refused means that a node refused the request, and nothing took effect.
type Refused struct {
	Kind    Kind
	Message string
}

func (e *Unreachable) Error() string    { return "unreachable: " + e.Why }
func (e *OutcomeUnknown) Error() string { return "outcome unknown: " + e.Why }
func (e *Refused) Error() string        { return fmt.Sprintf("%s: %s", e.Kind, e.Message) }

// Kind is the reason why a node refused a request. It is the status byte of the reply.
type Kind byte

// The reasons why a node refuses a request.
const (
	Invalid        Kind = 2
	NoLeader       Kind = 4
	OutOfMemory    Kind = 6
	DiskFull       Kind = 7
	Busy           Kind = 8
	SessionExpired Kind = 10
	NotAllowed     Kind = 11
	NotServing     Kind = 12
	GuardFailed    Kind = 13
	NotAnInteger   Kind = 14
	Overflow       Kind = 15
	InvalidExpiry  Kind = 16
	NoAuth         Kind = 17
	WrongPassword  Kind = 18
	NoPermission   Kind = 19
	GreaterEffect  Kind = 20
)

var kinds = map[Kind]string{
	Invalid: "invalid", NoLeader: "no leader", OutOfMemory: "out of memory", DiskFull: "disk full", Busy: "busy",
	SessionExpired: "session expired", NotAllowed: "refused", NotServing: "not serving", GuardFailed: "guard failed",
	NotAnInteger: "not an integer", Overflow: "overflow", InvalidExpiry: "invalid expiry",
	NoAuth: "no auth", WrongPassword: "wrong password", NoPermission: "no permission", GreaterEffect: "greater effect",
}

func (k Kind) String() string { return kinds[k] }

const (
	keyBytes, valueBytes, nameBytes = 16 << 20, 16 << 20, 1 << 10
	requestBytes, replyBytes        = 32 << 20, 64 << 20
	batchCommands                   = 10_000
	passwordBytes                   = 4 << 10
	callWords, resultLevels         = 250_000, 16
	// NoDeadline is the result of TTL for a key without a deadline.
	NoDeadline = time.Duration(-1)
)

// Item is a value and its version.
type Item struct {
	Value   []byte
	Version uint64
}

// SetResult says whether a Set took effect, and which version the key has now.
type SetResult struct {
	Stored  bool
	Version uint64
}

// Outcome is the result of a request, or its error. The type of the value depends on
// the request. It is nil for an absent key, and for requests without a result.
type Outcome struct {
	Value any
	Err   error
}

// Member is a member of the cluster.
type Member struct {
	Name                       string
	Node                       *big.Int
	PeerAddress, ClientAddress string
	Voter, Leader              bool
}

// Status is the state of one node.
type Status struct {
	Name                                     string
	Node, Cluster                            *big.Int
	Role, Leader                             string
	Term, Last, Durable, Commit, Applied     uint64
	LogBytes, Keys, MemoryBytes, MemoryLimit uint64
	StateHash, LogTimeMs                     uint64
	ClockOffsetMs                            int64
	Members                                  []Member
	Warnings                                 []string
}

var roles = []string{"follower", "candidate", "leader", "learner", "joining"}

// Options are the settings of a client. The zero value has the defaults.
type Options struct {
	// Timeout limits the time for a connection and for each reply. The default of 5 s
	// is longer than a node's own time limit. The lookup of a name doesn't count.
	// A blocking command gets its own wait on top, and holds up the client's other requests.
	Timeout time.Duration
	// Session gives every write a session number, so that it can be sent again.
	Session bool
	// User and Password log each connection in. An empty User means "default".
	User, Password string
	// TLS turns TLS on. An empty configuration trusts the authorities of the system, and
	// TrustAuthority makes one from a file. A certificate has to name the host in the address.
	// A client certificate, from tls.LoadX509KeyPair, goes into its field Certificates.
	TLS *tls.Config
}

// Client sends requests to the nodes at its addresses.
type Client struct {
	lock      sync.Mutex
	addresses []string
	options   Options
	at        int // the address in use, or the next one to try
	conn      *connection
	session   *clientSession
	effects   sync.Map // the Effect of each command that does more than read
}

// New returns a client for the nodes at these addresses, each host:port. It connects
// when the first request needs a connection.
func New(options Options, addresses ...string) *Client {
	if options.Timeout == 0 {
		options.Timeout = 5 * time.Second
	}
	return &Client{addresses: addresses, options: options}
}

// Close closes the connection. If the cluster stores large replies for the client's session, it
// first releases them, and waits briefly for that. The next request opens a new connection.
func (c *Client) Close() {
	c.lock.Lock()
	defer c.lock.Unlock()
	if c.session != nil && c.session.needsRelease() && c.conn != nil && c.conn.isClean() {
		c.conn.sendBriefly(c.session.release(), releaseTimeout)
		c.session = nil
	}
	c.disconnect()
}

// Do executes one request.
func (c *Client) Do(q *Request) (any, error) {
	outcome := c.Pipeline(q)[0]
	return outcome.Value, outcome.Err
}

// Pipeline sends all requests before it waits for the first reply. It returns the
// outcome of each.
func (c *Client) Pipeline(requests ...*Request) []Outcome {
	c.lock.Lock()
	defer c.lock.Unlock()
	attempts := make([]*attempt, len(requests))
	for i, q := range requests {
		attempts[i] = newAttempt(q)
	}
	c.settle(attempts)
	outcomes := make([]Outcome, len(attempts))
	for i, a := range attempts {
		outcomes[i] = a.outcome
	}
	return outcomes
}

func (c *Client) settle(attempts []*attempt) {
	// The session may have ended. Then the writes are sent again with a new one.
	for _, isLastRound := range []bool{false, true} {
		if err := c.stamp(attempts); err != nil {
			failForLackOfSession(attempts, err)
		}
		c.run(attempts)

		for _, a := range attempts {
			if c.session != nil && a.session == c.session && a.endsSession() {
				c.session = nil
			}
		}
		if isLastRound || !removeUselessStamps(attempts) {
			return
		}
	}
}

func (c *Client) stamp(attempts []*attempt) error {
	for _, a := range unsettled(attempts) {
		if !c.options.Session || a.request.kind != write {
			continue
		}
		if c.session == nil {
			opening := newAttempt(OpenSession())
			c.run([]*attempt{opening})
			if unknown, ok := opening.outcome.Err.(*OutcomeUnknown); ok {
				// The write that needs the session was not sent.
				return &Unreachable{unknown.Why}
			}
			if opening.outcome.Err != nil {
				return opening.outcome.Err
			}
			c.session = newSession(opening.outcome.Value.(uint64))
		}
		a.stamp(c.session)
	}
	return nil
}

// run tries each address once, until every request is settled. The address of an existing
// connection is tried once more at the end, because its node may have restarted.
func (c *Client) run(attempts []*attempt) {
	rounds := len(c.addresses)
	if c.conn != nil {
		rounds++
	}
	for ; rounds > 0 && len(unsettled(attempts)) > 0; rounds-- {
		hasFailed := false
		if err := c.connect(); isRefused(err, WrongPassword) {
			// All nodes have the same users, so the next one would refuse the login too.
			for _, a := range unsettled(attempts) {
				a.failed(err)
			}
			return
		} else if err != nil {
			for _, a := range unsettled(attempts) {
				a.unreached(err.Error())
			}
		} else if !c.cancelWrites(attempts) {
			hasFailed = true
		} else {
			reopenReadsBehindWrites(attempts)
			giveUpBeforeWrites(attempts)
			sent := unsettled(attempts)
			hasFailed = c.conn.exchange(sent, c.options.Timeout) != nil
			giveUpBeforeWrites(attempts)
			for _, a := range sent {
				hasFailed = hasFailed || cannotServe(a.outcome.Err)
			}
		}

		// Even if no request may be sent again, the next one avoids a node that has failed.
		if hasFailed || len(unsettled(attempts)) > 0 {
			c.disconnect()
			c.at = (c.at + 1) % len(c.addresses)
		}
	}
}

// cancelWrites finds out which of the writes without an outcome have run. It returns false if the
// next node has to be asked.
func (c *Client) cancelWrites(attempts []*attempt) bool {
	writes, cancellations := beginCancellations(attempts)
	if len(writes) == 0 {
		return true
	}

	isConnected := c.conn.exchange(cancellations, c.options.Timeout) == nil
	serves := isConnected && len(unsettled(cancellations)) < len(cancellations)
	for i, cancellation := range cancellations {
		// One dropped reply, or one shard that is down, must not hold up the other writes.
		cancellation.settled = cancellation.settled || serves
		writes[i].takeCancellation(cancellation)
	}
	return serves
}

func cannotServe(err error) bool { return isRefused(err, NoLeader) || isRefused(err, NotServing) }

func (c *Client) connect() error {
	if c.conn != nil && !c.conn.needsLogin && c.conn.isClean() {
		return nil
	}
	c.disconnect()
	address := strings.TrimRight(strings.TrimPrefix(c.addresses[c.at], "http://"), "/")
	conn, err := c.options.dial(address)
	if err != nil {
		return err
	}
	c.conn = &connection{Conn: conn, input: bufio.NewReaderSize(conn, 64<<10)}
	if err = c.conn.logIn(c.options); err != nil {
		c.disconnect()
	}
	return err
}

func (c *Client) disconnect() {
	if c.conn != nil {
		c.conn.Close()
		c.conn = nil
	}
}

type connection struct {
	net.Conn
	input *bufio.Reader
	used  time.Time
	// A login ends with its user. The next call logs in again, on a new connection.
	needsLogin bool
}

// A connection that was idle for longer than this is checked before it is used again.
const rest = time.Millisecond

// isClean returns whether no reply is pending and the node hasn't closed the connection.
func (c *connection) isClean() bool {
	if time.Since(c.used) < rest {
		return c.input.Buffered() == 0
	}
	// The deadline has to be in the future. Otherwise the socket isn't read at all.
	c.SetReadDeadline(time.Now().Add(50 * time.Microsecond))
	_, err := c.input.Peek(1)
	timeout, ok := err.(net.Error)
	return ok && timeout.Timeout()
}

// sendBriefly sends a few requests whose outcomes don't matter, and waits for them for at most this long.
func (c *connection) sendBriefly(requests []*Request, timeout time.Duration) {
	c.SetDeadline(time.Now().Add(timeout))
	var output []byte
	for _, q := range requests {
		output = append(output, q.Encode()...)
	}
	if _, err := c.Write(output); err != nil {
		return
	}
	for _, q := range requests {
		if _, err := q.Decode(c.input); err != nil {
			return
		}
	}
}

// countingReader counts the bytes that are read through it.
type countingReader struct {
	io.Reader
	count uint64
}

func (r *countingReader) Read(buffer []byte) (int, error) {
	length, err := r.Reader.Read(buffer)
	r.count += uint64(length)
	return length, err
}

// exchange sends and receives at the same time. If it wrote a long pipeline without
// reading, the node would stop reading, and both would wait for ever.
func (c *connection) exchange(attempts []*attempt, timeout time.Duration) error {
	done := make(chan struct{})
	c.SetWriteDeadline(time.Time{})
	go func() {
		defer close(done)
		output := bufio.NewWriterSize(c, 64<<10)
		for _, a := range attempts {
			if _, err := output.Write(a.request.Encode()); err != nil {
				return
			}
		}
		output.Flush()
	}()
	var failure error
	for _, a := range attempts {
		if failure == nil {
			var outcome Outcome
			c.SetReadDeadline(a.request.replyDeadline(timeout))
			reply := &countingReader{Reader: c.input}
			if outcome, failure = a.request.Decode(reply); failure == nil {
				a.answered(outcome, reply.count)
				c.needsLogin = c.needsLogin || isRefused(outcome.Err, NoAuth)
				continue
			}
			failure = fmt.Errorf("%s: %w", c.RemoteAddr(), failure)
			c.Close()
		}
		a.lost(failure.Error())
	}
	<-done
	c.used = time.Now()
	return failure
}
