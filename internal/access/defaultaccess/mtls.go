package defaultaccess

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/deploy/desired"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/slo"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/internal/stream/acks"
	"github.com/fairlead-platform/fairlead/view"
)

// mtlsAuthor is the author of the deploys that turn on mutual TLS.
const mtlsAuthor = "default-access"

// Views provides the leader's views.
type Views interface {
	// View returns a service's view, or nil.
	View(service string) *view.Service
	// Publishing reports whether there are views yet.
	Publishing() bool
}

// MTLS brings a region that requires mutual TLS into line, and reports what is not. See docs/adr/0066.
type MTLS struct {
	Writer *desired.Writer
	// Deployed returns the records of all deployed services, or nil unless this replica leads.
	Deployed func() map[string]*service.Snapshot
	Views    Views
	Clients  interface {
		Subscriptions(ctx context.Context, service string, limit int) routing.Subscriptions
		Propagation(service string) (slo.Report, bool)
	}
	Log *slog.Logger
}

// Lead implements [leader.Component]. It redeploys one service at a time. The services' own records hold
// the progress, so a new leader continues, and a revision that failed is not deployed again.
func (m *MTLS) Lead(t *leader.Term) {
	t.Go(func(ctx context.Context) {
		for retry.Sleep(ctx, 2*time.Second) {
			if required, _ := m.Writer.State.RequiresMTLS(ctx); required { // otherwise try again later
				m.redeployNext(ctx)
			}
		}
	})
}

func (m *MTLS) redeployNext(ctx context.Context) {
	all := m.Deployed()
	for _, s := range all {
		if s.Desired.Value.By == mtlsAuthor && isDeploying(s) {
			return
		}
	}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if d := all[name].Desired.Value; needsMTLS(d) && !isDeploying(all[name]) && m.obstacle(all[name]) == nil {
			r := desired.Request{Service: name, ExpectedGeneration: d.Generation, Author: service.Author{By: mtlsAuthor, At: time.Now()}}
			_, err := m.Writer.EnableMTLS(ctx, r)
			if err == nil {
				return
			}
			m.Log.Debug("cannot redeploy a service with mTLS; will retry", "service", name, "error", err)
		}
	}
}

func needsMTLS(d service.Desired) bool { return !d.Deleted && !d.IsPool() && !d.Template.MTLS }

// isDeploying reports whether a deploy is about to start, or is running its first attempt.
func isDeploying(s *service.Snapshot) bool {
	d := s.Desired.Value
	var sagas []saga.Record
	for _, r := range s.Sagas {
		sagas = append(sagas, r.Value)
	}
	running := func(r saga.Record) bool { return r.Open() && r.Kind == service.WorkDeploy && r.RetryAt.IsZero() }
	return slices.ContainsFunc(sagas, running) || slices.Contains(d.PendingChanges(s.Catalog.Value, revisionsOf(s), sagas), service.WorkDeploy)
}

func revisionsOf(s *service.Snapshot) (revisions []service.Revision) {
	for _, r := range s.Revisions {
		revisions = append(revisions, r.Value)
	}
	return revisions
}

// obstacle returns the reason why a service cannot be redeployed automatically, or nil.
func (m *MTLS) obstacle(s *service.Snapshot) error {
	if m.Writer.State.Revocations.Contains(identity.ID{Role: identity.Service, Name: s.Service}) {
		return identity.ErrRevoked
	}
	_, err := s.Desired.Value.WithMTLS(s.Catalog.Value, revisionsOf(s))
	return err
}

// Plaintext lists the services that still accept plaintext although the region requires mutual TLS. If only
// is set, it omits all other services.
func (m *MTLS) Plaintext(ctx context.Context, only string) (out alert.List, _ error) {
	if required, err := m.Writer.State.RequiresMTLS(ctx); !required {
		return nil, err
	}
	deployed := m.Deployed()
	if deployed == nil || !m.Views.Publishing() {
		return nil, leader.ErrNotLeading
	}
	owners, err := records.List(ctx, m.Writer.Store, ownership.Kind, only)
	for _, o := range owners {
		if only == "" || o.Service == only {
			out = append(out, m.describePlaintext(o.Service, deployed[o.Service], m.Views.View(o.Service))...)
		}
	}
	return out, err
}

