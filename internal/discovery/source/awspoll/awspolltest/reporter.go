// Package awspolltest records what an AWS provider reports, and fakes the APIs that providers share.
package awspolltest

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/orchestrator"
)

// Reporter implements orchestrator.Reporter. It is safe for concurrent use.
type Reporter struct {
	Relist    chan struct{}
	Withdrawn chan struct{} // close it to let AwaitWithdrawal return
	Stop      func()        // stops the provider and waits for it

	t          *testing.T
	provider   orchestrator.Provider
	registered map[string][]orchestrator.Instance

	mu       sync.Mutex
	services map[string]orchestrator.Service // nil before the first listing
	stopped  map[string]bool
	problems map[string]error
}

// Run runs p until the test ends.
func Run(t *testing.T, p orchestrator.Provider) *Reporter { return run(t, p, nil) }

// Restart stops the provider and runs it again, as a new leader would.
func (r *Reporter) Restart() *Reporter {
	r.Stop()
	registered := map[string][]orchestrator.Instance{}
	for name, s := range r.services {
		for _, i := range s.Instances {
			registered[name] = append(registered[name], orchestrator.Instance{Name: i.Name, Address: i.Address})
		}
	}
	return run(r.t, r.provider, registered)
}

func run(t *testing.T, p orchestrator.Provider, registered map[string][]orchestrator.Instance) *Reporter {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	r := &Reporter{
		Relist: make(chan struct{}, 1), Withdrawn: make(chan struct{}), Stop: func() { cancel(); running.Wait() },
		t: t, provider: p, registered: registered, stopped: map[string]bool{}, problems: map[string]error{},
	}
	running.Go(func() { p.Run(ctx, r) })
	t.Cleanup(r.Stop)
	return r
}

func (r *Reporter) Replace(services map[string]orchestrator.Service) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.services = map[string]orchestrator.Service{}
	for name, s := range services {
		r.set(name, s)
	}
	delete(r.problems, "")
}

func (r *Reporter) Update(name string, s orchestrator.Service) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.services == nil {
		r.t.Error("Update was called before Replace")
		return
	}
	r.set(name, s)
}

func (r *Reporter) set(name string, s orchestrator.Service) {
	r.services[name] = s
	for _, workload := range s.Stopped {
		r.stopped[workload] = true
	}
}

func (r *Reporter) Delete(string)                    { r.t.Error("unexpected call to Delete") }
func (r *Reporter) Heartbeat()                       { r.t.Error("unexpected call to Heartbeat") }
func (r *Reporter) Fail(err error)                   { r.SetProblem("", err) }
func (r *Reporter) RelistRequested() <-chan struct{} { return r.Relist }

func (r *Reporter) Registered() map[string][]orchestrator.Instance { return r.registered }

func (r *Reporter) SetProblem(subject string, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.problems[subject] = err; err == nil {
		delete(r.problems, subject)
	}
}

func (r *Reporter) AwaitWithdrawal(ctx context.Context, workload string) error {
	if !r.Instance(workload).Terminating {
		r.t.Errorf("AwaitWithdrawal(%s) was called before the instance was reported as terminating", workload)
	}
	select {
	case <-r.Withdrawn:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Instance returns the instance of a workload, or the zero value.
func (r *Reporter) Instance(workload string) orchestrator.Instance {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, s := range r.services {
		for _, i := range s.Instances {
			if i.Workload == workload {
				return i
			}
		}
	}
	return orchestrator.Instance{}
}

// Stopped reports whether the provider has confirmed that the workload stopped.
func (r *Reporter) Stopped(workload string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.stopped[workload]
}

// Expect waits until the reported state consists of these lines, in any order:
//
//	SERVICE ADDRESS [unready] [terminating]
//	problem REASON [SUBJECT]
//
// In a synctest bubble, it waits only a second, so that no periodic listing intervenes.
func (r *Reporter) Expect(want ...string) {
	r.t.Helper()
	limit := 2 * time.Minute
	if inBubble := time.Now().Year() == 2000; inBubble {
		limit = time.Second
	}
	want = slices.Sorted(slices.Values(want))
	for deadline := time.Now().Add(limit); ; {
		time.Sleep(50 * time.Millisecond)
		got, problems := r.state()
		if slices.Equal(got, want) {
			return
		}
		if time.Now().After(deadline) {
			r.t.Fatalf("got:\n%s\nwant:\n%s\nproblems: %v", strings.Join(got, "\n"), strings.Join(want, "\n"), problems)
		}
	}
}

func (r *Reporter) state() (lines []string, problems map[string]error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for name, s := range r.services {
		for _, i := range s.Instances {
			line := name + " " + i.Address
			if !i.Ready {
				line += " unready"
			}
			if i.Terminating {
				line += " terminating"
			}
			lines = append(lines, line)
		}
	}
	for subject, err := range r.problems {
		reason, _ := remote.Describe(err)
		lines = append(lines, strings.TrimSpace("problem "+string(reason)+" "+subject))
	}
	slices.Sort(lines)
	return lines, maps.Clone(r.problems)
}
