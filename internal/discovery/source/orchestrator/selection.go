package orchestrator

import (
	"cmp"
	"errors"
	"reflect"
	"slices"
	"strconv"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/view"
)

// Selection is what a service wants from one provider.
type Selection struct {
	// Sources has those of its listed sources that refer to the provider, without weights and tags. A
	// service that lists none has one zero source, which selects what is annotated with its name.
	Sources []policy.Source
	Ports   []view.Port
}

// Selections holds the selections of the services that list sources or ports, by name. It is immutable.
type Selections map[string]Selection

var implicitSources = []policy.Source{{}}

// Of returns the selection of any service.
func (s Selections) Of(service string) Selection {
	if selection, ok := s[service]; ok {
		return selection
	}
	return Selection{Sources: implicitSources}
}

// selectionsOf returns what the services want from the named source.
func selectionsOf(d *source.Declarations, name string) Selections {
	out := Selections{}
	for service, p := range d.Policies {
		if len(p.Ports) > 0 {
			out[service] = Selection{Sources: implicitSources, Ports: p.Ports}
		}
	}
	for service, listed := range d.Sources {
		selection := Selection{Ports: d.Policies[service].Ports}
		for _, x := range listed.List {
			if x.Weight, x.Percent, x.Tag = 0, 0, ""; x.Orchestrator == name {
				selection.Sources = append(selection.Sources, x)
			}
		}
		if listed.Declared() {
			out[service] = selection
		}
	}
	return out
}

// Has reports whether the selection has a source with the given name.
func (s Selection) Has(name string) bool {
	return slices.ContainsFunc(s.Sources, func(x policy.Source) bool { return x.Name == name })
}

// isWithin reports whether s has no source that other lacks. The others were then removed, not renamed.
func (s Selection) isWithin(other Selection) bool {
	return !slices.ContainsFunc(s.Sources, func(x policy.Source) bool { return !other.Has(x.Name) })
}

// nameOf returns the present name of an earlier source, or its old name if no source has its selector.
func (s Selection) nameOf(x policy.Source) string {
	if y, found := (policy.Sources{List: s.Sources}).Find(x.SameSelector); found {
		return y.Name
	}
	return x.Name
}

// covers reports whether x may use a namespace, given those that are bound to the name.
func covers(x policy.Source, bound []string, namespace string) bool {
	return namespace == "" || namespace == x.Namespace || x.Namespace == "" && slices.Contains(bound, namespace)
}

// admits reports whether an instance has the namespace and revision that x asks for.
func admits(x policy.Source, bound []string, i Instance) bool {
	return covers(x, bound, i.Namespace) && (x.Revision == "" || x.Revision == i.Revision)
}

// sources returns those by which the report is divided. While a restarted provider has not evaluated a new
// source, the instances stay in their groups, for which discovery finds a listed one.
func (sc *scope) sources() []policy.Source {
	if evaluated := sc.report.Selection; evaluated != nil && !sc.selection.isWithin(*evaluated) {
		return evaluated.Sources
	}
	return sc.selection.Sources
}

// selectInstances returns the reported instances that the service may use, with their groups and ports. An
// instance that several sources select belongs to the first, and overlap describes one such case.
func (sc *scope) selectInstances() (out []Instance, overlap error) {
	sources, groups := sc.sources(), map[string]string{}
	for _, x := range sources {
		group := sc.selection.nameOf(x)
		ports := map[view.EncodedMetadata]view.EncodedMetadata{} // by HostPorts
		for _, i := range sc.report.Instances {
			if sc.report.Selection != nil && i.Group != x.Name || !admits(x, sc.namespaces, i) {
				continue
			}
			if identity := i.Address; len(sources) > 1 {
				if i.Ephemeral {
					identity = i.Workload
				}
				if first, taken := groups[identity]; taken && first != x.Name {
					overlap = remote.Errorf(remote.Misconfigured, "give the sources labels that tell their pods apart",
						"sources %s and %s both select %s, which counts only for %[1]s", first, x.Name, i.Name)
					continue
				}
				groups[identity] = x.Name
			}
			if i.Group = group; sc.report.Selection == nil && len(sc.selection.Ports) > 1 {
				if _, known := ports[i.HostPorts]; !known {
					ports[i.HostPorts] = numberedPorts(x, sc.selection.Ports[1:], i.HostPorts)
				}
				i.Ports = ports[i.HostPorts]
			}
			out = append(out, i)
		}
	}
	if slices.Equal(out, sc.report.Instances) {
		out = sc.report.Instances // saves memory
	}
	return out, overlap
}

// numberedPorts returns the further ports of an instance whose orchestrator does not name them.
func numberedPorts(x policy.Source, further []view.Port, hostPorts view.EncodedMetadata) view.EncodedMetadata {
	ports, mapped := map[string]int{}, hostPorts.Decode().Ports
	for _, p := range further {
		number, _ := strconv.Atoi(x.Ports[p.Name])
		if number = cmp.Or(number, p.Number); mapped != nil { // any other port of the host belongs to another workload
			number = mapped[strconv.Itoa(number)]
		}
		if number != 0 {
			ports[p.Name] = number
		}
	}
	return view.Metadata{Ports: ports}.Encode()
}

