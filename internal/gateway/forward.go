package gateway

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/gateway/crossregion"
	"github.com/fairlead-platform/fairlead/internal/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/gateway/spool"
	"github.com/fairlead-platform/fairlead/internal/gateway/upstream"
)

// forward sends the request to a gateway of another region, and reports whether to retry it.
func (c *crossing) forward(to *crossregion.Gateway) (retry bool) {
	x := c.x
	if x.overtaken() {
		return false
	}
	if c.region, x.entry.inst = to.Region(), nil; x.tunnel != nil {
		return c.forwardTCP(to)
	}
	a := &attempt{exchange: x, start: time.Now(), upgrading: x.info.upgrade != ""}
	a.call.HTTP2 = !a.upgrading
	var req http.Request
	a.buildRequest(&req)
	req.Header = crossregion.RequestHeader(req.Header, x.svc.name, x.describeClient())
	if n := req.ContentLength; !x.info.grpc && !x.body.whole && (n < 0 || n > spool.Unbudgeted) {
		req.Header.Set("Expect", "100-continue") // keeps the body for another attempt until the peer accepts
	}
	x.watchdog.set(instanceTimeout, x.deadline)
	defer x.watchdog.clear(instanceTimeout)
	defer a.limit()()
	resp, done, err := to.Do(a.ctx, &a.call, &req)
	defer done()
	defer a.close()
	if err == nil {
		if reason := crossregion.RefusalOf(resp); reason != "" {
			a.refused = true
			x.trace.endAttempt(a, false)
			to.Refused(x.svc.name, reason)
			c.trip.Refused(to, reason)
			return c.retryOrFail(true, "refused the request: "+reason.Explain())
		}
		err = a.handleResponse(resp)
	}
	x.trace.endAttempt(a, err == nil)
	if errors.Is(err, errRetryStatus) {
		return x.awaitRetry()
	} else if err != nil && errors.Is(context.Cause(a.ctx), errAttemptTimeout) {
		x.watchdog.cancel(instanceTimeout)
	}
	return err != nil && c.handleForwardError(to, a.call.Delivery(), err)
}

// forwardTCP is like forward for a connection. Any failure is safe to retry, because nothing was sent.
func (c *crossing) forwardTCP(to *crossregion.Gateway) (retry bool) {
	g, service, t := c.x.g, c.x.svc.name, c.x.tunnel
	server, reason, err := to.Connect(c.x.ctx, service, c.x.describeClient())
	switch {
	case err != nil:
		to.Failed(service, upstream.Unreachable, err)
	case reason != "":
		to.Refused(service, reason)
		c.trip.Refused(to, reason)
	default:
		t.server, t.release, t.address = server, func() {}, "another region"
		t.wanted = func() bool { return g.leavesRegion(service) }
		return false
	}
	c.failedForwards++
	return c.failedForwards <= maxUnsentAttempts && time.Until(c.x.deadline) > 0
}

// leavesRegion reports whether a new connection to a service could go to another region.
func (g *Gateway) leavesRegion(service string) bool {
	p, svc := g.regions.Policy(service), g.router.index.liveService(service)
	available := func(gq *groupQueue) bool { return gq.supply() == dispatch.Available }
	return p != nil && svc != nil && (p.Spills() || !slices.ContainsFunc(svc.queues, available))
}

// handleForwardError reports whether the request should be retried. If not, it fails the request.
func (c *crossing) handleForwardError(to *crossregion.Gateway, delivery upstream.Delivery, err error) (retry bool) {
	x := c.x
	if d := x.info.callDeadline; !d.IsZero() && time.Until(d) <= 0 {
		x.watchdog.cancel(callTimeout) // the peer may have noticed first
	}
	switch cause := context.Cause(x.ctx); {
	case errors.Is(cause, instanceTimeout):
		x.fail(http.StatusGatewayTimeout, "deadline",
			fmt.Sprintf("service %s: region %s did not respond within %s", x.svc.name, c.region, x.firstByteTimeout()))
		return false
	case cause != nil:
		x.failCanceled(cause)
		return false
	}
	unreachable := to.Failed(x.svc.name, delivery, err)
	if delivery != upstream.Delivered {
		return c.retryOrFail(true, "could not be reached")
	}
	if unreachable {
		c.trip.Lost(to)
	} else {
		c.resets++
	}
	return c.retryOrFail(x.idempotent() && c.resets <= x.maxRetries(), "did not complete its response; the request may have been processed")
}

// retryOrFail counts a failed attempt in another region. Those do not use up the request's local
// retries, so that a partition cannot fail a request that local instances could serve.
func (c *crossing) retryOrFail(safe bool, failure string) (retry bool) {
	x := c.x
	c.failedForwards++
	responded := x.result.status != 0 || x.interim.hasForwarded()
	if safe && !responded && c.failedForwards <= maxUnsentAttempts && time.Until(x.deadline) > 0 && x.body.rewind() {
		x.g.metrics.retries.Inc()
		return true
	}
	x.fail(http.StatusBadGateway, "region-failed", "service "+x.svc.name+": region "+c.region+" "+failure)
	return false
}
