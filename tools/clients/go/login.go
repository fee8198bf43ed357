package raftcache

// The beginning of a connection: TLS and the login.

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"os"
	"strings"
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

func (o Options) dial(address string) (net.Conn, error) {
	dialer := &net.Dialer{Timeout: o.Timeout}
	if o.TLS == nil {
		return dialer.Dial("tcp", address)
	}
	if strings.HasPrefix(address, ":") {
		address = "127.0.0.1" + address
	}
	return tls.DialWithDialer(dialer, "tcp", address, o.TLS)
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
		return fmt.Errorf("the login failed: %w (nodes of version 0.1 have no logins)", err)
	}
	return login.outcome.Err
}

func isRefused(err error, kind Kind) bool {
	refused, ok := err.(*Refused)
	return ok && refused.Kind == kind
}
