package gateway

import (
	"context"
	"net/http"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/stream/retrypolicy"
)

// failureCounts counts a request's failed attempts.
type failureCounts struct {
	unsent     int // certainly not processed
	delivered  int // possibly processed
	handshakes int // those of unsent in which mutual TLS failed
	// droppedBy holds the IDs of the instances that received the request and did not answer it.
	droppedBy []string
	queues    []*groupQueue // that of each failed attempt
	dropped   *attempt      // the latest attempt, if it was dropped and has not been retried yet
}

func (f failureCounts) total() int { return f.unsent + f.delivered }

// failedAttempts counts the request's failed attempts in all regions.
func (x *exchange) failedAttempts() int {
	if x.crossing != nil {
		return x.failures.total() + x.crossing.failedForwards
	}
	return x.failures.total()
}

func (x *exchange) allowRetry() bool {
	f := &x.failures
	return f.unsent <= maxUnsentAttempts && f.delivered <= x.maxRetries() && f.handshakes < maxFailedHandshakes
}

// takeRetry reports whether the budget of the attempt's request group allows a retry, and counts that.
func (a *attempt) takeRetry() bool {
	return a.backend == nil || a.backend.queue.retries.Take() // a trip limits those in other regions
}

// refillRetryBudgets runs once a second.
func (rt *requestRouter) refillRetryBudgets() {
	for _, gq := range rt.allQueues() {
		responses := gq.responses.Load()
		gq.retries.Refill(responses - gq.refilledAt.Swap(responses))
	}
}

// recordDrop counts an attempt that reached its instance and got no response.
func (f *failureCounts) recordDrop(a *attempt) {
	f.delivered++
	f.dropped = a
	if id := a.backend.inst.ID; !slices.Contains(f.droppedBy, id) {
		f.droppedBy = append(f.droppedBy, id)
	}
}

// awaitRetry waits until the request may be sent again. If it may not, awaitRetry fails it and returns
// false.
func (x *exchange) awaitRetry() bool {
	f := &x.failures
	if a := f.dropped; a != nil {
		f.dropped = nil
		if f.delivered > 1 {
			x.pauseForExit()
		}
		if !x.awaitSpareInstance(a) {
			x.fail(http.StatusBadGateway, "instance-failed", a.describeTarget()+
				" is the second to exit while it handled the request; not retrying, to protect the remaining instances")
			return false
		}
	}
	x.backOff()
	x.g.metrics.retries.Inc()
	return true
}

// pauseForExit gives a dying instance time to exit. The instance, or its port forwarder, accepts
// connections for a moment after it drops its requests. It returns false if the request is canceled.
func (x *exchange) pauseForExit() bool {
	return retry.Sleep(x.ctx, min(retrypolicy.ExitDelay, time.Until(x.deadline)/2))
}

// awaitSpareInstance applies [retrypolicy.AfterDrop], and reports whether to retry the request. That is needed only if
// the instance has exited.
func (x *exchange) awaitSpareInstance(dropped *attempt) bool {
	ctx, cancel := context.WithTimeout(x.ctx, retrypolicy.WaitLimit(time.Until(x.deadline)))
	defer cancel()
	next := func() retrypolicy.Step { return retrypolicy.AfterDrop(len(x.failures.droppedBy), x.otherInstances()) }
	for ctx.Err() == nil && next() != retrypolicy.Retry {
		if !x.pauseForExit() || dropped.backend.pool.Reachable(ctx, dropped.call.HTTP2) {
			return true // the request was canceled, or only the connection failed
		}
		if next() == retrypolicy.GiveUp {
			return false
		}
	}
	return next() != retrypolicy.GiveUp || x.ctx.Err() != nil
}

// otherInstances counts the service's usable instances that have not dropped the request.
func (x *exchange) otherInstances() (n int) {
	for i, gq := range x.svc.queues {
		if slices.Index(x.svc.queues, gq) == i && !x.svc.splits[i].Role().Replaced() { // splits can share a queue
			gq.mu.Lock()
			n += gq.q.SelectableExcept(x.failures.droppedBy)
			gq.mu.Unlock()
		}
	}
	return n
}
