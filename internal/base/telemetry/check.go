package telemetry

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"
)

type checkResult struct {
	name string
	err  error
	note Note // optional message from a readiness check that passed
}

// Note is an error value that counts as success. A readiness check returns one to pass while still
// showing a message in /readyz.
type Note string

func (n Note) Error() string { return string(n) }

// readinessCheck is a named readiness check. At most one run is in progress, so hung runs do not accumulate.
type readinessCheck struct {
	name string
	run  func() error

	mu      sync.Mutex
	pending *checkRun // nil if idle
}

// checkRun is one run of a readiness check.
type checkRun struct {
	startedAt time.Time
	done      chan struct{} // closed once err is set
	err       error
}

func (o *Ops) runChecks() []checkResult {
	o.mu.Lock()
	checks := slices.Clone(o.checks)
	o.mu.Unlock()
	out := make([]checkResult, len(checks))
	var waiting sync.WaitGroup
	for i, c := range checks {
		waiting.Go(func() {
			out[i] = checkResult{name: c.name, err: c.start().wait()}
			if errors.As(out[i].err, &out[i].note) {
				out[i].err = nil
			}
		})
	}
	waiting.Wait()
	return out
}

// start runs the readiness check in the background unless it is already running, and returns that run.
func (c *readinessCheck) start() *checkRun {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.pending == nil {
		c.pending = &checkRun{startedAt: time.Now(), done: make(chan struct{})}
		go c.complete(c.pending)
	}
	return c.pending
}

// complete runs the check and stores its result in r. A panic becomes an error.
func (c *readinessCheck) complete(r *checkRun) {
	defer func() {
		if p := recover(); p != nil {
			r.err = fmt.Errorf("the readiness check panicked: %v", p)
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		c.pending = nil
		close(r.done)
	}()
	r.err = c.run()
}

// wait returns the run's result, or an error after checkTimeout.
func (r *checkRun) wait() error {
	select {
	case <-r.done:
		return r.err
	case <-time.After(checkTimeout):
		return fmt.Errorf("the readiness check has not finished after %s", time.Since(r.startedAt).Round(time.Second))
	}
}
