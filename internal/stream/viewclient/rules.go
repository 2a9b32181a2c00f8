package viewclient

import (
	"context"
	"net/http"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

// Router is the part of a resolver.Resolver that only its adapters may use, because it has internal types. Option
// is resolver.Option. It is safe for concurrent use.
type Router[Option any] interface {
	// Rules returns the rules for a call to a service with the given pick options, or nil if none apply. The
	// pointer changes only with the rules. Any error is one that Pick could return.
	Rules(service string, options []Option) (*rules.Table, error)
	// BackendOptions returns the pick options for the back end that the service's rules have chosen for a request
	// with the header h. It first replaces d.Backend with that of the request's session, if there is one. If the
	// back end has only just been subscribed to, it waits for its view.
	BackendOptions(ctx context.Context, service string, d *rules.Decision, h http.Header, options []Option) ([]Option, error)
	// Session returns a request's session, or nil if no affinity applies, and the options with those that keep it
	// on its instance. ofRule is nil unless the request's rule has its own affinity.
	Session(service string, ofRule *rules.Affinity, h http.Header, options []Option) (*rules.Session, []Option)
	// ReportUnapplied tells the control plane about a part of e that the adapter cannot apply. The report ends
	// when t, which has e, is replaced.
	ReportUnapplied(service string, t *rules.Table, e *rules.Entry, reason string)
}

// RouterOf returns the [Router] of a *resolver.Resolver. Package resolver sets it during initialization.
var RouterOf func(resolver any) any

// SetUnapplied adds a reason to the acknowledgements of a service's views, until it is set to "". It names what a
// consumer cannot apply.
func (c *Client) SetUnapplied(service, reason string) {
	c.table.mu.Lock()
	defer c.table.mu.Unlock()
	x := c.table.entries[service]
	if x == nil || x.unapplied == reason {
		return
	}
	if x.unapplied, x.acked = reason, nil; reason != "" {
		c.warnings.Add("service " + service + ": " + reason)
	}
	c.statusChanged.Notify()
	notify.Signal(c.ackNeeded)
}

// withUnapplied adds the reason given to SetUnapplied to that of a cache entry.
func (s *serviceState) withUnapplied(nackReason string) string {
	if nackReason != "" && s.unapplied != "" {
		nackReason += "; "
	}
	return nackReason + s.unapplied
}
