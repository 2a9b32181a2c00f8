package controller

import (
	"encoding/json"
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// cacheUpdate is an update of the storeCache in progress. It copies each service's snapshot before
// changing it, because readers may still hold the original.
type cacheUpdate struct {
	cache    *storeCache
	original map[string]*service.Snapshot // by service; read-only
	edited   map[string]*service.Snapshot // by service; mutable copies
	affinity []string                     // services whose session affinity may have changed
}

// applyChange adds one change of a commit.
func (u *cacheUpdate) applyChange(change store.Change) {
	sc := u.cache
	switch change.Kind {
	case rules.Kind.Name:
		u.applyRules(change)
		return
	case policy.Kind.Name:
		u.affinity = append(u.affinity, change.Name)
	}
	sc.staleRoutes.addRecord(change.Key)
	if change.Deleted || change.Kind != job.KindRun.Name { // a run's memory must not appear free meanwhile
		u.removeDocument(change.Key)
	}
	if !change.Deleted {
		u.addDocument(change.Document)
	}
}

func (u *cacheUpdate) applyRules(change store.Change) {
	sets, stale := u.cache.rules, &u.cache.staleRoutes
	u.affinity = append(u.affinity, sets.sticky[change.Name]...)
	if change.Deleted {
		sets.remove(change.Name, stale)
	} else {
		sets.put(change.Document, stale)
	}
	u.affinity = append(u.affinity, sets.sticky[change.Name]...)
}

// previousRoute returns the last route of the service that was decoded successfully before this
// update, or nil if there is none.
func (u *cacheUpdate) previousRoute(serviceName string) *routing.Route {
	switch s := u.original[serviceName]; {
	case s == nil:
		return nil
	case s.Routes.Exists():
		return &s.Routes.Value.Current
	default:
		return s.LastRoutes
	}
}

func (u *cacheUpdate) mutableSnapshot(serviceName string) *service.Snapshot {
	if s, ok := u.edited[serviceName]; ok {
		return s
	}
	s := &service.Snapshot{Service: serviceName}
	if old := u.cache.services[serviceName]; old != nil {
		*s = *old
		s.Revisions, s.Sagas = slices.Clone(old.Revisions), slices.Clone(old.Sagas)
		s.Events, s.Claims, s.Corrupt = slices.Clone(old.Events), slices.Clone(old.Claims), slices.Clone(old.Corrupt)
	}
	u.edited[serviceName] = s
	return s
}

// placementEdits returns the edited snapshots, except those in which only the history has changed.
func (u *cacheUpdate) placementEdits() map[string]*service.Snapshot {
	out := maps.Clone(u.edited)
	maps.DeleteFunc(out, func(name string, after *service.Snapshot) bool {
		before := u.original[name]
		return before != nil && len(before.Corrupt)+len(after.Corrupt) == 0 && before.Desired.Version == after.Desired.Version &&
			before.Catalog.Version == after.Catalog.Version && before.Routes.Version == after.Routes.Version &&
			slices.EqualFunc(before.Revisions, after.Revisions, func(a, b service.Doc[service.Revision]) bool { return a.Version == b.Version })
	})
	return out
}

// setRun records the placement of a run's workers. The zero Revision means that it has none.
func (u *cacheUpdate) setRun(recordName string, workers service.Revision) {
	u.cache.usage.replaceRun(u.cache.jobRuns[recordName], workers)
	if u.cache.jobRuns[recordName] = workers; len(workers.Slots)+len(workers.Leaving) == 0 {
		delete(u.cache.jobRuns, recordName)
	}
}

// addDocument decodes a store record and adds it to the cache.
func (u *cacheUpdate) addDocument(d store.Document) {
	u.cache.access.Put(d.Kind, d.Name, d.Version, d.Body)
	if owner := state.OwnerOf(d.Key); owner != "" {
		s := u.mutableSnapshot(owner)
		state.Decode(s, d, u.cache.digestKey)
		if d.Kind == service.KindRoutes.Name && !s.Routes.Exists() {
			s.LastRoutes = u.previousRoute(owner)
		}
		return
	}
	switch d.Kind {
	case service.KindHostName.Name:
		if v := docOf(u.cache.tables.Load(), service.KindHostName, d.Name); v.Exists() && !v.Value.Exposed {
			state.Decode(u.mutableSnapshot(v.Value.Service), d, u.cache.digestKey)
			u.cache.claims[d.Name] = v.Value.Service
		}
	case job.KindJob.Name:
		u.cache.applications.putJob(d)
	case job.KindRun.Name:
		var r job.Run // the job controller reports one that is corrupt
		if json.Unmarshal(d.Body, &r) == nil && len(r.Workers.Slots)+len(r.Workers.Leaving) > 0 {
			u.setRun(d.Name, r.Revision())
		} else {
			u.setRun(d.Name, service.Revision{})
		}
	case identity.KindRevocation.Name:
		if host, ok := revokedHost(d.Key); ok {
			u.cache.revokedHosts[host] = true
		}
	case service.KindHost.Name:
		if u.cache.hostRecord(d.Name).Value.Retired {
			u.cache.retiredHosts[d.Name] = true
		}
	}
}

func (u *cacheUpdate) removeDocument(k store.Key) {
	u.cache.access.Delete(k.Kind, k.Name)
	switch k.Kind {
	case service.KindHostName.Name:
		if owner, ok := u.cache.claims[k.Name]; ok {
			s := u.mutableSnapshot(owner)
			s.Claims = slices.DeleteFunc(s.Claims, func(d service.Doc[string]) bool { return d.Value == k.Name })
			delete(u.cache.claims, k.Name)
		}
	case job.KindJob.Name:
		u.cache.applications.removeJob(k.Name)
	case job.KindRun.Name:
		u.setRun(k.Name, service.Revision{})
	case service.KindHost.Name:
		delete(u.cache.retiredHosts, k.Name)
	default:
		if owner := state.OwnerOf(k); owner != "" {
			removeFromSnapshot(u.mutableSnapshot(owner), k)
		}
	}
}

func removeFromSnapshot(s *service.Snapshot, k store.Key) {
	s.Corrupt = slices.DeleteFunc(s.Corrupt, func(b service.CorruptRecord) bool { return b.Kind == k.Kind && b.Name == k.Name })
	switch k.Kind {
	case service.KindDesired.Name:
		s.Desired, s.DesiredDigest = service.Doc[service.Desired]{}, ""
	case service.KindCatalog.Name:
		s.Catalog = service.Doc[service.Catalog]{}
	case service.KindRoutes.Name:
		s.Routes, s.LastRoutes = service.Doc[service.Routes]{}, nil
	case service.KindRevision.Name:
		s.Revisions = slices.DeleteFunc(s.Revisions, func(d service.Doc[service.Revision]) bool { return d.Value.Name == k.Name })
	case service.KindSaga.Name:
		s.Sagas = slices.DeleteFunc(s.Sagas, func(d service.Doc[saga.Record]) bool { return d.Value.ID == k.Name })
	case alert.KindEvent.Name:
		s.Events = slices.DeleteFunc(s.Events, func(d service.Doc[string]) bool { return d.Value == k.Name })
	}
}
