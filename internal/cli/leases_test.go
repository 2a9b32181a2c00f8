package cli

import (
	"context"
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/lease"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

// Admits refuses what the script has deployed.
func (p *plane) Admits(r lease.Registration) error {
	var d service.Desired
	if err := p.read(service.KindDesired, r.Service, &d); err != nil || d.Service == "" {
		return err
	}
	return errcode.New(errcode.Invalid, "what a source watches is not registered by hand", "service %s is deployed here: source host is the authority on it", r.Service)
}

// Register enters the row, as the leader does.
func (p *plane) Register(_ context.Context, r lease.Registration) (string, error) {
	id := "lease-of-" + r.Service
	return id, p.put(engine.KindInstance, id, registry.Instance{ID: id, Handle: 1, Service: r.Service, Source: registry.Lease, Scope: r.By, Address: r.Address})
}

func (p *plane) Renew(string, string, workload.Word) error { return nil }

func (p *plane) Deregister(_, id string) error { return p.erase(engine.KindInstance, id) }

// awaitLease waits until a service has a lease, or none.
func (p *plane) awaitLease(name string, want bool) error {
	for end := time.Now().Add(20 * time.Second); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
		var row registry.Instance
		if err := p.read(engine.KindInstance, "lease-of-"+name, &row); err != nil {
			return err
		}
		if (row.ID != "") == want {
			return nil
		}
	}
	return fmt.Errorf("a lease of %s: never %v", name, want)
}
