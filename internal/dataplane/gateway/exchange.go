package gateway

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/dataplane/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/view"
)

// exchange is the state of one client request across all its attempts. Exchanges are pooled.
type exchange struct {
	g              *Gateway
	w              http.ResponseWriter
	r              *http.Request
	client         *downstreamConn
	canceler       *canceler
	svc            *service
	group          string // name of the chosen request group
	entry          queueEntry
	start          time.Time
	deadline       time.Time // for the first response byte
	id             string    // X-Request-Id
	upgrade        string    // requested protocols, if any
	body           requestBody
	sent1xx        bool // the client was sent an informational response
	sentHeader     bool // the client was sent the final response's header
	unroutable     bool // no route or instance was available
	status         int
	retries        int
	unsentAttempts int // attempts that failed before sending any bytes
	// The fields below are reused across requests. A streamed body does not use pooledCanceler.
	pooledCanceler *canceler
	queueTimer     *time.Timer // created on first use
}

// exchangePool recycles per-request state to avoid allocations.
var exchangePool = sync.Pool{New: func() any {
	x := &exchange{pooledCanceler: newCanceler()}
	x.entry.ready = make(chan struct{}, 1)
	x.entry.UserData = &x.entry // leads from the embedded dispatch.Request back to its entry
	return x
}}

func (x *exchange) reset() {
	ready := x.entry.ready
	x.body.releaseBuffer()
	x.pooledCanceler.reset()
	*x = exchange{pooledCanceler: x.pooledCanceler, queueTimer: x.queueTimer}
	x.entry.ready = ready
	x.entry.UserData = &x.entry
}

// ServeHTTP proxies one request.
func (g *Gateway) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	g.inflight.Add(1)
	defer g.inflight.Done()
	c := downstreamOf(r)
	if c.unreadBody.Load() {
		panic(http.ErrAbortHandler)
	}
	x := exchangePool.Get().(*exchange)
	x.g, x.w, x.r, x.client, x.canceler, x.start = g, w, r, c, x.pooledCanceler, time.Now()
	defer x.finish()
	x.serve()
}

// finish records the request and returns x to the pool. It also runs during an abort panic, which it
// does not recover.
func (x *exchange) finish() {
	x.body.stop(x)
	x.stopDisconnectDetection()
	elapsed := time.Since(x.start)
	x.g.metrics.recordRequest(x, elapsed)
	if l := x.g.cfg.AccessLog; l != nil {
		l.LogAttrs(context.Background(), 0, "request", x.accessLogAttrs(elapsed)...)
	}
	x.reset()
	exchangePool.Put(x)
}

func (x *exchange) stopDisconnectDetection() {
	if !x.client.finishRequest() {
		x.pooledCanceler = newCanceler()
	}
}

// serve routes the request, waits for an instance and proxies to it, retrying when that is safe.
func (x *exchange) serve() {
	ix := x.g.router.index.Load()
	if ix == nil {
		x.unroutable = true
		x.fail(http.StatusServiceUnavailable, "no-table", "the gateway has no route table: none was received from the control plane and no cached copy could be read")
		return
	}
	hosts := ix.hostsFor(x.r)
	to, ok := hosts.find(x.r.Host)
	if !ok {
		x.fail(http.StatusNotFound, "unknown-host", unknownHostMessage(hosts, x.r))
		return
	}
	x.svc, x.entry.Tag = to.svc, to.tag
	if !x.prepareRequest() {
		return
	}
	if x.body.src == nil {
		x.client.startRequest(x.r, x.pooledCanceler, x.start)
	}
	arrived := x.start
	if x.body.size > 0 {
		arrived = time.Now() // upload time does not count towards the deadline
	}
	x.deadline = arrived.Add(x.svc.firstByteTimeout())
	x.entry.Arrived = arrived.Sub(x.g.start)
	x.entry.Deadline = x.deadline.Sub(x.g.start)
	for retry := false; x.acquireInstance(retry); retry = true {
		if !x.runAttempt() {
			return
		}
		x.retries++
		x.g.metrics.retries.Inc()
	}
}

// acquireInstance waits until a queue assigns the request to an instance. On failure, it sends an
// error response and returns false. A retry is exempt from the queue limit.
func (x *exchange) acquireInstance(retry bool) bool {
	for {
		gq := x.chooseQueue()
		if gq == nil {
			return false
		}
		t := &x.entry
		if !gq.enqueue(t, time.Since(x.g.start), retry) && !x.awaitDecision(gq) {
			return false
		}
		switch t.decision {
		case dispatch.Grant:
			return true
		case dispatch.Reroute: // the route table changed
			x.g.router.awaitTableUpdate()
			retry = true
		default:
			x.respondQueueFullOrTimeout(t.reason)
			return false
		}
	}
}