// adopt follows a change in what the services declare. When it returns, every provider that has listed
// its orchestrator has reported what the new selections give.
func (t *term) adopt(declared *source.Declarations) {
	t.selectMu.Lock()
	defer t.selectMu.Unlock()
	t.reload(t.ctx, false) // the claims must not be older than the lists
	changed := map[Selector]Selections{}
	t.mu.Lock()
	t.declared = declared
	for name, w := range t.watchers {
		old := w.selections
		if w.selections = selectionsOf(declared, name); reflect.DeepEqual(old, w.selections) {
			continue
		}
		if w.selector != nil {
			changed[w.selector] = w.selections
		}
		if !w.synced {
			t.regroupRestored(w, old)
		}
	}
	t.mu.Unlock()
	for selector, selections := range changed {
		selector.Select(selections)
	}
}

// regroupRestored follows the renaming and removal of sources, although the orchestrator has not been read
// in this term. Discovery would otherwise add their instances to the source that has the most traffic.
func (t *term) regroupRestored(w *watcher, old Selections) {
	for _, x := range t.sink.Instances() {
		before, now, sc := old.Of(x.Service), w.selections.Of(x.Service), w.scopes[x.Service]
		listed, found := policy.Sources{List: before.Sources}.Get(x.Group)
		if SourceOf(x) != w.name || sc == nil || sc.restored == 0 || !found {
			continue
		}
		if name := now.nameOf(listed); name != x.Group {
			t.sink.Update(source.Event{Instance: source.Instance{Instance: x.WithGroup(name)}})
		} else if !now.Has(name) && now.isWithin(before) {
			x.Gone = true
			sc.restored--
			t.sink.Update(source.Event{Instance: source.Instance{Instance: x}, Verified: true})
		}
	}
}

// checkSelectors refuses a new selector that would get traffic and selects nothing, if the list also drops
// instances of the same orchestrator. That suggests a mistyped Service, port, label or revision.
func (t *term) checkSelectors(service string, old, next policy.Sources, c claim) error {
	for _, p := range t.previews(service) {
		var refusal error
		remaining := map[string]bool{} // by workload
		for _, x := range next.List {
			if x.Orchestrator != p.name {
				continue
			}
			before, unchanged := old.Find(x.SameSelector)
			candidates, problem := p.candidates(x)
			if unchanged { // it may have instances that a new evaluation would not find
				candidates = slices.DeleteFunc(slices.Clone(p.instances), func(i Instance) bool { return i.Group != before.Name })
			}
			empty, bound := true, c.Namespaces[p.name]
			for _, i := range candidates {
				if admits(x, bound, i) {
					empty, remaining[i.Workload] = false, true
				}
			}
			switch {
			case !empty || unchanged || x.Percent == 0 && next.Weighted:
			case p.current:
				refusal = errcode.New(errcode.Invalid, "correct it, or keep the old source until the new one has instances; to do it anyway, add --force",
					"source %s would remove instances of %s, and has none: %w", x.Name, service, cmp.Or(problem, errNoMatch)).WithReason("SelectsNothing")
			default:
				refusal = errcode.New(errcode.Invalid, "run `fairlead get sources`, and try again when it can be read; to do it anyway, add --force",
					"source %s would remove instances of %s, and had none when source/%s was last read",
					x.Name, service, p.name).WithReason("SelectorUnverified")
			}
		}
		if refusal != nil && slices.ContainsFunc(p.instances, func(i Instance) bool { return !remaining[i.Workload] }) {
			return refusal
		}
	}
	return nil
}

// GroupsSelectedBy returns the present sources of a service that have a ready instance which x would select. The
// name is empty if the service lists no sources.
func (m *Manager) GroupsSelectedBy(service string, x policy.Source) (groups []string) {
	t := m.term.Load()
	if t == nil {
		return nil
	}
	for _, p := range t.previews(service) {
		if p.name != x.Orchestrator {
			continue
		}
		candidates, _ := p.candidates(x) // a selector with a problem selects nothing
		selected := map[string]bool{}
		for _, i := range candidates {
			selected[i.Workload] = admits(x, p.bound, i)
		}
		for _, i := range p.instances {
			if selected[i.Workload] && i.serves() {
				groups = append(groups, i.Group)
			}
		}
	}
	return sortedSet(groups)
}

var errNoMatch = errors.New("nothing matches its selector")

// preview holds one source's instances of a service, and can evaluate other selectors.
type preview struct {
	name       string
	current    bool     // see watcher.isCurrent
	bound      []string // the namespaces that are bound to the name
	instances  []Instance
	candidates func(policy.Source) ([]Instance, error) // must be called without the term's lock
}

// previews returns those of the sources that provide a service's instances, and have been listed.
func (t *term) previews(service string) (out []preview) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for name, w := range t.watchers {
		sc, selector := w.scopes[service], w.selector
		if sc == nil || !sc.allowed || len(sc.instances) == 0 || !w.listed {
			continue
		}
		reported := sc.report.Instances
		out = append(out, preview{name, w.isCurrent(), sc.namespaces, sc.instances, func(x policy.Source) ([]Instance, error) {
			if selector != nil {
				return selector.Preview(service, x)
			}
			return reported, nil
		}})
	}
	return out
}
