package awspoll

import (
	"maps"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/discovery/source/orchestrator"
)

// Inventory holds a provider's instances, one for each workload, and reports changes to them. It is
// not safe for concurrent use.
type Inventory struct {
	reporter  orchestrator.Reporter
	serviceOf map[string]string // by workload
	services  map[string]*service
	problems  map[string]error
	inherited map[string]Registration
}

type service struct {
	instances map[string]orchestrator.Instance // by workload
	stopped   []string                         // since the last listing
	changed   bool                             // since the last report
}

// NewInventory returns an empty inventory that reports to r.
func NewInventory(r orchestrator.Reporter) *Inventory {
	v := &Inventory{reporter: r, serviceOf: map[string]string{}, services: map[string]*service{}, inherited: map[string]Registration{}}
	for name, instances := range r.Registered() {
		for _, i := range instances {
			v.inherited[i.Name] = Registration{Service: name, Address: i.Address}
		}
	}
	return v
}

// Registration is an instance that an earlier leader or provider reported.
type Registration struct{ Service, Address string }

// Inherited returns the registered instances by name, and nil after the first listing. It stands in
// for the last valid tags of a resource whose tags are already invalid when the provider starts.
func (v *Inventory) Inherited() map[string]Registration { return v.inherited }

// Workloads returns the workloads that have an instance.
func (v *Inventory) Workloads() []string { return slices.Collect(maps.Keys(v.serviceOf)) }

// Has reports whether the workload has an instance.
func (v *Inventory) Has(workload string) bool { return v.serviceOf[workload] != "" }

// Set adds or replaces the instance of a workload.
func (v *Inventory) Set(name string, instance orchestrator.Instance) {
	if v.serviceOf[instance.Workload] != name {
		v.Remove(instance.Workload)
	}
	s := v.services[name]
	if s == nil {
		s = &service{instances: map[string]orchestrator.Instance{}}
		v.services[name] = s
	}
	s.changed = s.changed || s.instances[instance.Workload] != instance
	s.instances[instance.Workload], v.serviceOf[instance.Workload] = instance, name
}

// Terminate marks the workload's instance as terminating, if it has one.
func (v *Inventory) Terminate(workload string) {
	if name, ok := v.serviceOf[workload]; ok {
		instance := v.services[name].instances[workload]
		instance.Terminating = true
		v.Set(name, instance)
	}
}

// Stop removes the instance of a workload that AWS has confirmed to be stopped.
func (v *Inventory) Stop(workload string) {
	if s := v.services[v.serviceOf[workload]]; s != nil {
		s.stopped = append(s.stopped, workload)
		v.Remove(workload)
	}
}

// Remove removes the workload's instance, if it has one.
func (v *Inventory) Remove(workload string) {
	if s := v.services[v.serviceOf[workload]]; s != nil {
		delete(s.instances, workload)
		delete(v.serviceOf, workload)
		s.changed = true
	}
}

// ReportChanges reports the services that have changed.
func (v *Inventory) ReportChanges() {
	for name, s := range v.services {
		if s.changed {
			v.reporter.Update(name, s.report())
		}
	}
}

// ReportListing reports all services after a complete listing, including the declared ones that have
// no instances. problems, by subject, replaces those of the previous listing.
func (v *Inventory) ReportListing(declared []string, problems map[string]error) {
	all := map[string]orchestrator.Service{}
	for _, name := range declared {
		all[name] = orchestrator.Service{}
	}
	for name, s := range v.services {
		if len(s.instances)+len(s.stopped) == 0 {
			delete(v.services, name)
			continue
		}
		all[name] = s.report()
		s.stopped = nil
	}
	for subject := range v.problems {
		if problems[subject] == nil {
			v.reporter.SetProblem(subject, nil)
		}
	}
	for subject, err := range problems {
		v.reporter.SetProblem(subject, err)
	}
	v.problems, v.inherited = problems, nil
	v.reporter.Replace(all)
}

func (s *service) report() orchestrator.Service {
	s.changed = false
	return orchestrator.Service{
		Instances: slices.SortedFunc(maps.Values(s.instances), func(a, b orchestrator.Instance) int { return strings.Compare(a.Key, b.Key) }),
		Stopped:   slices.Clone(s.stopped),
	}
}
