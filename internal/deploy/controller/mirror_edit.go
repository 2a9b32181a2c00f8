package controller

import (
	"encoding/json"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/event"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// edit is a pending update of the mirror. It copies each service's snapshot before changing it.
type edit struct {
	m      *mirror
	before map[string]*service.Snapshot // by service; read-only
	edited map[string]*service.Snapshot // by service; mutable copies
}

// lastRoutes returns the service's last readable route from before the edit, or nil.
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

func (e *edit) mutableSnapshot(name string) *service.Snapshot {
	if s, ok := e.edited[name]; ok {
		return s
	}
	s := &service.Snapshot{Service: name}
	if old := e.m.services[name]; old != nil {
		*s = *old
		s.Revisions, s.Sagas = slices.Clone(old.Revisions), slices.Clone(old.Sagas)
		s.Events, s.Claims, s.Corrupt = slices.Clone(old.Events), slices.Clone(old.Claims), slices.Clone(old.Corrupt)
	}
	e.edited[name] = s
	return s
}

// decodeRecord decodes a cluster-wide record. On failure it notes the error and returns false.
func decodeRecord[T any](e *edit, d store.Document) (service.Doc[T], bool) {
	var v T
	if err := json.Unmarshal(d.Body, &v); err != nil {
		e.m.corrupt[d.Key] = err.Error()
		return service.Doc[T]{}, false
	}
	return service.Doc[T]{Value: v, Version: d.Version}, true
}

// put decodes a store record and adds it to the mirror.
func (e *edit) put(d store.Document) {
	if owner := state.OwnerOf(d.Key); owner != "" {
		s := e.mutableSnapshot(owner)
		state.Decode(s, d, e.m.digestKey)
		if d.Kind == service.KindRoutes && !s.Routes.Exists() {
			s.LastRoutes = e.lastRoutes(owner)
		}
		return
	}
	switch d.Kind {
	case service.KindHostName:
		if v, ok := decodeRecord[service.HostClaim](e, d); ok {
			state.Decode(e.mutableSnapshot(v.Value.Service), d, e.m.digestKey)
			e.m.claims[d.Name] = v.Value.Service
		}
	case service.KindGateway:
		v, ok := decodeRecord[service.Gateway](e, d)
		if !ok {
			v.Version = d.Version // keep the member, and assume that it may use any route table
		}
		v.Value.Name = d.Name
		e.m.gateways[d.Name] = v
	case service.KindRevoked:
		if host, ok := revokedHost(d.Key); ok {
			e.m.revokedHosts[host] = true
		}
	case service.KindHost:
		if v, ok := decodeRecord[fleet.Host](e, d); ok {
			e.m.hosts[d.Name] = v
		}
	}
}

func (e *edit) drop(k store.Key) {
	delete(e.m.corrupt, k)
	switch k.Kind {
	case service.KindHostName:
		if owner, ok := e.m.claims[k.Name]; ok {
			s := e.mutableSnapshot(owner)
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
		removeRecord(e.mutableSnapshot(owner), k)
	}
}

func removeRecord(s *service.Snapshot, k store.Key) {
	s.Corrupt = slices.DeleteFunc(s.Corrupt, func(b service.CorruptRecord) bool { return b.Kind == k.Kind && b.Name == k.Name })
	switch k.Kind {
	case service.KindDesired:
		s.Desired, s.DesiredDigest = service.Doc[service.Desired]{}, ""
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
