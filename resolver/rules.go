package resolver

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
)

const (
	// backendWait is how long after the subscription to a back end its requests wait for the first view.
	backendWait = 5 * time.Second
	// backendGrace is how long a back end stays subscribed for the requests that earlier rules sent to it.
	backendGrace = 30 * time.Second
)

// serviceRules is the compiled form of one version of a service's routing rules.
type serviceRules struct {
	text      *string      // the value of serviceBalancer.ruleText that it stands for
	table     *rules.Table // that of the previous version if text is invalid
	backends  []string     // the services that table names
	problem   string       // why text is not fully in use, if it is not
	unapplied *sync.Map    // its keys are the adapters' reports about table
}

// currentRules returns the rules of the balancer's view, or nil if it has never had any. After a change, it
// compiles them and subscribes to their back ends.
func (r *Resolver) currentRules(sb *serviceBalancer) *serviceRules {
	if current := sb.rules.Load(); current.isFor(sb.ruleText.Load()) {
		return current
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	text, previous := sb.ruleText.Load(), sb.rules.Load()
	if previous.isFor(text) || sb.backendOnly.Load() {
		return previous
	}
	next := &serviceRules{text: text, unapplied: new(sync.Map)}
	sets, err := rules.Decode(*text)
	if err == nil {
		next.table = rules.NewTable(sets)
		next.backends = backendsOf(sets)
		err = r.subscribeLocked(next.backends, true)
		r.viewClient.PublishCached(next.backends...)
	} else if previous != nil {
		next.table, next.backends, next.unapplied = previous.table, previous.backends, previous.unapplied
	}
	if err != nil {
		next.problem = err.Error()
	}
	sb.rules.Store(next)
	r.viewClient.SetUnapplied(sb.service, next.report())
	return next
}

func (s *serviceRules) isFor(text *string) bool { return text == nil || s != nil && s.text == text }

func backendsOf(sets []*rules.Set) (services []string) {
	for _, s := range sets {
		for i := range s.Rules {
			for _, b := range s.Rules[i].Backends {
				services = append(services, b.Service)
			}
		}
	}
	slices.Sort(services)
	return slices.Compact(services)
}

// report describes what the client does not apply, or is empty.
func (s *serviceRules) report() string {
	const limit = 3 // the server accepts 512 bytes
	var reasons []string
	for reason := range s.unapplied.Range {
		reasons = append(reasons, reason.(string))
	}
	if slices.Sort(reasons); s.problem != "" {
		reasons = slices.Insert(reasons, 0, s.problem)
	}
	if more := len(reasons) - limit; more > 0 {
		reasons = append(reasons[:limit], fmt.Sprintf("and %d more", more))
	}
	return strings.Join(reasons, "; ")
}

// followRules subscribes to the back ends of new rules before a request needs them, so that they are cached if the
// control plane fails.
func (r *Resolver) followRules() {
	for _, sb := range *r.balancers.Load() {
		if !sb.backendOnly.Load() {
			r.currentRules(sb)
		}
	}
}

// releaseBackends unsubscribes from the back ends that no rule has named for backendGrace.
func (r *Resolver) releaseBackends() {
	r.mu.Lock()
	defer r.mu.Unlock()
	now, named := r.sinceOpen(), r.namedBackendsLocked()
	var unused []string
	for service, sb := range *r.balancers.Load() {
		if named[service] {
			sb.neededAt = now
		} else if sb.backendOnly.Load() && now-sb.neededAt > backendGrace {
			unused = append(unused, service)
		}
	}
	r.unsubscribeLocked(unused)
}

// namedBackendsLocked returns the services that the rules in use name.
func (r *Resolver) namedBackendsLocked() map[string]bool {
	named := map[string]bool{}
	for _, sb := range *r.balancers.Load() {
		if current := sb.rules.Load(); current != nil {
			for _, service := range current.backends {
				named[service] = true
			}
		}
	}
	return named
}

func (r *Resolver) unsubscribeLocked(services []string) {
	if len(services) == 0 {
		return
	}
	next := maps.Clone(*r.balancers.Load())
	for _, s := range services {
		delete(next, s)
	}
	r.balancers.Store(&next)
	r.viewClient.Unsubscribe(services...)
}

// router keeps the methods of [viewclient.Router] out of the public API.
type router struct{ *Resolver }

func init() {
	viewclient.RouterOf = func(r any) any { return viewclient.Router[Option](router{r.(*Resolver)}) }
}

func (r router) Rules(service string, options []Option) (*rules.Table, error) {
	sb := (*r.balancers.Load())[service]
	if sb == nil || sb.backendOnly.Load() { // a back end's own rules are not followed
		return nil, &PickError{service, ErrNotSubscribed}
	}
	t := sb.loadTable()
	if t == nil { // a later pick could bypass rules that arrive in the meantime
		sb.requests.unroutable.Add(1)
		return nil, sb.errs.noView
	}
	current := r.currentRules(sb)
	if current == nil || slices.ContainsFunc(options, isTargeted) || sb.portBalancer(t.view, options) != sb {
		return nil, nil
	}
	return current.table, nil
}

// isTargeted reports whether an option overrides the traffic split.
func isTargeted(o Option) bool {
	return o.kind == optTag || o.kind == optRevision || o.kind == optInstance
}

func (r router) BackendOptions(ctx context.Context, service string, d *rules.Decision, h http.Header, options []Option) ([]Option, error) {
	r.followSession(service, d, h, options)
	if err := r.awaitBackend(ctx, d.Backend); err != nil {
		return nil, fmt.Errorf("cannot follow %s of service %s: %w", d.Set.Name, service, err)
	}
	return r.backendOptions(service, d.Rule, d.Backend, options), nil
}

func (r router) backendOptions(service string, rule *rules.Rule, b *rules.Backend, options []Option) []Option {
	out := append(make([]Option, 0, len(options)+4), options...)
	out = slices.DeleteFunc(out, func(o Option) bool { return o.kind == optPort })
	for _, o := range []Option{Tag(b.Tag), Port(b.Port), Route(rule.Name)} {
		if o.value != "" {
			out = append(out, o)
		}
	}
	if r.RequiresMTLS(service) {
		out = append(out, Option{kind: optRequireMTLS})
	}
	return out
}

// awaitBackend waits for the first view of a back end, unless that is rejected or overdue.
func (r router) awaitBackend(ctx context.Context, b *rules.Backend) error {
	sb := (*r.balancers.Load())[b.Service]
	if sb == nil {
		return &PickError{b.Service, ErrNotSubscribed}
	}
	if sb.loadTable() == nil {
		overdue := time.After(sb.subscribedAt + backendWait - r.sinceOpen())
		for changed := r.Changed(); sb.loadTable() == nil; changed = r.Changed() {
			if status, _, _ := r.viewClient.ServiceStatus(b.Service); status.RejectReason != "" {
				sb.requests.unroutable.Add(1)
				return &PickError{b.Service, fmt.Errorf("%w: %s", ErrNoView, status.RejectReason)}
			}
			select {
			case <-changed:
			case <-ctx.Done():
				return ctx.Err()
			case <-overdue:
				sb.requests.unroutable.Add(1)
				return sb.errs.noView
			}
		}
	}
	if v := sb.table.Load().view; b.Port != "" && v != nil && len(v.Ports) == 0 { // Pick would ignore the port
		return &PickError{b.Service, ErrUnknownPort}
	}
	return nil
}

func (r router) ReportUnapplied(service string, t *rules.Table, e *rules.Entry, reason string) {
	sb := (*r.balancers.Load())[service]
	if sb == nil {
		return
	}
	current := sb.rules.Load()
	if current == nil || current.table != t {
		return
	}
	if _, known := current.unapplied.LoadOrStore(e.Describe()+": "+reason, nil); known {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if current = sb.rules.Load(); current != nil {
		r.viewClient.SetUnapplied(service, current.report())
	}
}
