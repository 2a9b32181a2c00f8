package outcome

import (
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// Calls counts one caller's calls to one service. It is never evidence about an instance.
type Calls struct {
	Caller  authz.Caller
	Service string
	// Requests includes Errors, but not the calls that the service's policy denied.
	Requests, Errors, Denied uint32
	// Missing is set if no service has that name, so that all of the requests are errors. It is not encoded.
	Missing bool
}

// CallList sums the calls in one client's report, so that a [CallTable] is searched once for each service
// rather than for each row.
type CallList []Calls

// With returns the list with the requests of a row or a load added, if they are plausible.
func (l CallList) With(caller authz.Caller, service string, ok, failed uint32) CallList {
	if service == "" || ok+failed == 0 || max(ok, failed) > MaxCount {
		return l
	}
	const maxScanned = 16 // a duplicate entry costs less than a long search
	for i := len(l) - 1; i >= max(len(l)-maxScanned, 0); i-- {
		if c := &l[i]; c.Service == service {
			saturatingAdd(&c.Requests, ok+failed)
			saturatingAdd(&c.Errors, failed)
			return l
		}
	}
	return append(l, Calls{Caller: caller, Service: service, Requests: ok + failed, Errors: failed})
}

// Unsent counts a client's calls to a service that no instance answered.
type Unsent struct {
	Service                       string
	Unroutable, Abandoned, Denied uint32
}

// WithMissing returns the list with a client's failed calls to a name that no service has, if one could have it.
func (l CallList) WithMissing(caller authz.Caller, name string, calls uint32) CallList {
	if calls == 0 || calls > MaxCount || naming.CheckServiceName(name) != nil {
		return l
	}
	return append(l, Calls{Caller: caller, Service: strings.Clone(name), Requests: calls, Errors: calls, Missing: true})
}

// WithUnsent returns the list with u added. allowList is the service's published list of callers. Of a
// caller that it does not allow, only the denials count.
func (l CallList) WithUnsent(caller authz.Caller, u Unsent, allowList []string) CallList {
	if authz.Check(caller, u.Service, allowList) == nil {
		l = l.With(caller, u.Service, 0, u.Unroutable).With(caller, u.Service, 0, u.Abandoned)
	}
	if u.Denied > 0 {
		l = append(l, Calls{Caller: caller, Service: u.Service, Denied: min(u.Denied, MaxCount)})
	}
	return l
}

const (
	// CallPeriodTicks is the number of seconds for which calls are summed, and which a relay forwards at once.
	CallPeriodTicks   = 5
	callWindowPeriods = 30 / CallPeriodTicks
	// denialPeriods is how long a denial is remembered. The caller may have exited before anyone looks.
	denialPeriods = 600 / CallPeriodTicks

	// maxWorkloadCallers limits the callers of a service that are workloads of one agent, which can invent them.
	maxWorkloadCallers = 4
	// Callers can invent the names of missing services too. Further ones are not counted.
	maxMissingPerCaller, maxMissing = 8, 4096
)

// maxCallers limits the callers of one service, by role. Denied ones have limits of their own.
var maxCallers = map[string]int{"service": 1024, authz.RoleAgent: 64, "caller": 64, "gateway": 64}

// Callers come from relays, and end up in commands that operators copy to a shell.
var printableCaller = naming.LazyRegexp(`^[a-z]+(/([\w.-]{1,128}|\*)){1,2}$`)

// CallTable holds the recent calls between callers and services. Its size is limited for each service:
// further callers are summed as agent/NAME/* or ROLE/*, and never displace others. Its owner must mark
// the calls to services that do not exist. The zero value is empty. It is safe for concurrent use.
type CallTable struct {
	mu      sync.Mutex
	ticks   uint64
	forgets uint64 // calls to Forget
	edges   map[callKey]*callEdge
	usage   map[callKey]int // the number of edges that each key with a * covers
	// missing counts the edges to missing services by caller, and numMissing all of them.
	missing    map[authz.Caller]int
	numMissing int
}

type callKey struct {
	caller  authz.Caller
	service string
	denied  bool
	missing bool
}

type callEdge struct {
	periods    [callWindowPeriods + 1]struct{ calls, errors uint32 } // by period, modulo the length
	total      uint32
	lastPeriod uint64
}

// wildcards returns the keys that cover the workloads of k's agent, and all callers with its role. The
// first is k if that is not a workload.
func (k callKey) wildcards() (agent, role callKey) {
	agent, role = k, k
	if k.caller.Workload != "" {
		agent.caller.Workload = "*"
	}
	role.caller = authz.Caller{Role: k.caller.Role, Name: "*"}
	return agent, role
}

// edge returns the edge in which to count k, and creates it if necessary.
func (t *CallTable) edge(k callKey) *callEdge {
	if e := t.edges[k]; e != nil {
		return e
	}
	agent, role := k.wildcards()
	limit := maxCallers[k.caller.Role]
	if limit == 0 {
		role.caller.Role = "other"
	}
	switch {
	case k == role:
	case k != agent && t.usage[agent] >= maxWorkloadCallers:
		return t.edge(agent)
	case t.usage[role] >= limit || !printableCaller().MatchString(k.caller.String()):
		return t.edge(role)
	}
	return t.create(k)
}

func (t *CallTable) create(k callKey) *callEdge {
	if t.edges == nil {
		t.edges, t.usage, t.missing = map[callKey]*callEdge{}, map[callKey]int{}, map[authz.Caller]int{}
	}
	t.edges[k] = &callEdge{}
	t.addUsage(k, 1)
	return t.edges[k]
}

func (t *CallTable) addUsage(k callKey, n int) {
	if k.missing {
		t.numMissing += n
		if t.missing[k.caller] += n; t.missing[k.caller] == 0 {
			delete(t.missing, k.caller)
		}
		return
	}
	agent, role := k.wildcards()
	for _, w := range []callKey{agent, role} {
		if w == k {
			continue
		}
		if t.usage[w] += n; t.usage[w] == 0 {
			delete(t.usage, w)
		}
	}
}

// CallCache remembers where a [CallTable] counts the calls of one caller. The zero value is empty.
type CallCache struct {
	edges            []cachedEdge
	expires, forgets uint64 // until that tick, no edge can have been idle for long enough to be removed
}

type cachedEdge struct {
	service string
	*callEdge
}

const maxCachedEdges = 16

func (c *CallCache) edge(t *CallTable, calls *Calls) *callEdge {
	if t.ticks >= c.expires || t.forgets != c.forgets {
		*c = CallCache{c.edges[:0], t.ticks + (callWindowPeriods-1)*CallPeriodTicks, t.forgets}
	}
	for _, e := range c.edges {
		if e.service == calls.Service {
			return e.callEdge
		}
	}
	e := t.edge(callKey{caller: calls.Caller, service: calls.Service})
	if len(c.edges) < maxCachedEdges {
		c.edges = append(c.edges, cachedEdge{calls.Service, e})
	}
	return e
}

// Add counts calls in the current period.
func (t *CallTable) Add(list []Calls) { t.AddCached(list, nil) }

// AddCached is like Add. cache may be nil; otherwise it must always be used with the same caller.
func (t *CallTable) AddCached(list []Calls, cache *CallCache) {
	if len(list) == 0 {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for i := range list {
		c := &list[i]
		if c.Missing {
			t.addMissing(c)
		} else if c.Requests > 0 && cache != nil {
			t.add(cache.edge(t, c), c.Requests, min(c.Errors, c.Requests))
		} else if c.Requests > 0 {
			t.add(t.edge(callKey{caller: c.Caller, service: c.Service}), c.Requests, min(c.Errors, c.Requests))
		}
		if c.Denied > 0 {
			t.add(t.edge(callKey{caller: c.Caller, service: c.Service, denied: true}), c.Denied, 0)
		}
	}
}

func (t *CallTable) addMissing(c *Calls) {
	k := callKey{caller: c.Caller, service: c.Service, missing: true}
	if t.edges[k] == nil {
		if t.missing[k.caller] >= maxMissingPerCaller || t.numMissing >= maxMissing || !printableCaller().MatchString(k.caller.String()) {
			return
		}
		t.create(k)
	}
	t.add(t.edges[k], c.Requests, c.Requests)
}

func (t *CallTable) add(e *callEdge, calls, errors uint32) {
	e.lastPeriod = t.ticks / CallPeriodTicks
	p := &e.periods[e.lastPeriod%uint64(len(e.periods))]
	saturatingAdd(&p.calls, calls)
	saturatingAdd(&p.errors, errors)
	saturatingAdd(&e.total, calls)
}

// Tick ends a second. If that ends a period, it passes the period's calls to emit, which may be nil,
// forgets idle callers, and returns true.
func (t *CallTable) Tick(emit func(Calls)) (periodEnded bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ticks++; t.ticks%CallPeriodTicks != 0 {
		return false
	}
	period := t.ticks / CallPeriodTicks
	for k, e := range t.edges {
		n := uint64(len(e.periods))
		switch ended := e.periods[(period-1)%n]; {
		case emit == nil || ended.calls == 0:
		case k.denied:
			emit(Calls{Caller: k.caller, Service: k.service, Denied: ended.calls})
		default:
			emit(Calls{Caller: k.caller, Service: k.service, Requests: ended.calls, Errors: ended.errors, Missing: k.missing})
		}
		clear(e.periods[period%n:][:1])
		if idle := period - e.lastPeriod; idle > denialPeriods || !k.denied && idle > callWindowPeriods {
			delete(t.edges, k)
			t.addUsage(k, -1)
		}
	}
	return true
}

// Forget removes the calls to the given services, or to all if none is given.
func (t *CallTable) Forget(services ...string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.forgets++
	for k := range t.edges {
		if len(services) == 0 || slices.Contains(services, k.service) {
			delete(t.edges, k)
			t.addUsage(k, -1)
		}
	}
}

// Len returns the number of edges.
func (t *CallTable) Len() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.edges)
}

