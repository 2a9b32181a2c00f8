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
	g        *Gateway
	w        http.ResponseWriter
	r        *http.Request
	client   *downstreamConn
	canceler *canceler
	svc      *service
	group    string
	ticket   ticket
	start    time.Time
	deadline time.Time // for the first response byte
	id       string    // X-Request-Id
	upgrade  string    // requested protocols, if any
	body     body
	// sent1xx is set once an informational response was sent to the client, and forwarded once the
	// final response has started.
	sent1xx, forwarded bool
	unroutable         bool // no route or instance was available
	status             int
	retries, unsent    int // retried attempts; attempts that sent no bytes
	// These survive reset. pooledCanceler is used unless the body is streamed.
	pooledCanceler *canceler
	queueTimer     *time.Timer // created on first use
}

var exchangePool = sync.Pool{New: func() any {
	x := &exchange{pooledCanceler: newCanceler()}
	x.ticket.ready = make(chan struct{}, 1)
	x.ticket.Owner = &x.ticket
	return x
}}

func (x *exchange) reset() {
	ready := x.ticket.ready
	x.body.releaseBuffer()
	x.pooledCanceler.reset()
	*x = exchange{pooledCanceler: x.pooledCanceler, queueTimer: x.queueTimer}
	x.ticket.ready = ready
	x.ticket.Owner = &x.ticket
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
	x.stopWatching()
	elapsed := time.Since(x.start)
	x.g.metrics.recordRequest(x, elapsed)
	if l := x.g.cfg.AccessLog; l != nil {
		l.LogAttrs(context.Background(), 0, "request", x.attrs(elapsed)...)
	}
	x.reset()
	exchangePool.Put(x)
}

// stopWatching stops checking whether the client has disconnected.
func (x *exchange) stopWatching() {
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
	to, ok := ix.find(x.r.Host)
	if !ok {
		x.fail(http.StatusNotFound, "unknown-host", unknownHostMessage(ix, x.r))
		return
	}
	x.svc, x.ticket.Tag = to.svc, to.tag
	if !x.prepare() {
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
	x.ticket.Arrived = arrived.Sub(x.g.start)
	x.ticket.Deadline = x.deadline.Sub(x.g.start)
	for retry := false; x.acquirePermit(retry); retry = true {
		if !x.try() {
			return
		}
		x.retries++
		x.g.metrics.retries.Inc()
	}
}

// acquirePermit waits until the queue assigns the request to an instance, and returns false if the
// request failed instead. A retry is exempt from the queue limit.
func (x *exchange) acquirePermit(retry bool) bool {
	for {
		sh := x.chooseGroup()
		if sh == nil {
			return false
		}
		t := &x.ticket
		if !sh.enqueue(t, time.Since(x.g.start), retry) && !x.wait(sh) {
			return false
		}
		switch t.decision {
		case dispatch.Grant:
			return true
		case dispatch.Displace: // the route table changed
			x.g.router.waitForUpdate()
			retry = true
		default:
			x.handleRejected(t.reason)
			return false
		}
	}
}

// chooseGroup selects the queue for the request, by the service's current traffic split. It returns
// nil after sending an error response.
func (x *exchange) chooseGroup() *shard {
	ix := x.g.router.index.Load()
	svc := ix.services[x.svc.name]
	if svc == nil || svc.deleted {
		x.fail(http.StatusNotFound, "deleted", "service "+x.svc.name+" was deleted")
		return nil
	}
	x.svc = svc
	i := svc.chooser.Choose(x.ticket.Tag, rand.Uint32())
	if i < 0 {
		x.unroutable = true
		x.fail(http.StatusServiceUnavailable, "no-traffic", "service "+svc.name+" does not route traffic to any revision")
		return nil
	}
	x.group = svc.splits[i].Group
	if v := svc.shards[i].view.Load(); v != nil && v.Protocol != "" && v.Protocol != view.HTTP {
		x.fail(http.StatusNotImplemented, "unsupported-protocol", fmt.Sprintf(
			"service %s uses protocol %s, but the gateway supports only http; run `fairlead resolve %[1]s` to list its endpoints",
			svc.name, v.Protocol))
		return nil
	}
	return svc.shards[i]
}

// wait blocks until queue sh assigns the request to an instance, rejects it (as on timeout) or hands
// it back. It then returns true, with the result in x.ticket, or false if canceled first.
func (x *exchange) wait(sh *shard) (decided bool) {
	t := &x.ticket
	timer := x.resetQueueTimer(time.Until(x.deadline))
	defer timer.Stop()
	for {
		select {
		case <-t.ready:
			return true
		case <-timer.C:
			if sh.expire(t, time.Since(x.g.start)) {
				return true
			}
			if time.Now().Before(x.deadline) { // not yet expired by the queue's clock
				timer.Reset(time.Millisecond)
			}
		case <-x.canceler.done:
			return x.leaveQueue(sh)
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

// leaveQueue dequeues a canceled request and frees any capacity it was given. It returns false.
func (x *exchange) leaveQueue(sh *shard) bool {
	t := &x.ticket
	if !sh.leave(t) {
		<-t.ready
		if t.decision == dispatch.Grant {
			t.inst.Owner.(*backend).release()
		}
	}
	x.handleCanceled()
	return false
}

// handleCanceled sends an error response for a slow or malformed body, and otherwise aborts the
// handler.
func (x *exchange) handleCanceled() {
	if x.body.timedOut() {
		x.w.Header().Set("Connection", "close")
		x.fail(http.StatusRequestTimeout, "slow-body", fmt.Sprintf("request body stalled for %s or arrived at less than %d bytes per second", x.g.cfg.BodyTimeout, minBodyRate))
		return
	}
	if err := x.body.malformed(); err != nil {
		x.w.Header().Set("Connection", "close")
		x.fail(http.StatusBadRequest, "bad-request", "cannot read request body: "+err.Error())
		return
	}
	x.status = statusClientClosed
	panic(http.ErrAbortHandler)
}

func (x *exchange) handleRejected(reason dispatch.Reason) {
	x.unroutable = true
	if reason == dispatch.Full {
		x.w.Header().Set("Retry-After", "1")
		x.fail(http.StatusServiceUnavailable, "full", x.describeTarget()+": the request queue is full; retry in 1s")
		return
	}
	x.fail(http.StatusGatewayTimeout, "deadline", x.describeTarget()+": no instance became available within "+x.svc.firstByteTimeout().String())
}

// describeTarget names the service and group for error messages.
func (x *exchange) describeTarget() string {
	return "service " + x.svc.name + ", group " + x.group
}
