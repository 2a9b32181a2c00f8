package resolver

import (
	"os"
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/stream/outlier"
	"github.com/fairlead-platform/fairlead/view"
)

// Outcome is the result of one request to a picked endpoint.
type Outcome uint8

const (
	// Unknown means that the request was canceled or failed locally. It does not affect the endpoint's
	// health.
	Unknown Outcome = iota
	// Good means that the endpoint responded with a status that is not one of [Pick.FailureCodes].
	Good
	// Failed means no response, an unreadable response, or one of [Pick.FailureCodes].
	Failed
	// Refused means that the connection was refused.
	Refused
	// Stale means that an unrelated instance has taken over the endpoint's address. The client ejects
	// the endpoint, but does not report a failure to the control plane.
	Stale
)

func (o Outcome) String() string {
	return [...]string{"unknown", "good", "failed", "refused", "stale"}[min(o, Stale)]
}

// Pick is the endpoint chosen for one request. The request counts as in flight until [Pick.Done] is
// called. A Pick must not be copied or used concurrently. Its accessors return zero values after Done
// and on the zero Pick.
type Pick struct {
	endpoint *lbEndpoint
	balancer *serviceBalancer
	tag      string // that an activator must select
	wait     *Wait  // nil unless BeginWait was called

	route       string // see Route
	requireMTLS bool
}

// Endpoint returns the picked endpoint. If it is from Config.Fallback, only Address is meaningful.
func (p *Pick) Endpoint() view.Endpoint {
	if p.endpoint == nil {
		return view.Endpoint{}
	}
	return *p.endpoint.Endpoint
}

// ID returns the picked instance's ID, or "" if the address came from Config.Fallback.
func (p *Pick) ID() string {
	if p.endpoint == nil {
		return ""
	}
	return p.endpoint.ID
}

// Matches reports whether a response came from the picked instance or a restart of it. id is the
// value of its Fairlead-Instance header. On a mismatch, the caller should pass [Stale] to Done. An
// empty id, a fallback address or an activator always matches.
func (p *Pick) Matches(id string) bool {
	return id == "" || p.ID() == "" || p.endpoint.IsActivator() || naming.SameSlot(id, p.ID())
}

// Address returns the endpoint's address, which is host:port or a URL. If a DNS name resolved to it, take the
// TLS server name from [view.Endpoint.Origin].
func (p *Pick) Address() string {
	if p.endpoint == nil {
		return ""
	}
	return DialAddress(p.endpoint.Address)
}

// Host returns the Host header or :authority that the request must have, or "" if any will do. It is
// set while the service is scaled to zero or fails over, because the endpoint is then a gateway.
func (p *Pick) Host() string {
	if p.endpoint == nil || !p.endpoint.IsActivator() {
		return ""
	}
	return naming.TaggedHost(p.tag, p.balancer.service)
}

var defaultFailureCodes view.FailureCodes

// FailureCodes returns the statuses that the service's health contract counts as failures. The result
// must not be modified.
func (p *Pick) FailureCodes() *view.FailureCodes {
	if p.endpoint != nil {
		if v := p.balancer.table.Load().view; v != nil {
			return &v.FailureCodes
		}
	}
	return &defaultFailureCodes
}

// Done records the request's outcome. Calls after the first do nothing.
func (p *Pick) Done(o Outcome) { p.DoneWith(o, Measurement{}) }

// Measurement is the size and timing of one request attempt. Leave unmeasured fields zero.
type Measurement struct {
	// Bytes is the approximate size of the request and response.
	Bytes uint64
	// Latency is the time from sending the whole request to the first byte of the response. It is
	// recorded only if the outcome is Good. After [Pick.BeginWait], the Wait supplies it instead.
	Latency time.Duration
	// Busy is the duration of the whole attempt, including the response body.
	Busy time.Duration
	// ClientError marks a Good response that rejects the request: one with a 4xx status, or a gRPC status
	// other than OK. It is counted separately, and its latency is not reported.
	ClientError bool
	// Unreachable marks a Failed attempt for which no connection could be made.
	Unreachable bool
	// ConnectionLost marks a Failed attempt whose connection broke. Like Unreachable, it counts against the
	// whole endpoint even if the pick has a [Route].
	ConnectionLost bool
}

