package gateway

import (
	"context"
	"fmt"
	"net/http"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/gateway/crossregion"
	"github.com/fairlead-platform/fairlead/internal/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/gateway/upstream"
)

const (
	// supplyInterval is how often a waiting request looks for another region.
	supplyInterval = 100 * time.Millisecond
	// strandedTimeout is how long a request that no region can serve waits for a local restart.
	strandedTimeout = 2 * time.Second
	// unreachableTime is how long other sources and regions are preferred to an instance that could not be reached.
	unreachableTime = 10 * time.Second
)

// crossing is the state of a request that may go to another region, or that came from one.
type crossing struct {
	x *exchange

	// A local client's request has a policy and a trip.
	policy     *crossregion.Policy
	trip       *crossregion.Trip
	region     string    // of the latest attempt; empty if that was local
	strandedAt time.Time // when no region could first serve the request
	// failedForwards counts the failed attempts in other regions, and resets those that a peer aborted.
	failedForwards, resets int

	// A request from a peer has a guest.
	guest     *crossregion.Guest
	delivered bool // an instance may have received the request
	refusal   crossregion.Refusal
}

// serve sends the request to other regions and local instances until one of them responds.
func (c *crossing) serve() {
	x := c.x
	for {
		gq, supply := x.selectSupply()
		if c.guest != nil && supply != dispatch.Available {
			c.refuseUnavailable(supply)
			return
		}
		if to := c.nextGateway(supply); to != nil {
			// The demand counts here too, so that autoscaling keeps the capacity to take it back.
			if gq != nil && !gq.asleep() {
				x.countIn(gq)
			}
			if !c.forward(to) {
				return
			}
			continue
		}
		c.region = ""
		if supply != dispatch.Available && !c.mayWait(gq, supply) {
			c.failStranded()
			return
		}
		if !c.serveLocally(gq) {
			return
		}
	}
}

func (c *crossing) nextGateway(supply dispatch.Supply) *crossregion.Gateway {
	if c.guest != nil {
		return nil
	}
	p := c.x.g.regions.Policy(c.x.svc.name)
	if p == nil {
		return nil
	}
	c.policy = p
	return c.trip.Next(p, supply == dispatch.Available)
}

// serveLocally waits in gq, which may be nil, and makes one attempt. It reports whether to go on.
func (c *crossing) serveLocally(gq *groupQueue) (again bool) {
	x, t := c.x, &c.x.entry
	if gq == nil {
		return x.pause()
	}
	retrying := t.decision != 0 // the request has been in a queue before
	if !x.waitInQueue(gq, retrying) {
		return false
	}
	switch {
	case t.decision == dispatch.Reroute:
		x.g.router.awaitTableUpdate()
	case t.decision == dispatch.Reject && t.reason == dispatch.NoInstances:
		return c.strandedAt.IsZero() || x.pause()
	case t.decision == dispatch.Reject:
		x.failRejected(t.reason)
		return false
	default:
		return x.runAttempt() && x.awaitRetry()
	}
	return true
}

// pause waits outside any queue. If the request is canceled, it fails it and returns false.
func (x *exchange) pause() bool {
	if !retry.Sleep(x.ctx, supplyInterval) {
		x.result.stalled = true
		x.failCanceled(context.Cause(x.ctx))
		return false
	}
	return true
}

// mayWait reports whether a request that no region can serve now has a reason to wait.
func (c *crossing) mayWait(gq *groupQueue, supply dispatch.Supply) bool {
	if c.strandedAt.IsZero() {
		c.strandedAt = time.Now()
	}
	switch {
	case time.Until(c.x.deadline) <= 0:
		return false
	case c.trip.AwaitsPeer(c.policy):
		return true
	case gq == nil:
		return false
	case supply == dispatch.Expected && c.x.g.isStarting(): // later, the view may be listing crashed instances
		return true
	}
	// Hosts restart their instances, and an instance that could not be reached deserves another attempt.
	return gq.hasHostsOrInstances() && time.Since(c.strandedAt) < strandedTimeout
}

func (c *crossing) failStranded() {
	x := c.x
	if x.g.router.index.liveService(x.svc.name) == nil {
		x.fail(http.StatusNotFound, "deleted", "service "+x.svc.name+" was deleted")
		return
	}
	code, text := "no-instances", "service "+x.svc.name+" has no instance that accepts connections, and "
	region, reason := c.trip.Refusal()
	switch percent, capped := c.trip.SpillCap(c.policy); {
	case reason != "":
		text += "region " + region + " refused the request: " + reason.Explain()
	case capped:
		code = "spill-limit"
		text += fmt.Sprintf("only %d%% of its requests may leave the region; raise policy.failover.maxSpillPercent with `fairlead set`", percent)
	default:
		text += "no other region can take the request"
	}
	if reason == crossregion.RefusedOverLimit {
		code = "over-limit"
		x.setRetryAfter()
	}
	x.result.unroutable = true
	x.fail(http.StatusServiceUnavailable, code, text)
}

// observeDelivery notes how far an attempt on a local instance got.
func (a *attempt) observeDelivery() {
	x, delivery := a.exchange, a.call.Delivery()
	if x.crossing != nil && delivery == upstream.Delivered {
		x.crossing.delivered = true
	}
	switch until := &a.backend.unreachableUntil; {
	case delivery == upstream.Unreachable && x.ctx.Err() == nil && !a.refused:
		until.Store(int64(time.Since(x.g.start) + unreachableTime))
	case delivery != upstream.Unreachable && until.Load() != 0:
		until.Store(0)
	}
}

// supply reports whether gq, which may be nil, can serve requests. A request wakes a sleeping service.
func (gq *groupQueue) supply() dispatch.Supply {
	switch {
	case gq == nil:
		return dispatch.NoSupply
	case gq.asleep():
		return dispatch.Available
	}
	gq.mu.Lock()
	defer gq.mu.Unlock()
	return gq.q.Supply(isReachable)
}

func isReachable(inst *dispatch.Instance) bool {
	b := inst.UserData.(*backend)
	until := b.unreachableUntil.Load()
	return until == 0 || time.Duration(until) < time.Since(b.queue.router.start)
}

// selectSupply selects the request's queue, which may be nil, and reports whether it can serve requests.
func (x *exchange) selectSupply() (*groupQueue, dispatch.Supply) {
	for {
		gq, deleted := x.selectQueue()
		if supply := gq.supply(); supply == dispatch.Available || deleted || !x.serviceChanged() {
			return gq, supply
		}
	}
}

func (gq *groupQueue) asleep() bool {
	v := gq.view.Load()
	return v != nil && v.ScaledToZero
}

// stalled reports whether the queue has no instance to wait for, and cannot wake one.
func (gq *groupQueue) stalled() bool {
	gq.mu.Lock()
	defer gq.mu.Unlock()
	return !gq.asleep() && gq.q.SelectableExcept(nil) == 0
}

// hasHostsOrInstances reports whether the queue gets its instances from hosts, or has any to try.
func (gq *groupQueue) hasHostsOrInstances() bool {
	gq.mu.Lock()
	defer gq.mu.Unlock()
	rules := gq.q.Rules()
	return rules == nil || !rules.FromView || gq.q.Supply(func(*dispatch.Instance) bool { return true }) == dispatch.Available
}
