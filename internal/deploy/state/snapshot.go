package state

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// Snapshot returns a service's records and the state of the cluster. Unless ctx has a snapshot of the
// tables, it rereads up to twice if the store changes meanwhile, so a dependent write must still check
// record versions.
func (rd *Reader) Snapshot(ctx context.Context, name string) (*service.Snapshot, *service.ClusterState, error) {
	for attempt := 1; ; attempt++ {
		s, first, last, err := rd.readRecords(ctx, name)
		if err != nil {
			return nil, nil, err
		} else if first != last && attempt < 3 {
			continue
		}
		cs, err := rd.ClusterState(ctx)
		if err == nil {
			cs.Sequence = max(cs.Sequence, last)
		}
		return s, cs, err
	}
}

// readRecords returns a service's records and the store's sequence at the first and last reads.
func (rd *Reader) readRecords(ctx context.Context, name string) (_ *service.Snapshot, first, last uint64, _ error) {
	s := &service.Snapshot{Service: name}
	for _, q := range []store.Query{
		{Kind: service.KindSaga.Name, Prefix: name + "."},
		{Kind: service.KindRevision.Name, Prefix: name + "-"},
		// An exact match sorts first.
		{Kind: service.KindDesired.Name, Prefix: name, Limit: 1},
		{Kind: service.KindCatalog.Name, Prefix: name, Limit: 1},
		{Kind: service.KindRoutes.Name, Prefix: name, Limit: 1},
	} {
		docs, sequence, err := rd.Store.List(ctx, q)
		if err != nil {
			return nil, 0, 0, err
		}
		first, last = cmp.Or(first, sequence), sequence
		for _, d := range docs {
			if OwnerOf(d.Key) == name {
				Decode(s, d, rd.Store.Incarnation())
			}
		}
	}
	return s, first, last, nil
}

// OwnerOf returns the service that a record belongs to, or "" if its key does not name one.
func OwnerOf(k store.Key) string {
	switch k.Kind {
	case service.KindDesired.Name, service.KindCatalog.Name, service.KindRoutes.Name:
		return k.Name
	case service.KindSaga.Name, alert.KindEvent.Name:
		return saga.OwnerOf(k.Name)
	case service.KindRevision.Name:
		if i := strings.LastIndexByte(k.Name, '-'); i > 0 {
			return k.Name[:i]
		}
		return k.Name
	}
	return ""
}

// Decode parses the stored record d into s, which must not be shared yet. A corrupt record goes to
// s.Corrupt instead. digestKey is the key with which the desired revision's settings are hashed.
func Decode(s *service.Snapshot, d store.Document, digestKey string) {
	switch d.Kind {
	case service.KindDesired.Name:
		if v, ok := decode[service.Desired](d, &s.Corrupt); ok {
			s.Desired, s.DesiredDigest = v, v.Value.Template.Digest(digestKey)
		}
	case service.KindCatalog.Name:
		s.Catalog, _ = decode[service.Catalog](d, &s.Corrupt)
	case service.KindRoutes.Name:
		s.Routes, _ = decode[service.Routes](d, &s.Corrupt)
	case service.KindRevision.Name:
		if v, ok := decode[service.Revision](d, &s.Corrupt); ok {
			s.Revisions = insertSorted(s.Revisions, v, func(r service.Revision) int32 { return r.Number })
		}
	case service.KindSaga.Name:
		if v, ok := decode[saga.Record](d, &s.Corrupt); ok {
			s.Sagas = insertSorted(s.Sagas, v, func(r saga.Record) string { return r.ID })
		}
	case alert.KindEvent.Name:
		s.Events = insertName(s.Events, d)
	case service.KindHostName.Name:
		s.Claims = insertName(s.Claims, d)
	}
}

// decode parses a stored record. If that fails, it appends the record to corrupt and returns false.
func decode[T any](d store.Document, corrupt *[]service.CorruptRecord) (service.Doc[T], bool) {
	doc := service.Doc[T]{Version: d.Version}
	if err := json.Unmarshal(d.Body, &doc.Value); err != nil {
		*corrupt = append(*corrupt,
			service.CorruptRecord{Kind: d.Kind, Name: d.Name, Version: d.Version, Problem: err.Error()})
		return service.Doc[T]{}, false
	}
	return doc, true
}

// insertName adds the name and version of d to a list sorted by name.
func insertName(list []service.Doc[string], d store.Document) []service.Doc[string] {
	doc := service.Doc[string]{Value: d.Name, Version: d.Version}
	return insertSorted(list, doc, func(name string) string { return name })
}

// insertSorted adds v to a list sorted by key, replacing an element with the same key.
func insertSorted[T any, K cmp.Ordered](list []service.Doc[T], v service.Doc[T], key func(T) K) []service.Doc[T] {
	i, found := slices.BinarySearchFunc(list, key(v.Value), func(d service.Doc[T], k K) int {
		return cmp.Compare(key(d.Value), k)
	})
	if found {
		list[i] = v
		return list
	}
	return slices.Insert(list, i, v)
}
