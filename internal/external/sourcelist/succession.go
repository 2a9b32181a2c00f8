package sourcelist

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
)

// succession says which of a service's next sources take over the instances of its present ones. Names do not
// tell: a source can be renamed or split, or keep its name and select other instances.
type succession []sourceLink

// sourceLink joins a present source to a next one. former is empty if the service names no sources.
type sourceLink struct {
	former, next string
	// replaced is set if the next source only edits the former's list of addresses, but keeps none of them.
	replaced bool
}

// succession compares the stored sources with the next ones. owner is the name's.
func (l *Lists) succession(old stored, next policy.Sources, owner string) (out succession) {
	present := old.sources.List
	if !old.sources.Declared() && owner == ownership.Host {
		present = []policy.Source{{Type: policy.DeployedSource}}
	}
	for _, x := range next.List {
		var selected []string
		if !slices.ContainsFunc(present, x.SameSelector) {
			selected = l.GroupsSelectedBy(old.service, x)
		}
		for _, name := range selected {
			out = append(out, sourceLink{former: name, next: x.Name})
		}
		for _, y := range present {
			bothStatic := x.Type == policy.StaticSource && y.Type == policy.StaticSource
			switch {
			case x.SameSelector(y), bothStatic && x.Overlaps(y, old.service):
				out = append(out, sourceLink{former: y.Name, next: x.Name})
			case bothStatic && x.Name == y.Name:
				out = append(out, sourceLink{former: y.Name, next: x.Name, replaced: true})
			}
		}
	}
	return out
}

// GroupsSelectedBy returns the present sources that have a registered or discovered instance which x would select.
func (l *Lists) GroupsSelectedBy(service string, x policy.Source) (groups []string) {
	if x.Type != policy.RegisteredSource {
		return l.Orchestrators.GroupsSelectedBy(service, x)
	}
	l.Discovery.VisitVerdicts(service, func(s *engine.InstanceStatus) {
		matches := x.Revision == "" || x.Revision == s.WithGroup("").Revision
		registered := s.Source == registry.Lease && !s.Gone
		if registered && matches && !slices.Contains(groups, s.Group) {
			groups = append(groups, s.Group)
		}
	})
	return groups
}

// heirsOf returns the next sources that have instances of the named present one.
func (s succession) heirsOf(former string) (names []string) {
	for _, link := range s {
		if link.former == former && !link.replaced {
			names = append(names, link.next)
		}
	}
	return names
}

// servedShares returns the shares of the next sources that send the requests where they go now. There are none
// if a source with traffic is dropped, or divided among several.
func (s succession) servedShares(old stored, next policy.Sources) (_ map[string]int, known bool) {
	served := old.sources.Percents()
	if !old.sources.Weighted { // the requests follow the instances
		for name, h := range old.health {
			served[name] = h.Healthy + h.Answering
		}
	}
	weights := map[string]int{}
	for name, weight := range withoutZeros(served) {
		heirs := s.heirsOf(name)
		if len(heirs) != 1 {
			return nil, false
		}
		weights[heirs[0]] += weight
	}
	return next.WithWeights(weights).DesiredPercents(), true
}

// replacesFallback reports whether a source that has no traffic, and would get some if the latest move were
// rolled back, will not have the instances that served.
func (s succession) replacesFallback(old stored) bool {
	for name := range withoutZeros(old.move.From) {
		if !old.sources.HasTraffic(name) && !slices.Contains(s.heirsOf(name), name) {
			return true
		}
	}
	return false
}
