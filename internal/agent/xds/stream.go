package xds

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	// maxNames limits the resources of one type that a stream can subscribe to.
	maxNames = 4000
	// answerTimeout is how long a client may leave responses unread or unanswered. Envoy can delay its
	// answer by 15 s while it waits for endpoints.
	answerTimeout = time.Minute
	// retryInterval is the time between attempts to subscribe to services after a limit was reached.
	retryInterval = time.Second
	// rebindInterval is the time after which Envoy is sent a rejected listener again. Envoy rejects one
	// whose port is in use, for example by its predecessor, and does not retry by itself.
	rebindInterval = 5 * time.Second
	// maxEndpointsDelay limits how long a resumed stream's endpoints wait for its routes, which Envoy may not
	// accept before it has the endpoints.
	maxEndpointsDelay = time.Second
	// maxAdditionDelay is how long a small addition to a large service waits for another change. Every update
	// carries the whole endpoint list, and makes Envoy rebuild its load balancer.
	maxAdditionDelay = 3 * time.Second
)

// stream is the state of one aggregated discovery (ADS) stream. It is used by one goroutine.
type stream struct {
	snapshot
	server  *Server
	client  *downstream.Client
	send    func(*response) error
	watches [numTypes]*watch
	secrets map[string]*resource // nil while the client has no credential

	routesChanged bool // the desired listeners, routes and clusters are out of date
	limited       bool // a limit has prevented some subscription
	hasRejections bool // some resource may be in a rejected state
	// unreported has the services whose progress or problems may differ from what the hub knows.
	unreported map[string]*service
	unencoded  map[string]*service  // their desired endpoint lists are out of date
	postponed  map[string]time.Time // when each service's latest view must be applied
	due        <-chan time.Time     // set while postponed is not empty
	lastNonce  nonce
	adjusted   <-chan struct{}  // closed when an adjustment has changed
	readjust   <-chan time.Time // set while an adjustment can change by itself
	drained    <-chan time.Time // set while some TCP connections are draining
	prepared   <-chan time.Time // set while a gRPC client is getting the clusters for new routes
	resumed    <-chan time.Time // set while the endpoints may wait for the first routes
	renewed    <-chan struct{}  // closed when the secrets may have changed
	loggedNACK bool
	stalled    *time.Timer // runs while the client has to answer a response
	awaiting   bool        // stalled is running
}

func newStream(s *Server, n *node, delta bool, send func(*response) error, onStall func()) *stream {
	st := &stream{
		snapshot: snapshot{beforeTrial: map[string]*view.Service{}, node: n, services: map[string]*service{}, drains: map[target]*drain{}},
		server:   s, client: s.cfg.Hub.Connect(n.identity, n.session, n.library), send: send,
		unreported: map[string]*service{}, unencoded: map[string]*service{}, postponed: map[string]time.Time{},
		stalled:   time.AfterFunc(answerTimeout, onStall),
		lastNonce: nonce(rand.Uint64N(1 << 50)), // a client may repeat a nonce from its previous stream
	}
	st.stalled.Stop()
	for kind := range numTypes {
		st.watches[kind] = &watch{kind: kind, delta: delta, sent: map[string]*delivery{}, outdated: map[string]*resource{}}
	}
	return st
}

func (s *stream) close(mayReconnect bool) {
	s.stalled.Stop()
	s.client.Close(mayReconnect)
	for name := range s.services {
		s.server.endpoints.Release(name)
	}
}

