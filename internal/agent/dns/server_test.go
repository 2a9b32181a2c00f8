package dns

import (
	"context"
	"fmt"
	"net"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func listen(t *testing.T, f *fixture, address string) *Server {
	s, err := Listen(address, Config{Hub: f.hub})
	if err != nil {
		t.Fatal(err)
	}
	background(t, func(ctx context.Context) {
		if err := s.Run(ctx); err != nil {
			t.Error(err)
		}
	})
	return s
}

// Go's resolver retries over TCP after a truncated answer. On a wildcard address, it accepts a UDP
// response only from the address that it queried.
func TestServer_GoResolver(t *testing.T) {
	for listenHost, dialHost := range map[string]string{"127.0.0.1": "127.0.0.1", "0.0.0.0": "127.0.0.2"} {
		s := listen(t, newHub(t, largeService("big", 3000)), listenHost+":0")
		address := net.JoinHostPort(dialHost, strconv.Itoa(s.Addr().(*net.TCPAddr).Port))
		r := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, address)
		}}
		_, targets, err := r.LookupSRV(t.Context(), "http", "tcp", "big."+origin)
		if err != nil || len(targets) != maxAnswers {
			t.Fatalf("on %s: got %d targets and error %v", listenHost, len(targets), err)
		}
		if ips, err := r.LookupHost(t.Context(), targets[0].Target); err != nil || len(ips) != 1 {
			t.Errorf("on %s: %s resolves to %v, %v", listenHost, targets[0].Target, ips, err)
		}
	}
}

func TestServer_BadPacketsDoNotDelayOthers(t *testing.T) {
	s := listen(t, newHub(t, largeService("web", 1)), "127.0.0.1:0")
	client := dns.Client{Timeout: time.Minute}
	bad, err := client.Dial(s.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer bad.Close()
	expectAnswer := func() {
		t.Helper()
		if m, _, err := client.Exchange(newQuery("web", dns.TypeA), s.Addr().String()); err != nil || len(m.Answer) != 1 {
			t.Fatalf("got %v, %v", m, err)
		}
	}
	expectAnswer()
	for i := range 2 * maxWaitingQueries {
		bad.Write([]byte("junk"))
		bad.WriteMsg(newQuery(fmt.Sprint("random-", i%50), dns.TypeA))
		expectAnswer()
	}
	if count(s.responder.metrics.malformed) == 0 {
		t.Error("no malformed packet was counted")
	}
}

// pipeListener accepts in-memory connections, on which timeouts follow virtual time.
type pipeListener struct {
	net.Listener
	ctx   context.Context
	conns chan net.Conn
}

func (l pipeListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.ctx.Done():
		return nil, net.ErrClosed
	}
}

func TestTCP_SlowClientsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, largeService("web", 1))
		l := pipeListener{ctx: t.Context(), conns: make(chan net.Conn)}
		s := &tcpServer{responder: f.responder, listener: l}
		background(t, s.serve)
		dial := func() *dns.Conn {
			client, server := net.Pipe()
			l.conns <- server
			return &dns.Conn{Conn: client}
		}
		active := dial()
		for i := range 2 * maxConnections {
			switch c := dial(); i % 3 {
			case 0: // idle
			case 1:
				c.Conn.Write([]byte{0, 30, 1}) // part of a query
			case 2:
				c.WriteMsg(newQuery("web", dns.TypeA)) // does not read the response
			}
			active.WriteMsg(newQuery("web", dns.TypeA))
			if m, err := active.ReadMsg(); err != nil || len(m.Answer) != 1 {
				t.Fatalf("with %d slow clients: got %v, %v", i+1, m, err)
			}
		}
		sleep(tcpTimeout)
		evicted, timedOut := count(f.metrics.evicted), count(f.metrics.timedOut)
		if evicted != maxConnections+1 || timedOut != maxConnections || len(s.conns) != 0 {
			t.Errorf("%d connections were evicted, %d timed out and %d remain", evicted, timedOut, len(s.conns))
		}
		dial().Conn.Write([]byte{0xff, 0xff})
		if sleep(0); count(f.metrics.malformed) != 1 || len(s.conns) != 0 {
			t.Error("an oversized query was not counted, or its connection is open")
		}
	})
}
