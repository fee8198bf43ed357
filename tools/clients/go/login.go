package raftcache

// The beginning of a connection: TLS and the login.

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"os"
	"time"
)

// TrustAuthority returns a value for Options.TLS that trusts only the authorities in a PEM file.
func TrustAuthority(file string) (*tls.Config, error) {
	pem, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("%s holds no certificate in PEM format", file)
	}
	return &tls.Config{RootCAs: roots}, nil
}

// The time after which the next address of a name is tried beside the earlier ones.
const nextAddressAfter = 250 * time.Millisecond

// Tests replace the resolver.
var lookupHost = net.LookupHost

func (o Options) dial(address string) (net.Conn, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	if host == "" {
		host = "127.0.0.1"
	}
	conn, err := dialAny(host, port, o.Timeout)
	if err != nil || o.TLS == nil {
		return conn, err
	}
	config := o.TLS.Clone()
	if config.ServerName == "" {
		config.ServerName = host
	}
	ctx, cancel := context.WithTimeout(context.Background(), o.Timeout)
	defer cancel()
	secure := tls.Client(conn, config)
	if err := secure.HandshakeContext(ctx); err != nil {
		conn.Close()
		return nil, err
	}
	return secure, nil
}

// dialAny connects to the first address of a host that accepts. Only the resolver limits the time
// of the lookup, and each address gets the whole timeout.
func dialAny(host, port string, timeout time.Duration) (net.Conn, error) {
	ips, err := lookupHost(host)
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	opened, failed := make(chan net.Conn), make(chan error, len(ips))
	try := func(ip string) {
		conn, err := (&net.Dialer{Timeout: timeout}).DialContext(ctx, "tcp", net.JoinHostPort(ip, port))
		if err != nil {
			failed <- err
			return
		}
		select {
		case opened <- conn:
		case <-ctx.Done():
			conn.Close()
		}
	}
	for next, failures := 0, 0; failures < len(ips); next++ {
		if next < len(ips) {
			go try(ips[next])
		}
		select {
		case conn := <-opened:
			return conn, nil
		case err = <-failed:
			failures++
		case <-time.After(nextAddressAfter):
		}
	}
	return nil, fmt.Errorf("%s: %w", host, err)
}

func auth(user, password string) *Request {
	q := asking(0x0a, nothing, read, user)
	q.data("password", []byte(password), passwordBytes)
	return q
}

// logIn waits for the reply, because requests behind a failed login would run as "default".
func (c *connection) logIn(o Options) error {
	if o.User == "" && o.Password == "" {
		return nil
	}
	login := newAttempt(auth(o.User, o.Password))
	if err := c.exchange(unsettled([]*attempt{login}), o.Timeout); err != nil {
		return fmt.Errorf("the login failed: %w", err)
	}
	return login.outcome.Err
}

func isRefused(err error, kind Kind) bool {
	refused, ok := err.(*Refused)
	return ok && refused.Kind == kind
}
