// Package static is the source of endpoints that an operator declares, such as a third party's API.
// Each service is a scope.
package static

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// Kind is the store kind of a Service, keyed by service name.
const Kind = "static"

// Service is the declaration of a service's endpoints.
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

// Source reads declarations from the store.
type Source struct {
	Store store.Store
	// Sequence returns a number that advances when a document of one of the kinds changes.
	Sequence func(kinds ...string) uint64
}

func (Source) Name() registry.Source { return registry.Static }

func (Source) Traits() source.Traits { return source.Traits{OutcomesOnly: true} }

func (s Source) Run(ctx context.Context, sink source.Sink) {
	var readAt uint64
	var deleted []string // scopes that the previous tick emptied
	sink.Start(func(tick bool) {
		if !tick {
			return
		}
		for _, scope := range deleted {
			sink.Forget(scope)
		}
		deleted = nil
		at := s.Sequence(Kind)
		if at == readAt && at != 0 {
			return
		}
		declared, err := s.read(ctx)
		if err != nil {
			sink.Fail(source.AllScopes, err)
			return
		}
		readAt = at
		for _, x := range sink.Instances() {
			if _, ok := declared[x.Scope]; !ok {
				declared[x.Scope], deleted = nil, append(deleted, x.Scope)
			}
		}
		intended := func(registry.Instance) bool { return true }
		for name, instances := range declared {
			sink.List(source.Listing{Scope: name, Instances: instances, Explains: intended})
		}
	})
	<-ctx.Done()
}

// read returns the declared endpoints by service.
func (s Source) read(ctx context.Context) (map[string][]source.Instance, error) {
	docs, _, err := s.Store.List(ctx, store.Query{Kind: Kind})
	if err != nil {
		return nil, err
	}
	out := map[string][]source.Instance{}
	for _, d := range docs {
		var x Service
		if err := json.Unmarshal(d.Body, &x); err != nil {
			return nil, fmt.Errorf("cannot decode %s: %w", d.Key, err)
		}
		for _, e := range x.Endpoints {
			out[d.Name] = append(out[d.Name], source.Instance{Instance: registry.Instance{
				ID: e.ID, Service: d.Name, Address: e.Address, Zone: e.Zone, Listening: true,
			}})
		}
	}
	return out, nil
}