// run serves requests and view changes until ctx is done or the client breaks a limit.
func (s *stream) run(ctx context.Context, requests <-chan *request) error {
	var retry, rebind <-chan time.Time
	upstreamsChanged := s.server.upstreams.changed.Wait()
	s.refreshSecrets()
	for {
		select {
		case <-s.renewed:
			s.refreshSecrets()
		case r := <-requests:
			if err := s.handle(r); err != nil {
				return err
			}
			if r.kind == lds && r.nack != "" && s.watches[lds].wildcard && rebind == nil {
				rebind = time.After(rebindInterval)
			}
		case <-rebind:
			rebind = nil
			s.watches[lds].resendRejected()
		case <-s.client.Changed():
		case <-s.due:
			s.due = nil
		case <-s.adjusted:
			s.adjusted = nil
		case <-s.readjust:
			s.adjusted = nil
		case <-s.drained:
			s.routesChanged = true
		case <-s.prepared:
			s.prepared, s.routesChanged = nil, true
		case <-s.resumed:
			s.resumed = nil
		case <-upstreamsChanged:
			upstreamsChanged = s.server.upstreams.changed.Wait()
			s.trackServices()
		case <-s.client.Evicted():
			return errShuttingDown
		case <-retry:
			retry = nil
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		if s.refresh(); s.limited && retry == nil {
			retry = time.After(retryInterval)
		}
		if err := s.push(); err != nil {
			return err
		}
		s.report()
	}
}

func (s *stream) handle(r *request) error {
	w := s.watches[r.kind]
	if r.nonce != 0 && r.nonce == w.awaited {
		s.awaiting = false // restarts the timer
	}
	if r.nonce <= s.lastNonce {
		w.recordAnswer(r)
	}
	if r.nack != "" {
		s.server.metrics.nacks.WithLabelValues(r.kind.String()).Inc()
		if !s.loggedNACK { // a client can reject any number of updates
			s.server.cfg.Log.Warn("an xDS client rejected an update", "client", s.node.identity.String(), "type", r.kind, "error", r.nack)
		}
		s.loggedNACK, s.hasRejections, s.routesChanged = true, true, s.routesChanged || r.kind == cds
	}
	s.report() // before newer views replace the ones that were just acknowledged
	versions := r.versions
	if !w.delta && !w.requested {
		versions = splitDrained(r.drained)
	}
	var invalid float64
	changed := w.update(r, func(name string) (t target, ok bool) {
		switch {
		case r.kind == sds:
			ok = name == certificateSecret || name == bundleSecret
		case r.kind == rds && strings.HasPrefix(name, listenerPrefix):
			return t, true
		case r.kind == rds:
			t, ok = parseTarget(name)
		case r.kind == lds:
			t, ok = parseAuthority(name)
		default:
			t, ok = parseCluster(name)
		}
		if !ok {
			invalid++
		}
		return t, ok
	})
	s.server.metrics.invalid.WithLabelValues("resource-name").Add(invalid)
	if len(w.names) > maxNames || len(r.versions) > maxNames {
		return status.Errorf(codes.ResourceExhausted, "cannot subscribe to more than %d %s resources on one stream", maxNames, r.kind)
	}
	for name, version := range versions {
		if t, ok := parseCluster(name); ok && r.kind == eds && name == (part{target: t, draining: true}).listName() {
			s.drains[t], s.routesChanged = cmp.Or(s.drains[t], newDrain()), true
			s.drains[t].restore(version)
			s.resumed = time.After(maxEndpointsDelay)
		}
	}
	if changed {
		s.trackServices()
	}
	return nil
}

// trackServices makes s.services hold the services that the client's subscriptions need.
func (s *stream) trackServices() {
	needed, addressed := map[string]bool{}, map[string]bool{}
	s.opened = s.node.currentListeners()
	for i := range s.opened {
		l := &s.opened[i]
		if l.all {
			needed[view.DirectoryName], l.targets = true, slices.Clone(l.targets)
			for _, e := range s.directory {
				if s.node.identity.MayCall(e) {
					l.targets = append(l.targets, target{service: e.Name})
				}
			}
		}
		for _, t := range l.targets {
			needed[t.service], addressed[t.service] = true, addressed[t.service] || t.tag == ""
		}
	}
	for _, t := range s.watches[rds].names {
		addressed[t.service] = addressed[t.service] || t.tag == ""
	}
	for name, svc := range s.services {
		if addressed[name] {
			for _, set := range []*ruleSet{svc.rules.applied, svc.rules.latest} {
				for backend := range set.services() {
					needed[backend] = true
				}
			}
		} else {
			svc.rules = ruleState{}
		}
	}
	for _, w := range s.watches {
		for _, t := range w.names {
			if needed[s.unalias(t).service] = true; t.isAlias() {
				needed[view.DirectoryName] = true
			}
		}
	}
	delete(needed, "") // a listener's routes, or an unknown alias
	if s.missesEndpoints() {
		needed[view.DirectoryName] = true
	}
	for name := range s.services {
		if !needed[name] {
			s.client.Unsubscribe(name)
			s.server.endpoints.Release(name)
			delete(s.services, name)
			delete(s.unreported, name)
			delete(s.unencoded, name)
			delete(s.postponed, name)
		}
	}
	for name := range needed {
		if s.services[name] == nil {
			s.services[name] = &service{state: downstream.Unavailable, layouts: map[target]layout{}, endpoints: s.server.endpoints.Acquire(name, 0)}
		}
		s.services[name].addressed = addressed[name]
	}
	s.routesChanged = true
}

// replacesClusters reports whether the next response with clusters will replace all those of an earlier stream.
func (s *stream) replacesClusters() bool {
	w := s.watches[cds]
	return w.wildcard && !w.delta && w.resuming && !w.answered
}

// missesEndpoints reports whether the client asks, or is about to ask, for the endpoints of a service that may be gone.
func (s *stream) missesEndpoints() bool {
	if s.replacesClusters() && s.anyIn(downstream.NotFound) {
		return true
	}
	for _, t := range s.watches[eds].names {
		if svc := s.services[t.service]; svc != nil && svc.state == downstream.NotFound {
			return true
		}
	}
	return false
}

// subscribe subscribes to the services that are new or were refused by a limit, and returns their names.
func (s *stream) subscribe() (added []string) {
	s.limited = false
	for name, svc := range s.services {
		if svc.subscribed {
			continue
		}
		if svc.subscribed = s.client.Subscribe(name) == nil; svc.subscribed {
			added = append(added, name)
		} else {
			s.limited = true
		}
	}
	return added
}

// refreshViews updates the views, and returns the services whose view or state changed.
func (s *stream) refreshViews() (changed []string) {
	names, now := s.client.TakeChanged(), time.Now()
	if s.routesChanged || s.limited {
		names = append(names, s.subscribe()...)
	}
	for name, due := range s.postponed {
		if !due.After(now) {
			names = append(names, name)
		}
	}
	for _, name := range names {
		svc := s.services[name]
		v, state := s.client.Lookup(name)
		if name == view.DirectoryName && state == downstream.NotFound {
			state = downstream.Unavailable // a new leader has not published it yet
		}
		if due := cmp.Or(s.postponed[name], now.Add(maxAdditionDelay)); due.After(now) && isSmallAddition(svc.view, v) {
			s.postponed[name] = due
			continue
		}
		delete(s.postponed, name)
		changed = append(changed, name)
		s.holdForRescue(name, svc.view, v)
		s.routesChanged = svc.setView(v) || state != svc.state || s.routesChanged
		if svc.state = state; svc.leaving != nil {
			s.postponed[name] = svc.leavingUntil
		}
		for t, d := range s.drains {
			if t.service == name && svc.known() && d.update(portView(v, t.port), t) {
				s.routesChanged = true
			}
		}
	}
	if len(s.postponed) > 0 && (s.due == nil || len(names) > 0) {
		s.due = time.After(slices.MinFunc(slices.Collect(maps.Values(s.postponed)), time.Time.Compare).Sub(now))
	}
	return changed
}

// An addition is small if its revision already has minEstablished endpoints in rotation, and
// establishedPerAddition for each one that is added.
const minEstablished, establishedPerAddition = 200, 20

// isSmallAddition reports whether v only gives a large revision a little more capacity than old does, and drops
// endpoints that get no requests. Either view may be nil.
func isSmallAddition(old, v *view.Service) bool {
	sameGuard := func(a, b view.ZoneStatus) bool {
		return a.Group == b.Group && a.Zone == b.Zone && a.DegradedConfidence == b.DegradedConfidence
	}
	if old == nil || v == nil || len(old.Endpoints) < minEstablished || old.Epoch != v.Epoch || old.Standby != nil ||
		v.Standby != nil || !viewdiff.EqualAttributes(&old.Attributes, &v.Attributes) || !slices.EqualFunc(old.Zones, v.Zones, sameGuard) {
		return false
	}
	revision, added := "", 0
	for before, after := range viewdiff.ChangedEndpoints(old.Endpoints, v.Endpoints) {
		if before != nil && (before.InRotation() || before.IsLastResort()) && !onlyGainsWeight(*before, after) {
			return false
		}
		if after != nil && after.InRotation() {
			if added > 0 && after.Revision != revision {
				return false
			}
			revision, added = after.Revision, added+1
		}
	}
	missing := max(minEstablished, added*establishedPerAddition)
	for i := 0; i < len(old.Endpoints) && missing > 0; i++ {
		if e := &old.Endpoints[i]; e.Weight > 0 && e.Revision == revision {
			missing--
		}
	}
	return added > 0 && missing == 0
}

func onlyGainsWeight(before view.Endpoint, after *view.Endpoint) bool {
	if after == nil || after.Weight <= before.Weight {
		return false
	}
	before.Weight = after.Weight
	return before == *after
}

// refresh updates the views and the desired resources.
func (s *stream) refresh() {
	changed := s.refreshViews()
	if s.routesChanged && s.services[view.DirectoryName] == nil && s.missesEndpoints() {
		s.trackServices()
		changed = s.refreshViews()
	}
	for {
		if slices.Contains(changed, view.DirectoryName) && s.services[view.DirectoryName].view != nil {
			s.directory = s.services[view.DirectoryName].view.Directory
		} else if !s.routesChanged || !s.updateRules() {
			break
		}
		s.trackServices() // rebuilds all resources
		changed = s.refreshViews()
	}
	if s.adjusted == nil || s.routesChanged {
		changed = append(changed, s.refreshAdjustments()...)
	}
	w := s.watches
	if s.routesChanged {
		for _, svc := range s.services {
			clear(svc.layouts)
			svc.lists, svc.unsupported = nil, nil
		}
		for _, x := range w {
			x.compared = false
		}
		changed = slices.Collect(maps.Keys(s.services))
		if next := s.updateDrains(); next.IsZero() {
			s.drained = nil
		} else {
			s.drained = time.After(time.Until(next))
		}
		w[eds].desired, w[sds].desired = map[string]*resource{}, map[string]*resource{}
		for name, t := range w[eds].names {
			if w[eds].desired[name] = nil; s.services[t.service] != nil {
				s.services[t.service].lists = append(s.services[t.service].lists, name)
			}
		}
		w[cds].desired, w[lds].desired, w[rds].desired = s.clusters(w[cds], w[rds]), s.listeners(w[lds]), s.routes(w[rds], w[eds])
		for _, c := range s.channels {
			if c.preparing != "" && s.prepared == nil {
				s.prepared = time.After(minPreparation)
			}
		}
		for name := range w[sds].names {
			w[sds].desired[name] = s.secrets[name]
		}
	}
	for _, name := range changed {
		s.unencoded[name], s.unreported[name] = s.services[name], s.services[name]
	}
	if s.routesChanged || w[eds].awaited == 0 { // otherwise newer views may arrive before the lists can be sent
		for _, svc := range s.unencoded {
			for _, name := range svc.lists {
				r := s.endpoints(name, w[eds].names[name])
				w[eds].desired[name], w[eds].outdated[name] = r, r
			}
		}
		clear(s.unencoded)
	}
	s.routesChanged = false
}

// refreshSecrets updates the client's credential. Only an Envoy can receive one, and only that of the
// workload that it has authenticated as.
func (s *stream) refreshSecrets() {
	switch n := s.node; {
	case n.identityDir != "": // Envoy reloads the files when they are replaced
		file := func(name string) *corev3.DataSource { return fileSource(path.Join(n.identityDir, name)) }
		s.secrets = secrets(file(credential.FileCert), file(credential.FileKey), file(credential.FileBundle))
	case n.isEnvoy && !n.identity.Anonymous && s.server.cfg.Certificate != nil:
		var f credential.Files
		if n.trustDomain, f, s.renewed = s.server.cfg.Certificate(n.identity.Workload); f.Cert != nil {
			s.secrets = secrets(inlineSource(f.Cert), inlineSource(f.Key), inlineSource(f.Bundle))
		}
	}
	s.routesChanged = true
}

// refreshAdjustments updates the services' adjustments, and returns the services for which they changed.
func (s *stream) refreshAdjustments() (changed []string) {
	s.adjusted, s.readjust = s.node.proxy.changed.Wait(), nil
	for name, svc := range s.services {
		if svc.view == nil {
			continue
		}
		byRule, pending := s.server.adjust(s.node, svc.view)
		if !maps.Equal(byRule, svc.adjustments) {
			svc.adjustments, changed = byRule, append(changed, name)
		}
		if pending && s.readjust == nil {
			s.readjust = time.After(feedbackInterval)
		}
	}
	return changed
}

// push sends the responses that are due. Clusters and endpoints come before the routes that use them,
// and clusters are removed last.
func (s *stream) push() error {
	w := s.watches
	err := cmp.Or(s.pushType(cds, false), s.pushType(sds, true))
	// A new TCP endpoint fails its checks until the routes of the drain listener have its address.
	if len(s.drains) > 0 && w[cds].awaited == 0 {
		err = cmp.Or(err, s.pushType(rds, false))
	}
	if s.resumed == nil || w[rds].answered {
		err = cmp.Or(err, s.pushType(eds, true))
	}
	if err != nil {
		return err
	}
	// Envoy answers a cluster update once the cluster has its endpoints. gRPC needs no ordering, because
	// it requests each resource by name.
	if !w[cds].wildcard || w[cds].awaited == 0 {
		if err := cmp.Or(s.pushType(lds, true), s.pushType(rds, true)); err != nil {
			return err
		}
	}
	if w[lds].awaited == 0 && w[rds].awaited == 0 {
		if err := s.pushType(cds, true); err != nil {
			return err
		}
	}
	if s.releaseHeld() {
		s.refresh()
		return s.push()
	}
	if !slices.ContainsFunc(w[:], func(w *watch) bool { return w.awaited != 0 }) {
		s.stalled.Stop()
		s.awaiting = false
	} else {
		s.startStallTimer()
	}
	return nil
}

func (s *stream) startStallTimer() {
	if !s.awaiting {
		s.stalled.Reset(answerTimeout)
		s.awaiting = true
	}
}

func (s *stream) pushType(kind resourceType, remove bool) error {
	w := s.watches[kind]
	// The first listeners, routes and clusters wait for views that are about to arrive. If the client has
	// its own, they are better than ours for as long as the control plane is unreachable.
	if kind != eds && kind != sds && !w.answered && (s.anyIn(downstream.Loading) || w.resuming && s.anyIn(downstream.Unavailable)) {
		return nil
	}
	if (kind == cds || kind == rds) && !w.answered && w.resuming && s.mayLoseClusters() {
		return nil
	}
	r := w.next(s.lastNonce+1, remove)
	if r == nil {
		return nil
	}
	s.lastNonce++
	if kind == cds {
		s.watches[eds].compared, s.watches[sds].compared = false, false
		for _, name := range r.changed { // Envoy waits for a changed cluster's endpoints, even if it has them
			delete(s.watches[eds].sent, r.resources[name].list)
			if s.lists[r.resources[name].list].mtls { // and it may have dropped the secrets
				clear(s.watches[sds].sent)
			}
		}
	}
	s.server.metrics.responses.WithLabelValues(kind.String()).Inc()
	s.startStallTimer()
	return s.send(r)
}

// mayLoseClusters reports whether a first response could remove the clusters of a service whose view a new leader has
// yet to send. One to a state-of-the-world Envoy removes all that it omits. Any other removes those of unknown rules.
func (s *stream) mayLoseClusters() (lacksView bool) {
	for name, svc := range s.services {
		if s.replacesClusters() && svc.state == downstream.NotFound && !s.gone(name) {
			return true
		}
	}
	hasRules := false
	for _, t := range s.watches[eds].names {
		svc := s.services[t.service]
		hasRules = hasRules || t.rule != "" || t.traits != 0
		lacksView = lacksView || svc.addressed && !svc.known() && !s.gone(t.service)
	}
	return hasRules && lacksView
}

// report passes the client's progress to the hub. A view is applied once the client has accepted all
// endpoint lists that it needs from that view.
func (s *stream) report() {
	var rejections map[string]string
	if s.hasRejections {
		rejections = s.rejections()
		s.hasRejections = len(rejections) > 0
		maps.Copy(s.unreported, s.services)
	}
	for name, svc := range s.unreported {
		accepted, problem := len(svc.lists) > 0 && s.unencoded[name] == nil && s.beforeTrial[name] == nil, ""
		if len(svc.lists) == 0 && !svc.addressed && s.watches[eds].requested && s.isBackend(name) {
			accepted = true // none of the client's routes leads to it
		}
		for _, list := range svc.lists {
			accepted = accepted && s.watches[eds].accepted(list)
			if r := s.watches[eds].desired[list]; r != nil {
				problem = max(problem, r.warning)
			}
			if s.lists[list].mtls && s.secrets == nil && usesMTLS(svc.view) {
				problem = "the agent has not obtained the workload's certificate for mTLS yet"
			}
		}
		if accepted || len(svc.lists) == 0 || svc.view == nil {
			delete(s.unreported, name)
		}
		if svc.view == nil {
			continue
		}
		if accepted {
			svc.applied = svc.view.Version
		}
		s.client.Ack(name, svc.applied, cmp.Or(rejections[name], problem, s.ruleProblem(svc)))
	}
}

// rejections describes the resources that the client has rejected, by service.
func (s *stream) rejections() map[string]string {
	out := map[string]string{}
	for _, w := range s.watches {
		for _, d := range w.sent {
			if d.nack == "" {
				continue
			}
			for _, service := range d.services {
				out[service] = fmt.Sprintf("%s NACK: %s", w.kind, d.nack)
			}
		}
	}
	return out
}
