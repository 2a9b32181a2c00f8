package e2e

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// request is a GET, or a POST that the instance records under a unique key.
type request struct {
	path string
	key  string // empty for a GET
}

// response is the result of one request to one gateway.
type response struct {
	code           int
	body           string
	headerRevision string // from the Fairlead-Revision header
	err            error
	sent, finished time.Time
}

// revision returns the revision named in the response body.
func (a response) revision() string {
	revision, _, _ := strings.Cut(a.body, " ")
	return revision
}

// caller sends requests continuously through all running gateways. It checks each result against the
// recorded outages, the expected revisions and the instances' ledger.
type caller struct {
	cluster   *cluster
	service   string
	started   time.Time // makes keys unique across callers
	stopped   chan struct{}
	wg        sync.WaitGroup
	succeeded atomic.Int64
	next      atomic.Int64

	mu      sync.Mutex
	allowed []expectation
	posts   map[string]response // keyed by request key
	seen    map[string]int      // response count by revision
	found   findings
}

// expectation lists the revisions that may respond from a given time on. An empty list allows any.
type expectation struct {
	from      time.Time
	revisions []string
}

// findings lists the problems that a caller detected.
type findings struct {
	lost        []string // failed although the gateway and instance were running
	duplicated  []string // executed twice
	misrouted   []string // served by an unexpected revision
	interrupted int      // in flight on a gateway or instance that was killed
}

// workTime is how long an instance spends on each of a caller's requests.
const workTime = 25 * time.Millisecond

const requestTimeout = 60 * time.Second

// call starts a caller. Each worker keeps one connection to every gateway.
func (p *cluster) call(service string, workers int, revisions ...string) *caller {
	c := &caller{cluster: p, service: service, started: time.Now(), stopped: make(chan struct{}), posts: map[string]response{}, seen: map[string]int{}}
	c.expect(revisions...)
	for n := range workers {
		c.wg.Go(func() { c.work(n) })
	}
	p.t.Cleanup(c.stop)
	return c
}

// expect sets the revisions that may serve requests sent from now on.
func (c *caller) expect(revisions ...string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.allowed = append(c.allowed, expectation{time.Now(), revisions})
}

func (c *caller) stop() {
	c.mu.Lock()
	select {
	case <-c.stopped:
	default:
		close(c.stopped)
	}
	c.mu.Unlock()
	c.wg.Wait()
}

func (c *caller) work(n int) {
	connections := map[string]*connection{} // keyed by gateway address
	defer func() {
		for _, k := range connections {
			k.close()
		}
	}()
	for i := n; ; i++ {
		select {
		case <-c.stopped:
			return
		default:
		}
		r := request{path: "/sleep?for=" + workTime.String()}
		if i/2%2 == 0 {
			key := fmt.Sprintf("%d-%d", c.started.UnixNano(), c.next.Add(1))
			r = request{path: "/execute?for=" + workTime.String() + "&key=" + key, key: key}
		}
		c.send(connections, i, r)
	}
}

// send sends r through one gateway. If that gateway dies, it retries on another when that is safe.
func (c *caller) send(connections map[string]*connection, turn int, r request) {
	addrs := c.cluster.gatewayAddrs()
	for try := range addrs {
		d, ok := c.choose(addrs, turn+try)
		if !ok {
			time.Sleep(workTime) // all gateways are down
			return
		}
		k := connections[d.address]
		if k == nil {
			k = &connection{}
			connections[d.address] = k
		}
		if c.cluster.wasDown(d.gateway, k.lastUsed, time.Now()) {
			k.close() // the connection predates the gateway's restart
		}
		if retry := c.record(r, d.gateway, k.send(d.address, c.service, r)); !retry {
			return
		}
	}
}

// choose returns a gateway that is not known to be down.
func (c *caller) choose(addrs []gatewayAddr, turn int) (gatewayAddr, bool) {
	now := time.Now()
	for i := range addrs {
		d := addrs[(turn+i)%len(addrs)]
		if !c.cluster.wasDown(d.gateway, now, now) {
			return d, true
		}
	}
	return gatewayAddr{}, false
}

// record classifies a response and reports whether to retry on another gateway.
func (c *caller) record(r request, gateway string, a response) (retry bool) {
	gatewayDown := c.cluster.wasDown(gateway, a.sent, a.finished)
	interrupted := gatewayDown || c.cluster.wasDown(instancesOf(c.service), a.sent, a.finished)
	c.mu.Lock()
	defer c.mu.Unlock()
	if r.key != "" {
		c.posts[r.key] = a
	}
	switch {
	case a.err == nil && a.code == http.StatusOK:
		c.succeeded.Add(1)
		c.seen[a.revision()]++
		if reason := c.checkRevision(a); reason != "" {
			c.found.misrouted = append(c.found.misrouted, c.describe(r, gateway, a, reason))
		}
		return false
	case errors.Is(a.err, os.ErrDeadlineExceeded):
		// A hung request is lost even if a process died: the death must end the request.
	case interrupted && (a.err != nil || a.code == http.StatusBadGateway && r.key != ""): // gateways must retry idempotent requests
		c.found.interrupted++
		return gatewayDown && (r.key == "" || notSent(a.err))
	}
	c.found.lost = append(c.found.lost, c.describe(r, gateway, a, ""))
	return false
}

// notSent reports whether the request failed before reaching the gateway.
func notSent(err error) bool {
	var op *net.OpError
	return errors.As(err, &op) && op.Op == "dial"
}

