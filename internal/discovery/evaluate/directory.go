package evaluate

import (
	"maps"
	"slices"
	"sync"

	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// Directory builds the view that lists the region's services; see [view.DirectoryName]. The zero value is
// empty. It is safe for concurrent use.
type Directory struct {
	mu        sync.Mutex
	entries   map[string]view.DirectoryEntry
	changed   bool
	published *view.Service
}

// Set records a service's latest view, or nil if it has none.
func (d *Directory) Set(name string, v *view.Service) {
	var entry view.DirectoryEntry
	if v != nil && !v.Deleted {
		entry = directoryEntry(v)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.entries == nil {
		d.entries = map[string]view.DirectoryEntry{}
	}
	d.changed = d.changed || !viewdiff.EqualDirectoryEntries(d.entries[name], entry)
	if d.entries[name] = entry; entry.Name == "" {
		delete(d.entries, name)
	}
}

// Publish calls publish with a new version of the directory, unless it is unchanged. version is as in [Evaluator].
func (d *Directory) Publish(version view.Version, epoch view.Epoch, publish func(*view.Service)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.published != nil {
		if version.Counter = d.published.Version.Counter; !d.changed && d.published.Epoch == epoch {
			return
		}
	}
	v := &view.Service{Name: view.DirectoryName, Empty: true}
	v.Callers = []string{"agent/*"} // relays and gateways are exempt
	for _, name := range slices.Sorted(maps.Keys(d.entries)) {
		v.Directory = append(v.Directory, d.entries[name])
	}
	viewdiff.StoreDigest(v, nil)
	version.Counter++
	v.Version, v.Epoch = version, epoch
	d.published, d.changed = v, false
	publish(v)
}

func directoryEntry(v *view.Service) view.DirectoryEntry {
	tags, seen := slices.Clone(v.ConsulTags), map[view.EncodedMetadata]bool{"": true}
	for _, t := range v.Tags {
		tags = append(tags, t.Name)
	}
	for i := range v.Endpoints {
		if m := v.Endpoints[i].Metadata; m != "" && !seen[m] {
			tags, seen[m] = append(tags, m.Decode().Tags...), true
		}
	}
	slices.Sort(tags)
	return view.DirectoryEntry{
		Name: v.Name, Aliases: v.Aliases, Tags: slices.Compact(tags), Callers: v.Callers, Application: v.Application, Claimant: v.Claimant,
		CallerPaths: v.CallerPaths, CallersOnAllPaths: v.CallersOnAllPaths,
	}
}
