package gateway

import (
	"context"
	"log/slog"
	"net/http"
	"strings"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/fairlead-platform/fairlead/internal/gateway/crossregion"
	"github.com/fairlead-platform/fairlead/internal/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/gateway/http1"
	"github.com/fairlead-platform/fairlead/internal/gateway/httpserver"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

// exchange is the state of one client request across all its attempts.
type exchange struct {
	g           *Gateway
	purpose     purpose
	w           http.ResponseWriter
	r           *http.Request   // nil for a TCP connection, as is w
	ctx         context.Context // canceled by watchdog, or when the client disconnects
	info        requestInfo
	svc         *service
	decision    *rules.Decision // nil unless routing rules apply
	group       string          // name of the chosen request group
	counted     *groupQueue     // the queue toward whose concurrency the request counts
	entry       queueEntry
	start       time.Time
	deadline    time.Time // for the first response byte
	watchdog    watchdog
	body        requestBody
	interim     interimWriter
	failures    failureCounts
	rescue      rescueState
	stall       stallWatch
	hedge       *hedge // nil unless one has answered the request, or this is its copy
	spelling    http1.Spelling
	result      result
	crossing    *crossing     // nil unless the request may go to another region, or came from one
	tunnel      *tcpTunnel    // nil for a request
	trace       *requestTrace // nil if tracing is off
	session     *session      // nil without session affinity
	mirroring   mirroring
	assetSearch assetSearch
	// lacksAsset is the instance whose 404 began the search. That counts against it only if no revision has the file.
	lacksAsset *backend
	// compressor is nil unless the gateway compresses the response.
	compressor *compressor

	protection *protection // the one that has refused the request, or else the last that applied; may be nil
	bodyLimit  *protection // the one with the lowest limit on the body; may be nil
	// An authentication service has set vouched for the request, and authCookies for the response.
	vouched     http.Header
	authCookies []string
	fromGateway bool // this gateway made the request, so its forwarding fields are final
}

// result is how a request ended.
type result struct {
	status     int // zero until the final response's header is written
	grpcCode   codes.Code
	bytes      int64  // of the instance's response body
	errorCode  string // set if the gateway failed the request
	unroutable bool   // no route or instance was available
	stalled    bool   // it was canceled in a queue, or while its response was overdue
	unanswered bool   // its client gave up on an instance that is charged with that
	refused    bool   // by a rule's protection, which says nothing about the service
	aborted    bool   // the response is incomplete
}

// ServeHTTP proxies one request.
func (g *Gateway) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if crossregion.IsSignalRequest(r) {
		g.regions.ServeSignal(w, r, g.router.reportInstances)
		return
	}
	if !g.calledByName.Load() && strings.Contains(r.Host, ".fairlead.internal") {
		g.calledByName.Store(true)
	}
	g.proxy(w, r, nil, selection{})
}

// proxy serves a request. fromPeer is nil unless it arrived on the peer listener. If to is
// zero, the request's host name selects it.
func (g *Gateway) proxy(w http.ResponseWriter, r *http.Request, fromPeer *crossing, to selection) {
	if !g.inflight.TryRLock() { // a handler can start after the server has closed its connection
		panic(http.ErrAbortHandler)
	}
	defer g.inflight.RUnlock()
	defer g.joinCohort().Add(-1)
	x := g.newExchange(w, r, fromPeer, to)
	defer x.finish()
	if x.serve(); x.result.aborted {
		panic(http.ErrAbortHandler)
	}
}

// newExchange starts an exchange, on which the caller must call finish.
func (g *Gateway) newExchange(w http.ResponseWriter, r *http.Request, fromPeer *crossing, to selection) *exchange {
	x := &exchange{g: g, w: w, r: r, svc: to.svc, decision: to.decision, start: time.Now()}
	x.entry.Tag, x.mirroring.mirrors = to.tag, to.mirrors
	x.spelling = httpserver.RequestSpelling(w)
	if fromPeer != nil {
		x.crossing, fromPeer.x = fromPeer, x
	}
	x.body.x, x.interim.x, x.entry.UserData = x, x, &x.entry
	x.info = inspectRequest(r, x.start)
	x.trace = startTrace(x)
	x.ctx = x.watchdog.start(w, r, x.start)
	return x
}

// finish stops all background work for the request, and records it.
func (x *exchange) finish() {
	x.sendCopies()
	x.body.stop()
	x.watchdog.stop()
	elapsed := time.Since(x.start)
	x.stopCounting(x.start.Sub(x.g.start) + elapsed)
	x.g.metrics.recordRequest(x, elapsed)
	x.summarize(elapsed)
	x.countIfUnserved(elapsed)
	x.trace.end()
	if l := x.g.cfg.AccessLog; l != nil {
		x.logAccess(l, elapsed)
	}
}

// serve routes the request, waits for an instance and proxies to it, retrying when that is safe.
func (x *exchange) serve() {
	if x.g.router.table.Load() == nil {
		x.result.unroutable = true
		x.fail(http.StatusServiceUnavailable, "no-table",
			"the gateway has no route table: none was received from the control plane and no cached copy could be read")
		return
	}
	if x.svc == nil && !x.route(x.g.router.index) || !x.prepareRequest() {
		return
	}
	arrived := x.start
	if x.r.ContentLength != 0 || x.protection != nil {
		arrived = time.Now() // uploading and authentication do not count towards the deadline
	}
	x.dispatch(arrived)
}