func (m *Measurement) connectionFailed() bool { return m.Unreachable || m.ConnectionLost }

// DoneWith is like Done, and also reports the attempt's size and timing.
func (p *Pick) DoneWith(o Outcome, measured Measurement) {
	m := p.endpoint
	if m == nil {
		return
	}
	p.endpoint = nil
	m.inflight.Add(-1)
	if measured.Bytes > 0 {
		m.bytes.Add(measured.Bytes)
	}
	var wait *outlier.Wait
	if w := p.wait; w != nil {
		w.End()
		wait, measured.Latency = &w.entry, time.Duration(w.waited.Load())
	}
	p.balancer.recordResult(m.endpointStats, p.route, o, &measured, wait) // first, because a penalty prevents ejection
	if o == Failed && p.route != "" && !measured.connectionFailed() {
		m.failed.Add(1)
		m.routeFailed.Add(1)
	} else {
		p.balancer.recordOutcome(m.endpointStats, o)
	}
	switch {
	case p.route == "":
	case o == Failed, o == Refused:
		m.routes.RecordFailure(p.route)
	case o == Good && measured.ClientError:
		m.routes.RecordClientError(p.route)
	case o == Good:
		m.routes.RecordSuccess(p.route, measured.Latency)
	}
	if o == Failed && measured.Unreachable && p.balancer.table.Load().hasSources {
		p.balancer.maybeEject(m.endpointStats, EjectedUnreachable)
	}
	if o == Good && measured.ClientError {
		m.timing.RecordClientErrors(1)
	}
	if o != Good || measured.ClientError || wait != nil && wait.Reported() {
		measured.Latency = 0
	}
	if measured.Latency > 0 || measured.Busy > 0 {
		m.timing.Record(measured.Latency, measured.Busy)
	}
}

// Option restricts or modifies a call to [Resolver.Pick].
type Option struct {
	kind  uint8  // one of the opt constants
	value string // instance ID, address, revision, tag, port or route, depending on kind
}

const (
	optExclude         = iota // skip one instance ID
	optExcludeAddress         // skip one address
	optInstance               // pick only the given instance
	optRevision               // pick only from the given revision
	optRequireVerified        // pick only endpoints whose health is confirmed
	optPreferVerified         // prefer endpoints whose health is confirmed
	optRetry                  // charge the pick to the retry budget
	optTag                    // pick only from revisions with the given tag
	optPort                   // pick the address of the given port
	optRoute                  // the request belongs to the routing rule with the given name
	optRequireMTLS            // the service whose rule chose this one is in Config.RequireMTLS
	optSessionToken           // prefer the instance that a session's value names
	optSessionKey             // or else the one that the value hashes to
)

// Exclude skips the instance with the given ID, typically because it was already tried.
func Exclude(id string) Option { return Option{optExclude, id} }

