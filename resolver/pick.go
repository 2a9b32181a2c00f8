package resolver

import (
	"slices"
	"sort"
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/naming"
	"github.com/fairlead-platform/fairlead/view"
)

// Outcome is the result of one request to a picked endpoint.
type Outcome uint8

const (
	// Unknown means that the request was canceled or failed locally. It does not affect the endpoint's
	// health.
	Unknown Outcome = iota
	// Good means that the endpoint responded without a server error.
	Good
	// Failed means no response, an unreadable response, or a server error such as HTTP 5xx.
	Failed
	// Refused means that the connection was refused.
	Refused
	// Stale means that the address now belongs to a different instance, and not just a restart of the
	// picked one. The client stops using the endpoint for a while, but reports no failure.
	Stale
)

func (o Outcome) String() string {
	return [...]string{"unknown", "good", "failed", "refused", "stale"}[min(o, Stale)]
}

// Pick is the endpoint chosen for one request. The request counts as in flight until [Pick.Done] is
// called. A Pick must not be copied or used concurrently. Its accessors return zero values after Done
// and on the zero Pick.
type Pick struct {
	m *member
	p *pool
}

// Endpoint returns the picked endpoint. If it is from Config.Fallback, only Address is meaningful.
func (p *Pick) Endpoint() view.Endpoint {
	if p.m == nil {
		return view.Endpoint{}
	}
	return *p.m.Endpoint
}

// ID returns the picked instance's ID, or "" if the address came from Config.Fallback.
func (p *Pick) ID() string {
	if p.m == nil {
		return ""
	}
	return p.m.ID
}

// Matches reports whether id, the value of a Fairlead-Instance response header, names the picked
// instance or a restart of it. If not, report [Stale]. An empty id or a fallback address always
// matches.
func (p *Pick) Matches(id string) bool {
	return id == "" || p.ID() == "" || naming.SameSlot(id, p.ID())
}

// Address returns the endpoint's address, which is host:port or a URL.
func (p *Pick) Address() string {
	if p.m == nil {
		return ""
	}
	return p.m.Address
}

// Done records the request's outcome. Calls after the first do nothing.
func (p *Pick) Done(o Outcome) { p.DoneWith(o, Measurement{}) }

// Measurement is the size and timing of one request attempt. Leave unmeasured fields zero.
type Measurement struct {
	// Bytes is the approximate size of the request and response.
	Bytes uint64
	// Latency is the time from sending the whole request to the first byte of the response. It is
	// recorded only if the outcome is Good.
	Latency time.Duration
	// Busy is the duration of the whole attempt, including the response body.
	Busy time.Duration
}

// DoneWith is like Done, and also reports the attempt's size and timing.
func (p *Pick) DoneWith(o Outcome, measured Measurement) {
	m := p.m
	if m == nil {
		return
	}
	p.m = nil
	m.inflight.Add(-1)
	if measured.Bytes > 0 {
		m.bytes.Add(measured.Bytes)
	}
	p.p.recordOutcome(m.endpointStats, o)
	if o != Good {
		measured.Latency = 0
	}
	if measured.Latency > 0 || measured.Busy > 0 {
		m.timing.Record(measured.Latency, measured.Busy)
	}
}

// Option restricts or modifies a call to [Resolver.Pick].
type Option struct {
	kind  uint8  // one of the opt constants
	value string // instance ID, address, revision or tag, depending on kind
}

const (
	optExclude = iota
	optExcludeAddress
	optInstance
	optRevision
	optRequireVerified
	optPreferVerified
	optRetry
	optTag
)

// Exclude skips the instance with the given ID, typically because it was already tried.
func Exclude(id string) Option { return Option{optExclude, id} }

// Exclude returns an option that skips this endpoint in another pick. It must be called before Done.
func (p *Pick) Exclude() Option {
	if p.m != nil && p.m.ID == "" { // fallback addresses have no ID
		return Option{optExcludeAddress, p.m.Address}
	}
	return Exclude(p.ID())
}

// Instance restricts a pick to the instance with the given ID, which must have a positive weight.
func Instance(id string) Option { return Option{optInstance, id} }

// Revision selects the instances of the named revision.
func Revision(name string) Option { return Option{optRevision, name} }

// Tag selects the instances of the revisions with the given route tag, such as "canary". An unknown
// tag matches nothing, and fallback addresses have no tags.
func Tag(name string) Option { return Option{optTag, name} }

// RequireVerified selects only endpoints whose health has been confirmed; see [Verified].
func RequireVerified() Option { return Option{kind: optRequireVerified} }