// chooseQueue selects the queue for the request, by the service's current traffic split. On failure,
// it sends an error response and returns nil.
func (x *exchange) chooseQueue() *groupQueue {
	ix := x.g.router.index.Load()
	svc := ix.services[x.svc.name]
	if svc == nil || svc.deleted {
		x.fail(http.StatusNotFound, "deleted", "service "+x.svc.name+" was deleted")
		return nil
	}
	x.svc = svc
	i := svc.chooser.Choose(x.entry.Tag, rand.Uint32())
	if i < 0 {
		x.unroutable = true
		x.fail(http.StatusServiceUnavailable, "no-traffic", "service "+svc.name+" does not route traffic to any revision")
		return nil
	}
	x.group = svc.splits[i].Group
	if v := svc.queues[i].view.Load(); v != nil && v.Protocol != "" && v.Protocol != view.HTTP {
		x.fail(http.StatusNotImplemented, "unsupported-protocol", fmt.Sprintf(
			"service %s uses protocol %s, but the gateway supports only http; run `fairlead resolve %[1]s` to list its endpoints",
			svc.name, v.Protocol))
		return nil
	}
	return svc.queues[i]
}

// awaitDecision blocks until the queue assigns, rejects or reroutes the request. It returns false if
// the request is canceled first.
func (x *exchange) awaitDecision(gq *groupQueue) (decided bool) {
	t := &x.entry
	timer := x.resetQueueTimer(time.Until(x.deadline))
	defer timer.Stop()
	for {
		select {
		case <-t.ready:
			return true
		case <-timer.C:
			if gq.expire(t, time.Since(x.g.start)) {
				return true
			}
			if time.Now().Before(x.deadline) { // not yet expired by the queue's clock
				timer.Reset(time.Millisecond)
			}
		case <-x.canceler.done:
			x.leaveQueue(gq)
			x.handleCanceled()
			return false
		}
	}
}

func (x *exchange) resetQueueTimer(d time.Duration) *time.Timer {
	if x.queueTimer == nil {
		x.queueTimer = time.NewTimer(d)
	} else {
		x.queueTimer.Reset(d)
	}
	return x.queueTimer
}

// leaveQueue dequeues a canceled request and frees any credit that it was just given.
func (x *exchange) leaveQueue(gq *groupQueue) {
	t := &x.entry
	if !gq.cancel(t) {
		<-t.ready
		if t.decision == dispatch.Grant {
			t.inst.UserData.(*backend).releaseCredit()
		}
	}
}

// handleCanceled ends a canceled request. If the cause was a slow or malformed body, it sends an
// error response. If the client disconnected, it panics with http.ErrAbortHandler.
func (x *exchange) handleCanceled() {
	if x.body.timedOut() {
		x.w.Header().Set("Connection", "close")
		x.fail(http.StatusRequestTimeout, "slow-body", fmt.Sprintf("request body stalled for %s or arrived at less than %d bytes per second", x.g.cfg.BodyTimeout, minBodyRate))
		return
	}
	if err := x.body.readError(); err != nil {
		x.w.Header().Set("Connection", "close")
		x.fail(http.StatusBadRequest, "bad-request", "cannot read request body: "+err.Error())
		return
	}
	x.status = statusClientClosed
	panic(http.ErrAbortHandler)
}

func (x *exchange) respondQueueFullOrTimeout(reason dispatch.Reason) {
	x.unroutable = true
	if reason == dispatch.NoInstances {
		x.fail(http.StatusServiceUnavailable, "no-instances", "service "+x.svc.name+" has no instance that accepts connections")
		return
	}
	if reason == dispatch.Full {
		x.w.Header().Set("Retry-After", "1")
		x.fail(http.StatusServiceUnavailable, "full", x.describeTarget()+": the request queue is full; retry in 1s")
		return
	}
	x.fail(http.StatusGatewayTimeout, "deadline", x.describeTarget()+": no instance became available within "+x.svc.firstByteTimeout().String())
}

// describeTarget names the service and request group for error messages.
func (x *exchange) describeTarget() string {
	return "service " + x.svc.name + ", group " + x.group
}
