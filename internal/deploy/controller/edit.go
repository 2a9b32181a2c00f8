package controller

import (
	"encoding/json"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/model/event"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// edit is a set of snapshots being replaced.
type edit struct {
	m      *mirror
	before map[string]*service.Snapshot // :: service name → as it was; never edited
	edited map[string]*service.Snapshot // :: service name → copy that may be edited
}

// editLocked begins an edit of what was before.
func (m *mirror) editLocked(before map[string]*service.Snapshot) *edit {
	return &edit{m: m, before: before, edited: map[string]*service.Snapshot{}}
}

// lastRoutes is the plan that was read last of a service's routes; nil is none.
func (e *edit) lastRoutes(name string) *routetable.Route {
	switch s := e.before[name]; {
	case s == nil:
		return nil
	case s.Routes.Exists():
		return &s.Routes.Value.Plan
	default:
		return s.LastRoutes
	}
}

func (e *edit) of(name string) *service.Snapshot {
	if s, ok := e.edited[name]; ok {
		return s
	}
	s := &service.Snapshot{Service: name}
	if old := e.m.services[name]; old != nil {
		*s = *old
		s.Revisions, s.Sagas = slices.Clone(old.Revisions), slices.Clone(old.Sagas)
		s.Events, s.Claims, s.Broken = slices.Clone(old.Events), slices.Clone(old.Claims), slices.Clone(old.Broken)
	}
	e.edited[name] = s
	return s
}

// read decodes a record whose key names no service, and notes it if it is corrupt.
func read[T any](e *edit, d store.Document) (service.Doc[T], bool) {
	var v T
	if err := json.Unmarshal(d.Body, &v); err != nil {
		e.m.odd[d.Key] = err.Error()
		return service.Doc[T]{}, false
	}
	return service.Doc[T]{Value: v, Version: d.Version}, true
}

func (e *edit) put(d store.Document) {
	if owner := state.OwnerOf(d.Key); owner != "" {
		s := e.of(owner)
		state.Decode(s, d, e.m.digestKey)
		if d.Kind == service.KindRoutes && !s.Routes.Exists() {
			s.LastRoutes = e.lastRoutes(owner)
		}
		return
	}
	switch d.Kind {
	case service.KindHostName:
		if v, ok := read[service.HostClaim](e, d); ok {
			state.Decode(e.of(v.Value.Service), d, e.m.digestKey)
			e.m.claims[d.Name] = v.Value.Service
		}
	case service.KindGateway:
		v, ok := read[service.Gateway](e, d)
		if !ok {
			v.Version = d.Version // a member of which nothing else is known may route by anything
		}
		v.Value.Name = d.Name
		e.m.gateways[d.Name] = v
	case service.KindRevoked:
		if host, ok := revokedHost(d.Key); ok {
			e.m.revokedHosts[host] = true
		}
	case service.KindHost:
		if v, ok := read[workload.Host](e, d); ok {
			e.m.hosts[d.Name] = v
		}
	}
}

// drop takes what stood under the key out of the edited snapshots.
func (e *edit) drop(k store.Key) {
	delete(e.m.odd, k)
	switch k.Kind {
	case service.KindHostName:
		if owner, ok := e.m.claims[k.Name]; ok {
			s := e.of(owner)
			s.Claims = slices.DeleteFunc(s.Claims, func(d service.Doc[string]) bool { return d.Value == k.Name })
			delete(e.m.claims, k.Name)
		}
		return
	case service.KindGateway:
		delete(e.m.gateways, k.Name)
		return
	case service.KindHost:
		delete(e.m.hosts, k.Name)
		return
	}
	if owner := state.OwnerOf(k); owner != "" {
		dropFrom(e.of(owner), k)
	}
}

func dropFrom(s *service.Snapshot, k store.Key) {
	s.Broken = slices.DeleteFunc(s.Broken, func(b service.Broken) bool { return b.Kind == k.Kind && b.Name == k.Name })
	switch k.Kind {
	case service.KindDesired:
		s.Desired, s.Intent = service.Doc[service.Desired]{}, ""
	case service.KindCatalog:
		s.Catalog = service.Doc[service.Catalog]{}
	case service.KindRoutes:
		s.Routes, s.LastRoutes = service.Doc[service.Routes]{}, nil
	case service.KindRevision:
		s.Revisions = slices.DeleteFunc(s.Revisions, func(d service.Doc[service.Revision]) bool { return d.Value.Name == k.Name })
	case service.KindSaga:
		s.Sagas = slices.DeleteFunc(s.Sagas, func(d service.Doc[saga.Record]) bool { return d.Value.ID == k.Name })
	case event.KindEvent:
		s.Events = slices.DeleteFunc(s.Events, func(d service.Doc[string]) bool { return d.Value == k.Name })
	}
}
