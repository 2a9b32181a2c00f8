// Package defaultaccess changes the region's mode for services that list no callers, and lists the
// callers that default deny rejects or would reject. See docs/adr/0064. It also turns on mutual TLS for
// the whole region.
package defaultaccess

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/base/telemetry"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/deploy/exposure"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// Observer collects the lookups that default deny affects, on the leader. The zero value is ready to
// use. It is safe for concurrent use.
type Observer struct {
	uses  authz.UseSet
	since atomic.Pointer[time.Time]
}

// Record adds a use.
func (o *Observer) Record(u authz.Use) { o.uses.Add(u) }

// Restart discards all uses. Connected clients report theirs again when the leader or the mode changes.
func (o *Observer) Restart() {
	o.uses.Reset()
	o.since.Store(new(time.Now()))
}

// Manager reads and changes the mode. All fields are required.
type Manager struct {
	Store    *table.DB
	Observer *Observer
	// Access returns how a service can be reached through gateways, and the callers that it declares.
	Access func(ctx context.Context, service string) (exposure.Access, error)
	// Exists returns an error with code NotFound if there is no such service.
	Exists func(ctx context.Context, service string) error
	// Sinks returns a use for each sink.
	Sinks func() ([]authz.Use, error)
	MTLS  *MTLS
}

// Status is the mode and, unless it is Allow, the callers that Deny rejects or would reject.
type Status struct {
	Mode                    authz.Mode
	*pb.DefaultAccessStatus // its services and their callers are sorted
}

