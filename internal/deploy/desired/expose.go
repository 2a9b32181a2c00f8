package desired

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"strconv"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/deploy/exposure"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/view"
)

// Expose creates or replaces a service's exposure, and returns the sequence of that store commit. It sets
// the fields of e that identify the service and the author.
func (w *Writer) Expose(ctx context.Context, r Request, e policy.Exposure) (uint64, error) {
	return w.changeExposure(ctx, r, "expose", func(tx *records.Tx, s *service.Snapshot, ix *exposure.Index) (err error) {
		e.Service, e.By, e.External = r.Service, r.Author.By, !s.Deployed() || ix.ListsSources(r.Service)
		if e, err = exposure.Normalize(e); err != nil {
			return err
		}
		owner, version, _, err := records.Get(ctx, w.Store, ownership.Kind, r.Service)
		if err = cmp.Or(err, checkExposable(e, owner.Source, s, ix)); err != nil {
			return err
		}
		tx.RequireVersion(ownership.Kind, r.Service, version)
		if e.External {
			former, err := ownership.FormerOwner(ctx, w.Store, r.Service)
			if err != nil {
				return err
			}
			e.Source = cmp.Or(owner.Source, former)
		}
		if err := w.claimTCPPort(ctx, tx, e, ix.Exposure(r.Service).Value.TCPPort, r.Author); err != nil {
			return err
		}
		old := ix.Exposure(r.Service)
		records.Put(tx, policy.KindExposure, r.Service, old.Version, e)
		return w.setExposedHostNames(ctx, tx, r, old, e.HostNames)
	})
}

// Unexpose deletes a service's exposure, and returns the sequence of that store commit.
func (w *Writer) Unexpose(ctx context.Context, r Request) (uint64, error) {
	return w.changeExposure(ctx, r, "unexpose", func(tx *records.Tx, s *service.Snapshot, ix *exposure.Index) error {
		old, before := ix.Exposure(r.Service), ix.Access(s)
		if !old.Exists() {
			return nil
		}
		ix.Delete(policy.KindExposure.Name, r.Service)
		if ix.Access(s).Visibility < before.Visibility {
			return errcode.New(errcode.Invalid, "if that is intended, first run: fairlead expose "+r.Service+" --visibility public",
				"removing the exposure would make service %s reachable on more listeners", r.Service)
		}
		tx.Delete(policy.KindExposure, r.Service, old.Version)
		return w.setExposedHostNames(ctx, tx, r, old, nil)
	})
}

// changeExposure commits the writes that stage derives from the service's records, unless the service
// is deployed or deleted meanwhile. action names the change in a deployed service's event log.
func (w *Writer) changeExposure(
	ctx context.Context, r Request, action string, stage func(*records.Tx, *service.Snapshot, *exposure.Index) error,
) (sequence uint64, err error) {
	if err := naming.CheckServiceName(r.Service); err != nil {
		return 0, err
	}
	err = retryOnConflict(func() error {
		s, ix, err := w.State.AccessRecords(ctx, r.Service)
		if err != nil {
			return err
		}
		if s.Desired.Value.Deleted {
			return errcode.New(errcode.Conflict, "", "service %s is being deleted", r.Service)
		}
		if err := s.Desired.Value.RequirePort("port to expose"); err != nil {
			return err
		}
		var tx records.Tx
		tx.RequireVersion(service.KindDesired, r.Service, s.Desired.Version)
		if err := stage(&tx, s, ix); err != nil {
			return err
		}
		if s.Desired.Exists() {
			addEvent(&tx, alert.Event{Service: r.Service, At: r.Author.At, Generation: s.Desired.Value.Generation}.
				WithAlert(alert.New("ExposureChanged", "{change} requested by {by}", action, cmp.Or(r.Author.By, "unknown"))))
		}
		err = tx.Commit(ctx, w.Store)
		sequence = tx.Sequence
		return err
	})
	return sequence, err
}

