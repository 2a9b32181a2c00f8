package orchestrator

import (
	"fmt"
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
)

// Unmatched is a ready workload that only its labels or revision keep out of all of a service's sources.
type Unmatched struct {
	Name, Namespace string
	Has             string // what the sources select by, such as "version=v3"
}

// Mismatch describes the unmatched workloads of one service in one orchestrator.
type Mismatch struct {
	Orchestrator, Service string
	Workloads             []Unmatched
	// EmptySource, if set, names a source of that orchestrator which has traffic, but selects no running instance.
	// Otherwise the workloads may be left out on purpose.
	EmptySource string
	// Outage is set if, besides, no other source has both traffic and instances.
	Outage bool

	noun string
}

// findUnmatched returns the ready workloads, in the namespaces that the service uses, that none of its sources selects.
func (sc *scope) findUnmatched() (out []Unmatched) {
	sources := policy.Sources{List: sc.sources()}
	uses := func(namespace string) bool {
		_, found := sources.Find(func(x policy.Source) bool { return covers(x, sc.namespaces, namespace) })
		return found
	}
	for _, u := range sc.report.Unmatched {
		if uses(u.Namespace) {
			out = append(out, u)
		}
	}
	for _, i := range sc.report.Instances {
		_, admitted := sources.Find(func(x policy.Source) bool { return admits(x, sc.namespaces, i) })
		if !admitted && i.serves() && uses(i.Namespace) {
			out = append(out, Unmatched{Name: i.Name, Namespace: i.Namespace, Has: "the revision " + i.Revision})
		}
	}
	return out
}

// mismatch returns the unmatched workloads of a scope, if it has any. The caller must hold mu.
func (t *term) mismatch(w *watcher, sc *scope) (_ Mismatch, found bool) {
	if sc == nil || len(sc.unmatched) == 0 || !t.allows(w, sc.service) {
		return Mismatch{}, false
	}
	m := Mismatch{Orchestrator: w.name, Service: sc.service, Workloads: sc.unmatched, noun: "instances"}
	if w.typ == "kubernetes" {
		m.noun = "pods"
	}
	listed, served := t.declared.Sources[sc.service], false
	for _, x := range listed.List {
		switch {
		case !listed.HasTraffic(x.Name):
		case t.mayHaveInstances(sc.service, x):
			served = true
		case x.Orchestrator == w.name:
			m.EmptySource = x.Name
		}
	}
	m.Outage = m.EmptySource != "" && !served
	return m, true
}

// mayHaveInstances reports false only if a service's source is known to select no running instance.
func (t *term) mayHaveInstances(service string, x policy.Source) bool {
	if x.Orchestrator == "" {
		return true
	}
	w := t.watchers[x.Orchestrator]
	if w == nil || w.scopes[service] == nil {
		return false
	}
	sc := w.scopes[service]
	return sc.restored > 0 || slices.ContainsFunc(sc.instances, func(i Instance) bool { return i.Group == x.Name && !i.Terminating })
}

// Mismatches returns the unmatched workloads of a service, or of all if its name is empty.
func (m *Manager) Mismatches(service string) (out []Mismatch) {
	t := m.term.Load()
	if t == nil {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(t.watchers)) {
		w, services := t.watchers[name], []string{service}
		if service == "" {
			services = slices.Sorted(maps.Keys(w.selections))
		}
		for _, service := range services {
			if mismatch, found := t.mismatch(w, w.scopes[service]); found {
				out = append(out, mismatch)
			}
		}
	}
	return out
}

func (m Mismatch) String() string {
	first := m.Workloads[0]
	return fmt.Sprintf("%d ready %s match no source of %s, such as %s, which has %s", len(m.Workloads), m.noun, m.Service, first.Name, first.Has)
}

func (m Mismatch) problem() Problem {
	return Problem{
		Reason: remote.Reason(condition.NoSourceMatches.Reason), Subject: m.Service,
		Message: fmt.Sprintf("source %s selects nothing, while %s", m.EmptySource, m),
		Remedy:  "change the labels or revision that source " + m.EmptySource + " selects, or undo the rollout",
		Outage:  m.Outage,
	}
}

// outageAlert returns the alert for a problem that leaves a service without instances.
func outageAlert(source string, p Problem) condition.Alert {
	return condition.NoSourceMatches.Raise("Requests to {service} fail: in {source}, {error}. To fix it, {remedy}.", p.Subject, source, p.Message, p.Remedy)
}
