package engine

import (
	"reflect"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
)

// cachedHost is a host report that the registry fully reflects, so applying it again would change
// nothing. Code that changes how a report is interpreted must delete the entry from term.hostCache.
type cachedHost struct {
	state   workload.HostState
	running int
	// Each heartbeat renews the self-reports of the host's instances.
	ready   []evidence.SelfReport
	unready []workload.Instance // processed in each tick to measure detection latency
}

// cached returns the host's cache entry, or nil if its report has to be applied.
func (t *term) cached(h workload.HostState) *cachedHost {
	c := t.hostCache[h.Name]
	if c == nil || !sameReport(c.state, h) {
		return nil
	}
	return c
}

func sameReport(a, b workload.HostState) bool {
	return a.Zone == b.Zone && a.Reported == b.Reported && a.Answers == b.Answers &&
		heartbeating(a) == heartbeating(b) && sameInstances(a.Instances, b.Instances)
}

func sameInstances(a, b []workload.Instance) bool {
	return len(a) == len(b) && (len(a) == 0 || &a[0] == &b[0] || reflect.DeepEqual(a, b))
}

func heartbeating(h workload.HostState) bool {
	return h.Connected && h.Reported && h.Silent <= fresh
}

// applyHost updates the registry from a host's report and submits its instances' self-reports.
func (t *term) applyHost(h workload.HostState, now int64) {
	if c := t.cached(h); c != nil {
		t.ingest.SelfReports(c.ready)
		for _, i := range c.unready {
			t.self(h.Name, i)
		}
		return
	}
	delete(t.hostCache, h.Name)
	if !h.Reported {
		return
	}
	t.sync(h, now)
	if heartbeating(h) {
		for _, i := range h.Instances {
			t.self(h.Name, i)
		}
	}
	// A remaining difference, such as an unconfirmed removal, can resolve without a new report.
	if len(t.compareHost(h, t.reg.OnHost(h.Name))) == 0 {
		t.hostCache[h.Name] = t.newCachedHost(h)
	}
}

func (t *term) newCachedHost(h workload.HostState) *cachedHost {
	c := &cachedHost{state: h, running: running(h)}
	if !heartbeating(h) {
		return c
	}
	for _, i := range h.Instances {
		x, known := t.reg.Get(i.ID)
		if !known || x.Gone {
			continue
		}
		if s := selfOf(i.State, i.Word, t.inForce(x.Service).Dependencies); s.Ready && !s.Draining {
			c.ready = append(c.ready, evidence.SelfReport{Instance: x.Handle, Self: s})
		} else {
			c.unready = append(c.unready, i)
		}
	}
	return c
}

// hostListings holds the instances that each host currently reports, by host name.
type hostListings map[string][]workload.Instance

func (l hostListings) contains(host, id string) bool {
	return slices.ContainsFunc(l[host], func(i workload.Instance) bool { return i.ID == id })
}
