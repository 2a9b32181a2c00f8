package registry

import (
	"cmp"
	"slices"
)

// index groups instances by a key, and then by ID. It holds no empty groups.
type index map[string]map[string]*Instance

func (ix index) add(key string, x *Instance) {
	if ix[key] == nil {
		ix[key] = map[string]*Instance{}
	}
	ix[key][x.ID] = x
}

func (ix index) remove(key, id string) {
	delete(ix[key], id)
	if len(ix[key]) == 0 {
		delete(ix, key)
	}
}

// sortedCopy returns copies of the instances, sorted by ID.
func sortedCopy(group map[string]*Instance) []Instance {
	out := make([]Instance, 0, len(group))
	for _, x := range group {
		out = append(out, *x)
	}
	slices.SortFunc(out, compareID)
	return out
}

func compareID(a, b Instance) int { return cmp.Compare(a.ID, b.ID) }
