package viewclient_test

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	shopName = "shop.prod.svc.cluster.local."
	shopIP   = "10.96.0.5"
)

// fakeCluster is a cluster's DNS and the address of its Service shop, with a clock that each question advances.
type fakeCluster struct {
	mu        sync.Mutex
	names     map[string]string
	dialError error
	dnsDown   bool
	dialed    map[string]bool
	elapsed   time.Duration
	queries   int
}

func podName(i int) string { return fmt.Sprintf("10-244-0-%d.%s", i, shopName) }

func newFakeCluster() *fakeCluster {
	c := &fakeCluster{names: map[string]string{shopName: shopIP}, dialed: map[string]bool{}}
	for i := range 3 {
		c.names[podName(i)] = fmt.Sprint("10.244.0.", i)
	}
	return c
}

func (c *fakeCluster) locked(f func(*fakeCluster)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f(c)
}

func (c *fakeCluster) now() (now time.Time) {
	c.locked(func(c *fakeCluster) { now = time.Now().Add(c.elapsed) })
	return now
}

func (c *fakeCluster) lookup(_ context.Context, _, host string) ([]netip.Addr, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.queries++
	if c.dnsDown || c.names[host] == "" {
		return nil, &net.DNSError{Name: host, IsNotFound: !c.dnsDown, IsTimeout: c.dnsDown}
	}
	return []netip.Addr{netip.MustParseAddr(c.names[host])}, nil
}

func (c *fakeCluster) dial(_ context.Context, _, address string) (net.Conn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.dialed[address] = true; c.dialError != nil {
		return nil, c.dialError
	}
	conn, _ := net.Pipe()
	return conn, nil
}

func shopView(counter uint64, firstPod int) *view.Service {
	v := newView(leader, "shop", counter, 3, 0)
	metadata := view.Metadata{Service: view.KubernetesService{Name: strings.TrimSuffix(shopName, "."), Address: shopIP + ":80"}}.Encode()
	for i := range v.Endpoints {
		e := &v.Endpoints[i]
		e.ID, e.Address = fmt.Sprint("pod", firstPod+i), fmt.Sprintf("10.244.0.%d:8080", firstPod+i)
		e.Ephemeral, e.Metadata = true, metadata
	}
	return v
}

// outage is a client that has a view of shop, and has lost its server.
type outage struct {
	*testing.T
	*fakeCluster
	client *viewclient.Client
	server string
}

func startOutage(t *testing.T, c *fakeCluster, v *view.Service) outage {
	p := startServer(t, "", leader)
	p.Views.Publish(v, viewdiff.Adds)
	cfg := clientConfig(t.TempDir(), p.address)
	cfg.Network, cfg.Clock = &viewclient.Network{Interval: time.Millisecond, Lookup: c.lookup, Dial: c.dial}, c.now
	o := outage{t, c, openClient(t, cfg), p.address}
	runClient(t, o.client)
	o.client.Subscribe("shop")
	o.until("the view arrives", func() bool { return o.client.Has("shop") })
	p.stop()
	return o
}

func (o outage) until(what string, holds func() bool) {
	o.Helper()
	for deadline := time.Now().Add(waitTimeout); !holds(); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			o.Fatalf("timed out waiting until %s; the view is %q", what, o.state())
		}
	}
}

// state lists the last part of each address that is in rotation, with S for the Service's.
func (o outage) state() (text string) {
	v := o.client.View("shop")
	if v == nil {
		return "none"
	}
	for _, e := range v.Endpoints {
		if e.InRotation() {
			text += strings.NewReplacer(shopIP+":80", "S", "10.244.0.", "", ":8080", "").Replace(e.Address)
		}
	}
	if v.Degraded() {
		text += " degraded"
	}
	return text
}

// expect lets so much time pass that every question is asked again, and waits for a state.
func (o outage) expect(want string) {
	o.Helper()
	asked := func() (n int) {
		o.locked(func(c *fakeCluster) { n, c.elapsed = c.queries, c.elapsed+time.Second })
		return n
	}
	before := asked()
	o.until("the client has asked the cluster", func() bool { return asked() > before+20 })
	o.until("the view is "+want, func() bool { asked(); return o.state() == want })
}

func TestStandIns_FollowARollout(t *testing.T) {
	o := startOutage(t, newFakeCluster(), shopView(1, 0))
	o.expect("012 degraded")
	o.client.ReportRefused("shop", "pod0")
	o.expect("S12 degraded")
	o.locked(func(c *fakeCluster) { delete(c.names, podName(2)) }) // no request has shown that
	o.expect("S1S degraded")
	o.locked(func(c *fakeCluster) { c.dialError = context.DeadlineExceeded })
	o.expect("S1S degraded")
	o.locked(func(c *fakeCluster) { c.dnsDown = true })
	o.expect("S1S degraded")

	startServer(t, o.server, leader).Views.Publish(shopView(2, 5), viewdiff.Adds)
	o.until("the client has the new pods", func() bool { return o.state() == "567" })
}

func TestStandIns_NeedTheClustersWord(t *testing.T) {
	for name, change := range map[string]func(*fakeCluster){
		"the client is outside any cluster":          func(c *fakeCluster) { clear(c.names) },
		"its own cluster has a Service of that name": func(c *fakeCluster) { c.names = map[string]string{shopName: "10.96.0.6"} },
		"its name server does not answer":            func(c *fakeCluster) { c.dnsDown = true },
	} {
		t.Run(name, func(t *testing.T) {
			c := newFakeCluster()
			change(c)
			o := startOutage(t, c, shopView(1, 0))
			o.client.ReportRefused("shop", "pod0")
			o.expect("12")
			o.locked(func(c *fakeCluster) {
				if len(c.dialed) > 0 {
					t.Errorf("the client connected to %v", c.dialed)
				}
			})
		})
	}
}

func TestStandIns_EndWithTheirService(t *testing.T) {
	o := startOutage(t, newFakeCluster(), shopView(1, 0))
	o.client.ReportRefused("shop", "pod0")
	o.expect("S12 degraded")
	o.locked(func(c *fakeCluster) { delete(c.names, shopName) })
	o.expect("12")
}

func TestStandIns_KeepPodsThatAreAllUnready(t *testing.T) {
	o := startOutage(t, newFakeCluster(), shopView(1, 0))
	o.expect("012 degraded")
	o.locked(func(c *fakeCluster) { c.names, c.dialError = map[string]string{shopName: shopIP}, syscall.ECONNREFUSED })
	o.expect("012")
}

func TestStandIns_RespectOverrides(t *testing.T) {
	v := shopView(1, 0)
	v.Endpoints[1].Weight, v.Endpoints[1].RemovalReason = 0, view.RemovedByOverride
	o := startOutage(t, newFakeCluster(), v)
	o.client.ReportRefused("shop", "pod0")
	o.expect("2")
	o.locked(func(c *fakeCluster) { delete(c.names, podName(1)) })
	o.expect("S2 degraded")
}
