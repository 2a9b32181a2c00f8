package gateway_test

import (
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/gateway"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
	"github.com/fairlead-platform/fairlead/view"
)

const deployedRevision = "hello-00001"

// mixed is a gateway for a service with the sources vms and pods and a deployed revision. Each has one
// instance, which responds with its source's name.
type mixed struct {
	*fixture
	views     *fakeViews
	host      *fakeHost
	addresses map[string]string
}

func newMixed(t *testing.T, change ...func(*gateway.Config)) *mixed {
	m := &mixed{views: &fakeViews{}, addresses: map[string]string{}}
	m.fixture = newFixture(t, append(change, func(c *gateway.Config) { c.Views = m.views })...)
	for _, name := range []string{"vms", "pods", "deployed"} {
		m.addresses[name] = m.backend(named(name))
	}
	m.host = m.fixture.host("h1")
	m.host.offer(instance{ID: "deployed", Service: "hello", Revision: deployedRevision, Address: m.addresses["deployed"]}, 4)
	m.host.synced()
	return m
}

func (m *mixed) publishRoute(deployed bool) {
	r := route("hello", 1)
	if r.ViewConcurrency = 4; !deployed {
		r.Splits = []routing.Split{{Percent: 100, Group: "hello", Allowed: []string{routing.AnyRevision}}}
	}
	m.tables.publish(m.g.TableVersion().Counter+1, r)
}

// view returns a view with the given shares. Without any, vms is used without weights.
func (m *mixed) view(percents map[string]int) *view.Service {
	v := &view.Service{Name: "hello"}
	if percents == nil {
		v.Shares = []view.Share{{Percent: 100, Revisions: []string{""}}}
		v.Endpoints = []view.Endpoint{{ID: "vms", Address: m.addresses["vms"], Weight: view.FullWeight}}
	}
	for _, name := range slices.Sorted(maps.Keys(percents)) {
		share := view.Share{Percent: percents[name], Source: name, Revisions: []string{name + "/v1"}}
		if name == "deployed" {
			share.Source, share.Revisions, v.Deployed = "", []string{deployedRevision}, true
		} else {
			v.Tags = append(v.Tags, view.Tag{Name: name, Revisions: share.Revisions})
		}
		v.Shares = append(v.Shares, share)
		v.Endpoints = append(v.Endpoints, view.Endpoint{ID: name, Revision: share.Revisions[0], Address: m.addresses[name], Weight: view.FullWeight})
	}
	return v
}

// wantShares allows for five standard deviations.
func (m *mixed) wantShares(want map[string]int) {
	m.t.Helper()
	got := m.countResponses(300)
	for _, name := range []string{"vms", "pods", "deployed"} {
		if n := 3 * want[name]; got[name] < n-45 || got[name] > n+45 || (n == 0) != (got[name] == 0) {
			m.t.Fatalf("responses = %v, want the percentages %v", got, want)
		}
	}
}

func closedAddress(t *testing.T) string { return porttest.Refusing(t).Address() }

func TestSources_Shares(t *testing.T) {
	t.Parallel()
	type percents = map[string]int
	all := percents{"deployed": 20, "pods": 20, "vms": 60}
	replaceVMs := func(n int, address func(*mixed) string) func(*mixed, *view.Service) {
		return func(m *mixed, v *view.Service) {
			v.Endpoints = v.Endpoints[:2]
			for i := range n {
				v.Endpoints = append(v.Endpoints, view.Endpoint{ID: fmt.Sprintf("vm%03d", i), Revision: "vms/v1", Address: address(m), Weight: 1000})
			}
		}
	}
	for name, c := range map[string]struct {
		shares     percents
		undeployed bool
		untagged   bool
		change     func(*mixed, *view.Service)
		want       percents
	}{
		"healthy":                    {shares: all, want: all},
		"deployed has no share":      {shares: percents{"pods": 0, "vms": 100}, want: percents{"vms": 100}},
		"view without weights":       {want: percents{"vms": 100}},
		"route without a deployment": {shares: all, undeployed: true, want: percents{"pods": 25, "vms": 75}},
		"source without instances":   {shares: all, change: replaceVMs(0, nil), want: percents{"deployed": 50, "pods": 50}},
		"source refuses connections": {
			shares: all, want: percents{"deployed": 50, "pods": 50},
			change: replaceVMs(100, func(*mixed) string { return closedAddress(t) }),
		},
		"only endpoints from before the weights": {
			shares: percents{"pods": 100}, want: percents{"vms": 100}, untagged: true,
			change: func(m *mixed, v *view.Service) { v.Endpoints = m.view(nil).Endpoints },
		},
		"source is ejected": {
			shares: percents{"deployed": 10, "pods": 0, "vms": 90}, want: percents{"deployed": 100},
			change: func(_ *mixed, v *view.Service) { v.Endpoints[2].Weight = 0 },
		},
		"all with a share are ejected": {
			shares: percents{"pods": 0, "vms": 100}, want: percents{"vms": 100},
			change: func(_ *mixed, v *view.Service) { v.Endpoints[1].Weight = 0 },
		},
		"deployed instance has exited": {
			shares: all, want: percents{"pods": 25, "vms": 75},
			change: func(m *mixed, _ *view.Service) {
				m.host.exited("deployed")
				m.host.synced()
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMixed(t)
			m.publishRoute(!c.undeployed)
			v := m.view(c.shares)
			if c.change != nil {
				c.change(m, v)
			}
			m.views.publish(v)
			m.wantShares(c.want)
			if _, body := m.get("pods---hello.localhost", "/"); c.shares != nil && !c.untagged && body != "pods" {
				t.Errorf("tag pods: response = %q", body)
			}
		})
	}
}

