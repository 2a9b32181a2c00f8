package history

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/store"
)

// Index lists the verdict changes that are in the store. The zero value is empty. It is safe for concurrent use.
type Index struct {
	mu       sync.Mutex
	services map[string][]recordRef // oldest first
}

// recordRef identifies one of a service's stored verdict changes.
type recordRef struct {
	tick      int64
	unixNano  int64 // Record.At
	numericID uint32
}

func (r recordRef) key(service string) store.Key {
	return store.Key{Kind: KindTransition.Name, Name: fmt.Sprintf("%s.%012d.%d", service, r.tick, r.numericID)}
}

// parseKey reverses [recordRef.key]. It returns the zero values for another kind of key.
func parseKey(key store.Key) (service string, r recordRef) {
	parts := strings.Split(key.Name, ".")
	if n := len(parts); n >= 3 && key.Kind == KindTransition.Name {
		id, _ := strconv.ParseUint(parts[n-1], 10, 32) // a corrupt name matches no entry
		r.tick, _ = strconv.ParseInt(parts[n-2], 10, 64)
		service, r.numericID = strings.Join(parts[:n-2], "."), uint32(id)
	}
	return service, r
}

func compareRefs(a, b recordRef) int {
	return cmp.Or(cmp.Compare(a.tick, b.tick), cmp.Compare(a.numericID, b.numericID))
}

// Add adds a stored record, and reports whether it is new.
func (ix *Index) Add(x *Record) bool {
	ix.mu.Lock()
	defer ix.mu.Unlock()
	r, list := recordRef{x.Tick, x.At.UnixNano(), x.Registration.NumericID}, ix.services[x.Service]
	i, found := slices.BinarySearchFunc(list, r, compareRefs)
	if ix.services == nil {
		ix.services = map[string][]recordRef{}
	}
	if !found {
		ix.services[x.Service] = slices.Insert(list, i, r)
	}
	return !found
}

// Remove forgets the record with the given key. It returns the record's tick and numeric instance ID.
func (ix *Index) Remove(key store.Key) (tick int64, numericID uint32) {
	service, r := parseKey(key)
	ix.mu.Lock()
	defer ix.mu.Unlock()
	if i, found := slices.BinarySearchFunc(ix.services[service], r, compareRefs); found {
		if ix.services[service] = slices.Delete(ix.services[service], i, i+1); len(ix.services[service]) == 0 {
			delete(ix.services, service)
		}
	}
	return r.tick, r.numericID
}

// ChangedAt returns the time of the last stored verdict change of a service's instances, by numeric ID.
func (ix *Index) ChangedAt(service string) map[uint32]time.Time {
	list := ix.list(service)
	out := make(map[uint32]time.Time, len(list))
	for _, r := range list {
		out[r.numericID] = time.Unix(0, r.unixNano).UTC()
	}
	return out
}

// Len returns the number of records.
func (ix *Index) Len() (n int) {
	ix.mu.Lock()
	defer ix.mu.Unlock()
	for _, list := range ix.services {
		n += len(list)
	}
	return n
}

func (ix *Index) list(service string) []recordRef {
	ix.mu.Lock()
	defer ix.mu.Unlock()
	return slices.Clone(ix.services[service])
}

func (ix *Index) serviceNames() []string {
	ix.mu.Lock()
	defer ix.mu.Unlock()
	return slices.Collect(maps.Keys(ix.services))
}

// keys returns the keys of a service's records, oldest first.
func (ix *Index) keys(service string) (keys []store.Key) {
	for _, r := range ix.list(service) {
		keys = append(keys, r.key(service))
	}
	return keys
}

// archivable returns the keys of a service's records that are too old, or beyond the newest limit. It excludes each
// registered instance's last record, from which a new leader resumes.
func (ix *Index) archivable(service string, limit int, nowTick int64, registered func(string) map[uint32]bool) (excess []store.Key) {
	list := ix.list(service)
	n, old := 0, false
	if len(list) > limit+MaxExcessTransitions {
		n = len(list) - limit
	} else if len(list) == 0 || nowTick-list[0].tick <= ArchiveTriggerAgeSeconds {
		return nil
	}
	last := make(map[uint32]int, len(list)) // index by numeric ID
	for i, r := range list {
		last[r.numericID] = i
	}
	isRegistered := registered(service)
	if isRegistered == nil { // the term has ended
		return nil
	}
	for i, r := range list {
		needed := last[r.numericID] == i && isRegistered[r.numericID]
		if !needed && (i < n || nowTick-r.tick > ArchiveBatchAgeSeconds) {
			excess, old = append(excess, r.key(service)), old || nowTick-r.tick > ArchiveTriggerAgeSeconds
		}
	}
	if len(excess) < minArchivedTransitions && !old { // a large service would get a tiny file in every round
		return nil
	}
	return excess
}
