package sink_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/discovery/sink"
	"github.com/fairlead-platform/fairlead/internal/discovery/sink/sinktest"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/slo"
	"github.com/fairlead-platform/fairlead/view"
)

var errDown = errors.New("connection refused")

func TestConformance_Memory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &sinktest.Memory{Traits: sink.Traits{MaxWeight: 100}}
		sinktest.Run(t, "10.0.0.", sinktest.Destination{Open: m.Open, Addresses: m.Addresses, Break: func() (remote.Reason, func()) {
			m.Edit(func() { m.ReadErr = errDown })
			return remote.Unreachable, func() { m.Edit(func() { m.ReadErr = nil }) }
		}})
	})
}

const delay = time.Minute

// fixture is a sink that has written the endpoints 1, 2 and 3. Endpoint N is at 10.0.0.N:80.
type fixture struct {
	*sinktest.Leader
	*sinktest.Memory
	t          *testing.T
	reconciler *sink.Reconciler
	stop       func()
	deposed    error
}

func address(n int) string { return fmt.Sprintf("10.0.0.%d:80", n) }

func viewOf(numbers ...int) *view.Service {
	var addresses []string
	for _, n := range numbers {
		addresses = append(addresses, address(n))
	}
	return sinktest.View(addresses...)
}

func (f *fixture) elect() {
	if f.stop != nil {
		f.stop()
	}
	f.Leader = sinktest.NewLeader()
	f.reconciler, f.stop = f.Start(f.t, f.Open("test-", nil), sink.Config{
		Delay: delay, Interval: time.Second,
		CheckLeader: func(context.Context) (err error) {
			f.Edit(func() { err = f.deposed })
			return err
		},
	})
}

// after lets d pass, and checks the writes that were made meanwhile.
func (f *fixture) after(d time.Duration, want string) {
	f.t.Helper()
	time.Sleep(d)
	synctest.Wait()
	if got := strings.ReplaceAll(f.TakeCalls(), "10.0.0.", ""); got != want {
		f.t.Errorf("writes = %q, want %q", got, want)
	}
}

func (f *fixture) mayStop(n int, want bool) {
	f.t.Helper()
	if got := f.MayStop(address(n)); got != want {
		f.t.Errorf("endpoint %d may stop = %v, want %v", n, got, want)
	}
}

func (f *fixture) status(state sink.State, reason remote.Reason) {
	f.t.Helper()
	s := f.reconciler.Status()
	if s.State != state || append(s.Problems, sink.Problem{})[0].Reason != reason || (s.Lag == 0) != (state == sink.Synced) {
		f.t.Errorf("status = %+v, want %s %s", s, state, reason)
	}
}

