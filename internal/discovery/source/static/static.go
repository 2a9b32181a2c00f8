// Package static is the source of endpoints that an operator declares, such as a third party's API.
// It reports one list of endpoints per service.
package static

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/base/validate"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// Kind holds the endpoints of static services, by name.
var Kind = kind.New[Service]("static")

// Service is the stored list of endpoints that an operator declared for a service.
type Service struct {
	Service   string     `json:"service"`
	Endpoints []Endpoint `json:"endpoints"`
}

// Endpoint is a declared address. It gets a new ID if it is removed and declared again.
type Endpoint struct {
	ID      string `json:"id"`
	Address string `json:"address"` // host:port, or a URL
	Zone    string `json:"zone,omitempty"`
}

// Source reports the static endpoints that operators have declared in the store.
type Source struct{ Tables table.Tables }

func (Source) Name() registry.Source { return registry.Static }

// Traits declares that static endpoints are not probed: only outcomes determine their health.
func (Source) Traits() source.Traits { return source.Traits{OutcomesOnly: true} }

// Run reports the declared endpoints to the sink whenever they change, until ctx ends.
func (s Source) Run(ctx context.Context, sink source.Sink) {
	var read *table.Snapshot
	var deleted []string // scopes that the previous tick emptied
	sink.Start(func(tick bool) {
		if !tick {
			return
		}
		for _, scope := range deleted {
			sink.Forget(scope)
		}
		deleted = nil
		snapshot := s.Tables.Snapshot()
		if !snapshot.ChangedSince(read, Kind) {
			read = snapshot
			return
		}
		declared, err := readEndpoints(snapshot)
		if err != nil {
			sink.ReportError(source.AllScopes, err)
			return
		}
		read = snapshot
		for _, x := range sink.Instances() {
			if _, ok := declared[x.Scope]; !ok {
				declared[x.Scope], deleted = nil, append(deleted, x.Scope)
			}
		}
		intended := func(registry.Instance) bool { return true }
		for name, instances := range declared {
			sink.SetListings(source.Listing{Scope: name, Instances: instances, ExitExpected: intended})
		}
	})
	<-ctx.Done()
}

// readEndpoints returns the declared endpoints by service.
func readEndpoints(s *table.Snapshot) (map[string][]source.Instance, error) {
	out := map[string][]source.Instance{}
	for r := range table.All(s, Kind, "") {
		if r.Err != nil {
			return nil, fmt.Errorf("cannot decode the endpoints of %s: %w", r.Name, r.Err)
		}
		for _, e := range r.Value.Endpoints {
			out[r.Name] = append(out[r.Name], source.Instance{Instance: registry.Instance{
				ID: e.ID, Service: r.Name, Address: e.Address, Zone: e.Zone, Listening: true,
			}})
		}
	}
	return out, nil
}

// maxEndpoints limits the size of a static service.
const maxEndpoints = 1000

// Declare replaces the endpoints of a static service; an empty list deletes the service. Unchanged
// endpoints keep their IDs.
func Declare(ctx context.Context, st store.Store, name string, endpoints []Endpoint) (Service, error) {
	next := Service{Service: name}
	if err := naming.CheckServiceName(name); err != nil {
		return next, err
	}
	var tx records.Tx
	err := ownership.Claim(ctx, st, &tx, name, ownership.Static)
	if err != nil {
		return next, err
	}
	if n := len(endpoints); n > maxEndpoints {
		return next, errcode.New(errcode.Invalid, "", "too many endpoints: %d exceeds the limit of %d", n, maxEndpoints)
	}
	old, version, found, err := records.Get(ctx, st, Kind, name)
	if err != nil {
		return next, err
	}
	for _, x := range endpoints {
		if err := cmp.Or(checkEndpoint(x.Address), checkNotMetadata(x.Address)); err != nil {
			return next, err
		}
		same := func(y Endpoint) bool { return x.Address == y.Address && x.Zone == y.Zone }
		if slices.ContainsFunc(next.Endpoints, same) {
			continue
		}
		if i := slices.IndexFunc(old.Endpoints, same); i >= 0 {
			x.ID = old.Endpoints[i].ID
		} else {
			x.ID = ulid.Make().String()
		}
		next.Endpoints = append(next.Endpoints, x)
	}
	switch {
	case slices.Equal(next.Endpoints, old.Endpoints):
		return next, nil
	case len(endpoints) > 0:
		records.Put(&tx, Kind, name, version, next)
	case found:
		disown, err := ownership.DropPolicyOwner(ctx, st, name)
		if err != nil {
			return next, err
		}
		tx = records.Tx{} // without the claim
		tx.Delete(Kind, name, version)
		tx.Add(disown...)
		tx.Add(ownership.Release(name), ownership.DeleteExport(name), ownership.DeleteOverrides(name))
	}
	return next, tx.Commit(ctx, st)
}

func checkEndpoint(address string) error {
	if u, err := url.Parse(address); err == nil && (u.Scheme == "http" || u.Scheme == "https") && u.Host != "" {
		return nil
	}
	if validate.Address(strings.ToLower(address)) == nil {
		return nil
	}
	return errcode.New(errcode.Invalid, "use HOST:PORT, or an http or https URL; omit any trailing dot, and write an IP address in its shortest form", "invalid endpoint %q", address)
}

// checkNotMetadata refuses an IP address to which gateways would not connect.
func checkNotMetadata(address string) error {
	if u, err := url.Parse(address); err == nil && u.Host != "" {
		address = u.Host
	}
	ip, _ := netip.ParseAddr((&url.URL{Host: address}).Hostname())
	return errcode.Wrap(errcode.Invalid, "use another endpoint", remote.Dialer{}.Check(netip.AddrPortFrom(ip, 0)))
}
