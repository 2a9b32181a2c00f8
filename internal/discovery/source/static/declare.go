package static

import (
	"context"
	"net/url"
	"slices"
	"strings"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/model/naming"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/ownership"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/store/records"
	"github.com/fairlead-platform/fairlead/internal/platform/validate"
)

// maxEndpoints limits the size of a static service.
const maxEndpoints = 1000

// Declare replaces the endpoints of a static service; an empty list deletes the service. Unchanged
// endpoints keep their IDs.
func Declare(ctx context.Context, st store.Store, name string, endpoints []Endpoint) (Service, error) {
	next := Service{Service: name}
	if err := naming.CheckServiceName(name); err != nil {
		return next, err
	}
	claim, err := ownership.Claim(ctx, st, name, ownership.Static)
	if err != nil {
		return next, err
	}
	if n := len(endpoints); n > maxEndpoints {
		return next, errcode.New(errcode.Invalid, "", "too many endpoints: %d exceeds the limit of %d", n, maxEndpoints)
	}
	old, version, found, err := records.Get[Service](ctx, st, Kind, name)
	if err != nil {
		return next, err
	}
	for _, x := range endpoints {
		if err := checkEndpoint(x.Address); err != nil {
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
	var tx records.Tx
	switch {
	case len(endpoints) > 0:
		tx.Put(Kind, name, version, next)
		tx.Add(claim)
	case found:
		tx.Delete(Kind, name, version)
		tx.Add(ownership.Release(name))
	default:
		return next, errcode.New(errcode.NotFound, "specify at least one endpoint to create it", "static service %s does not exist", name)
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
	return errcode.New(errcode.Invalid, "use HOST:PORT, or an http or https URL", "invalid endpoint %q", address)
}