// RecentCalls describes either a caller's requests to a service, or its denied calls.
type RecentCalls struct {
	Caller  authz.Caller
	Service string
	// Requests and Errors are per second, over the last 30 to 35 seconds.
	Requests, Errors float64
	// Denied counts calls, of which the latest is at most DeniedWithin old.
	Denied       uint32
	DeniedWithin time.Duration
	// Missing is set if no service had that name at the time.
	Missing bool
}

// Anonymous reports whether the caller stands for the clients of an agent that have no identity. A policy
// cannot list them, and their failed requests count as successes.
func (c RecentCalls) Anonymous() bool { return c.Caller.Workload == "anonymous" }

// Recent returns the calls to a service and those from the given callers, in no particular order.
func (t *CallTable) Recent(service string, callers map[authz.Caller]bool) (out []RecentCalls) {
	t.mu.Lock()
	defer t.mu.Unlock()
	seconds := float64(max(min(t.ticks, callWindowPeriods*CallPeriodTicks+t.ticks%CallPeriodTicks), 1))
	for k, e := range t.edges {
		if k.service != service && !callers[k.caller] {
			continue
		}
		c := RecentCalls{Caller: k.caller, Service: k.service, Missing: k.missing}
		if k.denied {
			c.Denied, c.DeniedWithin = e.total, time.Duration(t.ticks+1-e.lastPeriod*CallPeriodTicks)*time.Second
		} else {
			for _, p := range e.periods {
				c.Requests, c.Errors = c.Requests+float64(p.calls), c.Errors+float64(p.errors)
			}
			c.Requests, c.Errors = c.Requests/seconds, c.Errors/seconds
		}
		out = append(out, c)
	}
	return out
}
