//go:build integration

package gateway_test

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
)

var exchanges = flag.Uint64("exchanges", 240, "number of seeds on which to compare the gateway with HAProxy")

const haproxyConfig = `
global
  maxconn 200
  nbthread 1
listen test
  mode http
  timeout connect 1m
  timeout client 1m
  timeout server 1m
  bind fd@3
  server a %s
`

// scenario is an exchange that the client and the instance both derive from a seed.
type scenario struct {
	method, fault                   string
	status                          int
	request, response               []byte
	chunkedRequest, chunkedResponse bool
	expect, hints, closes           bool
}

func newScenario(seed uint64) scenario {
	rng := rand.New(rand.NewPCG(seed, 0))
	oneIn := func(n int) bool { return rng.IntN(n) == 0 }
	body := func() []byte {
		b := make([]byte, []int{2, 4095, 65535, 200_000}[rng.IntN(4)]+rng.IntN(3))
		rand.NewChaCha8([32]byte{byte(seed), byte(rng.Int())}).Read(b)
		return b
	}
	s := scenario{
		method: []string{"GET", "HEAD", "PUT", "POST", "POST"}[rng.IntN(5)],
		status: []int{200, 201, 404, 500}[rng.IntN(4)], response: body(),
		chunkedResponse: oneIn(2), hints: oneIn(5), closes: oneIn(5),
	}
	if s.method == "PUT" || s.method == "POST" {
		s.request, s.chunkedRequest, s.expect = body(), oneIn(2), oneIn(3)
	}
	if s.method == "POST" && oneIn(4) { // only the gateway would retry other methods
		s.fault = []string{"drop", "truncate"}[rng.IntN(2)]
	}
	return s
}

// choppyConn splits and delays writes.
type choppyConn struct {
	net.Conn
	rng *rand.Rand
}

func (c choppyConn) Write(p []byte) (written int, err error) {
	for written < len(p) && err == nil {
		if c.rng.IntN(8) == 0 {
			<-time.After(time.Duration(c.rng.IntN(2000)) * time.Microsecond)
		}
		var n int
		n, err = c.Conn.Write(p[written:min(len(p), written+1+c.rng.IntN(1<<c.rng.IntN(18)))])
		written += n
	}
	return written, err
}

// scenarioServer plays the instance, and records each execution.
type scenarioServer struct {
	mu   sync.Mutex
	seen map[uint64][]string // by seed
}

func (srv *scenarioServer) serve(c net.Conn) {
	for br := bufio.NewReader(c); ; {
		q, err := http.ReadRequest(br)
		if err != nil {
			return
		}
		seed, _ := strconv.ParseUint(q.URL.Path[1:], 10, 64)
		s, w := newScenario(seed), choppyConn{c, rand.New(rand.NewPCG(seed, 1))}
		if q.Header.Get("Expect") != "" {
			io.WriteString(w, "HTTP/1.1 100 Continue\r\n\r\n")
		}
		body, err := io.ReadAll(q.Body)
		srv.mu.Lock()
		srv.seen[seed] = append(srv.seen[seed], fmt.Sprintf("%s %x %v %v", q.Method, sha256.Sum256(body), q.Trailer, err))
		srv.mu.Unlock()
		if w.Write(s.encodeResponse(q)); s.closes || s.fault != "" {
			return
		}
	}
}

func (s scenario) encodeResponse(q *http.Request) []byte {
	var b bytes.Buffer
	if q.Header.Get("Want-Hints") != "" {
		b.WriteString("HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n")
	}
	resp := http.Response{
		StatusCode: s.status, ProtoMajor: 1, ProtoMinor: 1, Request: q, Close: s.closes,
		ContentLength: int64(len(s.response)), Body: io.NopCloser(bytes.NewReader(s.response)),
	}
	if s.chunkedResponse && s.method != "HEAD" {
		resp.TransferEncoding, resp.Trailer = []string{"chunked"}, http.Header{"X-Out": {q.URL.Path}}
	}
	resp.Write(&b)
	switch s.fault {
	case "drop":
		return nil
	case "truncate":
		b.Truncate(b.Len() - len(s.response)/2 - 2)
	}
	return b.Bytes()
}

// play runs one exchange through a proxy, and describes what the client received.
func play(tr *http.Transport, address string, seed uint64, interim bool) string {
	s := newScenario(seed)
	q, _ := http.NewRequest(s.method, fmt.Sprintf("http://%s/%d", address, seed), bytes.NewReader(s.request))
	q.Host = "hello.localhost"
	if s.chunkedRequest {
		q.ContentLength, q.Trailer = -1, http.Header{"X-In": {q.URL.Path}}
	}
	if s.hints && interim {
		q.Header.Set("Want-Hints", "1")
	}
	if s.expect && interim {
		q.Header.Set("Expect", "100-continue")
	}
	if s.fault != "" {
		defer tr.CloseIdleConnections()
	}
	// Whether a fault appears as a 502 or as a broken response depends on timing.
	resp, err := tr.RoundTrip(q)
	if err != nil {
		return "failed"
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode == http.StatusBadGateway {
		return "failed"
	}
	return fmt.Sprintf("%d %x %v", resp.StatusCode, sha256.Sum256(body), resp.Trailer)
}

// playAll returns, by seed, what the client and the instance received. interim enables 1xx responses.
func (srv *scenarioServer) playAll(address string, interim bool) []string {
	const clients = 12
	results := make([]string, *exchanges)
	var running sync.WaitGroup
	for first := range uint64(clients) {
		running.Go(func() {
			tr := &http.Transport{DialContext: func(_ context.Context, network, address string) (net.Conn, error) {
				c, err := net.Dial(network, address)
				return choppyConn{c, rand.New(rand.NewPCG(first, 2))}, err
			}}
			defer tr.CloseIdleConnections()
			for seed := first; seed < *exchanges; seed += clients {
				results[seed] = play(tr, address, seed, interim)
			}
		})
	}
	running.Wait()
	srv.mu.Lock()
	defer srv.mu.Unlock()
	for seed := range *exchanges {
		results[seed] += fmt.Sprintf(" after executions %q", srv.seen[seed])
	}
	clear(srv.seen)
	return results
}

func TestProxy_MatchesHAProxy(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	srv := &scenarioServer{seen: map[uint64][]string{}}
	backend := r.rawBackend(srv.serve)
	r.serveAt(backend, "http", 8)
	haproxy := startServer(t, "config", fmt.Sprintf(haproxyConfig, backend), "haproxy", "-db", "-f", "config")
	// HAProxy 2.6 truncates some fragmented responses that follow a 1xx response. Those must not
	// change the result, so only the gateway gets them.
	want := srv.playAll(haproxy, false)
	for seed, got := range srv.playAll(r.g.PublicAddr().String(), true) {
		faulty := newScenario(uint64(seed)).fault != ""
		if got != want[seed] || strings.HasPrefix(got, "failed") != faulty {
			t.Errorf("seed %d:\ngateway: %s\nHAProxy: %s", seed, got, want[seed])
		}
	}
	r.awaitPermits(0)
}
