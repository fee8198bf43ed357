package raftcache

// Tests logins and TLS. tests/own_clients/other_languages.rs starts the nodes that the variables name.

import (
	"crypto/tls"
	"net"
	"os"
	"strings"
	"testing"
	"time"
)

func failsWith(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Fatalf("found %v, expected %q", err, text)
	}
}

func TestARefusedLoginSaysNothingAboutAnEarlierAttempt(t *testing.T) {
	options := Options{Session: true, Password: "pw"}
	lost := newFake(t, "0100000000", sessionReply, hangUp)
	denying, other := newFake(t, "1203000000776879"), newFake(t)
	_, err := New(options, lost.address, denying.address, other.address).Do(set("a", "1"))
	failsWith(t, err, "outcome unknown")
	expect(t, "requests to the next node", len(other.seen), 0)
	failsWith(t, New(options, newFake(t, hangUp).address).Ping(), "the login failed")
}

func TestASlowResolverAndADeadAddressOnlyDelayAConnection(t *testing.T) {
	options := Options{Timeout: 2 * time.Second}
	_, port, _ := net.SplitHostPort(newFake(t, "0100000000").address)
	must(net.Listen("tcp", "127.0.0.2:"+port)).Close()
	lookupHost = func(string) ([]string, error) {
		time.Sleep(options.Timeout)
		return []string{"127.0.0.2", "127.0.0.1"}, nil
	}
	defer func() { lookupHost = net.LookupHost }()
	expect(t, "ping", New(options, "node.test:"+port).Ping(), nil)
}

func TestLogins(t *testing.T) {
	address := os.Getenv("CLOSED_NODE")
	if address == "" {
		t.Skip("CLOSED_NODE is not set")
	}
	trust := must(TrustAuthority(os.Getenv("CLOSED_NODE_CA")))
	for _, config := range []*tls.Config{nil, trust} {
		client := func(user, password string) *Client {
			return New(Options{Session: true, User: user, Password: password, TLS: config}, address)
		}
		failsWith(t, client("", "").Ping(), "no auth")
		expect(t, "wrong", isRefused(client("app", "wrong").Ping(), WrongPassword), true)
		expect(t, "default", client("", "secret").Ping(), nil)
		app, big := client("app", "app-secret"), strings.Repeat("v", 4<<20)
		must(app.Do(set("app:a", big)))
		expect(t, "a large value", string(must(app.Get(key("app:a"))).Value) == big, true)
		app.Close()
		must(app.Do(set("app:a", "1")))
		failsWith(t, app.Pipeline(set("other", "1"))[0].Err, "no permission")
		reader := client("reader", "reader-secret")
		expect(t, "reader's call", must(reader.RunCall(0, "STRLEN", "app:a")), int64(1))
		outcomes := reader.Pipeline(set("app:a", "2"), Get(key("app:a"), Linearizable))
		failsWith(t, outcomes[0].Err, "no permission")
		expect(t, "reader", outcomes[1].Value.(*Item).Value, []byte("1"))
	}
	failsWith(t, New(Options{TLS: &tls.Config{}}, address).Ping(), "certificate")
	failsWith(t, New(Options{TLS: trust}, os.Getenv("MISNAMED_NODE")).Ping(), "is valid for")
	t.Log("logins: ok")
}

func TestClientCertificates(t *testing.T) {
	address, folder := os.Getenv("DEMANDING_NODE"), os.Getenv("CERTIFICATES")
	if address == "" {
		t.Skip("DEMANDING_NODE is not set")
	}
	trust := must(TrustAuthority(folder + "/ca.crt"))
	client := func(name string) *Client {
		own := must(tls.LoadX509KeyPair(folder+"/"+name+".crt", folder+"/"+name+".key"))
		config := trust.Clone()
		config.Certificates = []tls.Certificate{own}
		return New(Options{Password: "secret", TLS: config}, address)
	}

	must(client("clients/app").Do(set("a", "1")))
	expect(t, "with a certificate", must(client("clients/app").Get(key("a"))).Value, []byte("1"))
	failsWith(t, client("stranger").Ping(), "refuses the client certificate")
	_, err := New(Options{TLS: trust}, address).Do(set("a", "2"))
	failsWith(t, err, "demands a client certificate")
	t.Log("certificates: ok")
}