// dispatch makes attempts until one succeeds, or the exchange has failed.
func (x *exchange) dispatch(arrived time.Time) {
	x.deadline = arrived.Add(x.firstByteTimeout())
	x.entry.Arrived = arrived.Sub(x.g.start)
	x.entry.Route = x.decision.RuleName()
	x.entry.Deadline = x.deadline.Sub(x.g.start)
	if timeout := x.rule().Timeout; timeout > 0 && (x.info.callDeadline.IsZero() || x.deadline.Before(x.info.callDeadline)) {
		x.watchdog.set(callTimeout, x.deadline)
	}
	if x.crossing == nil && x.entry.Tag == "" && !x.g.forCaller {
		if p := x.g.regions.Policy(x.svc.name); p != nil {
			x.crossing = &crossing{x: x, policy: p, trip: crossregion.NewTrip()}
		}
	}
	if x.crossing != nil {
		x.crossing.serve()
	} else {
		x.attemptLocally()
	}
	x.finishHedge()
}

// attemptLocally makes attempts on this region's instances.
func (x *exchange) attemptLocally() {
	for retry := false; x.acquireInstance(retry); retry = true {
		if !x.runAttempt() || !x.awaitRetry() {
			return
		}
	}
}

// route selects the request's service. On failure, it sends an error response and returns false.
func (x *exchange) route(ix *routeIndex) bool {
	if x.crossing != nil {
		return x.crossing.routeGuest(ix)
	}
	to := x.g.withPaths(ix.followSession(x.r, ix.selectTarget(x.r)), x.r)
	x.svc, x.entry.Tag, x.decision = to.svc, to.tag, to.decision
	x.mirroring.mirrors = x.g.withoutRestrictedMirrors(to, x.r)
	switch {
	case !x.admit(x.r, to):
	case x.svc != nil:
		return true
	case x.decision != nil:
		x.respondByRule()
	default:
		x.fail(http.StatusNotFound, "unknown-host", unknownHostMessage(x.r))
	}
	return false
}

// acquireInstance waits until a queue assigns the request to an instance. On failure, it sends an
// error response and returns false. A retry is exempt from the queue limit.
func (x *exchange) acquireInstance(retry bool) bool {
	if x.purpose == forMirror {
		return x.acquireAtOnce()
	}
	for {
		switch gq, deleted := x.selectQueue(); {
		case deleted:
			x.fail(http.StatusNotFound, "deleted", "service "+x.svc.name+" was deleted")
			return false
		case gq == nil:
			x.result.unroutable = true
			x.fail(http.StatusServiceUnavailable, "no-traffic",
				"service "+x.svc.name+" does not route traffic to any revision: it is stopped, or not deployed yet")
			return false
		case !x.waitInQueue(gq, retry):
			return false
		}
		switch t := &x.entry; {
		case t.decision == dispatch.Grant:
			return true
		case t.decision == dispatch.Reroute: // the route table or the view changed
			x.g.router.awaitTableUpdate()
		case t.reason == dispatch.NoInstances && (x.serviceChanged() || x.anySourceAccepts()):
		case t.reason == dispatch.NoInstances && time.Since(x.start) < x.svc.restartWait:
			if !x.pause() {
				return false
			}
		default:
			x.failRejected(t.reason)
			return false
		}
		retry = true
	}
}

// serviceChanged reports whether the request's queue was selected by an outdated route or view. A queue
// can lack instances in the middle of an update, so it waits for any that is in progress.
func (x *exchange) serviceChanged() bool {
	x.g.router.awaitTableUpdate()
	return x.g.router.index.liveService(x.svc.name) != x.svc
}

// selectQueue selects the request's queue by the service's current traffic split, if there is one.
func (x *exchange) selectQueue() (gq *groupQueue, deleted bool) {
	svc := x.g.router.index.liveService(x.svc.name)
	if svc == nil {
		return nil, true
	}
	x.svc = svc
	i, held := x.chooseSplit()
	if i < 0 {
		return nil, false
	}
	if chosen := i; !held && x.spills() {
		if i = x.spill(chosen); i != chosen {
			svc.queues[chosen].spilled.Add(1)
		}
	}
	i = x.steer(i)
	x.group = svc.splits[i].Group
	return svc.queues[i], false
}

// waitInQueue adds the request to gq and waits for a decision. It returns false if the request is
// canceled first.
func (x *exchange) waitInQueue(gq *groupQueue, retry bool) bool {
	x.countIn(gq)
	x.trace.startWait()
	decided := gq.enqueue(&x.entry, time.Since(x.g.start), retry) || x.awaitDecision(gq)
	x.trace.endWait(decided)
	return decided
}

