// Package ownership records which source owns each service name. A source claims the name in the
// commit that writes its first record of the service, and releases it with the last.
package ownership

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"

	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/store/records"
)

// Kind is the store kind of ownership records, which are named after the service.
const Kind = "owner"

// Sources of instances. Each service name belongs to at most one of them.
const (
	Host   = "host"
	Lease  = "lease"
	Static = "static"
)

// ErrTaken means that a service name already belongs to another source of instances.
var ErrTaken = errors.New("already exists")

// Record names the source of instances (Host, Lease or Static) that owns a service name.
type Record struct {
	Service string `json:"service"`
	Source  string `json:"source"`
}

// Owner returns which source (Host, Lease or Static) owns the service name, or "" if it is free.
func Owner(ctx context.Context, st store.Store, service string) (string, error) {
	r, _, _, err := records.Get[Record](ctx, st, Kind, service)
	return r.Source, err
}

// Claim returns the store write that reserves a service name for source (Host, Lease or Static), or
// an error wrapping ErrTaken. Commit it with the source's first record of the service. It conflicts
// with any concurrent claim or release.
func Claim(ctx context.Context, st store.Store, service, source string) (store.Write, error) {
	r, version, found, err := records.Get[Record](ctx, st, Kind, service)
	if err != nil {
		return store.Write{}, err
	}
	if found && r.Source != source {
		return store.Write{}, errcode.New(errcode.Invalid, "choose another name; to list the names in use, run: fairlead get",
			"%s %w as a %s service", service, ErrTaken, Adjective(r.Source))
	}
	body, err := json.Marshal(Record{Service: service, Source: source})
	return store.Write{Key: ownerKey(service), Expect: version, Body: body}, err
}

// Release returns the write that frees the name. The write is unconditional, so the owner must
// commit it together with a conditional deletion of its last record of the service.
func Release(service string) store.Write {
	return store.Write{Key: ownerKey(service), Unconditional: true, Delete: true}
}

// Adjective returns the word that messages use for a source's services, e.g. "deployed" for Host.
func Adjective(source string) string {
	return cmp.Or(map[string]string{Host: "deployed", Lease: "registered"}[source], source)
}

func ownerKey(service string) store.Key { return store.Key{Kind: Kind, Name: service} }