// checkRevision returns "" if an expected revision served a, and the reason otherwise.
func (c *caller) checkRevision(a response) string {
	if a.revision() != a.headerRevision {
		return "dispatched to " + a.headerRevision
	}
	var allowed []string
	for i, e := range c.allowed {
		if e.from.After(a.finished) || i+1 < len(c.allowed) && !c.allowed[i+1].from.After(a.sent) {
			continue
		}
		if len(e.revisions) == 0 || slices.Contains(e.revisions, a.revision()) {
			return ""
		}
		allowed = append(allowed, e.revisions...)
	}
	return fmt.Sprintf("want one of %v", allowed)
}

func (c *caller) describe(r request, gateway string, a response, reason string) string {
	method := "GET"
	if r.key != "" {
		method = "POST " + r.key
	}
	return fmt.Sprintf("%s sent %s to %s, after %s: %d %q %v %s", a.sent.Format("15:04:05.000"), method, gateway,
		a.finished.Sub(a.sent).Round(time.Millisecond), a.code, strings.TrimSpace(a.body), a.err, reason)
}

// waitMore waits for n more successful responses.
func (c *caller) waitMore(n int64) {
	c.cluster.t.Helper()
	from := c.succeeded.Load()
	eventually(c.cluster.t, fmt.Sprintf("%d more requests to %s succeed", n, c.service), func() bool { return c.succeeded.Load() >= from+n })
}

// collect stops the caller and checks its responses against the ledger.
func (c *caller) collect() findings {
	c.stop()
	c.mu.Lock()
	defer c.mu.Unlock()
	times := map[string][]string{} // executing instances by request key
	text, err := os.ReadFile(filepath.Join(c.cluster.ledger(c.service), "executed"))
	if err != nil {
		c.found.lost = append(c.found.lost, "cannot read the ledger: "+err.Error())
	}
	for line := range strings.Lines(string(text)) {
		key, executors, _ := strings.Cut(strings.TrimSpace(line), " ")
		times[key] = append(times[key], executors)
	}
	for key, a := range c.posts {
		switch executors := times[key]; {
		case len(executors) > 1:
			c.found.duplicated = append(c.found.duplicated, fmt.Sprintf("%s by %s", key, strings.Join(executors, " and ")))
		case a.err == nil && a.code == http.StatusOK && (len(executors) == 0 || !strings.HasPrefix(a.body, executors[0]+" ")):
			c.found.lost = append(c.found.lost, fmt.Sprintf("request %s got response %q, but was executed by %q", key, strings.TrimSpace(a.body), executors))
		}
	}
	return c.found
}

// order returns the revisions in the ledger in execution order, without consecutive repeats.
func (c *caller) order() []string {
	text, err := os.ReadFile(filepath.Join(c.cluster.ledger(c.service), "executed"))
	if err != nil {
		c.cluster.t.Fatal(err)
	}
	var out []string
	for line := range strings.Lines(string(text)) {
		out = append(out, strings.Fields(line)[1])
	}
	return slices.Compact(out)
}

// finish stops the caller and fails the test on any lost, duplicated or misrouted request. It returns
// the number of responses per revision.
func (c *caller) finish() map[string]int {
	t := c.cluster.t
	t.Helper()
	v := c.collect()
	for kind, list := range map[string][]string{"lost": v.lost, "duplicated": v.duplicated, "served by the wrong revision": v.misrouted} {
		if len(list) > 0 {
			slices.Sort(list)
			t.Errorf("%s: %d requests were %s, including:\n%s", c.service, len(list), kind, strings.Join(list[:min(len(list), 5)], "\n"))
		}
	}
	if c.succeeded.Load() == 0 {
		t.Errorf("no request to %s succeeded", c.service)
	}
	if v.interrupted > 0 {
		t.Logf("%s: %d requests succeeded, %d were in flight on a killed process", c.service, c.succeeded.Load(), v.interrupted)
	}
	return c.seen
}

// connection is a keep-alive HTTP connection. Unlike net/http's client, it never retries.
type connection struct {
	conn     net.Conn
	in       *bufio.Reader
	lastUsed time.Time
}

func (k *connection) close() {
	if k.conn != nil {
		k.conn.Close()
		k.conn = nil
	}
}

func (k *connection) send(address, service string, r request) (a response) {
	a.sent = time.Now()
	a.err = k.exchange(address, service, r, &a)
	a.finished = time.Now()
	k.lastUsed = a.finished
	if a.err != nil {
		k.close()
	}
	return a
}

func (k *connection) exchange(address, service string, r request, a *response) error {
	if k.conn == nil {
		conn, err := net.DialTimeout("tcp", address, requestTimeout)
		if err != nil {
			return err
		}
		k.conn, k.in = conn, bufio.NewReader(conn)
	}
	if err := k.conn.SetDeadline(time.Now().Add(requestTimeout)); err != nil {
		return err
	}
	method := http.MethodGet
	if r.key != "" {
		method = http.MethodPost
	}
	req, err := http.NewRequest(method, "http://"+address+r.path, http.NoBody)
	if err != nil {
		return err
	}
	req.Host = service + ".localhost"
	if err := req.Write(k.conn); err != nil {
		return err
	}
	resp, err := http.ReadResponse(k.in, req)
	if err != nil {
		return err
	}
	body, err := io.ReadAll(resp.Body)
	resp.Body.Close()
	a.code, a.body, a.headerRevision = resp.StatusCode, string(body), resp.Header.Get("Fairlead-Revision")
	if resp.Close {
		k.close()
	}
	return err
}