// PreferVerified picks an endpoint whose health is confirmed if possible, and any other if not.
func PreferVerified() Option { return Option{kind: optPreferVerified} }

// Retry marks a pick as the retry of a failed request, which counts against the service's
// [RetryBudget]. If the budget is exhausted, the pick fails with [ErrRetryBudget].
func Retry() Option { return Option{kind: optRetry} }

// Verified reports whether probes or self-reports confirm that e can serve, even if degraded.
func Verified(e view.Endpoint) bool {
	return !e.HealthUnknown && (e.Verdict == view.Eligible || e.Verdict == view.Degraded)
}

// filter matches endpoints against pick options.
type filter struct {
	options  []Option
	verified bool // match only endpoints whose health is confirmed
	explicit bool // an instance, revision or tag was requested, so the traffic split is ignored
	tagged   []string
	byTag    bool // match only the revisions in tagged
}

func (f *filter) matches(m *member) bool {
	for i := range f.options {
		switch o := &f.options[i]; {
		case o.kind == optExclude && m.ID == o.value, o.kind == optExcludeAddress && m.Address == o.value,
			o.kind == optInstance && m.ID != o.value, o.kind == optRevision && m.Revision != o.value:
			return false
		}
	}
	if f.byTag && !slices.Contains(f.tagged, m.Revision) {
		return false
	}
	return !f.verified || Verified(*m.Endpoint)
}

// Pick chooses an endpoint of the service by traffic split, zone, weight and load. The caller must
// call [Pick.Done] when the request finishes. Errors are of type [*PickError].
//
// Pick never waits for the control plane. It does not lock or allocate, except that a service's first
// pick after Open may have to decode the persisted view.
func (r *Resolver) Pick(service string, options ...Option) (Pick, error) {
	p := (*r.pools.Load())[service]
	if p == nil {
		return Pick{}, &PickError{service, ErrNotSubscribed}
	}
	t := p.table.Load()
	if t == nil {
		if t = p.loadTable(); t == nil {
			p.calls.unroutable.Add(1)
			return Pick{}, p.errs.noView
		}
	}
	var m *member
	if len(options) == 0 {
		m = t.pick()
	} else {
		var reason *PickError
		if m, reason = p.pickWithOptions(t, options); reason != nil {
			return Pick{}, reason
		}
	}
	if m == nil {
		p.calls.unroutable.Add(1)
		return Pick{}, p.errs.noEndpoint
	}
	m.inflight.Add(1)
	return Pick{m, p}, nil
}

// pickWithOptions chooses an endpoint from t that satisfies options.
func (p *pool) pickWithOptions(t *table, options []Option) (*member, *PickError) {
	if len(t.members) == 0 {
		p.calls.unroutable.Add(1)
		return nil, p.errs.noEndpoint
	}
	f := filter{options: options}
	required, retry := false, false
	var requested *member
	for i := range options {
		switch options[i].kind {
		case optInstance:
			requested, f.explicit = t.find(options[i].value), true
		case optRevision:
			f.explicit = true
		case optRequireVerified:
			required, f.verified = true, true
		case optPreferVerified:
			f.verified = true
		case optTag: // multiple tags must all match
			named := t.view.TaggedRevisions(options[i].value)
			if f.byTag {
				named = intersect(f.tagged, named)
			}
			f.tagged, f.byTag, f.explicit = named, true, true
		case optRetry:
			retry = true
		}
	}
	m := t.pickFiltered(&f, requested)
	if m == nil && f.verified && !required {
		f.verified = false
		m = t.pickFiltered(&f, requested)
	}
	if m == nil {
		return nil, p.errs.noMatch
	}
	if retry && !p.budget.tryAcquire() {
		return nil, p.errs.budget
	}
	return m, nil
}

func intersect(a, b []string) []string {
	return slices.DeleteFunc(slices.Clone(a), func(s string) bool { return !slices.Contains(b, s) })
}

// find returns the endpoint with the given instance ID, or nil if the table does not have it.
func (t *table) find(id string) *member {
	at := sort.Search(len(t.members), func(i int) bool { return t.members[i].ID >= id })
	if at == len(t.members) || t.members[at].ID != id {
		return nil
	}
	return t.members[at]
}

// pickFiltered returns an endpoint that matches f, or nil. If the caller asked for a specific
// instance, it is passed as requested and tried first.
func (t *table) pickFiltered(f *filter, requested *member) *member {
	if requested != nil && f.matches(requested) {
		return requested
	}
	for range maxSamples {
		if m := t.pick(); m != nil && f.matches(m) {
			return m
		}
	}
	return t.search(f)
}
