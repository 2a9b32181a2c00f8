// Package static is the source of endpoints that an operator declares, such as VMs or a third party's API.
// It reports one list of endpoints per service.
package static

import (
	"cmp"
	"context"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/base/validate"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
)

// Source reports the static endpoints that services list.
type Source struct{}

func (Source) Name() registry.Source { return registry.Static }

// Traits declares that static endpoints are not probed: only outcomes determine their health.
func (Source) Traits() source.Traits { return source.Traits{OutcomesOnly: true} }

// Run reports the declared endpoints to the sink whenever they change, until ctx ends.
func (s Source) Run(ctx context.Context, sink source.Sink) {
	var read *source.Declarations
	var deleted []string // scopes that the previous tick emptied
	sink.Start(func(tick bool) {
		if !tick {
			return
		}
		for _, scope := range deleted {
			sink.Forget(scope)
		}
		if deleted = nil; read == sink.Declarations() {
			return
		}
		read = sink.Declarations()
		declared := instancesOf(read)
		for _, x := range sink.Instances() {
			if _, ok := declared[x.Scope]; !ok && !read.Unreadable[x.Scope] {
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

// instancesOf returns the declared endpoints by service.
func instancesOf(d *source.Declarations) map[string][]source.Instance {
	out := map[string][]source.Instance{}
	for name, sources := range d.Sources {
		for _, s := range sources.List {
			for _, e := range s.Endpoints {
				x := registry.Instance{ID: e.ID, Service: name, Address: e.Address, Zone: e.Zone, Listening: true}
				out[name] = append(out[name], source.Instance{Instance: x.WithGroup(s.Name)})
			}
		}
	}
	return out
}

// maxEndpoints limits the static endpoints of a service.
const maxEndpoints = 1000

// Prepare validates the static endpoints in next, and returns a copy in which they have IDs and no
// duplicates. Those that old has too keep their IDs, even in another source.
func Prepare(_ context.Context, old, next policy.Sources, _ bool) (policy.Sources, error) {
	ids, n := map[policy.Endpoint]string{}, 0
	for _, s := range old.List {
		for _, e := range s.Endpoints {
			ids[policy.Endpoint{Address: e.Address, Zone: e.Zone}] = e.ID
		}
	}
	next.List = slices.Clone(next.List)
	for i, s := range next.List {
		if n += len(s.Endpoints); n > maxEndpoints {
			return next, errcode.New(errcode.Invalid, "", "too many endpoints: %d exceeds the limit of %d", n, maxEndpoints)
		}
		next.List[i].Endpoints = nil
		for k, e := range s.Endpoints {
			if err := cmp.Or(checkEndpoint(e.Address), checkNotMetadata(e.Address)); err != nil {
				return next, err
			}
			if !slices.Contains(s.Endpoints[:k], e) {
				e.ID = cmp.Or(ids[e], ulid.Make().String())
				next.List[i].Endpoints = append(next.List[i].Endpoints, e)
			}
		}
	}
	return next, nil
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
