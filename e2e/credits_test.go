//go:build slow

package e2e

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
)

// readCounter fetches a counter directly from the instance. The instance counts this request too.
func (i instance) readCounter(t *testing.T, path string) int {
	t.Helper()
	env, err := os.ReadFile(fmt.Sprintf("/proc/%d/environ", i.Pid))
	if err != nil {
		t.Fatal(err)
	}
	_, rest, _ := strings.Cut("\x00"+string(env), "\x00PORT=")
	port, _, _ := strings.Cut(rest, "\x00")
	resp, err := http.Get("http://127.0.0.1:" + port + path)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	n, err := strconv.Atoi(string(b))
	if err != nil {
		t.Fatal(err)
	}
	return n
}

// burst sends concurrent requests through one gateway and fails the test if any fails.
func (p *cluster) burst(d gatewayAddr, service string) {
	p.t.Helper()
	var wg sync.WaitGroup
	for range 20 {
		wg.Go(func() {
			var k connection
			defer k.close()
			for range 3 {
				if a := k.send(d.address, service, request{path: "/sleep?for=2ms"}); a.err != nil || a.code != 200 {
					p.t.Errorf("request to %s via %s failed: %d %s %v", service, d.gateway, a.code, a.body, a.err)
				}
			}
		})
	}
	wg.Wait()
}

// startLongRequest starts a slow request and waits until the service has n requests in flight. The
// returned function cancels it.
func (p *cluster) startLongRequest(d gatewayAddr, service string, n int) (hangUp func()) {
	p.t.Helper()
	var k connection
	done := make(chan response, 1)
	go func() { done <- k.send(d.address, service, request{path: "/sleep?for=50s"}) }()
	eventually(p.t, fmt.Sprintf("%d requests to %s are in flight", n, service), func() bool { return p.inFlight(service) == n })
	return func() {
		if k.conn != nil {
			k.conn.Close()
		}
		<-done
	}
}

func (p *cluster) inFlight(service string) (n int) {
	for _, i := range p.status(service).Instances {
		n += i.readCounter(p.t, "/inflight")
	}
	return n
}

// loadedService is a concurrency-limited service under load through both gateways.
type loadedService struct {
	*cluster
	service                string
	concurrency, instances int
	caller                 *caller
}

func (p *cluster) deployUnderLoad(service string, concurrency, instances int) *loadedService {
	p.deploy(service, "--concurrency", strconv.Itoa(concurrency), "--instances", strconv.Itoa(instances))
	for range 2 { // move the credits in both directions
		for _, d := range p.gatewayAddrs() {
			p.burst(d, service)
		}
	}
	c := &loadedService{cluster: p, service: service, concurrency: concurrency, instances: instances}
	c.caller = p.call(service, 12, service+"-00001")
	return c
}

// finish checks that no request was lost and no instance exceeded its concurrency. It then saturates
// the service through one gateway, to show that no credit was lost and idle credits move.
func (c *loadedService) finish() {
	t := c.t
	t.Helper()
	c.caller.finish()
	list := c.status(c.service).Instances
	if len(list) != c.instances {
		t.Errorf("%s has %d instances, want %d", c.service, len(list), c.instances)
	}
	for _, i := range list {
		if n := i.readCounter(t, "/peak"); n != c.concurrency {
			t.Errorf("%s: instance %s had peak concurrency %d, want %d", c.service, i.ID, n, c.concurrency)
		}
	}
	addr := c.gatewayAddrs()[1] // the first gateway has been retired
	for n := range c.concurrency * c.instances {
		defer c.startLongRequest(addr, c.service, n+1)()
	}
}

func TestCredits_ConservedAcrossGatewayAndHostCrashes(t *testing.T) {
	t.Parallel()
	p := newCluster(t, clusterOptions{})
	one, three, spread := p.deployUnderLoad("one", 1, 1), p.deployUnderLoad("three", 3, 1), p.deployUnderLoad("spread", 1, 2)
	all := []*loadedService{one, three, spread}
	more := func(phase string) {
		t.Helper()
		start := time.Now()
		for _, c := range all {
			c.caller.waitMore(60)
		}
		t.Logf("%s: each service served 60 more requests in %s", phase, time.Since(start).Round(10*time.Millisecond))
	}
	more("both gateways")

	gw := p.gateways[0]
	gw.kill()
	gw.start()
	more("gateway killed and restarted")
	gw.kill()
	more("gateway killed")
	for _, c := range all {
		eventually(t, "no credit of "+c.service+" is missing", func() bool { return len(p.status(c.service).MissingCredits) == 0 })
	}
	gw.start()
	more("gateway restarted after its credits were reclaimed")
	gw.kill()
	eventually(t, "the dead gateway can be retired", func() bool {
		return p.run("cluster", "gateways", "retire", gw.name).code == 0
	})

	more("gateway killed and retired")
	for _, h := range p.hosts {
		h.kill() // gateways keep using their credits while the host is down
		h.start()
		more(h.name + " restarted")
	}
	for _, c := range all {
		c.finish()
	}
}