// awaitDecision blocks until the queue assigns, rejects or reroutes the request. It returns false if
// the request is canceled or fails first.
func (x *exchange) awaitDecision(gq *groupQueue) (decided bool) {
	t := &x.entry
	timer := time.NewTimer(time.Until(x.deadline))
	defer timer.Stop()
	var recheck <-chan time.Time
	if x.crossing != nil || x.spills() {
		recheck = time.Tick(supplyInterval)
	}
	var impatient <-chan time.Time
	if t.Session != (dispatch.Session{}) {
		impatient = time.After(min(maxSessionWait, time.Until(x.deadline)/2))
	}
	var rescueExpired <-chan time.Time
	if t.Diverted && x.isRepeated() {
		rescueExpired = time.After(maxRescueWait)
	}
	for rejectStalled := x.g.rejectStalled; ; {
		select {
		case <-rescueExpired:
			if gq.cancel(t) {
				x.rescue.SkipBaseline()
				x.assetSearch.skip(gq)
				t.decision = dispatch.Reroute
				return true
			}
		case <-rejectStalled:
			if rejectStalled = nil; gq.stalled() && gq.cancel(t) {
				x.failRejected(dispatch.NoInstances)
				return false
			}
		case <-impatient:
			if gq.cancel(t) {
				t.Session, t.decision = dispatch.Session{}, dispatch.Reroute
				return true
			}
		case <-recheck:
			// Another region or source may be able to serve it.
			if (x.crossing != nil && gq.supply() != dispatch.Available || x.canSpill(gq)) && gq.cancel(t) {
				t.decision = dispatch.Reroute
				return true
			}
		case <-t.ready:
			return t.decision != dispatch.Grant || x.stillWanted()
		case <-timer.C:
			if gq.expire(t, time.Since(x.g.start)) {
				return true
			}
			if time.Now().Before(x.deadline) { // not yet expired by the queue's clock
				timer.Reset(time.Millisecond)
			}
		case <-x.ctx.Done():
			if !gq.cancel(t) { // free any credit that the request was just given
				<-t.ready
				if t.decision == dispatch.Grant {
					t.inst.UserData.(*backend).releaseCredit()
				}
			}
			x.result.stalled = true
			x.failCanceled(context.Cause(x.ctx))
			return false
		}
	}
}

// stillWanted reports whether the client has waited for the instance that its request was given. If not, it frees
// the credit and fails the request.
func (x *exchange) stillWanted() bool {
	x.watchdog.checkClient()
	if x.ctx.Err() == nil {
		return true
	}
	x.entry.inst.UserData.(*backend).releaseCredit()
	x.failCanceled(context.Cause(x.ctx))
	return false
}

func (x *exchange) failRejected(reason dispatch.Reason) {
	x.result.unroutable = true
	switch reason {
	case dispatch.NoInstances:
		x.fail(http.StatusServiceUnavailable, "no-instances", "service "+x.svc.name+" has no instance that accepts connections")
	case dispatch.Full:
		x.setRetryAfter()
		x.fail(http.StatusServiceUnavailable, "full", x.describeTarget()+": the request queue is full; retry in 1s")
	default:
		x.fail(http.StatusGatewayTimeout, "deadline", x.describeTarget()+": no instance became available within "+x.firstByteTimeout().String())
	}
}

// describeTarget names the service and request group for error messages.
func (x *exchange) describeTarget() string {
	return "service " + x.svc.name + ", group " + x.group
}

// logAccess logs a finished request. It omits the query, which often contains credentials.
func (x *exchange) logAccess(log *slog.Logger, elapsed time.Duration) {
	r := x.r
	attrs := append(make([]slog.Attr, 0, 20),
		slog.Int("status", x.result.status),
		slog.Int64("bytes", x.result.bytes),
		slog.Float64("duration_ms", float64(elapsed.Microseconds())/1000),
		slog.Int("failed_attempts", x.failedAttempts()+x.rescue.discarded),
	)
	add := func(key, value string) {
		if value != "" {
			attrs = append(attrs, slog.String(key, value))
		}
	}
	add("client", x.g.cfg.TrustedProxies.ClientIP(r))
	add("protocol", r.Proto)
	add("method", r.Method)
	add("host", r.Host)
	add("path", r.URL.Path)
	add("user_agent", r.UserAgent())
	add("id", x.info.id[0])
	if t := x.trace; t != nil {
		add("trace_id", t.server.SpanContext().TraceID().String())
	} else {
		add("trace_id", traceIDOf(r.Header))
	}
	add("error", x.result.errorCode)
	if x.info.grpc {
		add("grpc_code", x.result.grpcCode.String())
	}
	if d := x.decision; d != nil && d.Entry != nil {
		add("route", d.Set.Name)
		add("rule", d.Rule.Name)
	}
	if x.svc != nil {
		add("service", x.svc.name)
		add("group", x.group)
	}
	if c := x.crossing; c != nil && c.guest != nil {
		add("from_region", c.guest.Region)
	} else if c != nil {
		add("region", c.region)
	}
	if inst := x.entry.inst; inst != nil {
		add("revision", inst.Revision)
		add("instance", inst.ID)
		add("table", x.entry.table)
	}
	log.LogAttrs(x.ctx, slog.LevelInfo, "request", attrs...)
}
