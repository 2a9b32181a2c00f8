package controller

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"
)

const (
	// maxCommandsInFlight limits the commands to hosts of all services together, so that a large
	// operation neither exhausts memory nor makes its own commands time out.
	maxCommandsInFlight = 512
	// slowCommand is when a command stops counting, so that unresponsive hosts cannot block others.
	slowCommand     = time.Second
	maxListedErrors = 10
)

// commandWindow holds one element for each command in flight.
type commandWindow chan struct{}

// forEachParallel calls f concurrently for every item, and joins the errors in item order. Concurrent
// callers take turns in the window, so a small operation does not wait for a large one to finish.
func forEachParallel[T any](window commandWindow, items []T, f func(T) error) error {
	errs := make([]error, len(items))
	var wait sync.WaitGroup
	for i, item := range items {
		window <- struct{}{}
		wait.Go(func() {
			slow := time.AfterFunc(slowCommand, func() { <-window })
			if errs[i] = f(item); slow.Stop() {
				<-window
			}
		})
	}
	wait.Wait()
	if errs = slices.DeleteFunc(errs, func(err error) bool { return err == nil }); len(errs) > maxListedErrors {
		return manyErrors(errs)
	}
	return errors.Join(errs...)
}

// manyErrors wraps more than maxListedErrors errors, and keeps its message short enough to store.
type manyErrors []error

func (e manyErrors) Unwrap() []error { return e }

func (e manyErrors) Error() string {
	return fmt.Sprintf("%v\nand %d more errors", errors.Join(e[:maxListedErrors]...), len(e)-maxListedErrors)
}

const (
	// pausePerInstance is about 20 times the cost of evaluating a condition for one instance.
	pausePerInstance = 20 * time.Microsecond
	minPause         = time.Millisecond
	maxWaitInterval  = 500 * time.Millisecond // between evaluations of a condition
)

// waitPacer spaces out the evaluations of conditions. Something changes all the time in a large fleet,
// so waiting services would otherwise never rest. Together they now use a few percent of a core.
type waitPacer struct {
	mu    sync.Mutex
	waits map[string]int // by service
}

// begin counts a wait of the service until end is called.
func (p *waitPacer) begin(serviceName string) (end func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.waits[serviceName]++
	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.waits[serviceName]--; p.waits[serviceName] == 0 {
			delete(p.waits, serviceName)
		}
	}
}

// pause returns the least time between evaluations for a service with this many instances.
func (p *waitPacer) pause(instances int) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	if d := time.Duration(instances*len(p.waits)) * pausePerInstance; d >= minPause {
		return min(d, maxWaitInterval)
	}
	return 0
}