// describePlaintext explains why a service accepts plaintext, if it does. s and v may be nil.
func (m *MTLS) describePlaintext(name string, s *service.Snapshot, v *view.Service) (out alert.List) {
	if s == nil || s.IsPool() {
		s = &service.Snapshot{}
	}
	var running []string
	for _, r := range revisionsOf(s) {
		if !r.Template.MTLS && (len(r.Slots) > 0 || s.Catalog.Value.KeepsRunning(r.Name)) {
			running = append(running, r.Name)
		}
	}
	pending := s.Desired.Exists() && needsMTLS(s.Desired.Value)
	switch r := s.Catalog.Value.Rollout; {
	case pending && r.SetsTraffic():
		out.Add("RedeployPending", "{service} is not redeployed with mTLS until the rollout of {revision} ends. "+
			"Run `fairlead status {service}`.", name, r.Revision)
	case pending && !isDeploying(s) && m.obstacle(s) != nil:
		out.Add("RedeployNeeded", "{service} is not redeployed with mTLS automatically: {cause}. Run `fairlead deploy {service}`.", name, m.obstacle(s))
	case pending:
		out.Add("RedeployPending", "{service} is waiting to be redeployed with mTLS.", name)
	case len(running) > 0:
		out.Add("PlaintextRevision", "{service} still runs {revisions} without mTLS. Run `fairlead status {service}`.", name, running)
	}
	other := func(e view.Endpoint) bool { return !e.MTLS && !e.IsActivator() && !s.Revision(e.Revision).Exists() }
	if v != nil && slices.ContainsFunc(v.Endpoints, other) {
		out.Add("PlaintextSource", "{service} has instances without mTLS that Fairlead does not deploy. "+
			"Once they serve it, run `fairlead set {service} policy.mtls=true`.", name)
	}
	return out
}

// checkRegion is [MTLS.CheckClients] for the services that would be redeployed.
func (m *MTLS) checkRegion(ctx context.Context, sinks []authz.Use) error {
	all := m.Deployed()
	if all == nil {
		return leader.ErrNotLeading
	}
	var names []string
	for name, s := range all {
		if needsMTLS(s.Desired.Value) {
			names = append(names, name)
		}
	}
	return m.CheckClients(ctx, sinks, names...)
}

// CheckClients returns an [errcode.Conflict] error if one of the services has a sink, or may have a client that cannot
// use mutual TLS. No rollback would notice that those fail. Only the leader knows the clients.
func (m *MTLS) CheckClients(ctx context.Context, sinks []authz.Use, services ...string) error {
	var found []string
	unknown := 0
	for _, name := range services {
		absent, _ := m.Clients.Propagation(name) // first, so that a client that reconnects meanwhile is not missed
		clients := m.Clients.Subscriptions(ctx, name, 0)
		unknown += absent.Disconnected + clients.Omitted + len(clients.UnreachableRelays)
		for _, c := range clients.Subscribers {
			identifiedEnvoy := strings.HasPrefix(c.Library, "envoy") && !strings.HasSuffix(c.Name, "/anonymous")
			if c.Library == acks.DNSLibrary || c.Library == acks.ConsulLibrary || strings.HasSuffix(c.Library, "(xDS)") && !identifiedEnvoy {
				found = append(found, c.Role+"/"+c.Name+" ("+c.Library+") calls "+name)
			}
		}
		for _, u := range sinks {
			if u.Service == name {
				found = append(found, u.Caller+" publishes "+name)
			}
		}
	}
	if slices.Sort(found); len(found) == 0 && unknown > 0 {
		return errcode.New(errcode.Conflict, "retry in a minute or, if all of them can, add --force",
			"cannot require mTLS: clients that are reconnecting or cannot be listed may be unable to use it").WithReason("ClientsUnknown")
	} else if len(found) == 0 {
		return nil
	}
	return errcode.New(errcode.Conflict, "move them to the node proxy or a gateway, or add --force",
		"cannot require mTLS: these clients could no longer call instances: %s", strings.Join(found[:min(len(found), 10)], ", ")).WithReason("PlaintextClients")
}