// checkExposable returns an error if e cannot have its effect.
func checkExposable(e policy.Exposure, owner string, s *service.Snapshot, ix *exposure.Index) error {
	switch tcp := ix.Access(s).Reason == exposure.ReasonTCP; {
	case owner == ownership.Job:
		return errcode.New(errcode.Invalid, "", "cannot expose %s: a job has no port", e.Service)
	case tcp && e.TCPPort == 0 && !(e.External && e.ClusterLocal): // that gives gateways a route for failover
		return errcode.New(errcode.Invalid, "add --tcp-port PORT, or connect from your machine with: fairlead port-forward "+e.Service+" LOCAL_PORT",
			"cannot expose %s without exposure.tcpPort: its protocol is tcp", e.Service)
	case !tcp && e.TCPPort != 0 && s.Desired.Value.Template.Protocol != view.TCP:
		return errcode.New(errcode.Invalid, "use --tcp-port 0, or first set the protocol in the service's deployment or policy",
			"cannot expose %s with exposure.tcpPort: its protocol is not tcp", e.Service)
	case s.Desired.Value.ClusterLocal && !e.ClusterLocal:
		return errcode.New(errcode.Invalid,
			"add --visibility cluster-local, or first run: fairlead deploy "+e.Service+" --visibility public",
			"cannot expose %s on public listeners: it is deployed as cluster-local", e.Service)
	}
	return nil
}

// claimTCPPort takes e's TCP port, if it has one, unless another service does. oldPort is the service's current one.
func (w *Writer) claimTCPPort(ctx context.Context, tx *records.Tx, e policy.Exposure, oldPort int, by service.Author) error {
	if e.TCPPort == 0 {
		return nil
	}
	port := strconv.Itoa(e.TCPPort)
	// The holder is not named, because it may be outside the caller's scope.
	taken := errcode.New(errcode.Invalid, "choose another port", "invalid exposure.tcpPort: another service has port %s", port).
		WithReason("TCPPortTaken")
	reservations, err := w.State.Reservations(ctx)
	if err != nil {
		return err
	}
	for _, r := range reservations {
		if _, reserved := r.Addresses[":"+port]; !reserved || r.Holder == e.Service || e.TCPPort == oldPort {
			continue
		}
		if w.State.GatewayWithOrphanedRoute(r.Holder) != "" {
			return taken
		} else if by.Tenant != "" { // an unscoped user may take a port that is merely reserved
			return errcode.New(errcode.Invalid, "ask an administrator to add it",
				"invalid exposure.tcpPort: port %s is reserved for another service", port).WithReason("TCPPortTaken")
		}
	}
	holder, version, _, err := records.Get(ctx, w.Store, policy.KindTCPPort, port)
	if err == nil && holder != "" && holder != e.Service {
		var other policy.Exposure
		if other, _, _, err = records.Get(ctx, w.Store, policy.KindExposure, holder); other.TCPPort == e.TCPPort {
			return taken
		}
	}
	if by.Tenant != "" && e.TCPPort != oldPort {
		if err := w.State.CheckNewAddress(ctx, "TCP port "+port); err != nil {
			return err
		}
	}
	records.Put(tx, policy.KindTCPPort, port, version, e.Service)
	return records.IgnoreCorrupt(err)
}

// setExposedHostNames claims hosts for a service's exposure, and releases the other claims of old.
func (w *Writer) setExposedHostNames(ctx context.Context, tx *records.Tx, r Request, old service.Doc[policy.Exposure], hosts []string) error {
	isOwn := func(claim service.HostNameClaim) bool { return claim.Service == r.Service && claim.Exposed }
	for _, host := range hosts {
		claim, version, found, err := records.Get(ctx, w.Store, service.KindHostName, host)
		if found && !isOwn(claim) {
			err = w.checkOwnerDeleted(ctx, claim, host, tx)
		}
		if err != nil {
			return err
		}
		if !isOwn(claim) {
			claim = service.HostNameClaim{Service: r.Service, Exposed: true, Tenant: r.Author.Tenant}
		}
		records.Put(tx, service.KindHostName, host, version, claim)
	}
	prefixes := old.Value.HostNames
	if old.Exists() && old.Value.Service == "" { // corrupt, so any claim may be its own
		prefixes = []string{""}
	}
	released := map[string]bool{}
	for _, prefix := range prefixes {
		docs, _, err := w.Store.List(ctx, store.Query{Kind: service.KindHostName.Name, Prefix: prefix})
		if err != nil {
			return err
		}
		for _, d := range docs {
			var claim service.HostNameClaim
			if json.Unmarshal(d.Body, &claim) == nil && isOwn(claim) && !slices.Contains(hosts, d.Name) && !released[d.Name] {
				released[d.Name] = true
				tx.DeleteDocument(d)
			}
		}
	}
	return nil
}