func TestSources_LastRetryUsesAnotherSource(t *testing.T) {
	t.Parallel()
	m := newMixed(t)
	m.addresses["vms"] = m.rawBackend(func(c net.Conn) { c.Read(make([]byte, 1)) })
	m.publishRoute(false)
	v := m.view(map[string]int{"pods": 1, "vms": 99})
	for i := range 4 {
		v.Endpoints = append(v.Endpoints, v.Endpoints[1])
		v.Endpoints[2+i].ID = fmt.Sprint("vms", i)
	}
	m.views.publish(v)
	if got := m.countResponses(2); got["pods"] != 2 {
		t.Errorf("responses = %v, want all from pods", got)
	}
}

func TestSources_RequestWaitsForViewOrRoute(t *testing.T) {
	t.Parallel()
	for want, deployedFirst := range map[string]bool{"vms": true, "deployed": false} {
		t.Run(want, func(t *testing.T) {
			m := newMixed(t)
			publishView := func() { m.views.publish(m.view(map[string]int{want: 100})) }
			if m.publishRoute(deployedFirst); !deployedFirst {
				publishView()
			}
			var request sync.WaitGroup
			request.Go(func() {
				if _, body := m.get("hello.localhost", "/"); body != want {
					t.Errorf("response = %q, want %q", body, want)
				}
			})
			m.awaitQueued(1)
			publishView()
			m.publishRoute(true)
			request.Wait()
		})
	}
}

func TestSources_WaitingRequestSpillsWhenItsSourceIsLost(t *testing.T) {
	t.Parallel()
	m := newMixed(t)
	m.publishRoute(true)
	m.host.exited("deployed")
	m.host.synced()
	v := m.view(map[string]int{"deployed": 50, "vms": 50})
	empty := *v
	empty.Endpoints = nil
	m.views.publish(&empty)
	var request sync.WaitGroup
	request.Go(func() {
		if _, body := m.get("hello.localhost", "/"); body != "vms" {
			t.Errorf("response = %q, want vms", body)
		}
	})
	m.awaitQueued(1)
	m.views.publish(v)
	request.Wait()
}

func TestSources_NoRequestFailsDuringChanges(t *testing.T) {
	t.Parallel()
	m := newMixed(t)
	release := make(chan struct{})
	m.addresses["vms"] = m.backend(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/slow" {
			w.(http.Flusher).Flush()
			<-release
		}
		fmt.Fprint(w, "vms")
	}))
	m.publishRoute(false)
	m.views.publish(m.view(nil))
	slow := m.open("/slow")
	var clients sync.WaitGroup
	var done atomic.Bool
	var served atomic.Int64
	for range 8 {
		clients.Go(func() {
			for !done.Load() {
				if resp, body := m.get("hello.localhost", "/"); resp.StatusCode != http.StatusOK {
					t.Errorf("response = %d %q", resp.StatusCode, body)
				}
				served.Add(1)
			}
		})
	}
	pooledAgain := m.view(nil)
	pooledAgain.Endpoints[0].Revision = "vms"
	views := []*view.Service{
		m.view(nil), pooledAgain, m.view(map[string]int{"vms": 100}), m.view(map[string]int{"pods": 100}),
		m.view(map[string]int{"deployed": 50, "vms": 50}), m.view(map[string]int{"pods": 50, "vms": 50}),
	}
	for i := range 2 * len(views) * len(views) { // each view follows each other, under both routes
		m.views.publish(views[i/2/len(views)])
		m.publishRoute(i%2 == 0)
		before := served.Load()
		until(t, "more responses", func() bool { return served.Load() > before+8 })
		m.views.publish(views[i/2%len(views)])
		m.g.MaintainViewBackends()
	}
	done.Store(true)
	clients.Wait()
	close(release)
	if body, err := io.ReadAll(slow.Body); string(body) != "vms" {
		t.Errorf("the request in flight ended with %q, %v", body, err)
	}
	m.wantShares(map[string]int{"pods": 50, "vms": 50})
	until(t, "the replaced instances are forgotten", func() bool { return m.g.MaintainViewBackends() == 2 })
}