// Status returns the mode and the affected callers. If service is set, it omits all other services.
func (m *Manager) Status(ctx context.Context, service string) (s Status, err error) {
	s.DefaultAccessStatus = &pb.DefaultAccessStatus{}
	if s.Mode, _, err = engine.LoadDefaultAccess(ctx, m.Store); err != nil || s.Mode == authz.Allow {
		return s, err
	}
	seen, truncated := m.Observer.uses.Snapshot()
	if s.Truncated = truncated; m.Observer.since.Load() != nil {
		s.ObservedSince = wire.TimestampProto(*m.Observer.since.Load())
	}
	sinks, err := m.Sinks()
	if err != nil {
		return s, err
	}
	byService := map[string][]*pb.UnlistedCaller{}
	for _, u := range slices.AppendSeq(sinks, maps.Keys(seen)) {
		if service == "" || u.Service == service {
			c := &pb.UnlistedCaller{Caller: u.Caller, Anonymous: u.Anonymous, LastSeen: wire.TimestampProto(seen[u])}
			byService[u.Service] = append(byService[u.Service], c)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(byService)) {
		err := m.Exists(ctx, name)
		if errcode.CodeOf(err) == errcode.NotFound {
			continue
		}
		access, accessErr := m.Access(ctx, name)
		if err := cmp.Or(err, accessErr); err != nil {
			return s, err
		}
		if a := affected(s.Mode, access, byService[name]); len(a.Callers) > 0 {
			s.Services = append(s.Services, a)
		}
	}
	return s, nil
}

// affected selects the callers that Deny rejects under the service's current policy, and the changes that
// would allow them. The entries of Allow must be added together, because a list is enforced in every mode as
// soon as it has one entry. They do not cover anonymous DNS and xDS clients, because anyone can cause such a use.
func affected(mode authz.Mode, access exposure.Access, callers []*pb.UnlistedCaller) *pb.AffectedService {
	a := &pb.AffectedService{Service: access.Service}
	list := authz.Deny.Publish(access.Callers)
	if authz.IsOpen(list) || mode == authz.Report && access.Restricted {
		return a // the mode makes no difference
	}
	slices.SortFunc(callers, func(x, y *pb.UnlistedCaller) int { return cmp.Compare(x.Caller, y.Caller) })
	for _, c := range callers {
		switch caller := authz.ParseCaller(c.Caller); {
		case caller.Role == "gateway":
			if access.Exposed || access.Reason != exposure.ReasonClusterLocal && access.Reason != exposure.ReasonDefaultDeny {
				continue
			}
			a.Expose = "cluster-local"
		case c.Anonymous: // only opening the service to everyone would allow it
		case authz.Check(caller, a.Service, list) != nil:
			a.Allow = append(a.Allow, c.Caller)
		default:
			continue
		}
		a.Callers = append(a.Callers, c)
	}
	if len(a.Allow) > 0 && access.Reason == exposure.ReasonPublic {
		a.Expose = "public"
	}
	return a
}

// minObservation is the time that connected clients get to report their uses after a restart of the
// [Observer].
const minObservation = 3 * time.Second

// Kind holds the metadata of the resource. The mode itself is in authz.KindMode.
var Kind = resource.NewKind[*pb.DefaultAccessSpec]()

// Names implements [resource.Loader]. The resource always exists.
func (*Manager) Names(context.Context) ([]string, error) { return []string{apikind.Singleton}, nil }

// Load implements [resource.Loader].
func (m *Manager) Load(ctx context.Context, _ string) (*pb.DefaultAccessSpec, error) {
	mode, _, err := engine.LoadDefaultAccess(ctx, m.Store)
	mtls, mtlsErr := m.MTLS.Writer.State.RequiresMTLS(ctx)
	return &pb.DefaultAccessSpec{Mode: string(mode), Mtls: mtls}, cmp.Or(err, mtlsErr)
}

// ReportStatus implements [resource.Reporter].
func (m *Manager) ReportStatus(ctx context.Context, _ *pb.DefaultAccessSpec, r *pb.Resource) error {
	s, err := m.Status(ctx, "")
	plaintext, plaintextErr := m.MTLS.Plaintext(ctx, "")
	s.Plaintext = wire.MapSlice(plaintext, wire.ConditionProto)
	apikind.SetStatus(r, s.DefaultAccessStatus)
	return cmp.Or(err, plaintextErr)
}

// Delete returns to the mode Allow, and no longer requires mutual TLS.
func (m *Manager) Delete(ctx context.Context, _ *resource.Change[*pb.DefaultAccessSpec]) error {
	var tx records.Tx
	tx.Add(records.Removal(authz.KindMode, authz.ModeRecordName))
	return tx.Commit(ctx, m.Store)
}

// Apply stores the mode. Unless the change is forced or the region has no services yet, it switches to Deny
// only from Report, and only if that rejects no known caller. The error then has the code Conflict.
func (m *Manager) Apply(ctx context.Context, c *resource.Change[*pb.DefaultAccessSpec]) error {
	mode, current := authz.Mode(c.New.GetMode()), authz.Mode(c.Old.GetMode())
	if !mode.Valid() {
		return errcode.New(errcode.Invalid, "use allow, report or deny", "unknown mode %q", mode)
	}
	if c.Same() {
		return nil
	}
	if c.New.GetMtls() && !c.Old.GetMtls() && !c.Force {
		sinks, err := m.Sinks()
		if err = cmp.Or(err, m.MTLS.checkRegion(ctx, sinks)); err != nil {
			return err
		}
		c.Note("Redeploying", "Services without mTLS will be redeployed one after another. Run `fairlead status default-access`.")
	}
	services, _, err := m.Store.Store.List(ctx, store.Query{Kind: ownership.Kind.Name, Limit: 1}) // before this transaction
	if mode == authz.Deny && current != authz.Deny && !c.Force && (len(services) > 0 || err != nil) {
		if since := m.Observer.since.Load(); since != nil && current == authz.Report {
			retry.Sleep(ctx, minObservation-time.Since(*since))
		}
		s, err := m.Status(ctx, "")
		if err = cmp.Or(err, s.checkSafeToDeny()); err != nil {
			return err
		}
	}
	if current == authz.Allow { // before the commit, so that no use under the new mode is lost
		m.Observer.Restart()
	}
	var tx records.Tx
	records.Overwrite(&tx, authz.KindMode, authz.ModeRecordName, authz.ModeRecord{Mode: mode, MTLS: c.New.GetMtls()})
	return tx.Commit(ctx, m.Store)
}

func (s Status) checkSafeToDeny() error {
	switch {
	case s.Mode == authz.Allow:
		return errcode.New(errcode.Conflict, "set the mode to report to find them first, or add --force",
			"cannot deny by default: the callers that would be denied are unknown")
	case len(s.Services) > 0:
		return errcode.New(errcode.Conflict, "allow them as `fairlead status default-access` shows, or add --force",
			"cannot deny by default: known callers would be denied")
	case s.Truncated:
		return errcode.New(errcode.Conflict, "switch to allow and back to report to observe them again, or add --force",
			"cannot deny by default: there were too many callers to record")
	}
	return nil
}

// Collector returns the metrics of default access. It reports nothing while the status is unavailable, as
// on a standby in report or deny mode.
func (m *Manager) Collector() prometheus.Collector {
	c := &telemetry.Collector{}
	mode := c.Desc("fairlead_authz_default_access", "1 for the region's mode for services that list no callers: allow, report or deny.", "mode")
	unlisted := c.Desc("fairlead_authz_unlisted_pairs", "Pairs of caller and service that default deny rejects or, in report mode, would reject.")
	plaintext := c.Desc("fairlead_mtls_plaintext_services", "Services that accept plaintext although the region requires mutual TLS.")
	c.Scrape = func(out telemetry.Samples) {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		s, err := m.Status(ctx, "")
		if err != nil {
			return
		}
		pairs := 0
		for _, a := range s.Services {
			pairs += len(a.Callers)
		}
		out.Gauge(mode, 1, string(s.Mode))
		out.Gauge(unlisted, float64(pairs))
		if found, err := m.MTLS.Plaintext(ctx, ""); err == nil {
			sameService := func(a, b alert.Alert) bool { return a.Details["service"] == b.Details["service"] }
			out.Gauge(plaintext, float64(len(slices.CompactFunc(found, sameService))))
		}
	}
	return c
}
