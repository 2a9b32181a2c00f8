package cli

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/lease"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

func (p *fakeServer) Resume(lease.Registration) string { return "" }

func (p *fakeServer) CheckRegistration(lease.Registration) error { return nil }

// Register stores the instance and its ownership record, as the leader does.
func (p *fakeServer) Register(_ context.Context, r lease.Registration) (string, error) {
	id := "lease-of-" + r.Service
	return id, errors.Join(
		p.put(ownership.Kind.Name, r.Service, ownership.Record{Service: r.Service, Source: ownership.Lease}),
		p.put(history.KindInstance.Name, id, registry.Instance{ID: id, NumericID: 1, Service: r.Service, Source: registry.Lease, Scope: r.Registrant, Address: r.Address}))
}

func (p *fakeServer) ServiceOf(id string) string { return strings.TrimPrefix(id, "lease-of-") }

func (p *fakeServer) Renew(string, string, fleet.SelfReport) error { return nil }

func (p *fakeServer) Deregister(_, id string) error {
	return errors.Join(p.remove(ownership.Kind.Name, strings.TrimPrefix(id, "lease-of-")), p.remove(history.KindInstance.Name, id))
}

// awaitLease waits until the service has a lease or, if want is false, has none.
func (p *fakeServer) awaitLease(name string, want bool) error {
	for end := time.Now().Add(20 * time.Second); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
		var row registry.Instance
		if err := p.read(history.KindInstance.Name, "lease-of-"+name, &row); err != nil {
			return err
		}
		if (row.ID != "") == want {
			return nil
		}
	}
	return fmt.Errorf("timed out waiting for service %s to have registered = %v", name, want)
}
