package compose

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/types"
)

// This file handles depends_on. It takes over the checks of compose-go, whose search for a cycle follows every path, and
// so takes twice as long for each further service that depends on all earlier ones.

// detachDependencies removes depends_on from the services of a loaded model, and returns it by service.
func detachDependencies(model map[string]any) (map[string]types.DependsOnConfig, error) {
	all := map[string]types.DependsOnConfig{}
	services, _ := model["services"].(map[string]any)
	for name, service := range services {
		fields, _ := service.(map[string]any)
		if fields["depends_on"] == nil {
			continue
		}
		var dependencies types.DependsOnConfig
		if err := loader.Transform(fields["depends_on"], &dependencies); err != nil {
			return nil, fmt.Errorf("services.%s.depends_on: %w", name, err)
		}
		all[name] = dependencies
		delete(fields, "depends_on")
	}
	return all, nil
}

// attachDependencies gives the project's services their dependencies, and checks those.
func attachDependencies(project *types.Project, all map[string]types.DependsOnConfig) error {
	names := project.ServiceNames()
	for _, name := range names {
		service := project.Services[name]
		service.DependsOn = all[name]
		project.Services[name] = service
		for _, other := range slices.Sorted(maps.Keys(service.DependsOn)) {
			_, enabled := project.Services[other]
			disabled, declared := project.DisabledServices[other]
			switch {
			case enabled:
			case !declared:
				return fmt.Errorf("service %q depends on undefined service %q", name, other)
			case service.DependsOn[other].Required:
				return fmt.Errorf("service %q depends on %q, which needs --profile %s", name, other, strings.Join(disabled.Profiles, " or "))
			}
		}
	}
	search := cycleSearch{services: project.Services, cleared: map[string]bool{}}
	for _, name := range names {
		if err := search.visit(name); err != nil {
			return err
		}
	}
	return nil
}

// cycleSearch visits each service once.
type cycleSearch struct {
	services types.Services
	path     []string
	cleared  map[string]bool // no cycle can be reached from these
}

func (s *cycleSearch) visit(name string) error {
	if s.cleared[name] {
		return nil
	}
	if i := slices.Index(s.path, name); i >= 0 {
		return fmt.Errorf("the services depend on each other: %s -> %s; remove one of the dependencies", strings.Join(s.path[i:], " -> "), name)
	}
	s.path = append(s.path, name)
	for _, next := range slices.Sorted(maps.Keys(s.services[name].DependsOn)) {
		if err := s.visit(next); err != nil {
			return err
		}
	}
	s.path, s.cleared[name] = s.path[:len(s.path)-1], true
	return nil
}

// conditionsByDependency returns the conditions with which others wait for each service.
func conditionsByDependency(services types.Services) map[string][]string {
	conditions := map[string][]string{}
	for _, s := range services {
		for name, d := range s.DependsOn {
			if !slices.Contains(conditions[name], d.Condition) {
				conditions[name] = append(conditions[name], d.Condition)
			}
		}
	}
	return conditions
}

// hasDependent reports whether a service waits for w with the condition, or with any if that is empty.
func (t *translator) hasDependent(w *draft, condition string) bool {
	conditions := t.awaited[w.Name]
	return condition == "" && len(conditions) > 0 || slices.Contains(conditions, condition)
}

// dependencies returns the names of the workloads that w depends on.
func (t *translator) dependencies(w *draft) (names []string) {
	for _, name := range slices.Sorted(maps.Keys(w.DependsOn)) {
		if other := t.find(name); other != nil {
			names = append(names, other.name)
		}
	}
	return names
}

// restartsWith returns the names of the dependencies for which w has `restart: true`. That of a link does not count,
// because it exists only to give the container the other's new address.
func (t *translator) restartsWith(w *draft) (names []string) {
	for _, name := range slices.Sorted(maps.Keys(w.DependsOn)) {
		isLink := func(link string) bool { return strings.HasPrefix(link+":", name+":") }
		if other := t.find(name); other != nil && w.DependsOn[name].Restart && !slices.ContainsFunc(w.Links, isLink) {
			names = append(names, other.name)
		}
	}
	return names
}
