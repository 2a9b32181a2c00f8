package e2e

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"
)

// faultyServer acts as both gateway and instance, and misbehaves on the tenth request.
type faultyServer struct {
	mu     sync.Mutex
	ledger string
	n      int
	get    bool // count GETs instead of POSTs
	fault  func(w http.ResponseWriter, respond func(header, body string), execute func())
}

func (l *faultyServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	l.mu.Lock()
	defer l.mu.Unlock()
	key := r.URL.Query().Get("key")
	execute := func() {
		f, err := os.OpenFile(filepath.Join(l.ledger, "executed"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
		if err != nil {
			return
		}
		defer f.Close()
		fmt.Fprintf(f, "%s hello-00001 i1\n", key)
	}
	respond := func(header, body string) {
		w.Header().Set("Fairlead-Revision", header)
		fmt.Fprintf(w, "%s i1 1\n", body)
	}
	if (key == "") == l.get {
		if l.n++; l.n == 10 {
			l.fault(w, respond, execute)
			return
		}
	}
	if key != "" {
		execute()
	}
	respond("hello-00001", "hello-00001")
}

func TestOracle_DetectsLostDuplicatedAndMisrouted(t *testing.T) {
	closes := func(w http.ResponseWriter) {
		if conn, _, err := w.(http.Hijacker).Hijack(); err == nil {
			conn.Close()
		}
	}
	type fault = func(w http.ResponseWriter, respond func(header, body string), execute func())
	for name, c := range map[string]struct {
		fault                                 fault
		before                                func(p *cluster)
		get                                   bool
		lost, duplicated, misrouted, otherDir int
	}{
		"no fault": {fault: func(_ http.ResponseWriter, respond func(header, body string), execute func()) {
			execute()
			respond("hello-00001", "hello-00001")
		}},
		"503 response":                          {fault: func(w http.ResponseWriter, _ func(header, body string), _ func()) { w.WriteHeader(503) }, lost: 1},
		"closed connection":                     {fault: func(w http.ResponseWriter, _ func(header, body string), _ func()) { closes(w) }, lost: 1},
		"closed connection after gateway death": {fault: func(w http.ResponseWriter, _ func(header, body string), _ func()) { closes(w) }, before: func(p *cluster) { p.markDown("gw1") }, otherDir: 1},
		"502 after instance death":              {fault: func(w http.ResponseWriter, _ func(header, body string), _ func()) { w.WriteHeader(502) }, before: func(p *cluster) { p.markDown(instancesOf("hello")) }, otherDir: 1},
		"502 for a GET after instance death":    {fault: func(w http.ResponseWriter, _ func(header, body string), _ func()) { w.WriteHeader(502) }, get: true, before: func(p *cluster) { p.markDown(instancesOf("hello")) }, lost: 1},
		"503 after instance death":              {fault: func(w http.ResponseWriter, _ func(header, body string), _ func()) { w.WriteHeader(503) }, before: func(p *cluster) { p.markDown(instancesOf("hello")) }, lost: 1},
		"executed twice": {fault: func(_ http.ResponseWriter, respond func(header, body string), execute func()) {
			execute()
			execute()
			respond("hello-00001", "hello-00001")
		}, duplicated: 1},
		"response without execution": {fault: func(_ http.ResponseWriter, respond func(header, body string), _ func()) {
			respond("hello-00001", "hello-00001")
		}, lost: 1},
		"header and body disagree": {fault: func(_ http.ResponseWriter, respond func(header, body string), execute func()) {
			execute()
			respond("hello-00002", "hello-00001")
		}, misrouted: 1},
		"unexpected revision": {fault: func(_ http.ResponseWriter, respond func(header, body string), _ func()) {
			respond("hello-00003", "hello-00003")
		}, misrouted: 1, lost: 1},
	} {
		t.Run(name, func(t *testing.T) {
			p := &cluster{fixture: &fixture{t: t, data: t.TempDir()}, availability: &availability{}, ledgers: t.TempDir()}
			if err := os.MkdirAll(p.ledger("hello"), 0o700); err != nil {
				t.Fatal(err)
			}
			l := &faultyServer{ledger: p.ledger("hello"), get: c.get}
			server := httptest.NewServer(l)
			defer server.Close()
			p.addrs = []gatewayAddr{{"gw1", strings.TrimPrefix(server.URL, "http://")}}
			l.fault = func(w http.ResponseWriter, respond func(header, body string), execute func()) {
				if c.before != nil {
					c.before(p)
				}
				c.fault(w, respond, execute)
				p.markUp("gw1", 0)
				p.markUp(instancesOf("hello"), 0)
			}
			o := p.call("hello", 1, "hello-00001")
			o.waitMore(40)
			v := o.collect()
			if len(v.lost) != c.lost || len(v.duplicated) != c.duplicated || len(v.misrouted) != c.misrouted || v.interrupted != c.otherDir {
				t.Errorf("findings = %+v, want the counts in %+v", v, c)
			}
		})
	}
}

func TestOracle_HungRequestIsLostEvenIfItsGatewayDied(t *testing.T) {
	c := &caller{cluster: &cluster{availability: &availability{}}}
	c.cluster.markDown("gw1")
	c.record(request{}, "gw1", response{err: os.ErrDeadlineExceeded, sent: time.Now(), finished: time.Now()})
	if len(c.found.lost) != 1 {
		t.Errorf("got %+v, want one lost request", c.found)
	}
}
