package orchestrator

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/podtemplate"
)

// Steerer is a Provider that can pause and undo the rollouts of Deployments.
type Steerer interface {
	// Steer carries out an order as far as the Deployment allows. Its result is valid despite an error.
	Steer(context.Context, podtemplate.Order) (podtemplate.Control, error)
}

// Deployments returns those whose pods each service uses, sorted. known reports whether a source's are all included.
func (m *Manager) Deployments() (byService map[string][]podtemplate.Deployment, known func(source string) bool) {
	t := m.term.Load()
	if t == nil {
		return nil, func(string) bool { return false }
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	byService = map[string][]podtemplate.Deployment{}
	loaded, unread := t.loaded, map[string]bool{}
	for name, w := range t.watchers {
		unread[name] = !w.synced && !w.deleted
		for service, sc := range w.scopes {
			if sc.allowed && len(sc.report.Templates) > 0 {
				byService[service] = append(byService[service], sc.deployments(name)...)
			}
			unread[name] = unread[name] || sc.restored > 0
		}
	}
	for _, all := range byService {
		slices.SortFunc(all, func(a, b podtemplate.Deployment) int {
			return cmp.Or(cmp.Compare(a.Source, b.Source), cmp.Compare(a.String(), b.String()))
		})
	}
	return byService, func(source string) bool { return loaded && !unread[source] }
}

// deployments returns those of the scope's instances, with the revisions that the instances have in views.
func (sc *scope) deployments(source string) (out []podtemplate.Deployment) {
	seen := map[string]bool{}
	for _, i := range sc.instances {
		templates := sc.report.Templates[i.Deployment]
		if seen[i.Deployment] || len(templates) == 0 {
			continue
		}
		seen[i.Deployment] = true
		d := podtemplate.Deployment{Ref: podtemplate.Ref{Source: source}, Templates: slices.Clone(templates)}
		d.Namespace, d.Name, _ = strings.Cut(i.Deployment, "/")
		for k, t := range templates {
			d.Templates[k].Revision = registry.Instance{Revision: t.Revision}.WithGroup(i.Group).Revision
		}
		out = append(out, d)
	}
	return out
}

// RolloutChanged receives a value when the pods of a Deployment with several templates have changed.
func (m *Manager) RolloutChanged() <-chan struct{} { return m.rolloutChanged }

// changesRollout reports whether a Deployment that has or had several templates differs between two reports.
func changesRollout(old, next Service) bool {
	for name, templates := range next.Templates {
		if before := old.Templates[name]; max(len(before), len(templates)) > 1 && !slices.Equal(before, templates) {
			return true
		}
	}
	return false
}

// Steer passes an order to the Deployment's source. One that has been deleted allows nothing.
func (m *Manager) Steer(ctx context.Context, o podtemplate.Order) (podtemplate.Control, error) {
	t, err := m.leading()
	if err != nil {
		return podtemplate.Control{}, err
	}
	t.mu.Lock()
	w := t.watchers[o.Source]
	deleted := t.loaded && (w == nil || w.deleted)
	var steerer Steerer
	if w != nil {
		steerer, _ = w.selector.(Steerer)
	}
	t.mu.Unlock()
	switch {
	case deleted:
		return podtemplate.Control{}, nil
	case steerer == nil:
		return podtemplate.Control{}, errors.New("source/" + o.Source + " has not been read yet")
	}
	return steerer.Steer(ctx, o)
}
