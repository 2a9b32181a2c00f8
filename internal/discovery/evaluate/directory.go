package evaluate

import (
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// directory holds the view that lists the region's services; see [view.DirectoryName].
type directory struct {
	published *view.Service
	counter   uint64 // of published
	entries   map[string]view.DirectoryEntry
	stale     map[string]bool // the services whose views have changed since
}

// PublishDirectory returns a new version of the directory, or nil if it is unchanged. It lists the services
// that have a view.
func (e *Evaluator) PublishDirectory() *view.Service {
	d := &e.directory
	changed := d.published == nil
	for name := range d.stale {
		old, listed := d.entries[name]
		if v := e.View(name); v == nil || v.Deleted {
			delete(d.entries, name)
			changed = changed || listed
		} else {
			d.entries[name] = directoryEntry(v)
			changed = changed || !listed || !viewdiff.EqualDirectoryEntries(old, d.entries[name])
		}
	}
	if clear(d.stale); !changed && d.published.Epoch == e.Epoch {
		return nil
	}
	v := &view.Service{Name: view.DirectoryName, Empty: true}
	v.Callers = []string{"agent/*"} // relays and gateways are exempt
	for _, name := range slices.Sorted(maps.Keys(d.entries)) {
		v.Directory = append(v.Directory, d.entries[name])
	}
	viewdiff.StoreDigest(v, nil)
	d.counter++
	v.Version, v.Epoch = e.Version, e.Epoch
	v.Version.Counter, d.published = d.counter, v
	return v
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
	return view.DirectoryEntry{Name: v.Name, Aliases: v.Aliases, Tags: slices.Compact(tags), Callers: v.Callers}
}
