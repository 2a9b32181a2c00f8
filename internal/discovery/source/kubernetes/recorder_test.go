package kubernetes

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/orchestrator"
)

// recorder is a Reporter that keeps the reported state.
type recorder struct {
	orchestrator.Reporter
	relist chan struct{}

	mu       sync.Mutex
	services map[string]orchestrator.Service
	problems map[string]remote.Reason // by subject
	counts
}

type counts struct {
	replaces, updates, heartbeats, failures int
	removals                                int // instances that a report omitted
}

func newRecorder() *recorder {
	return &recorder{relist: make(chan struct{}, 1), services: map[string]orchestrator.Service{}, problems: map[string]remote.Reason{}}
}

func (r *recorder) lock() *sync.Mutex {
	r.mu.Lock()
	return &r.mu
}

func (r *recorder) countRemovals(name string, next orchestrator.Service) {
	for _, old := range r.services[name].Instances {
		if !slices.ContainsFunc(next.Instances, func(in orchestrator.Instance) bool { return in.Key == old.Key }) {
			r.removals++
		}
	}
}

func (r *recorder) Replace(services map[string]orchestrator.Service) {
	defer r.lock().Unlock()
	for name := range r.services {
		r.countRemovals(name, services[name])
	}
	r.services = services
	r.replaces++
	delete(r.problems, "")
}

func (r *recorder) Update(name string, s orchestrator.Service) {
	defer r.lock().Unlock()
	r.countRemovals(name, s)
	r.services[name] = s
	r.updates++
}

func (r *recorder) Delete(name string) {
	defer r.lock().Unlock()
	r.countRemovals(name, orchestrator.Service{})
	delete(r.services, name)
}

func (r *recorder) Heartbeat() {
	defer r.lock().Unlock()
	r.heartbeats++
	delete(r.problems, "")
}

func (r *recorder) Fail(err error) { r.SetProblem("", err) }

func (r *recorder) SetProblem(subject string, err error) {
	defer r.lock().Unlock()
	if err == nil {
		delete(r.problems, subject)
		return
	}
	r.problems[subject], _ = remote.Describe(err)
	if subject == "" {
		r.failures++
	}
}

func (r *recorder) Registered() map[string][]orchestrator.Instance {
	defer r.lock().Unlock()
	out := map[string][]orchestrator.Instance{}
	for name, s := range r.services {
		out[name] = s.Instances
	}
	return out
}

func (r *recorder) RelistRequested() <-chan struct{} { return r.relist }

func (r *recorder) count() counts {
	defer r.lock().Unlock()
	return r.counts
}

func (r *recorder) problem(subject string) remote.Reason {
	defer r.lock().Unlock()
	return r.problems[subject]
}

// String describes the state as "SERVICE[KEY... -STOPPED... REASON...]... SUBJECT:REASON...". A key is
// written [GROUP:]KEY[,PORTS], with the suffix ? if the instance is not ready, and ! if it is terminating.
func (r *recorder) String() string {
	defer r.lock().Unlock()
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(r.services)) {
		var keys []string
		for _, in := range r.services[name].Instances {
			if in.Group != "" {
				in.Key = in.Group + ":" + in.Key
			}
			if in.Ports != "" {
				in.Key += "," + strings.ReplaceAll(string(in.Ports), "port.", "")
			}
			switch {
			case in.Terminating:
				in.Key += "!"
			case !in.Ready:
				in.Key += "?"
			}
			keys = append(keys, in.Key)
		}
		for _, workload := range r.services[name].Stopped {
			keys = append(keys, "-"+workload)
		}
		for _, u := range r.services[name].Unmatched {
			keys = append(keys, fmt.Sprintf("(%s has %s)", u.Name, u.Has))
		}
		for _, p := range r.services[name].Problems {
			reason, _ := remote.Describe(p.Err)
			keys = append(keys, string(reason))
		}
		parts = append(parts, fmt.Sprint(name, keys))
	}
	for _, subject := range slices.Sorted(maps.Keys(r.problems)) {
		parts = append(parts, fmt.Sprintf("%s:%s", strings.TrimPrefix(subject, "Service "), r.problems[subject]))
	}
	return strings.ReplaceAll(strings.Join(parts, " "), " [", "[")
}