// Exclude returns an option that skips this endpoint in another pick. It must be called before Done.
func (p *Pick) Exclude() Option {
	if p.endpoint != nil && p.endpoint.ID == "" { // fallback addresses have no ID
		return Option{optExcludeAddress, p.endpoint.Address}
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

// Route says that the request belongs to the routing rule with the given name, such as "checkout". The pick
// avoids endpoints that fail this route while another is usable, and its outcome is reported for the route.
// Error responses and timeouts then cost an endpoint only this route's requests; see [Measurement] for other
// failures. Packages httpresolver and grpcresolver add the option when they apply a named rule. The resolver
// keeps state for each name, so do not derive one from a request's path.
func Route(name string) Option { return Option{optRoute, name} }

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

// pickFilter matches endpoints against pick options.
type pickFilter struct {
	options            []Option
	verified           bool // match only endpoints whose health is confirmed
	ignoreTrafficSplit bool // set if an instance, revision or tag was requested
	taggedRevisions    []string
	byTag              bool // match only taggedRevisions
	avoidedRevisions   []string
	route              string // match only endpoints that do not fail it

	sessionToken, sessionKey uint64 // zero if unset; see sessionEndpoint
}

func (f *pickFilter) matches(m *lbEndpoint) bool {
	for i := range f.options {
		switch o := &f.options[i]; {
		case o.kind == optExclude && m.ID == o.value, o.kind == optExcludeAddress && m.Address == o.value,
			o.kind == optInstance && m.ID != o.value, o.kind == optRevision && m.Revision != o.value:
			return false
		}
	}
	if f.byTag && !slices.Contains(f.taggedRevisions, m.Revision) || slices.Contains(f.avoidedRevisions, m.Revision) {
		return false
	}
	if f.route != "" && m.failsRoute(f.route) {
		return false
	}
	return !f.verified || Verified(*m.Endpoint)
}

// Pick chooses an endpoint of the service by traffic split, zone, weight and load. The caller must
// call [Pick.Done] when the request finishes. Errors are of type [*PickError]. Pick sees no request, so
// it does not apply the service's routing rules; packages httpresolver and grpcresolver do.
//
// Pick never waits for the control plane. It does not lock or allocate, except that a service's first
// pick builds its load-balancing table, and may have to decode the persisted view. So does a port's,
// and a [Route]'s after each change of the endpoints.
func (r *Resolver) Pick(service string, options ...Option) (Pick, error) {
	p := (*r.balancers.Load())[service]
	if p == nil {
		return Pick{}, &PickError{service, ErrNotSubscribed}
	}
	if p.denied.Load() {
		p.requests.unroutable.Add(1)
		return Pick{}, p.errs.denied
	}
	t := p.table.Load()
	if t == nil {
		if t = p.loadTable(); t == nil {
			p.requests.unroutable.Add(1)
			return Pick{}, p.errs.noView
		}
	}
	if len(options) > 0 {
		switch port := p.portBalancer(t.view, options); {
		case port == nil:
			p.requests.unroutable.Add(1)
			return Pick{}, unknownPortError(t.view)
		case port != p:
			p, t = port, port.loadTable()
		}
	}
	var m *lbEndpoint
	if len(options) == 0 {
		m = t.pick()
	} else {
		var reason *PickError
		if m, reason = p.pickWithOptions(t, options); reason != nil {
			return Pick{}, reason
		}
	}
	if m == nil {
		p.requests.unroutable.Add(1)
		return Pick{}, p.errs.noEndpoint
	}
	tag, ok := "", true
	if len(options) > 0 && m.IsActivator() {
		if tag, ok = activatorTag(t.view, m.Revision, options); !ok {
			return Pick{}, p.errs.noMatch
		}
	}
	out := Pick{endpoint: m, balancer: p, tag: tag, requireMTLS: p.requireMTLS}
	for i := range options {
		switch options[i].kind {
		case optRoute:
			out.route = options[i].value
		case optRequireMTLS:
			out.requireMTLS = true
		}
	}
	if t.revoked && out.MTLS() { // this also covers connections that are already open
		p.requests.unroutable.Add(1)
		return Pick{}, p.errs.revoked
	}
	m.inflight.Add(1)
	return out, nil
}

// activatorTag returns the tag that makes a gateway choose the revision that options ask for, if they
// ask for one. ok is false if the revision has neither a tag nor all of the traffic.
func activatorTag(v *view.Service, revision string, options []Option) (tag string, ok bool) {
	if i := slices.IndexFunc(options, func(o Option) bool { return o.kind == optTag }); i >= 0 {
		return options[i].value, true
	}
	if !slices.ContainsFunc(options, func(o Option) bool { return o.kind == optRevision }) {
		return "", true
	}
	for _, t := range v.Tags {
		if slices.Contains(t.Revisions, revision) {
			return t.Name, true
		}
	}
	return "", slices.ContainsFunc(v.Shares, func(s view.Share) bool { return s.Percent == 100 && slices.Contains(s.Revisions, revision) })
}

// pickWithOptions chooses an endpoint from t that satisfies options.
func (sb *serviceBalancer) pickWithOptions(t *pickTable, options []Option) (*lbEndpoint, *PickError) {
	if len(t.endpoints) == 0 {
		sb.requests.unroutable.Add(1)
		return nil, sb.errs.noEndpoint
	}
	f := pickFilter{options: options}
	required, retry := false, false
	var requested *lbEndpoint
	for i := range options {
		switch options[i].kind {
		case optInstance:
			requested, f.ignoreTrafficSplit = t.find(options[i].value), true
		case optRevision:
			f.ignoreTrafficSplit = true
		case optRequireVerified:
			required, f.verified = true, true
		case optPreferVerified:
			f.verified = true
		case optTag: // multiple tags must all match
			named := t.view.TaggedRevisions(options[i].value)
			if f.byTag {
				named = slices.DeleteFunc(slices.Clone(named), func(r string) bool { return !slices.Contains(f.taggedRevisions, r) })
			}
			f.taggedRevisions, f.byTag, f.ignoreTrafficSplit = named, true, true
		case optRetry:
			retry = true
		case optSessionToken:
			f.sessionToken = rules.TokenInstance(options[i].value)
		case optSessionKey:
			f.sessionKey = rules.Hash(options[i].value)
		case optRoute:
			f.route, t = options[i].value, t.forRoute(options[i].value, sb.zone)
		}
	}
	if t.hasSources && !f.ignoreTrafficSplit {
		f.avoidedRevisions = t.failingSources(options)
	}
	m := t.pickFiltered(&f, requested)
	if m == nil && len(f.avoidedRevisions) > 0 {
		f.avoidedRevisions = nil
		m = t.pickFiltered(&f, requested)
	}
	if (m == nil || m.ejected.Load()) && f.route != "" {
		f.route = ""
		m = t.pickFiltered(&f, requested)
	}
	if m == nil && f.verified && !required {
		f.verified = false
		m = t.pickFiltered(&f, requested)
	}
	if m == nil {
		return nil, sb.errs.noMatch
	}
	if retry && !sb.budget.Take() {
		return nil, sb.errs.retryBudget
	}
	return m, nil
}

// failingSources returns the revisions of the shares in which options exclude two instances. A large source
// that cannot be reached would otherwise use up all of a request's attempts.
func (t *pickTable) failingSources(options []Option) (revisions []string) {
	for _, share := range t.view.Shares {
		excluded := 0
		for _, o := range options {
			if m := t.find(o.value); o.kind == optExclude && m != nil && slices.Contains(share.Revisions, m.Revision) {
				excluded++
			}
		}
		if excluded >= 2 {
			revisions = append(revisions, share.Revisions...)
		}
	}
	return revisions
}

// find returns the endpoint with the given instance ID, or nil if the table does not have it.
func (t *pickTable) find(id string) *lbEndpoint {
	at := sort.Search(len(t.endpoints), func(i int) bool { return t.endpoints[i].ID >= id })
	if at == len(t.endpoints) || t.endpoints[at].ID != id {
		return nil
	}
	return t.endpoints[at]
}

// pickFiltered returns an endpoint that matches f, or nil. It tries preferred first, if not nil.
func (t *pickTable) pickFiltered(f *pickFilter, preferred *lbEndpoint) *lbEndpoint {
	if preferred != nil && f.matches(preferred) {
		return preferred
	}
	if f.sessionToken != 0 || f.sessionKey != 0 {
		if m := t.sessionEndpoint(f); m != nil {
			return m
		}
	}
	for range maxSamples {
		if m := t.pick(); m != nil && f.matches(m) {
			return m
		}
	}
	m := t.pickByScan(f)
	if m == nil && t.standby != nil {
		return t.standby.pickFiltered(f, nil)
	}
	return m
}

// EnvHostLoopback is the environment variable that holds the IP address at which a container reaches
// its host's 127.0.0.1. A Fairlead host sets it.
const EnvHostLoopback = "FAIRLEAD_HOST_LOOPBACK"

var hostLoopback = os.Getenv(EnvHostLoopback)

// DialAddress returns the address at which this program reaches an endpoint whose address in a view is
// address. They differ only for "127.0.0.1:PORT" in a container; see [EnvHostLoopback]. [Pick.Address]
// already applies it.
func DialAddress(address string) string {
	if hostLoopback == "" {
		return address
	}
	if port, ok := strings.CutPrefix(address, "127.0.0.1:"); ok {
		return hostLoopback + ":" + port
	}
	return address
}
