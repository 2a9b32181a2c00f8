package dns

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/internal/stream/viewwatch"
	"github.com/fairlead-platform/fairlead/view"
)

// fixture is a responder on a real hub. It plays the part of the agent.
type fixture struct {
	*responder
	t        testing.TB
	hub      *downstream.Hub
	views    viewwatch.Watch
	offline  atomic.Bool
	retained atomic.Int64
	counter  uint64
	applied  map[string]uint64
}

func (f *fixture) Retain(string) error { f.retained.Add(1); return nil }
func (f *fixture) Release(string)      { f.retained.Add(-1) }
func (f *fixture) ClientsChanged()     {}

func (f *fixture) NewReporter(authz.Caller) func(*pb.ReportOutcomesRequest) { return nil }

// background runs fn until the test ends.
func background(t testing.TB, fn func(context.Context)) {
	var wg sync.WaitGroup
	ctx := t.Context()
	wg.Go(func() { fn(ctx) })
	t.Cleanup(wg.Wait)
}

// newHub returns a fixture without a responder.
func newHub(t testing.TB, views ...view.Service) *fixture {
	f := &fixture{t: t, applied: map[string]uint64{}}
	f.hub = downstream.New(downstream.Config{
		Views: &f.views, Upstream: f,
		Status: func(string) (viewclient.ViewStatus, time.Duration, bool) {
			return viewclient.ViewStatus{}, 2500 * time.Millisecond, !f.offline.Load()
		},
	})
	background(t, func(ctx context.Context) { f.hub.Run(ctx) })
	for _, v := range views {
		f.publish(v)
	}
	return f
}

func newFixture(t testing.TB, views ...view.Service) *fixture {
	f := newHub(t, views...)
	f.responder = newResponder(Config{Hub: f.hub, Zone: "a"}, netip.MustParseAddr("127.0.0.1"))
	background(t, f.subs.Run)
	return f
}

// publish sends a view with the next version, and returns that version's counter.
func (f *fixture) publish(v view.Service) uint64 {
	f.counter++
	v.Version = view.Version{Incarnation: "i", Epoch: 1, Counter: f.counter}
	f.views.Deliver(&v, viewdiff.Adds, nil)
	return f.counter
}

// acked returns the counter of the service's last acknowledged version.
func (f *fixture) acked(service string) uint64 {
	for _, client := range f.hub.TakeUpdates(false, "i") {
		for _, row := range client.GetViews() {
			f.applied[row.GetService()] = row.GetCounter()
		}
	}
	return f.applied[service]
}

// newQuery returns a query for a name, which is relative to the origin unless it ends with a dot.
func newQuery(name string, qtype uint16) *dns.Msg {
	if !dns.IsFqdn(name) {
		name += "." + origin
	}
	return new(dns.Msg).SetQuestion(name, qtype)
}

func (f *fixture) ask(name string, qtype uint16) *dns.Msg {
	return f.exchange(newQuery(name, qtype), true)
}

func (f *fixture) exchange(m *dns.Msg, udp bool) *dns.Msg {
	f.t.Helper()
	packet, err := m.Pack()
	if err != nil {
		f.t.Fatal(err)
	}
	q, _ := f.parse(packet, udp)
	f.loadAll(f.t.Context(), &q)
	return checkedResponse(f.t, f.responder, &q)
}

// checkedResponse returns the decoded response to q, after checking what holds for every response.
func checkedResponse(t testing.TB, r *responder, q *query) *dns.Msg {
	t.Helper()
	packet, err := r.respond(q, nil)
	if err != nil {
		t.Fatalf("cannot respond to %+v: %v", q, err)
	}
	m := new(dns.Msg)
	if err := m.Unpack(packet); err != nil {
		t.Fatalf("invalid response to %+v: %v", q, err)
	}
	negative := m.Rcode == dns.RcodeNameError || m.Rcode == dns.RcodeSuccess && len(m.Answer) == 0
	if len(packet) > q.maxSize || m.Id != q.Id || !m.Response || m.RecursionAvailable ||
		!slices.Equal(m.Question, q.question) || (m.IsEdns0() != nil) != q.edns || negative && !m.Authoritative {
		t.Errorf("bad response of %d bytes to %+v:\n%v", len(packet), q, m)
	}
	if negative && (len(m.Ns) != 1 || m.Ns[0].(*dns.SOA).Minttl != 5 || !dns.IsSubDomain(m.Ns[0].Header().Name, q.question[0].Name)) {
		t.Errorf("negative response lacks the SOA record:\n%v", m)
	}
	for _, rr := range m.Answer {
		if h := rr.Header(); h.Name != q.question[0].Name || h.Ttl != 5 {
			t.Errorf("bad name or TTL in the answer to %v: %v", q.question, rr)
		}
	}
	return m
}

// summary returns the response code and the sorted data of the answers, without the origin.
func summary(m *dns.Msg) string {
	var data []string
	for _, rr := range m.Answer {
		data = append(data, strings.ReplaceAll(strings.TrimPrefix(rr.String(), rr.Header().String()), "."+origin, ""))
	}
	slices.Sort(data)
	return strings.TrimSpace(dns.RcodeToString[m.Rcode] + " " + strings.Join(data, ", "))
}

// serviceAt returns a view with a healthy endpoint at each address.
func serviceAt(name string, addresses ...string) view.Service {
	v := view.Service{Name: name}
	for i, address := range addresses {
		v.Endpoints = append(v.Endpoints, view.Endpoint{ID: fmt.Sprintf("%05d", i), Address: address, Weight: view.FullWeight})
	}
	return v
}

func largeService(name string, n int) view.Service {
	addresses := make([]string, n)
	for i := range addresses {
		addresses[i] = fmt.Sprintf("10.0.%d.%d:80", i/256, i%256)
	}
	return serviceAt(name, addresses...)
}

func count(c prometheus.Counter) int {
	var m dto.Metric
	c.Write(&m)
	return int(m.GetCounter().GetValue())
}