func TestReconciler(t *testing.T) {
	const moment = 2 * time.Second
	for name, script := range map[string]func(f *fixture){
		"no view": func(f *fixture) {
			f.elect()
			f.after(2*delay, "")
			f.status(sink.Waiting, sink.NoEndpoints)
		},
		"unexpectedly empty view": func(f *fixture) {
			f.Publish(viewOf())
			f.after(moment, "")
			f.status(sink.Waiting, sink.NoEndpoints)
			f.mayStop(1, false)
			f.SetState(sink.Active, sink.Absent) // the load balancer restarts
			f.after(moment, "put 1 2 3")
		},
		"all unhealthy": func(f *fixture) {
			v := viewOf(1)
			v.Endpoints[0].Weight, v.Endpoints[0].RemovalReason = 0, view.RemovedByHealth
			f.Publish(v)
			f.after(2*delay, "")
		},
		"overridden or unhealthy": func(f *fixture) {
			v := viewOf(1, 2)
			v.Endpoints[0].Weight, v.Endpoints[0].RemovalReason = 0, view.RemovedByHealth
			v.Endpoints[1].Weight, v.Endpoints[1].RemovalReason = 0, view.RemovedByOverride
			f.Publish(v)
			f.after(moment, "remove 1 2 3")
		},
		"new leader with a partial view": func(f *fixture) {
			f.elect()
			f.Publish(viewOf(1))
			f.after(10*time.Second, "")
			f.mayStop(2, false)
			f.Publish(viewOf(1, 2))
			f.after(moment, "remove 3")
		},
		"new leader after a mass removal": func(f *fixture) {
			f.elect()
			f.Publish(viewOf(4))
			f.after(10*time.Second, "put 4")
			f.after(10*time.Second, "remove 1 2 3")
		},
		"deposed leader": func(f *fixture) {
			f.Edit(func() { f.deposed = errDown })
			f.Publish(viewOf(1, 4))
			f.after(2*delay, "")
		},
		"additions fail": func(f *fixture) {
			f.Edit(func() { f.PutErr = errDown })
			f.Publish(viewOf(4, 5))
			f.after(2*delay, "")
			f.status(sink.Failing, remote.Unreachable)
			f.Publish(viewOf(3, 4, 5))
			f.after(moment, "remove 1 2")
			f.mayStop(1, true)
		},
		"replacement is pending": func(f *fixture) {
			f.Edit(func() { f.AddAs = sink.Pending })
			f.Publish(viewOf(1, 2, 4))
			f.after(10*time.Second, "put 4")
			f.mayStop(3, false)
			f.SetState(sink.Pending, sink.Active)
			f.after(moment, "remove 3")
			f.Publish(viewOf(1, 4, 5))
			f.after(delay/2+moment, "put 5; remove 2")
			f.after(2*delay, "")
			f.status(sink.Syncing, sink.Lagging)
		},
		"no replacement is active": func(f *fixture) {
			f.Edit(func() { f.AddAs = sink.Pending })
			v := viewOf(1, 4)
			v.Endpoints[0].Weight = 0
			f.Publish(v)
			f.after(10*delay, "put 4")
			f.SetState(sink.Pending, sink.Unused)
			f.after(10*delay, "")
			f.SetState(sink.Unused, sink.Unhealthy)
			f.after(10*delay, "")
			f.status(sink.Syncing, sink.EntriesInactive)
			f.SetState(sink.Unhealthy, sink.Active)
			f.after(moment, "remove 1 2 3")
		},
		"the load balancer fails open": func(f *fixture) {
			f.SetState(sink.Active, sink.Unhealthy)
			f.Publish(viewOf(1, 2))
			f.after(moment, "remove 3")
			f.Edit(func() { f.AddAs = sink.Pending })
			f.Publish(viewOf(4))
			f.after(10*delay, "put 4")
			f.SetState(sink.Pending, sink.Unhealthy)
			f.after(moment, "remove 1 2")
		},
		"no load balancer uses the entries": func(f *fixture) {
			f.SetState(sink.Active, sink.Unused)
			f.Publish(viewOf(1))
			f.after(moment, "remove 2 3")
			f.mayStop(2, true)
		},
		"an ejection does not wait for additions": func(f *fixture) {
			f.Edit(func() { f.AddAs = sink.Pending })
			v := viewOf(1, 2, 3, 4)
			v.Endpoints[0].Weight = 0
			f.Publish(v)
			f.after(moment, "put 4; remove 1")
		},
		"draining": func(f *fixture) {
			f.Edit(func() { f.RemoveAs = sink.Draining })
			f.Publish(viewOf(1, 2))
			f.after(routing.AckGracePeriod+moment, "remove 3")
			f.mayStop(3, false)
			f.SetState(sink.Draining, sink.Drained)
			f.after(moment, "remove 3")
			f.mayStop(3, true)
		},
		"a connection never closes": func(f *fixture) {
			f.Edit(func() { f.RemoveAs = sink.Draining })
			f.Publish(viewOf(1, 2))
			f.after(delay, "remove 3")
			f.Edit(func() { f.RemoveAs = sink.Absent })
			f.Publish(viewOf(1))
			f.after(moment, "remove 2")
			f.mayStop(2, true)
			f.Publish(viewOf(1, 3))
			f.after(moment, "put 3")
		},
		"linger": func(f *fixture) {
			f.Edit(func() { f.Linger = 30 * time.Second })
			f.after(time.Minute, "")
			f.Publish(viewOf(1, 2))
			f.after(20*time.Second, "remove 3")
			f.mayStop(3, false)
			if r, _ := f.Acks.Propagation(sinktest.Service); r.Latency[slo.Removal].Count() != 2 {
				f.t.Error("the propagation time includes the time for which the entry lingers")
			}
			f.Publish(viewOf(1))
			f.after(12*time.Second, "remove 2")
			f.mayStop(3, true)
			f.mayStop(2, false)
			f.elect()
			f.Publish(viewOf(1))
			f.after(28*time.Second, "")
			f.mayStop(2, false)
			f.after(4*time.Second, "")
			f.mayStop(2, true)
		},
		"unreachable": func(f *fixture) {
			f.Edit(func() { f.ReadErr = errDown })
			f.Publish(viewOf(1, 2))
			f.after(routing.AckGracePeriod+delay-moment, "")
			f.mayStop(3, false)
			f.after(moment, "")
			f.mayStop(3, true)
			if n := f.Acks.SessionCounts()[sinktest.Service]; n != 0 {
				f.t.Errorf("the next leader would wait for %d clients to reconnect", n)
			}
		},
		"deleted while unreachable": func(f *fixture) {
			f.Edit(func() { f.ReadErr = errDown })
			f.Publish(&view.Service{Name: sinktest.Service, Empty: true})
			f.Watch.Forget(sinktest.Service)
			f.after(time.Minute, "")
			f.Edit(func() { f.ReadErr = nil })
			f.after(moment, "remove 1 2 3")
			f.status(sink.Synced, sink.ServiceDeleted)
		},
		"denied": func(f *fixture) {
			v := viewOf(1, 4)
			v.Callers = []string{"service/shop"}
			f.Publish(v)
			f.after(moment, "")
			f.status(sink.Waiting, sink.CallerDenied)
			f.mayStop(2, true)
			v = viewOf(1, 4)
			v.Callers = []string{"sink/lb"}
			f.Publish(v)
			f.after(moment, "put 4; remove 2 3")
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &fixture{t: t, Memory: &sinktest.Memory{}}
				f.elect()
				f.Publish(viewOf(1, 2, 3))
				f.after(time.Minute, "put 1 2 3")
				f.status(sink.Synced, "")
				script(f)
			})
		})
	}
}

