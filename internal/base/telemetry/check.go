package telemetry

import (
	"context"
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

	mu        sync.Mutex
	pending   chan struct{} // closed when the current run finishes; nil if idle
	startedAt time.Time     // of the latest run
	lastErr   error         // result of the last finished run
}

func (o *Ops) runChecks() []checkResult {
	o.mu.Lock()
	checks := slices.Clone(o.checks)
	o.mu.Unlock()
	out := make([]checkResult, len(checks))
	ctx, cancel := context.WithTimeout(context.Background(), checkTimeout)
	defer cancel()
	waits := make([]<-chan struct{}, len(checks))
	for i, c := range checks {
		waits[i] = c.start()
	}
	for i, c := range checks {
		select {
		case <-waits[i]:
		case <-ctx.Done():
		}
		out[i] = checkResult{name: c.name, err: c.resultOrTimeout(waits[i])}
		if errors.As(out[i].err, &out[i].note) {
			out[i].err = nil
		}
	}
	return out
}

// start runs the readiness check in the background unless it is already running, and returns a
// channel that is closed when that run finishes.
func (c *readinessCheck) start() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.pending != nil {
		return c.pending
	}
	done := make(chan struct{})
	c.pending, c.startedAt = done, time.Now()
	go func() {
		err := c.runRecovering()
		c.mu.Lock()
		c.lastErr, c.pending = err, nil
		c.mu.Unlock()
		close(done)
	}()
	return done
}

// runRecovering runs the check and converts a panic into an error.
func (c *readinessCheck) runRecovering() (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("the readiness check panicked: %v", p)
		}
	}()
	if c.run == nil {
		return errors.New("the readiness check has no function")
	}
	return c.run()
}

// resultOrTimeout returns the readiness check's result if done is closed, and otherwise a timeout error.
func (c *readinessCheck) resultOrTimeout(done <-chan struct{}) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	select {
	case <-done:
		return c.lastErr
	default:
		return fmt.Errorf("the readiness check has not finished after %s", time.Since(c.startedAt).Round(time.Second))
	}
}
