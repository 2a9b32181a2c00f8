package xds

import (
	"maps"
	"slices"
	"strconv"
)

// resourceType is one of the xDS APIs that the server implements.
type resourceType int

// The resource types. See [stream.push] for the order in which they are sent.
const (
	cds resourceType = iota
	eds
	lds
	rds
	sds
	numTypes
)

var typeURLs = [numTypes]string{
	"type.googleapis.com/envoy.config.cluster.v3.Cluster",
	"type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment",
	"type.googleapis.com/envoy.config.listener.v3.Listener",
	"type.googleapis.com/envoy.config.route.v3.RouteConfiguration",
	"type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.Secret",
}

func (t resourceType) String() string { return [...]string{"CDS", "EDS", "LDS", "RDS", "SDS"}[t] }

// hasWildcard reports whether a client can subscribe to all resources of the type. A state-of-the-world
// response of such a type lists all resources, and deletes those that it omits.
func (t resourceType) hasWildcard() bool { return t == cds || t == lds }

// nonce identifies a response. It increases along a stream, and zero means none.
type nonce uint64

func (n nonce) String() string { return strconv.FormatUint(uint64(n), 10) }

// request is a discovery request of either protocol variant.
type request struct {
	kind  resourceType
	nonce nonce
	nack  string // the error, if the client rejected the response with this nonce
	// A state-of-the-world request lists all of its names in subscribe.
	subscribe, unsubscribe []string
	// resuming is set if the client has resources of this type. A delta client lists their versions.
	resuming bool
	versions map[string]string
	drained  string // from the last state-of-the-world response that the client accepted
}

// response is a discovery response of either protocol variant.
type response struct {
	kind      resourceType
	nonce     nonce
	resources map[string]*resource
	changed   []string // the keys of resources that are new to the client
	removed   []string
	drained   string // for a state-of-the-world client to repeat; see joinDrained
}

// watch tracks a stream's subscription to one resource type, and the resources that the client has.
type watch struct {
	kind                resourceType
	delta               bool
	requested, answered bool
	resuming            bool // the client has resources from an earlier stream
	wildcard            bool
	names               map[string]target // the valid names that the client subscribed to
	desired             map[string]*resource
	sent                map[string]*delivery
	// compared is set once all of desired has been compared with sent. From then on, only the names in outdated need comparing.
	compared bool
	outdated map[string]*resource
	// awaited is the nonce of the last response until the client answers it. No other response is sent
	// meanwhile, so a slow client skips versions instead of queuing them.
	awaited nonce
}

// delivery is the state of the last version of a resource that was sent.
type delivery struct {
	*resource
	nonce  nonce // zero once the client has answered
	nack   string
	resend bool // send it again although it is unchanged
}

// update applies the subscription changes in r, and reports whether there were any. parse validates a
// resource name.
func (w *watch) update(r *request, parse func(string) (target, bool)) (changed bool) {
	first, oldNames, oldWildcard := !w.requested, w.names, w.wildcard
	if w.delta && !first && len(r.subscribe)+len(r.unsubscribe) == 0 {
		return false
	}
	w.names, w.compared = map[string]target{}, false
	if w.delta {
		maps.Copy(w.names, oldNames)
	} else if len(r.subscribe) > 0 {
		w.wildcard = false
	}
	for _, name := range r.unsubscribe {
		w.wildcard = w.wildcard && name != "*"
		delete(w.names, name)
		delete(w.sent, name)
	}
	for _, name := range r.subscribe {
		if name == "*" && w.kind.hasWildcard() {
			w.wildcard = true
		} else if t, ok := parse(name); ok {
			w.names[name] = t
		}
		if w.delta { // the client may have dropped its copy
			delete(w.sent, name)
		}
	}
	if first {
		w.requested, w.resuming = true, r.resuming
		w.wildcard = w.wildcard || w.kind.hasWildcard() && len(r.subscribe) == 0
		for name, version := range r.versions {
			w.sent[name] = &delivery{resource: &resource{version: version}}
		}
	}
	if !w.wildcard {
		maps.DeleteFunc(w.sent, func(name string, _ *delivery) bool { _, ok := w.names[name]; return !ok })
	}
	if changed = first || w.delta || w.wildcard != oldWildcard || !maps.Equal(w.names, oldNames); changed {
		w.awaited = 0 // Envoy does not answer a response for which it no longer has a subscription
	}
	return changed
}

// recordAnswer applies the ACK or NACK in r. It also covers earlier responses that were not answered,
// because clients may merge their requests.
func (w *watch) recordAnswer(r *request) {
	if r.nonce == w.awaited {
		w.awaited = 0
	}
	for _, d := range w.sent {
		if d.nonce != 0 && d.nonce <= r.nonce {
			d.nonce, d.nack = 0, r.nack
		}
	}
}

// next returns the response that brings the client up to date and records it as sent, or returns nil.
// It removes resources only if remove is set. A rejected resource is not sent again until it changes,
// or until resendRejected is called.
func (w *watch) next(nonce nonce, remove bool) *response {
	if !w.requested || w.awaited != 0 || w.compared && w.answered && len(w.outdated) == 0 {
		return nil
	}
	candidates, removable := w.desired, w.sent
	if w.compared {
		candidates, removable = w.outdated, nil
	}
	w.compared = w.compared || remove
	defer clear(w.outdated)
	r := &response{kind: w.kind, nonce: nonce, resources: map[string]*resource{}}
	for name, x := range candidates {
		if d := w.sent[name]; x != nil && (d == nil || d.version != x.version || d.resend) {
			r.resources[name], r.changed = x, append(r.changed, name)
		}
	}
	for name := range removable {
		if _, needed := w.desired[name]; !needed && remove {
			r.removed = append(r.removed, name)
			delete(w.sent, name)
		}
	}
	slices.Sort(r.removed)
	// Envoy does not finish starting until each wildcard has a response.
	if len(r.resources)+len(r.removed) == 0 && (w.answered || !w.wildcard) {
		w.answered = w.answered || len(w.sent) > 0
		return nil
	}
	if !w.delta && w.kind.hasWildcard() {
		for name, d := range w.sent {
			if r.resources[name] == nil {
				r.resources[name] = d.resource
			}
		}
	}
	for name, x := range r.resources {
		d := &delivery{resource: x, nonce: nonce}
		if old := w.sent[name]; old != nil && old.version == x.version {
			d.nack = old.nack // until the client answers again
		}
		w.sent[name] = d
	}
	if !w.delta && w.kind == eds {
		r.drained = joinDrained(w.sent)
	}
	w.awaited, w.answered = nonce, true
	return r
}

// resendRejected makes the next response include the resources that the client rejected.
func (w *watch) resendRejected() {
	for _, d := range w.sent {
		d.resend = d.nack != ""
	}
	w.compared = false
}

// accepted reports whether the client has acknowledged the desired version of a resource.
func (w *watch) accepted(name string) bool {
	x, d := w.desired[name], w.sent[name]
	return x != nil && d != nil && d.version == x.version && d.nonce == 0 && d.nack == ""
}