func TestSources_FailOverOnlyWhenAllAreLost(t *testing.T) {
	t.Parallel()
	eu, us := twoRegions(t)
	weighted := func(r *region, podAddress string) {
		m := &mixed{fixture: r.fixture, addresses: map[string]string{"vms": closedAddress(t), "pods": podAddress}}
		v := m.view(map[string]int{"deployed": 45, "pods": 10, "vms": 45})
		if v.Endpoints = v.Endpoints[1:]; r == eu {
			v.Failover = view.Failover{MaxSpillPercent: 100, Regions: []view.RegionStatus{
				{Name: "eu", HealthyPercent: 100, AdmitPercent: 100}, {Name: "us", HealthyPercent: 100, AdmitPercent: 100},
			}}
		}
		m.publishRoute(true)
		r.views.publish(v)
	}
	weighted(us, us.backend(named("us")))
	for _, step := range []struct{ podAddress, want string }{{eu.backend(named("eu")), "eu"}, {closedAddress(t), "us"}} {
		weighted(eu, step.podAddress)
		if step.want == "us" {
			eu.awaitServedBy("us")
		}
		if got := eu.countResponses(30); got[step.want] != 30 {
			t.Errorf("responses = %v, want all from %s", got, step.want)
		}
	}
}

func TestSources_ProtocolAndHostName(t *testing.T) {
	t.Parallel()
	m := newMixed(t)
	m.addresses["pods"] = "http://" + m.backend(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Host) }))
	m.publishRoute(false)
	v := m.view(map[string]int{"pods": 50, "vms": 50})
	v.Endpoints[0].Metadata = view.Metadata{HostName: "pods.invalid"}.Encode()
	v.Protocol, v.Protocols = view.TCP, []view.RevisionProtocol{{Revision: "pods/v1", Protocol: view.HTTP}}
	m.views.publish(v)
	if _, body := m.get("pods---hello.localhost", "/"); !strings.HasPrefix(body, "pods.invalid:") {
		t.Errorf("Host = %q, want the endpoint's name", body)
	}
	resp, body := m.get("vms---hello.localhost", "/")
	wantResponse(t, resp, body, http.StatusNotImplemented, "unsupported-protocol")
}

func TestAliases_OnlyOnInternalListener(t *testing.T) {
	t.Parallel()
	m := newMixed(t, func(c *gateway.Config) { c.Listeners.Internal = "127.0.0.1:0" })
	m.tables.publish(1, route("hello", 1))
	const alias = "hello.books.svc.cluster.local"
	for _, aliases := range [][]string{{alias}, nil} {
		m.views.publish(&view.Service{Name: "hello", Attributes: view.Attributes{Aliases: aliases}})
		for _, kind := range []gateway.ListenerKind{gateway.HTTPListener, gateway.InternalListener} {
			req := m.request("GET", alias, "/", nil)
			req.URL.Host = m.g.Addr(kind).String()
			if resp, _ := m.do(req); (resp.StatusCode == http.StatusOK) != (aliases != nil && kind == gateway.InternalListener) {
				t.Errorf("aliases %v, listener %s: status = %d", aliases, kind, resp.StatusCode)
			}
		}
	}
}

func TestView_TakesShareFromFailedRevision(t *testing.T) {
	t.Parallel()
	m := newMixed(t)
	canary := revision("hello", 2)
	m.host.offer(instance{ID: "canary", Service: "hello", Revision: canary, Address: m.addresses["pods"]}, 4)
	m.host.synced()
	r := route("hello", 1)
	r.Splits = append(r.Splits, route("hello", 2).Splits...)
	r.Splits[0].Percent, r.Splits[1].Percent = 50, 50
	m.tables.publish(1, r)
	for _, c := range []struct{ healthy, percent, want int }{{0, 50, 50}, {0, 0, 0}, {1, 0, 50}} { // the last view is only old
		m.views.publish(&view.Service{
			Name: "hello",
			Endpoints: []view.Endpoint{
				{ID: "canary", Revision: canary, Weight: view.FullWeight}, {ID: "deployed", Revision: deployedRevision, Weight: view.FullWeight},
			},
			Zones: []view.ZoneStatus{{Group: deployedRevision, Counted: 1, InRotation: 1}, {Group: canary, Counted: 1, InRotation: c.healthy}},
			Attributes: view.Attributes{
				Shares: []view.Share{{Percent: 100 - c.percent, Revisions: []string{deployedRevision}}, {Percent: c.percent, Revisions: []string{canary}}},
			},
		})
		m.wantShares(map[string]int{"deployed": 100 - c.want, "pods": c.want})
	}
}