func TestPreview(t *testing.T) {
	weighted, records := sink.Traits{MaxWeight: 256}, sink.Traits{MaxWeight: 255, FixedPort: true, OmitsPort: true}
	edit := func(v *view.Service, f func(*view.Service)) *view.Service { f(v); return v }
	canary := edit(viewOf(1, 2, 3), func(v *view.Service) {
		v.Endpoints[0].Revision = "new"
		v.Shares = []view.Share{{Percent: 10, Revisions: []string{"new"}}, {Percent: 90, Revisions: []string{""}}}
	})
	mixed := func() *view.Service {
		return edit(viewOf(1, 2, 3), func(v *view.Service) {
			v.Deployed, v.Endpoints[0].Revision, v.Endpoints[1].Revision, v.Endpoints[2].Revision = true, "vms", "web-00001", "pods/v2"
			v.Shares = []view.Share{
				{Percent: 60, Source: "vms", Revisions: []string{"vms"}},
				{Percent: 30, Revisions: []string{"web-00001"}},
				{Percent: 10, Source: "empty"},
				{Source: "pods", Revisions: []string{"pods/v2"}},
			}
			v.Zones = []view.ZoneStatus{{Group: "source/vms", Zone: "a", DegradedConfidence: true}}
			v.Endpoints[0].Zone = "a"
		})
	}
	overridden := edit(mixed(), func(v *view.Service) {
		for i := range 2 {
			v.Endpoints[i].Weight, v.Endpoints[i].RemovalReason = 0, view.RemovedByOverride
		}
	})
	named := edit(sinktest.View("10.0.0.1:80", "http://10.0.0.2"), func(v *view.Service) {
		v.Endpoints[0].Metadata = view.Metadata{HostName: "db.example"}.Encode()
		v.Endpoints[1].Metadata = v.Endpoints[0].Metadata
	})
	for name, tc := range map[string]struct {
		view   *view.Service
		traits sink.Traits
		want   string
	}{
		"traffic split":         {canary, weighted, "1:80=57 2:80=256 3:80=256"},
		"split without weights": {canary, sink.Traits{}, "1:80=0 2:80=0 3:80=0 SplitIgnored"},
		"sources":               {mixed(), weighted, "1:80=256 2:80=128"},
		"sources in records":    {mixed(), records, "1=255 UnsupportedEndpoints"},
		"only a source at 0%":   {overridden, weighted, ""},
		"resolved names":        {named, weighted, "1:80=256 UnsupportedEndpoints"},
		"smallest weight":       {edit(viewOf(1, 2), func(v *view.Service) { v.Endpoints[0].Weight = 1 }), weighted, "1:80=1 2:80=256"},
		"ejected":               {edit(viewOf(1, 2), func(v *view.Service) { v.Endpoints[0].Weight = 0 }), weighted, "2:80=256"},
		"URLs and host names":   {sinktest.View("http://10.0.0.1", "https://10.0.0.2", "db.example:80"), weighted, "1:80=256 UnsupportedEndpoints"},
		"address family":        {sinktest.View("10.0.0.1:80", "[fd00::1]:80"), sink.Traits{NoIPv4: true}, "[fd00::1]:80=0 UnsupportedEndpoints"},
		"mixed ports":           {sinktest.View("10.0.0.1:81", "10.0.0.2:81", "10.0.0.3:80"), records, "1=255 2=255 UnsupportedEndpoints"},
		"dynamic ports":         {edit(viewOf(1), func(v *view.Service) { v.Deployed = true }), records, "UnsupportedEndpoints"},
		"mTLS":                  {edit(viewOf(1, 2), func(v *view.Service) { v.Endpoints[0].MTLS = true }), weighted, "2:80=256 MTLSRequired"},
		"only mTLS":             {edit(viewOf(1), func(v *view.Service) { v.Endpoints[0].MTLS = true }), weighted, "MTLSRequired"},
		"too many":              {viewOf(1, 2), sink.Traits{MaxEntries: 1}, "1:80=0 TooManyEndpoints"},
		"scaled to zero":        {edit(viewOf(1), func(v *view.Service) { v.ScaledToZero = true }), weighted, "ScaledToZero"},
	} {
		changes, problems := sink.Preview(tc.view, sink.Snapshot{Traits: tc.traits})
		var got []string
		for _, c := range changes {
			got = append(got, fmt.Sprint(strings.TrimPrefix(sink.FormatAddress(c.Address), "10.0.0."), "=", c.Weight))
		}
		for _, p := range problems {
			got = append(got, string(p.Reason))
		}
		if strings.Join(got, " ") != tc.want {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
	}
}

func TestPreview_HasEveryAddressThatClientsUse(t *testing.T) {
	const endpoints = 254
	for name, tt := range map[string]struct {
		edit func(i int, e *view.Endpoint)
		want int
	}{
		"slow start":       {func(i int, e *view.Endpoint) { e.Weight = []int{1, 2, 100, view.FullWeight}[i%4] }, endpoints},
		"uneven zones":     {func(i int, e *view.Endpoint) { e.Zone = []string{"", "a", "b", "c"}[min(i/23, 3)] }, endpoints},
		"mixed revisions":  {func(i int, e *view.Endpoint) { e.Revision = fmt.Sprint("app:", i%3) }, endpoints},
		"out of rotation":  {func(i int, e *view.Endpoint) { e.Weight *= min(i/23, 1) }, 231},
		"degraded zone":    {func(i int, e *view.Endpoint) { e.Zone = []string{"degraded", "a"}[min(i/23, 1)] }, 231},
		"shared addresses": {func(i int, e *view.Endpoint) { e.Address = fmt.Sprintf("10.0.0.%d:80", i%231) }, 231},
	} {
		var addresses []string
		for i := range endpoints {
			addresses = append(addresses, fmt.Sprintf("10.0.0.%d:80", i))
		}
		v := sinktest.View(addresses...)
		v.Zones = []view.ZoneStatus{{Zone: "degraded", DegradedConfidence: true, Counted: 23}, {Zone: "a", Counted: 231}}
		for i := range v.Endpoints {
			tt.edit(i, &v.Endpoints[i])
		}
		changes, problems := sink.Preview(v, sink.Snapshot{Traits: sink.Traits{MaxWeight: 256}})
		if len(changes) != tt.want || len(problems) > 0 {
			t.Errorf("%s: %d entries and the problems %v, want %d entries", name, len(changes), problems, tt.want)
		}
		for _, c := range changes {
			if c.Weight < 1 {
				t.Errorf("%s: %s has no weight", name, c.Address)
			}
		}
	}
}
